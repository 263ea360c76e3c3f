# The kubelet rejects every pod. The owners back off, report why and keep few pods, and a new template runs at once.
setup: {nodes: 1}
steps:
- do: {create: {kind: ReplicaSet, metadata: {name: r}, spec: {selector: {matchLabels: {app: r}}, template: {metadata: {labels: {app: r}}, spec: {securityContext: {sysctls: [{name: kernel.msgmax, value: "1"}]}, containers: [{name: c, image: app}]}}}}}
- do: {create: {kind: StatefulSet, metadata: {name: s}, spec: {selector: {matchLabels: {app: s}}, template: {metadata: {labels: {app: s}}, spec: {securityContext: {sysctls: [{name: kernel.msgmax, value: "1"}]}, containers: [{name: c, image: app}]}}}}}
- do: {create: {kind: DaemonSet, metadata: {name: d}, spec: {updateStrategy: {rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}, selector: {matchLabels: {app: d}}, template: {metadata: {labels: {app: d}}, spec: {securityContext: {sysctls: [{name: kernel.msgmax, value: "1"}]}, containers: [{name: c, image: app}]}}}}}
- wait: 300s
- expect: {of: {kind: Event}, count: 1, has: {reason: ReplacementBackOff, message: "Back-off 256s*pod r-*forbidden sysctl*"}}
- expect: {of: {kind: Pod, labels: app=r}, count: 11}
- expect: {of: {kind: Pod, labels: app=d}, count: 1}
- do: {patch: {target: {kind: ReplicaSet, name: r}, with: {spec: {template: {spec: {securityContext: null}}}}}}
- do: {patch: {target: {kind: StatefulSet, name: s}, with: {spec: {template: {spec: {securityContext: null}}}}}}
- do: {patch: {target: {kind: DaemonSet, name: d}, with: {spec: {template: {spec: {securityContext: null}}}}}}
- expect: {of: {kind: Pod}, count: 3, has: {status: {phase: Running}}, within: 10s}
