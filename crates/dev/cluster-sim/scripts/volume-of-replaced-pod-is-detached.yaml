# A list shows a pod without volumes under the name of one that had a volume. The volume must still be detached.
setup: {nodes: 1}
steps:
- do: {create: {kind: PersistentVolumeClaim, metadata: {name: files}, spec: {accessModes: [ReadWriteOnce],
    storageClassName: csi, resources: {requests: {storage: 1Gi}}}}}
- do: {create: {kind: Pod, metadata: {name: guest}, spec: {containers: [{name: main, image: app}],
    volumes: [{name: files, persistentVolumeClaim: {claimName: files}}]}}}
# Outlasts the timer of the attach, whose pass would detach the volume.
- wait: 130s
- fault: {staleCache: {of: controller-manager-0, resource: pods, lasts: 20s, then: relist}}
- do: {delete: {target: {kind: Pod, name: guest}}}
- wait: 10s
- do: {create: {kind: Pod, metadata: {name: guest}, spec: {containers: [{name: main, image: app}]}}}
- wait: 20s
