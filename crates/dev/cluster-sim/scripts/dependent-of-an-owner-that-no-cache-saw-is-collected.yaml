# The garbage collector deletes an owner that it knows only from a reference, and that its informer never reports.
# The owner's dependent is collected too.
setup: {nodes: 1}
steps:
- wait: 5s
- fault: {staleCache: {of: controller-manager-0, resource: configmaps, lasts: 10s, then: relist}}
- do: {create: {kind: ConfigMap, metadata: {name: owner, ownerReferences: [{kind: ConfigMap, name: missing}]}}}
- do: {create: {kind: Secret, metadata: {name: data, ownerReferences: [{kind: ConfigMap, name: owner}]}}}
