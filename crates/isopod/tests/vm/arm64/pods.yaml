# A 32-bit pod writes a page to a volume, and a 64-bit pod serves it.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: pages}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 10Mi}}
---
apiVersion: v1
kind: Pod
metadata: {name: arm32}
spec:
  nodeSelector: {kubernetes.io/arch: arm64}
  terminationGracePeriodSeconds: 0
  volumes: [{name: pages, persistentVolumeClaim: {claimName: pages}}]
  containers:
  - name: c
    image: test.local/arm:1
    command: [sh, -c, "echo from the volume > /pages/index.html && echo written && exec sleep 100000"]
    volumeMounts: [{name: pages, mountPath: /pages}]
    securityContext: {seccompProfile: {type: RuntimeDefault}}
---
apiVersion: v1
kind: Pod
metadata: {name: arm64, labels: {app: web}}
spec:
  nodeSelector: {kubernetes.io/arch: arm64}
  terminationGracePeriodSeconds: 0
  volumes: [{name: pages, persistentVolumeClaim: {claimName: pages}}]
  containers:
  - name: c
    image: test.local/arm64:1
    command: [httpd, -f, -p, "8080", -h, /pages]
    volumeMounts: [{name: pages, mountPath: /pages, readOnly: true}]
    readinessProbe: {httpGet: {path: /, port: 8080}, periodSeconds: 5, timeoutSeconds: 30}
    resources: {limits: {memory: 32Mi}}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  type: NodePort
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080, nodePort: 30080}]
---
apiVersion: v1
kind: Pod
metadata: {name: oom}
spec:
  nodeSelector: {kubernetes.io/arch: arm64}
  restartPolicy: Never
  containers:
  - name: c
    image: test.local/arm64:1
    command: [tail, /dev/zero]
    resources: {limits: {memory: 32Mi}}
