# A quota refuses first the pods of a rollback, which times out, and then a new ReplicaSet, which leaves the status current.
steps:
- do: {create: {kind: Deployment, metadata: {name: web}, spec: {progressDeadlineSeconds: 20, selector: {matchLabels: {app: web}}, template: {metadata: {labels: {app: web}}, spec: {containers: [{name: c, image: v1}]}}}}}
- expect: {of: {kind: Deployment, name: web}, has: {status: {observedGeneration: 1, conditions: [{reason: NewReplicaSetAvailable}]}}, within: 30s}
- do: {patch: {target: {kind: Deployment, name: web}, with: {spec: {template: {spec: {containers: [{name: c, image: v2}]}}}}}}
- expect: {of: {kind: Deployment, name: web}, has: {status: {observedGeneration: 2, conditions: [{reason: NewReplicaSetAvailable}]}}, within: 30s}
- do: {create: {kind: ResourceQuota, metadata: {name: full}, spec: {hard: {pods: "1", count/replicasets.apps: "2"}}}}
- expect: {of: {kind: ResourceQuota}, has: {status: {used: {pods: "1"}}}, within: 30s}
- do: {rollBack: {target: {kind: Deployment, name: web}}}
- expect: {of: {kind: Deployment, name: web}, has: {status: {conditions: [{reason: ProgressDeadlineExceeded}]}}, within: 30s}
- do: {patch: {target: {kind: Deployment, name: web}, with: {spec: {template: {spec: {containers: [{name: c, image: v3}]}}}}}}
- expect: {of: {kind: Deployment, name: web}, has: {status: {observedGeneration: 4, conditions: [{reason: ReplicaSetCreateError}]}}, within: 30s}
- do: {delete: {target: {kind: ResourceQuota}}}
