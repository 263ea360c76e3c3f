# In a stuck rollout, a user scales up a ReplicaSet that dates from a smaller Deployment. It is not scaled up further.
steps:
- do: {create: {kind: Deployment, metadata: {name: web}, spec: {strategy: {type: Recreate}, selector: {matchLabels: {app: web}}, template: {metadata: {labels: {app: web, version: v1}}, spec: {containers: [{name: c, image: app}]}}}}}
- expect: {of: {kind: Deployment, name: web}, has: {status: {availableReplicas: 1}}, within: 30s}
- do: {patch: {target: {kind: Deployment, name: web}, with: {spec: {template: {metadata: {labels: {version: v2}}, spec: {containers: [{name: c, image: missing}]}}}}}}
- expect: {of: {kind: Deployment, name: web}, has: {status: {observedGeneration: 2, updatedReplicas: 1}}, within: 60s}
- do: {patch: {target: {kind: Deployment, name: web}, with: {spec: {replicas: 3}}}}
- expect: {of: {kind: Deployment, name: web}, has: {status: {updatedReplicas: 3}}, within: 30s}
- do: {patch: {target: {kind: ReplicaSet, labels: version=v1}, with: {spec: {replicas: 2}}}}
- expect: {of: {kind: ReplicaSet, labels: version=v1}, has: {spec: {replicas: 0}}, within: 30s}
- expect: {of: {kind: Deployment, name: web}, has: {status: {replicas: 3, updatedReplicas: 3}}, within: 60s}
