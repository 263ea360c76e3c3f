# Each document starts with its path. The server keeps connections alive, and ignores SIGTERM during its grace period.
---
# /apis/apps/v1/namespaces/default/deployments/web
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 5
  strategy: {rollingUpdate: {maxSurge: 5, maxUnavailable: 0}}
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web, version: vVERSION}}
    spec:
      terminationGracePeriodSeconds: 5
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms: [{matchFields: [{key: metadata.name, operator: NotIn, values: [AVOIDED]}]}]
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: DoNotSchedule
        nodeTaintsPolicy: Honor
        labelSelector: {matchLabels: {version: vVERSION}}
      containers:
      - name: c
        image: IMAGE
        command: [nc, -ll, -p, "8080", -e, sh, -c]
        args:
        - |
          while read -r method path _; do
            while read -r line && [ ${#line} -gt 1 ]; do :; done
            [ "$path" != /slow ] || sleep 3
            printf 'HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nweb'
          done
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1}
---
# /api/v1/namespaces/default/services/web
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  type: LoadBalancer
  loadBalancerIP: 192.168.77.246
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080, nodePort: 30080}]
---
# /apis/networking.k8s.io/v1/namespaces/default/ingresses/web
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  ingressClassName: isopod
  defaultBackend: {service: {name: web, port: {number: 80}}}
