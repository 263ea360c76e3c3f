# A pod succeeds and its Node is deleted, while the controller manager's cache shows the pod running. A finalizer keeps
# the pod, which is collected as Succeeded.
setup: {nodes: 1}
steps:
- do: {create: {kind: Pod, metadata: {name: task, finalizers: [sim.example/hold]}, spec: {restartPolicy: Never, containers: [{name: c, image: app, args: [run-for=10s]}]}}}
- expect: {of: {kind: Pod, name: task}, has: {status: {phase: Running}}, within: 30s}
- fault: {staleCache: {of: controller-manager-0, resource: pods, lasts: 100s}}
- expect: {of: {kind: Pod, name: task}, has: {status: {phase: Succeeded}}, within: 20s}
- fault: {powerOff: {node: 0, lasts: 150s}}
- do: {delete: {target: {kind: Node, name: n0}}}
- expect: {of: {kind: Pod, name: task}, has: {metadata: {deletionTimestamp: "*"}, status: {phase: Succeeded}}, within: 140s}
