# The cache still shows a deleted ReplicaSet when a matching pod appears. It is not adopted, so it is no surplus.
steps:
- do: {create: {kind: ReplicaSet, metadata: {name: web}, spec: {replicas: 0, selector: {matchLabels: {app: web}}, template: {metadata: {labels: {app: web}}, spec: {containers: [{name: c, image: app}]}}}}}
- expect: {of: {kind: ReplicaSet, name: web}, has: {status: {observedGeneration: 1}}, within: 30s}
- wait: 5s
- fault: {staleCache: {lasts: 20s, of: controller-manager-0, resource: replicasets}}
- do: {delete: {target: {kind: ReplicaSet, name: web}}}
- do: {create: {kind: Pod, metadata: {name: bare, labels: {app: web}}, spec: {containers: [{name: c, image: app}]}}}
- wait: 30s
- expect: {of: {kind: Pod, name: bare}, has: {status: {phase: Running}}, within: 30s}
