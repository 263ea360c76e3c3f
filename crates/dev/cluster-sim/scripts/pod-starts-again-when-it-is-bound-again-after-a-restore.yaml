# A restore unbinds a running pod, and it is bound to the same node while the kubelet stops it. It starts afresh.
setup: {nodes: 1}
steps:
- do: {create: {kind: Pod, metadata: {name: web}, spec: {schedulingGates: [{name: hold}], containers: [{name: c, image: app, args: [stop-after=60s]}]}}}
- wait: 2s
- fault: snapshot
- do: {patch: {target: {kind: Pod, name: web}, with: {spec: {schedulingGates: null}}}}
- expect: {of: {kind: Pod, name: web}, has: {status: {phase: Running}}, within: 30s}
- wait: 2s
- fault: restore
- expect: {of: {kind: Event}, count: 1, has: {reason: Killing}, within: 60s}
- do: {patch: {target: {kind: Pod, name: web}, with: {spec: {schedulingGates: null}}}}
- wait: 30s
- expect: {of: {kind: Pod, name: web}, has: {status: {phase: Running}}, within: 30s}
