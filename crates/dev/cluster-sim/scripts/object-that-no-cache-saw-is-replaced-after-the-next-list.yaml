# A pod and an EndpointSlice are created and deleted while the controllers' events are lost.
# The next list ends the wait for them, and both are replaced.
setup: {nodes: 1}
steps:
- wait: 10s
- fault: {staleCache: {of: controller-manager-0, resource: pods, lasts: 20s, then: relist}}
- fault: {staleCache: {of: controller-manager-0, resource: endpointslices, lasts: 20s, then: relist}}
- do: {create: {kind: ReplicaSet, metadata: {name: web}, spec: {selector: {matchLabels: {app: web}}, template: {metadata: {labels: {app: web}}, spec: {containers: [{name: c, image: app}]}}}}}
- do: {create: {kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80}]}}}
- expect: {of: {kind: Pod, labels: app=web}, count: 1, has: {status: {phase: Running}}, within: 10s}
- do: {delete: {target: {kind: Pod, labels: app=web}}}
- do: {delete: {target: {kind: EndpointSlice, labels: kubernetes.io/service-name=web}}}
- expect: {of: {kind: Pod, labels: app=web}, count: 0, within: 8s}
- expect: {of: {kind: Pod, labels: app=web}, count: 1, has: {status: {phase: Running}}, within: 40s}
- expect: {of: {kind: EndpointSlice, labels: kubernetes.io/service-name=web}, count: 1, has: {endpoints: [{conditions: {ready: true}}]}, within: 10s}
