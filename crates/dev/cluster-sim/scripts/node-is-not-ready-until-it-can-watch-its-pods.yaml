# A kubelet reaches the API server, but its pod watch breaks and its lists and watches of pods fail for 90 s.
# The node is not Ready and gives the cause. Afterwards it is Ready, and runs the pod that it has missed.
setup: {nodes: 1}
steps:
- expect: {of: {kind: Node, name: n0}, has: {status: {conditions: [{type: Ready, status: "True"}]}}, within: 30s}
- wait: 5s
- fault: {requests: {of: kubelet-0, matching: {resource: pods, verb: list}, count: 1000, effect: error}}
- fault: {requests: {of: kubelet-0, matching: {resource: pods, verb: watch}, count: 1000, effect: error}}
- fault: {staleCache: {of: kubelet-0, resource: pods, lasts: 1s, then: relist}}
- do: {create: {kind: Pod, metadata: {name: web}, spec: {nodeName: n0, containers: [{name: c, image: app}]}}}
- expect: {of: {kind: Node, name: n0}, has: {status: {conditions: [{type: Ready, status: "False", reason: ClusterViewStale, message: "*a simulated fault*"}]}}, within: 80s}
- expect: {of: {kind: Node, name: n0}, has: {status: {conditions: [{type: Ready, status: "True"}]}}, within: 120s}
- expect: {of: {kind: Pod, name: web}, has: {status: {phase: Running}}, within: 30s}
