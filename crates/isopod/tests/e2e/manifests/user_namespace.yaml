apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  terminationGracePeriodSeconds: 1
  securityContext:
    runAsUser: 1000
    runAsGroup: 1000
    fsGroup: 2000
    sysctls: [{name: kernel.shm_rmid_forced, value: "1"}]
  containers:
  - name: web
    image: BUSYBOX
    command: [sh, -c, "echo served > /www/index.html; exec httpd -f -p 80 -h /www"]
    # Guaranteed, which asks for a lower OOM score.
    resources: {limits: {cpu: 500m, memory: 64Mi}}
    ports: [{containerPort: 80, hostPort: 8081}]
    volumeMounts: [{name: www, mountPath: /www, subPath: pages}]
  volumes: [{name: www, emptyDir: {medium: Memory}}]
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80}]}
---
apiVersion: v1
kind: Pod
metadata: {name: host}
spec:
  terminationGracePeriodSeconds: 1
  restartPolicy: Never
  hostPID: true
  hostIPC: true
  hostNetwork: true
  containers:
  - {name: main, image: BUSYBOX, command: [sleep, "7000"], securityContext: {privileged: true}}
  - name: leaver
    image: BUSYBOX
    command: [sh, -c, "(busybox setsid sleep 7001 &); until [ -e /tmp/end ]; do sleep 0.1; done"]
---
apiVersion: v1
kind: Pod
metadata: {name: shared}
spec:
  terminationGracePeriodSeconds: 1
  restartPolicy: Never
  shareProcessNamespace: true
  containers:
  - {name: main, image: BUSYBOX, command: [sleep, "7000"]}
  - name: leaver
    image: BUSYBOX
    command: [sh, -c, "(busybox setsid sleep 7002 &); until [ -e /tmp/end ]; do sleep 0.1; done"]
---
apiVersion: v1
kind: Pod
metadata: {name: unmapped-user}
spec:
  automountServiceAccountToken: false
  containers: [{name: main, image: BUSYBOX, securityContext: {runAsUser: 70000}}]
---
apiVersion: v1
kind: Pod
metadata: {name: unmapped-owner}
spec:
  containers: [{name: main, image: BUSYBOX, securityContext: {runAsUser: 70001}}]
---
apiVersion: v1
kind: Pod
metadata: {name: unmapped-group}
spec:
  securityContext: {fsGroup: 70002}
  containers: [{name: main, image: BUSYBOX}]
---
apiVersion: v1
kind: Pod
metadata: {name: own-users}
spec:
  hostUsers: false
  containers: [{name: main, image: BUSYBOX}]
