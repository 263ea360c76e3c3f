# Pods are rejected until a host port is free, a label is set or a taint is gone. Each owner then retries at once.
setup: {nodes: 2}
steps:
- expect: {of: {kind: Node}, count: 2, has: {spec: {taints: []}}, within: 30s}
- do: {taint: {effect: NoExecute, key: dedicated, node: 1}}
- do: {create: {kind: ReplicaSet, metadata: {name: pair}, spec: {selector: {matchLabels: {app: pair}}, template: {metadata: {labels: {app: pair}}, spec: {nodeName: n0, containers: [{name: c, image: app, args: [stop-after=5s], ports: [{containerPort: 80, hostPort: 81}]}]}}}}}
- do: {create: {kind: Deployment, metadata: {name: roll}, spec: {strategy: {rollingUpdate: {maxSurge: 0, maxUnavailable: 1}}, selector: {matchLabels: {app: roll}}, template: {metadata: {labels: {app: roll}}, spec: {nodeName: n0, terminationGracePeriodSeconds: 200, containers: [{name: c, image: app, args: [stop-after=140s], ports: [{containerPort: 80, hostPort: 82}]}]}}}}}
- do: {create: {kind: StatefulSet, metadata: {name: label}, spec: {selector: {matchLabels: {app: label}}, template: {metadata: {labels: {app: label}}, spec: {nodeName: n0, nodeSelector: {disk: ssd}, containers: [{name: c, image: app}]}}}}}
- do: {create: {kind: ReplicaSet, metadata: {name: taint}, spec: {selector: {matchLabels: {app: taint}}, template: {metadata: {labels: {app: taint}}, spec: {nodeName: n1, containers: [{name: c, image: app}]}}}}}
- expect: {of: {kind: Pod, labels: app=pair}, count: 1, has: {status: {phase: Running}}, within: 10s}
- wait: 2s
- expect: {of: {kind: Pod, labels: app=roll}, count: 1, has: {metadata: {deletionTimestamp: null}, status: {phase: Running}}, within: 10s}
- do: {patch: {target: {kind: ReplicaSet, name: pair}, with: {spec: {replicas: 2}}}}
- do: {restart: {kind: Deployment, name: roll}}
- wait: 138s
- expect: {of: {kind: Pod, labels: app=roll}, count: 1, has: {metadata: {deletionTimestamp: null}, status: {phase: Running}}, within: 10s}
- do: {patch: {target: {kind: Node, name: n0}, with: {metadata: {labels: {disk: ssd}}}}}
- expect: {of: {kind: Pod, labels: app=label}, count: 1, has: {metadata: {deletionTimestamp: null}, status: {phase: Running}}, within: 10s}
- do: {untaint: {key: dedicated, node: 1}}
- expect: {of: {kind: Pod, labels: app=taint}, count: 1, has: {metadata: {deletionTimestamp: null}, status: {phase: Running}}, within: 10s}
- do: {evict: {kind: Pod, labels: app=pair}}
- expect: {of: {kind: Pod, labels: app=pair}, count: 1, has: {metadata: {deletionTimestamp: null}, status: {phase: Running}}, within: 15s}
