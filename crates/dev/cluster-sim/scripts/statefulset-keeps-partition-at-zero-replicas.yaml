# A StatefulSet is scaled to 0 during a partitioned update. The pod below the partition returns with the old template.
steps:
- do: {create: {kind: StatefulSet, metadata: {name: db}, spec: {replicas: 2, updateStrategy: {rollingUpdate: {partition: 1}}, selector: {matchLabels: {app: db}}, template: {metadata: {labels: {app: db}}, spec: {containers: [{name: c, image: v1}]}}}}}
- expect: {of: {kind: StatefulSet, name: db}, has: {status: {readyReplicas: 2}}, within: 30s}
- do: {patch: {target: {kind: StatefulSet, name: db}, with: {spec: {template: {spec: {containers: [{name: c, image: v2}]}}}}}}
- expect: {of: {kind: StatefulSet, name: db}, has: {status: {observedGeneration: 2, updatedReplicas: 1, readyReplicas: 2}}, within: 60s}
- do: {patch: {target: {kind: StatefulSet, name: db}, with: {spec: {replicas: 0}}}}
- expect: {of: {kind: StatefulSet, name: db}, has: {status: {replicas: 0}}, within: 60s}
- do: {patch: {target: {kind: StatefulSet, name: db}, with: {spec: {replicas: 2}}}}
- expect: {of: {kind: Pod, name: db-1}, has: {spec: {containers: [{image: v2}]}}, within: 30s}
- expect: {of: {kind: Pod, name: db-0}, has: {spec: {containers: [{image: v1}]}}}
