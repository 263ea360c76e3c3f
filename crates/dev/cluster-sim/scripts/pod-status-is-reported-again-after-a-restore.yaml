# A restore undoes the report of a pod's end before the kubelet's watch has shown it. The kubelet reports it again.
setup: {nodes: 1}
steps:
- do: {create: {kind: Pod, metadata: {name: once}, spec: {restartPolicy: Never, containers: [{name: c, image: app, args: [run-for=10s]}]}}}
- expect: {of: {kind: Pod, name: once}, has: {status: {phase: Running}}, within: 30s}
- wait: 2s
- fault: snapshot
- fault: {lag: {by: 20s, of: kubelet-0, resource: pods, lasts: 15s}}
- expect: {of: {kind: Pod, name: once}, has: {status: {phase: Succeeded}}, within: 15s}
- wait: 3s
- fault: restore
- expect: {of: {kind: Pod, name: once}, has: {status: {phase: Running}}, within: 10s}
- expect: {of: {kind: Pod, name: once}, has: {status: {phase: Succeeded}}, within: 60s}
