apiVersion: v1
kind: ConfigMap
metadata: {name: page}
data: {index.html: "from a ConfigMap\n"}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  terminationGracePeriodSeconds: 0
  securityContext: {runAsUser: 1234, fsGroup: 65534}
  containers:
  - name: web
    image: BUSYBOX
    command: [sh, -c, "id -u; mkdir -p -m 700 /data/own; echo started >> /data/own/starts; exec httpd -f -p 8080 -h /www"]
    ports: [{name: http, containerPort: 8080}]
    resources: {limits: {cpu: 500m, memory: 64Mi}}
    volumeMounts: [{name: page, mountPath: /www}, {name: data, mountPath: /data}]
  volumes:
  - {name: page, configMap: {name: page}}
  - {name: data, persistentVolumeClaim: {claimName: data}}
---
apiVersion: v1
kind: Pod
metadata: {name: on-node}
spec:
  terminationGracePeriodSeconds: 0
  hostNetwork: true
  containers: [{name: shell, image: BUSYBOX, command: [sleep, "100000"]}]
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, selector: {app: web}, ports: [{name: http, port: 80, targetPort: http, nodePort: 30080}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec: {defaultBackend: {service: {name: web, port: {name: http}}}}
