# A ReplicaSet deletes a pod that has just lost its owner reference. It must not wait five minutes to see the deletion.
steps:
- do: {create: {kind: ReplicaSet, metadata: {name: web}, spec: {replicas: 1, selector: {matchLabels: {app: web}}, template: {metadata: {labels: {app: web}}, spec: {containers: [{name: c, image: app}]}}}}}
- expect: {of: {kind: ReplicaSet, name: web}, has: {status: {readyReplicas: 1}}, within: 30s}
- wait: 5s
- fault: {staleCache: {lasts: 10s, of: controller-manager-0, resource: pods}}
- do: {patch: {target: {kind: Pod, labels: app=web}, with: {metadata: {ownerReferences: null}}}}
- do: {patch: {target: {kind: ReplicaSet, name: web}, with: {spec: {replicas: 0}}}}
- wait: 20s
- do: {patch: {target: {kind: ReplicaSet, name: web}, with: {spec: {replicas: 2}}}}
- expect: {of: {kind: ReplicaSet, name: web}, has: {status: {readyReplicas: 2}}, within: 60s}
