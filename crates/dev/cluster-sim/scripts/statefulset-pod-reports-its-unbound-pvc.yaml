# While a PVC has no volume, its pod gives the reason in a condition and in an Event.
setup: {nodes: 1}
steps:
- do: {create: {kind: StatefulSet, metadata: {name: db}, spec: {serviceName: db, selector: {matchLabels: {app: db}}, template: {metadata: {labels: {app: db}}, spec: {containers: [{name: c, image: app, volumeMounts: [{name: data, mountPath: /data}]}]}}, volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], storageClassName: "", resources: {requests: {storage: 1Gi}}}}]}}}
- expect: {of: {kind: Pod, name: db-0}, has: {status: {conditions: [{type: PodScheduled, message: "*pod has unbound immediate PersistentVolumeClaims*"}]}}, within: 30s}
- expect: {of: {kind: Event}, count: 1, has: {reason: FailedScheduling, involvedObject: {kind: Pod, name: db-0}, message: "*pod has unbound immediate PersistentVolumeClaims*"}, within: 30s}
