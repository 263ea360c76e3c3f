# While the controllers' cache still shows a deleted pod, its PVC is not created and collected over and over.
setup: {nodes: 1}
steps:
- do: {create: {kind: Pod, metadata: {name: p}, spec: {containers: [{name: c, image: app}], volumes: [{name: v, ephemeral: {volumeClaimTemplate: {spec: {storageClassName: none, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}}}]}}}
- expect: {of: {kind: PersistentVolumeClaim}, count: 1, within: 10s}
- fault: {staleCache: {of: controller-manager-0, resource: pods, lasts: 30s}}
- do: {delete: {target: {kind: Pod}}}
- do: {delete: {target: {kind: PersistentVolumeClaim}}}
- do: {patch: {target: {kind: PersistentVolumeClaim}, with: {metadata: {finalizers: null}}}}
- wait: 25s
- expect: {of: {kind: PersistentVolumeClaim}, count: 0}
