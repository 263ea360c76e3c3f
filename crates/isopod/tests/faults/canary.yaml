# Applied after each fault. A Node stays Ready and old pods keep serving for a while after the node has lost the API, so
# only new objects show that controllers, scheduler, kubelets, DNS servers and proxies all work again.
---
# /api/v1/namespaces/default/services/CANARY
apiVersion: v1
kind: Service
metadata: {name: CANARY}
spec:
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080}]
---
# /apis/apps/v1/namespaces/default/daemonsets/canary
# A pod becomes ready once it has resolved and called the new Service.
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: canary}
spec:
  selector: {matchLabels: {app: canary}}
  updateStrategy: {rollingUpdate: {maxUnavailable: 100%}}
  template:
    metadata: {labels: {app: canary, service: CANARY}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: c
        image: IMAGE
        command:
        - sh
        - -c
        - |
          trap exit TERM
          until get CANARY 80 / | grep -q ^web-; do sleep 0.5; done
          httpd -f -p 8080 -h /tmp & wait
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1}
