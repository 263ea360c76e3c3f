# A kubelet stops. Its node gets both taints, only its pods are evicted, and their replacements run on the other node.
# The taints go when the kubelet is back.
setup: {nodes: 2}
steps:
- expect: {of: {kind: Node}, count: 2, has: {spec: {taints: []}}, within: 30s}
- expect: {of: {kind: Node}, count: 1, has: {spec: {podCIDR: 10.42.0.0/24}}, within: 30s}
- expect: {of: {kind: Node}, count: 1, has: {spec: {podCIDR: 10.42.1.0/24}}, within: 30s}
- do: {create: {kind: Pod, metadata: {name: stays}, spec: {nodeName: n0, tolerations: [{key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 1}], containers: [{name: c, image: app}]}}}
- do: {cordon: 0}
- do: {create: {kind: Deployment, metadata: {name: web}, spec: {replicas: 2, selector: {matchLabels: {app: web}}, template: {metadata: {labels: {app: web}}, spec: {tolerations: [{key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 5}], containers: [{name: c, image: app}]}}}}}
- expect: {of: {kind: Pod, labels: app=web}, count: 2, has: {spec: {nodeName: n1}, status: {phase: Running}}, within: 30s}
- do: {uncordon: 0}
- fault: {crash: {of: kubelet-1, lasts: 120s}}
- expect: {of: {kind: Node, name: n1}, has: {status: {conditions: [{type: Ready, status: Unknown, reason: NodeStatusUnknown}]}}, within: 60s}
- expect: {of: {kind: Node, name: n1}, has: {spec: {taints: [{key: node.kubernetes.io/unreachable, effect: NoSchedule}, {key: node.kubernetes.io/unreachable, effect: NoExecute}]}}, within: 15s}
- expect: {of: {kind: Pod, labels: app=web}, count: 2, has: {metadata: {deletionTimestamp: "*"}, spec: {nodeName: n1}}, within: 15s}
- expect: {of: {kind: Pod, labels: app=web}, count: 2, has: {spec: {nodeName: n0}, status: {phase: Running}}, within: 15s}
- expect: {of: {kind: Node, name: n1}, has: {spec: {taints: []}}, within: 120s}
- expect: {of: {kind: Pod, name: stays}, has: {metadata: {deletionTimestamp: null}}}
