# A user deletes a CSINode while its Node stays. The kubelet creates it again and records the registered driver.
setup: {nodes: 1}
steps:
- expect: {of: {kind: CSINode, name: n0}, has: {spec: {drivers: [{name: csi.sim.example}]}}, within: 30s}
- wait: 5s
- do: {delete: {target: {kind: CSINode, name: n0}}}
- expect: {of: {kind: CSINode}, count: 0, within: 5s}
- expect: {of: {kind: CSINode, name: n0}, has: {spec: {drivers: [{name: csi.sim.example}]}}, within: 310s}
