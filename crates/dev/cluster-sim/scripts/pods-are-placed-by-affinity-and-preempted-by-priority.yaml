# Pods follow inter-pod affinity and a spread constraint. On a full node, only a pod of higher priority preempts.
# The nodes n0 and n2 are in the zone z0, and n1 is in z1.
setup: {nodes: 3, cpus: 2}
steps:
- do: {create: {kind: PriorityClass, metadata: {name: urgent}, value: 1000}}
- expect: {of: {kind: Node}, count: 3, has: {spec: {taints: []}}, within: 30s}
- do: {create: {kind: Pod, metadata: {name: db, labels: {app: db}}, spec: {nodeSelector: {kubernetes.io/hostname: n2}, containers: [{name: c, image: app}]}}}
- do: {create: {kind: Pod, metadata: {name: near}, spec: {containers: [{name: c, image: app}], affinity: {podAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: db}}}]}}}}}
- do: {create: {kind: Pod, metadata: {name: far}, spec: {containers: [{name: c, image: app}], affinity: {podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: topology.kubernetes.io/zone, labelSelector: {matchLabels: {app: db}}}]}}}}}
- do: {create: {kind: Deployment, metadata: {name: spread}, spec: {replicas: 4, selector: {matchLabels: {app: spread}}, template: {metadata: {labels: {app: spread}}, spec: {containers: [{name: c, image: app}], topologySpreadConstraints: [{maxSkew: 1, topologyKey: topology.kubernetes.io/zone, whenUnsatisfiable: DoNotSchedule, labelSelector: {matchLabels: {app: spread}}}]}}}}}
- expect: {of: {kind: Pod, name: near}, has: {spec: {nodeName: n2}}, within: 30s}
- expect: {of: {kind: Pod, name: far}, has: {spec: {nodeName: n1}}, within: 30s}
- expect: {of: {kind: Pod, labels: app=spread}, count: 4, has: {spec: {nodeName: n*}}, within: 30s}
- expect: {of: {kind: Pod, labels: app=spread}, count: 2, has: {spec: {nodeName: n1}}}
- do: {create: {kind: Pod, metadata: {name: first}, spec: {nodeSelector: {topology.kubernetes.io/zone: z1}, containers: [{name: c, image: app, resources: {requests: {cpu: 1500m}}}]}}}
- expect: {of: {kind: Pod, name: first}, has: {spec: {nodeName: n1}}, within: 30s}
- do: {create: {kind: Pod, metadata: {name: second}, spec: {nodeSelector: {topology.kubernetes.io/zone: z1}, containers: [{name: c, image: app, resources: {requests: {cpu: 1500m}}}]}}}
- expect: {of: {kind: Pod, name: second}, has: {status: {conditions: [{type: PodScheduled, message: "*1 Insufficient cpu*No preemption victims*"}]}}, within: 30s}
- do: {create: {kind: Pod, metadata: {name: urgent}, spec: {priorityClassName: urgent, nodeSelector: {topology.kubernetes.io/zone: z1}, containers: [{name: c, image: app, resources: {requests: {cpu: 1500m}}}]}}}
- expect: {of: {kind: Pod, name: urgent}, has: {spec: {nodeName: n1}}, within: 60s}
- expect: {of: {kind: Pod, name: first}, count: 0}
- expect: {of: {kind: Event}, count: 1, has: {reason: Preempted, involvedObject: {kind: Pod, name: first}, message: "* on node n1"}, within: 30s}
