apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: nginx}
spec: {controller: isopod.io/ingress-controller}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: scripts}
data:
  echo: |
    #!/bin/sh
    printf 'Content-Type: text/plain\r\n\r\n'
    echo "$POD uri=$REQUEST_URI user=$HTTP_X_USER."
  auth: |
    #!/bin/sh
    if [ "$HTTP_COOKIE" = session=ada ]; then
      printf 'HTTP/1.1 200 OK\r\nX-User: ada\r\nContent-Length: 0\r\nConnection: close\r\n\r\n'
    else
      printf 'HTTP/1.1 401 Unauthorized\r\nContent-Length: 0\r\nConnection: close\r\n\r\n'
    fi
  slow: |
    #!/bin/sh
    sleep 30
---
apiVersion: v1
kind: Pod
metadata: {name: blue, labels: {app: web, color: blue}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: web
    image: BUSYBOX
    command: [httpd, -f, -p, "8080", -h, /www]
    env: [{name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}]
    volumeMounts: [{name: scripts, mountPath: /www/cgi-bin}]
  volumes: [{name: scripts, configMap: {name: scripts, defaultMode: 493}}]
---
apiVersion: v1
kind: Pod
metadata: {name: green, labels: {app: web, color: green}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: web
    image: BUSYBOX
    command: [httpd, -f, -p, "8080", -h, /www]
    env: [{name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}]
    volumeMounts: [{name: scripts, mountPath: /www/cgi-bin}]
  volumes: [{name: scripts, configMap: {name: scripts, defaultMode: 493}}]
---
apiVersion: v1
kind: Service
metadata: {name: blue}
spec: {selector: {color: blue}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: green}
spec: {selector: {color: green}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: both}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: alias}
spec: {type: ExternalName, externalName: green.default.svc.cluster.local}
