apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  containers:
  - name: main
    image: test.local/busybox:1
    command:
    - sh
    - -c
    - |
      trap 'echo terminated | tee /www/state; exit 0' TERM
      echo hello | tee /www/index.html /www/ready /www/alive > /dev/null
      echo started | tee /www/state
      httpd -f -p 8080 -h /www &
      wait
    resources: {limits: {memory: 64Mi, cpu: 500m}}
    readinessProbe: {httpGet: {path: /ready, port: 8080}, periodSeconds: 2, timeoutSeconds: 10, failureThreshold: 1}
    livenessProbe: {exec: {command: [test, -e, /www/alive]}, periodSeconds: 2, timeoutSeconds: 10, failureThreshold: 2}
    volumeMounts: [{name: www, mountPath: /www}]
  volumes: [{name: www, hostPath: {path: /root/www, type: DirectoryOrCreate}}]
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, clusterIP: 10.43.0.80, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Pod
metadata: {name: hog}
spec:
  restartPolicy: Never
  containers:
  - name: main
    image: test.local/busybox:1
    command: [sh, -c, "until [ -e /www/hog ]; do sleep 1; done; exec dd if=/dev/zero of=/dev/null bs=64M count=1"]
    resources: {limits: {memory: 16Mi}}
    volumeMounts: [{name: www, mountPath: /www}]
  volumes: [{name: www, hostPath: {path: /root/www, type: DirectoryOrCreate}}]
