# A rollout is stuck on a missing image. Scaling it down keeps the available pods that `maxUnavailable` demands, and a
# change to Recreate together with another size does not stall it.
steps:
- do: {create: {kind: Deployment, metadata: {name: web}, spec: {replicas: 4, selector: {matchLabels: {app: web}}, template: {metadata: {labels: {app: web}}, spec: {containers: [{name: c, image: v1}]}}}}}
- expect: {of: {kind: Deployment, name: web}, has: {status: {availableReplicas: 4}}, within: 30s}
- do: {patch: {target: {kind: Deployment, name: web}, with: {spec: {template: {spec: {containers: [{name: c, image: missing}]}}}}}}
- expect: {of: {kind: Deployment, name: web}, has: {status: {replicas: 5, updatedReplicas: 2, availableReplicas: 3}}, within: 30s}
- do: {patch: {target: {kind: Deployment, name: web}, with: {spec: {replicas: 3}}}}
- expect: {of: {kind: Deployment, name: web}, has: {status: {replicas: 4, updatedReplicas: 1, availableReplicas: 3}}, within: 30s, lasts: 5s}
- do: {patch: {target: {kind: Deployment, name: web}, with: {spec: {replicas: 2, strategy: {type: Recreate, rollingUpdate: null}, template: {spec: {containers: [{name: c, image: v2}]}}}}}}
- expect: {of: {kind: Deployment, name: web}, has: {status: {replicas: 2, updatedReplicas: 2, availableReplicas: 2}}, within: 30s}
