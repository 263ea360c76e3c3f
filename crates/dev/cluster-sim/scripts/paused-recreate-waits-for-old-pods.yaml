# A Recreate Deployment is rolled back, and paused while its pod terminates. The other revision starts only afterwards.
steps:
- do: {create: {kind: Deployment, metadata: {name: web}, spec: {strategy: {type: Recreate}, selector: {matchLabels: {app: web}}, template: {metadata: {labels: {app: web}}, spec: {containers: [{name: c, image: v1}]}}}}}
- expect: {of: {kind: Deployment, name: web}, has: {status: {observedGeneration: 1, conditions: [{reason: NewReplicaSetAvailable}]}}, within: 30s}
- do: {patch: {target: {kind: Deployment, name: web}, with: {spec: {template: {spec: {containers: [{name: c, image: v2, args: [stop-after=20s]}]}}}}}}
- expect: {of: {kind: Deployment, name: web}, has: {status: {observedGeneration: 2, updatedReplicas: 1, availableReplicas: 1}}, within: 30s}
- do: {rollBack: {target: {kind: Deployment, name: web}}}
- expect: {of: {kind: Deployment, name: web}, has: {status: {observedGeneration: 3, replicas: null}}, within: 30s}
- do: {patch: {target: {kind: Deployment, name: web}, with: {spec: {paused: true}}}}
- expect: {of: {kind: Pod}, count: 1, lasts: 10s}
- expect: {of: {kind: Deployment, name: web}, has: {status: {updatedReplicas: 1, availableReplicas: 1}}, within: 30s}
