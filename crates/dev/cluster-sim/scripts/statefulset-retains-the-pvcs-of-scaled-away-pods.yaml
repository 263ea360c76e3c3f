# A change to Retain saves the PVC of a pod that is still terminating, even while the set waits for an unready pod.
# It also saves the PVC of a pod that is gone.
setup: {nodes: 1}
steps:
- do: {create: {kind: StatefulSet, metadata: {name: db}, spec: {replicas: 2, persistentVolumeClaimRetentionPolicy: {whenScaled: Delete, whenDeleted: Delete}, selector: {matchLabels: {app: db}}, template: {metadata: {labels: {app: db}}, spec: {containers: [{name: c, image: app, args: [stop-after=25s], readinessProbe: {exec: {command: [check]}, periodSeconds: 1}}]}}, volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], storageClassName: csi, resources: {requests: {storage: 1Gi}}}}]}}}
- expect: {of: {kind: StatefulSet, name: db}, has: {status: {readyReplicas: 2}}, within: 60s}
- do: {patch: {target: {kind: StatefulSet, name: db}, with: {spec: {replicas: 1}}}}
- expect: {of: {kind: PersistentVolumeClaim, name: data-db-1}, has: {metadata: {ownerReferences: [{kind: Pod}]}}, within: 5s}
- fault: {failProbes: {pod: {kind: Pod, name: db-0}, lasts: 60s}}
- expect: {of: {kind: Pod, name: db-0}, has: {status: {conditions: [{type: Ready, status: "False"}]}}, within: 10s}
- do: {patch: {target: {kind: StatefulSet, name: db}, with: {spec: {persistentVolumeClaimRetentionPolicy: {whenScaled: Retain}}}}}
- expect: {of: {kind: Pod}, count: 1, within: 40s}
- do: {patch: {target: {kind: StatefulSet, name: db}, with: {spec: {persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain}}}}}
- wait: 5s
- do: {delete: {target: {kind: StatefulSet, name: db}}}
- expect: {of: {kind: PersistentVolumeClaim}, count: 2, has: {metadata: {deletionTimestamp: null}}, lasts: 10s}
