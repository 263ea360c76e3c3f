# Pods with a `nodeName` bypass the scheduler, so each replacement takes the room back, and is preempted again.
setup: {nodes: 1, cpus: 4}
steps:
- do: {create: {kind: PriorityClass, metadata: {name: high}, value: 10}}
- do: {create: {kind: ReplicaSet, metadata: {name: pinned}, spec: {replicas: 2, selector: {matchLabels: {app: pinned}}, template: {metadata: {labels: {app: pinned}}, spec: {nodeName: n0, containers: [{name: main, image: app, resources: {requests: {cpu: 400m}}}]}}}}}
- expect: {of: {kind: ReplicaSet, name: pinned}, has: {status: {readyReplicas: 2}}, within: 60s}
- do: {create: {kind: Pod, metadata: {name: urgent}, spec: {priorityClassName: high, containers: [{name: main, image: app, resources: {requests: {cpu: "4"}}}]}}}
- wait: 300s
- do: {delete: {target: {kind: ReplicaSet, name: pinned}}}
- expect: {of: {kind: Pod, name: urgent}, has: {status: {phase: Running}}, within: 60s}
