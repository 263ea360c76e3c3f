# A restore undoes the final deletion of a pod before the kubelet's watch has shown it. The kubelet deletes it again.
setup: {nodes: 1}
steps:
- do: {create: {kind: Pod, metadata: {name: web}, spec: {containers: [{name: c, image: app, args: [stop-after=5s]}]}}}
- expect: {of: {kind: Pod, name: web}, has: {status: {phase: Running}}, within: 30s}
- do: {delete: {target: {kind: Pod, name: web}}}
- wait: 2s
- fault: snapshot
- fault: {staleCache: {of: kubelet-0, resource: pods, lasts: 12s, then: relist}}
- wait: 10s
- fault: restore
- expect: {of: {kind: Pod, name: web}, has: {metadata: {deletionTimestamp: "*"}}, within: 10s}
- expect: {of: {kind: Pod, name: web}, count: 0, within: 60s}
