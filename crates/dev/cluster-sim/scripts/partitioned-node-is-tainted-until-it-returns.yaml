# A node that reaches no API server is tainted after the grace period, and not before. The other stays Ready.
setup: {nodes: 2}
steps:
- fault: {partition: {of: kubelet-1, lasts: 120s}}
- expect: {of: {kind: Node}, count: 2, has: {status: {conditions: [{type: Ready, status: "True"}]}}, lasts: 25s}
- expect: {of: {kind: Node, name: n1}, has: {spec: {taints: [{key: node.kubernetes.io/unreachable, effect: NoExecute}]}}, within: 60s}
- expect: {of: {kind: Node, name: n0}, has: {status: {conditions: [{type: Ready, status: "True"}]}}}
- expect: {of: {kind: Node, name: n1}, has: {spec: {taints: []}}, within: 180s}
