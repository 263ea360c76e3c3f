apiVersion: v1
kind: Pod
metadata: {name: limits}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: c
    image: test.local/busybox:1
    command: [sleep, "100000"]
    resources: {requests: {cpu: 250m, memory: 32Mi}, limits: {cpu: 500m, memory: 64Mi}}
---
apiVersion: v1
kind: Pod
metadata: {name: oom}
spec:
  restartPolicy: Never
  containers:
  - name: c
    image: test.local/busybox:1
    command: [tail, /dev/zero]
    resources: {limits: {memory: 32Mi}}
---
apiVersion: v1
kind: Pod
metadata: {name: privileged}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: c
    image: test.local/busybox:1
    command: [sleep, "100000"]
    securityContext: {privileged: true}
    volumeMounts: [{name: host, mountPath: /host, mountPropagation: HostToContainer}]
  volumes: [{name: host, hostPath: {path: /tmp/host, type: DirectoryOrCreate}}]
---
apiVersion: v1
kind: Pod
metadata: {name: named}
spec:
  restartPolicy: Never
  containers:
  - name: c
    image: test.local/busybox:1
    command: [sh, -c, "cat /proc/self/attr/apparmor/current; cat /etc/hostname 2> /dev/null || echo denied"]
    securityContext: {appArmorProfile: {type: Localhost, localhostProfile: quiet}}
---
apiVersion: v1
kind: Pod
metadata: {name: unknown}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: c
    image: test.local/busybox:1
    securityContext: {appArmorProfile: {type: Localhost, localhostProfile: none}}
---
# Moves its processes below its own group, which then takes none any more, as systemd and Docker do.
apiVersion: v1
kind: Pod
metadata: {name: nested}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: c
    image: test.local/busybox:1
    command:
    - sh
    - -c
    - |
      IFS=: read -r _ _ own < /proc/self/cgroup
      cd "/sys/fs/cgroup$own" || cd /sys/fs/cgroup
      mkdir below
      echo 1 > below/cgroup.procs
      until echo +pids > cgroup.subtree_control; do sleep 1; done
      touch /tmp/moved
      sleep 100000
    securityContext: {privileged: true}
    readinessProbe: {exec: {command: [test, -e, /tmp/moved]}, periodSeconds: 1}
