# The cache still shows a deleted ReplicaSet while the garbage collector deletes its pods. They are not replaced in a loop.
steps:
- do: {create: {kind: Deployment, metadata: {name: web}, spec: {replicas: 1, selector: {matchLabels: {app: web}}, template: {metadata: {labels: {app: web}}, spec: {containers: [{name: c, image: app}]}}}}}
- wait: 10s
- fault: {staleCache: {lasts: 5s, of: controller-manager-0, resource: replicasets}}
- do: {delete: {target: {kind: ReplicaSet, labels: app=web, pick: 0}}}
- do: {delete: {target: {kind: Deployment, name: web}}}
- wait: 10s
