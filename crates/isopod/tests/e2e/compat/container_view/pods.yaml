# Every pod names its seccomp profile, since the two kubelets have different defaults.
apiVersion: v1
kind: ConfigMap
metadata: {name: files}
data: {passwd: "web:x:1000:1000::/from-volume:/bin/sh"}
---
apiVersion: v1
kind: Pod
metadata: {name: plain}
spec:
  nodeName: "n"
  terminationGracePeriodSeconds: 1
  securityContext:
    seccompProfile: {type: RuntimeDefault}
    sysctls: [{name: net.ipv4.tcp_syncookies, value: "0"}, {name: kernel.shm_rmid_forced, value: "1"}]
  containers:
  - {name: root, image: "test.local/view:1", resources: {limits: {cpu: 500m, memory: 64Mi}}}
  - name: restricted
    image: "test.local/view:1"
    workingDir: /new/directory
    stdin: true
    tty: true
    securityContext:
      runAsUser: 1000
      runAsGroup: 2000
      readOnlyRootFilesystem: true
      allowPrivilegeEscalation: false
      capabilities: {drop: [ALL], add: [NET_BIND_SERVICE]}
    volumeMounts: [{name: files, mountPath: /etc/passwd, subPath: passwd}]
  volumes: [{name: files, configMap: {name: files}}]
---
apiVersion: v1
kind: Pod
metadata: {name: privileged}
spec:
  nodeName: "n"
  terminationGracePeriodSeconds: 1
  containers:
  - {name: root, image: "test.local/view:1", securityContext: {privileged: true}}
  - name: dev
    image: "test.local/view:1"
    securityContext: {privileged: true}
    volumeMounts: [{name: shared, mountPath: /shared, mountPropagation: HostToContainer}, {name: dev, mountPath: /dev/shm}]
  volumes: [{name: shared, emptyDir: {}}, {name: dev, emptyDir: {medium: Memory, sizeLimit: 1Mi}}]
---
apiVersion: v1
kind: Pod
metadata: {name: host}
spec:
  nodeName: "n"
  terminationGracePeriodSeconds: 1
  hostNetwork: true
  hostPID: true
  hostIPC: true
  securityContext: {seccompProfile: {type: Unconfined}}
  containers:
  - {name: ordinary, image: "test.local/view:1"}
  - {name: admin, image: "test.local/view:1", securityContext: {capabilities: {add: [SYS_ADMIN]}}}
  - {name: privileged, image: "test.local/view:1", securityContext: {privileged: true}}
---
apiVersion: v1
kind: Pod
metadata: {name: volumes}
spec:
  nodeName: "n"
  terminationGracePeriodSeconds: 1
  shareProcessNamespace: true
  securityContext: {seccompProfile: {type: Unconfined}, fsGroup: 3000, supplementalGroups: [5, 4]}
  containers:
  - name: nested
    image: "test.local/view:1"
    volumeMounts:
    - {name: empty, mountPath: /z/inner}
    - {name: empty, mountPath: /z}
    - {name: empty, mountPath: /a, readOnly: true}
    - {name: empty, mountPath: /sys/firmware}
  - {name: sys, image: "test.local/view:1", volumeMounts: [{name: sys, mountPath: /sys, readOnly: true}]}
  - {name: cgroups, image: "test.local/view:1", volumeMounts: [{name: cgroups, mountPath: /sys/fs/cgroup, readOnly: true}]}
  volumes:
  - {name: empty, emptyDir: {}}
  - {name: sys, hostPath: {path: /sys}}
  - {name: cgroups, hostPath: {path: /sys/fs/cgroup}}
