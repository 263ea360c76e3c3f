# The controller manager's cache still shows a NoExecute taint that was removed. A pod that comes later stays.
setup: {nodes: 1}
steps:
- expect: {of: {kind: Node, name: n0}, has: {spec: {podCIDR: 10.42.0.0/24, taints: []}}, within: 30s}
- do: {taint: {node: 0, key: repair, effect: NoExecute}}
- wait: 2s
- fault: {staleCache: {of: controller-manager-0, resource: nodes, lasts: 15s}}
- do: {untaint: {node: 0, key: repair}}
- wait: 2s
- do: {create: {kind: Pod, metadata: {name: web}, spec: {containers: [{name: c, image: app}]}}}
- expect: {of: {kind: Pod, name: web}, has: {metadata: {deletionTimestamp: null}}, lasts: 20s}
