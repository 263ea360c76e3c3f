# A rollout without history deletes the old ReplicaSet while its pods terminate. The budget still allows an eviction.
steps:
- do: {create: {kind: Deployment, metadata: {name: web}, spec: {replicas: 2, revisionHistoryLimit: 0, selector: {matchLabels: {app: web}}, template: {metadata: {labels: {app: web}}, spec: {containers: [{name: c, image: v1, args: [stop-after=20s]}]}}}}}
- expect: {of: {kind: Deployment, name: web}, has: {status: {observedGeneration: 1, conditions: [{reason: NewReplicaSetAvailable}]}}, within: 30s}
- do: {patch: {target: {kind: Deployment, name: web}, with: {spec: {template: {spec: {containers: [{name: c, image: v2}]}}}}}}
- expect: {of: {kind: Deployment, name: web}, has: {status: {observedGeneration: 2, conditions: [{reason: NewReplicaSetAvailable}]}}, within: 30s}
- expect: {of: {kind: ReplicaSet}, count: 1, within: 5s}
- do: {create: {kind: PodDisruptionBudget, metadata: {name: web}, spec: {maxUnavailable: 1, selector: {matchLabels: {app: web}}}}}
- expect: {of: {kind: PodDisruptionBudget}, has: {status: {expectedPods: 2, disruptionsAllowed: 1}}, within: 5s}
- expect: {of: {kind: Pod}, count: 2, has: {metadata: {deletionTimestamp: "*"}}}
