# A new ServiceCIDR becomes Ready. Once deleted, it stays until no Service has one of its addresses.
setup: {nodes: 1}
steps:
- do: {create: {kind: ServiceCIDR, metadata: {name: more}, spec: {cidrs: [203.0.113.0/24]}}}
- expect: {of: {kind: ServiceCIDR, name: more}, has: {status: {conditions: [{type: Ready, status: "True"}]}}, within: 20s}
- wait: 1s
- do: {create: {kind: Service, metadata: {name: web}, spec: {clusterIP: 203.0.113.10, ports: [{port: 80}]}}}
- do: {delete: {target: {kind: ServiceCIDR, name: more}}}
- expect: {of: {kind: ServiceCIDR, name: more}, has: {status: {conditions: [{reason: Terminating}]}}, within: 20s, lasts: 30s}
- do: {delete: {target: {kind: Service, name: web}}}
- expect: {of: {kind: ServiceCIDR, name: more}, count: 0, within: 20s}
