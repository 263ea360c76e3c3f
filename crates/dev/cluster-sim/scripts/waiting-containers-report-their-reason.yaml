# A container that exits again and again backs off, and an image that is absent and may not be pulled is reported.
setup: {nodes: 1}
steps:
- do: {create: {kind: Pod, metadata: {name: crashes}, spec: {containers: [{name: c, image: app, args: [run-for=100ms, exit=1]}]}}}
- do: {create: {kind: Pod, metadata: {name: absent}, spec: {containers: [{name: c, image: missing, imagePullPolicy: Never}]}}}
- expect: {of: {kind: Pod, name: crashes}, has: {status: {containerStatuses: [{state: {waiting: {reason: CrashLoopBackOff}}}]}}, within: 60s}
- expect: {of: {kind: Pod, name: absent}, has: {status: {containerStatuses: [{state: {waiting: {reason: ErrImageNeverPull}}}]}}, within: 60s}
- do: {delete: {target: {kind: Pod}, all: true, gracePeriod: 1}}
- expect: {of: {kind: Pod}, count: 0, within: 30s}
