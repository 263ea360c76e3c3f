# A restore undoes the deletion of a pod that is still stopping and cannot start again. It reports its container's exit.
setup: {nodes: 1}
steps:
- do: {create: {kind: Pod, metadata: {name: once}, spec: {restartPolicy: Never, terminationGracePeriodSeconds: 90, containers: [{name: c, image: app, args: [stop-after=60s]}]}}}
- expect: {of: {kind: Pod, name: once}, has: {status: {phase: Running}}, within: 30s}
- fault: snapshot
- do: {delete: {target: {kind: Pod, name: once}}}
- wait: 2s
- fault: restore
- wait: 90s
- expect: {of: {kind: Pod, name: once}, has: {status: {phase: Failed, containerStatuses: [{state: {terminated: {exitCode: 143}}}]}}, within: 30s}
