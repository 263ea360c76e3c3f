# The usual way to scrape a component outside the cluster: a Service whose selector matches no pod, and addresses by hand.
setup: {nodes: 1}
steps:
- do: {create: {kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80}]}}}
- expect: {of: {kind: Endpoints, name: web}, within: 30s}
- do: {patch: {target: {kind: Endpoints, name: web}, with: {subsets: [{addresses: [{ip: "192.0.2.3"}], ports: [{port: 80}]}]}}}
- do: {patch: {target: {kind: Service, name: web}, with: {metadata: {labels: {tier: back}}}}}
- expect: {of: {kind: Endpoints, name: web}, has: {subsets: [{addresses: [{ip: "192.0.2.3"}]}]}, lasts: 120s}
- do: {create: {kind: Pod, metadata: {name: web, labels: {app: web}}, spec: {containers: [{name: main, image: app}]}}}
- expect: {of: {kind: Endpoints, name: web}, has: {subsets: [{addresses: [{targetRef: {name: web}}]}]}, within: 30s}
