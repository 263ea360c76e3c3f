# Two pods that ask for nothing, one that does, and one that wants the volume of that with another label.
apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
data: {color: "blue\n"}
---
apiVersion: v1
kind: Pod
metadata: {name: one}
spec:
  terminationGracePeriodSeconds: 0
  securityContext: {runAsUser: 1000}
  containers:
  - name: c
    image: test.local/busybox:1
    command: [sh, -c, "echo row > /data/rows && sleep 100000"]
    volumeMounts:
    - {name: data, mountPath: /data}
    - {name: settings, mountPath: /settings}
    - {name: node, mountPath: /node}
  volumes:
  - {name: data, emptyDir: {}}
  - {name: settings, configMap: {name: settings}}
  - {name: node, hostPath: {path: /srv}}
---
apiVersion: v1
kind: Pod
metadata: {name: two}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: c
    image: test.local/busybox:1
    command: [sleep, "100000"]
---
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {name: labels.example.com}
spec: {attachRequired: false, seLinuxMount: true}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: own}
spec:
  capacity: {storage: 1Gi}
  accessModes: [ReadWriteOncePod]
  csi: {driver: labels.example.com, volumeHandle: own}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: own}
spec:
  storageClassName: ""
  volumeName: own
  accessModes: [ReadWriteOncePod]
  resources: {requests: {storage: 1Gi}}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: shared}
spec:
  capacity: {storage: 1Gi}
  accessModes: [ReadWriteMany]
  csi: {driver: labels.example.com, volumeHandle: shared}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: shared}
spec:
  storageClassName: ""
  volumeName: shared
  accessModes: [ReadWriteMany]
  resources: {requests: {storage: 1Gi}}
---
apiVersion: v1
kind: Pod
metadata: {name: three}
spec:
  terminationGracePeriodSeconds: 0
  securityContext: {seLinuxOptions: {level: "s0:c3,c4"}}
  containers:
  - name: c
    image: test.local/busybox:1
    command: [sleep, "100000"]
    volumeMounts: &mounts
    - {name: own, mountPath: /own}
    - {name: shared, mountPath: /shared}
    - {name: node, mountPath: /node}
  - name: privileged
    image: test.local/busybox:1
    command: [sleep, "100000"]
    securityContext: {privileged: true}
    volumeMounts: *mounts
  volumes:
  - {name: own, persistentVolumeClaim: {claimName: own}}
  - {name: shared, persistentVolumeClaim: {claimName: shared}}
  - {name: node, hostPath: {path: /srv}}
