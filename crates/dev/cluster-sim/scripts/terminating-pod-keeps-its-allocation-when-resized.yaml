# A pod is resized beyond its node's capacity while it terminates. The kubelet keeps the resources that it has allocated.
setup: {cpus: 1, minor: 35, nodes: 1}
steps:
- do: {create: {kind: Pod, metadata: {name: a}, spec: {containers: [{name: main, image: app, args: [stop-after=100s], resources: {requests: {cpu: 250m}}}], terminationGracePeriodSeconds: 20}}}
- wait: 5s
- do: {delete: {target: {kind: Pod, name: a}}}
- wait: 3s
- do: {patch: {strategic: true, subresource: resize, target: {kind: Pod, name: a}, with: {spec: {containers: [{name: main, resources: {requests: {cpu: "100"}}}]}}}}
- wait: 5s
