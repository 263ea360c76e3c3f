apiVersion: v1
kind: Pod
metadata: {name: limits, labels: {app: limits}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: main
    image: test.local/busybox:1
    command: [httpd, -f, -h, /etc]
    resources: {limits: {cpu: 500m, memory: 64Mi}}
---
apiVersion: v1
kind: Service
metadata: {name: limits}
spec: {selector: {app: limits}, ports: [{port: 80}]}
---
apiVersion: v1
kind: Pod
metadata: {name: oom}
spec:
  restartPolicy: Never
  containers:
  - name: main
    image: test.local/busybox:1
    command: [dd, if=/dev/zero, of=/dev/null, bs=100M, count=1]
    resources: {limits: {memory: 32Mi}}
---
apiVersion: v1
kind: Pod
metadata: {name: privileged}
spec:
  terminationGracePeriodSeconds: 1
  hostPID: true
  hostNetwork: true
  containers:
  - name: main
    image: test.local/busybox:1
    command: [sleep, "100000"]
    securityContext: {privileged: true}
