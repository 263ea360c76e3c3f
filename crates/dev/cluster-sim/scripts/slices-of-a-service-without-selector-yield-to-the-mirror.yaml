# When a Service loses its selector, the mirror of its Endpoints replaces its EndpointSlice.
steps:
- do: {create: {kind: Pod, metadata: {name: p, labels: {a: b}}, spec: {containers: [{name: c, image: app}]}}}
- do: {create: {kind: Service, metadata: {name: s}, spec: {selector: {a: b}, ports: [{port: 80}]}}}
- wait: 10s
- do: {patch: {target: {kind: Service, name: s}, with: {spec: {selector: null}}}}
- wait: 10s
- do: {delete: {target: {kind: Pod, name: p}}}
- wait: 10s
- expect: {of: {kind: EndpointSlice}, count: 0, has: {metadata: {ownerReferences: [{kind: Service}]}, endpoints: [{targetRef: {name: p}}]}, within: 60s}
- expect: {of: {kind: EndpointSlice}, count: 1, has: {metadata: {ownerReferences: [{kind: Endpoints}]}, endpoints: [{targetRef: {name: p}}]}}
