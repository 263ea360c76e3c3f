# The pods of the lowest priorities are preempted for an extended resource, and their replacements preempt no others.
setup: {nodes: 1}
steps:
- expect: {of: {kind: Node, name: n0}, within: 30s}
- do: {patch: {target: {kind: Node, name: n0}, subresource: status, with: {status: {capacity: {example.com/tokens: "1000"}}}}}
- expect: {of: {kind: Node, name: n0}, has: {status: {allocatable: {example.com/tokens: 1k}}}, within: 60s}
- do: {create: {kind: PriorityClass, metadata: {name: p1}, value: 1}}
- do: {create: {kind: PriorityClass, metadata: {name: p2}, value: 2}}
- do: {create: {kind: PriorityClass, metadata: {name: p3}, value: 3}}
- do: {create: {kind: PriorityClass, metadata: {name: p4}, value: 4}}
- do: {create: {kind: ReplicaSet, metadata: {name: first}, spec: {selector: {matchLabels: {app: first}}, template: {metadata: {labels: {app: first}}, spec: {priorityClassName: p1, containers: [{name: c, image: app, resources: {limits: {example.com/tokens: "200"}}}]}}}}}
- do: {create: {kind: ReplicaSet, metadata: {name: second}, spec: {selector: {matchLabels: {app: second}}, template: {metadata: {labels: {app: second}}, spec: {priorityClassName: p2, containers: [{name: c, image: app, resources: {limits: {example.com/tokens: "300"}}}]}}}}}
- do: {create: {kind: ReplicaSet, metadata: {name: third}, spec: {selector: {matchLabels: {app: third}}, template: {metadata: {labels: {app: third}}, spec: {priorityClassName: p3, containers: [{name: c, image: app, resources: {limits: {example.com/tokens: "450"}}}]}}}}}
- expect: {of: {kind: Pod}, count: 3, has: {spec: {nodeName: n0}, status: {phase: Running}}, within: 30s}
- do: {patch: {target: {kind: Pod}, all: true, with: {metadata: {labels: {original: "yes"}}}}}
- do: {create: {kind: Pod, metadata: {name: urgent}, spec: {priorityClassName: p4, containers: [{name: c, image: app, resources: {limits: {example.com/tokens: "500"}}}]}}}
- expect: {of: {kind: Pod, name: urgent}, has: {spec: {nodeName: n0}}, within: 60s}
- expect: {of: {kind: Pod, labels: "app=first,!original"}, count: 1, has: {status: {conditions: [{type: PodScheduled, reason: Unschedulable}]}}, within: 30s}
- expect: {of: {kind: Pod, labels: "app=second,!original"}, count: 1, has: {status: {conditions: [{type: PodScheduled, reason: Unschedulable}]}}, within: 30s}
- expect: {of: {kind: Pod, labels: "app=third,original"}, has: {metadata: {deletionTimestamp: null}, spec: {nodeName: n0}}, lasts: 30s}
- expect: {of: {kind: Pod}, count: 2, has: {spec: {nodeName: n0}}}
- expect: {of: {kind: Pod}, count: 4}
