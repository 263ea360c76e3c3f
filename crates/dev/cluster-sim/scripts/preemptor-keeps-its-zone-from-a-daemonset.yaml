# The DaemonSet runs one pod in a zone, which repels the preemptor. Its pending pod on the zone's other node must not
# start once the victim is gone, or the two nodes would take turns at being preempted.
setup: {nodes: 3}
steps:
- do: {create: {kind: PriorityClass, metadata: {name: high}, value: 10}}
- do: {create: {kind: DaemonSet, metadata: {name: d}, spec: {selector: {matchLabels: {app: d}}, template: {metadata: {labels: {app: d}}, spec: {nodeSelector: {topology.kubernetes.io/zone: z0}, containers: [{name: c, image: app}],
    affinity: {podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: topology.kubernetes.io/zone, labelSelector: {}}]}}}}}}}
- expect: {of: {kind: DaemonSet, name: d}, has: {status: {numberReady: 1, desiredNumberScheduled: 2}}, within: 60s}
- wait: 60s
- do: {create: {kind: Pod, metadata: {name: urgent}, spec: {priorityClassName: high, nodeSelector: {topology.kubernetes.io/zone: z0}, containers: [{name: c, image: app}]}}}
- expect: {of: {kind: Pod, name: urgent}, has: {status: {phase: Running}}, within: 20s}
