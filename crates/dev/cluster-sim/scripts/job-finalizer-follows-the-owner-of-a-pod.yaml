# A Job adopts its orphaned pod again, and the late removal of the orphan's finalizer has no effect.
# The finalizer goes when the pod passes to a ReplicaSet.
setup: {nodes: 1}
steps:
- do: {create: {kind: Job, metadata: {name: work}, spec: {template: {metadata: {labels: {app: work}}, spec: {restartPolicy: Never, containers: [{name: c, image: app}]}}}}}
- expect: {of: {kind: Pod}, has: {status: {phase: Running}}, within: 30s}
- fault: {requests: {of: controller-manager-0, matching: {resource: pods, verb: patch}, count: 1, effect: {delayRequest: 5s}}}
- do: {patch: {target: {kind: Pod}, with: {metadata: {ownerReferences: null}}}}
- wait: 10s
- expect: {of: {kind: Pod}, has: {metadata: {ownerReferences: [{kind: Job}], finalizers: [batch.kubernetes.io/job-tracking]}}}
- do: {create: {kind: ReplicaSet, metadata: {name: heir}, spec: {selector: {matchLabels: {app: work}}, template: {metadata: {labels: {app: work}}, spec: {containers: [{name: c, image: app}]}}}}}
- do: {patch: {target: {kind: Pod}, with: {metadata: {ownerReferences: [{kind: ReplicaSet, name: heir, controller: true}]}}}}
- do: {delete: {target: {kind: Job}}}
- expect: {of: {kind: Pod}, count: 1, within: 60s}
- expect: {of: {kind: Pod}, has: {metadata: {finalizers: null}}, within: 5s}
