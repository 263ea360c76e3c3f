# An owner is deleted with the orphan policy before the garbage collector has seen its dependent, and the controller
# manager restarts. The dependent stays.
setup: {nodes: 1}
steps:
- do: {create: {kind: ConfigMap, metadata: {name: owner}}}
- wait: 5s
- fault: {staleCache: {of: controller-manager-0, resource: secrets, lasts: 10s}}
- do: {create: {kind: Secret, metadata: {name: data, ownerReferences: [{kind: ConfigMap, name: owner}]}}}
- do: {delete: {target: {kind: ConfigMap, name: owner}, policy: Orphan}}
- wait: 3s
- fault: {crash: {of: controller-manager-0, lasts: 2s}}
- expect: {of: {kind: Secret, name: data}, has: {metadata: {ownerReferences: []}}, within: 60s, lasts: 5s}
