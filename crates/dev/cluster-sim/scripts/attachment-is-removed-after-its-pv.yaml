# A PV is removed while its volume is attached, and deleting the attachment fails at first. By then neither a PV nor
# the Node names the volume. The attachment is deleted anyway, but not while the pod runs.
setup: {nodes: 1}
steps:
- do: {create: {kind: PersistentVolume, metadata: {name: disk}, spec: {storageClassName: static, accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, csi: {driver: csi.sim.example, volumeHandle: disk}}}}
- do: {create: {kind: PersistentVolumeClaim, metadata: {name: data}, spec: {storageClassName: static, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}}
- do: {create: {kind: Pod, metadata: {name: web}, spec: {volumes: [{name: data, persistentVolumeClaim: {claimName: data}}], containers: [{name: c, image: app, volumeMounts: [{name: data, mountPath: /data}]}]}}}
- expect: {of: {kind: Pod, name: web}, has: {status: {phase: Running}}, within: 60s}
- do: {delete: {target: {kind: PersistentVolume, name: disk}}}
- do: {patch: {target: {kind: PersistentVolume, name: disk}, with: {metadata: {finalizers: null}}}}
- expect: {of: {kind: VolumeAttachment}, has: {metadata: {deletionTimestamp: null}}, lasts: 5s}
- fault: {requests: {of: controller-manager-0, matching: {resource: volumeattachments, verb: delete}, count: 3, effect: error}}
- do: {delete: {target: {kind: Pod, name: web}}}
- expect: {of: {kind: VolumeAttachment}, count: 0, within: 30s}
