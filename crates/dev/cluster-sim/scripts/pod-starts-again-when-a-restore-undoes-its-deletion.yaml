# A restore undoes the deletion of a pod that is still stopping. The pod stops, and then starts again instead of failing.
setup: {nodes: 1}
steps:
- do: {create: {kind: Pod, metadata: {name: web}, spec: {terminationGracePeriodSeconds: 90, containers: [{name: c, image: app, args: [stop-after=60s]}]}}}
- expect: {of: {kind: Pod, name: web}, has: {status: {phase: Running}}, within: 30s}
- fault: snapshot
- do: {delete: {target: {kind: Pod, name: web}}}
- wait: 2s
- fault: restore
- wait: 90s
- expect: {of: {kind: Pod, name: web}, has: {status: {phase: Running, containerStatuses: [{ready: true, restartCount: 1}]}}, within: 30s}
