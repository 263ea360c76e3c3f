# One cycle. NAME is new each time.
apiVersion: v1
kind: Namespace
metadata: {name: NAME}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.NAME.example.org}
spec:
  group: NAME.example.org
  scope: Namespaced
  names: {kind: Widget, plural: widgets}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: NAME, namespace: NAME}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: NAME, namespace: NAME}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: view}
subjects: [{kind: ServiceAccount, name: NAME, namespace: NAME}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: NAME, namespace: NAME}
data: {page: NAME}
---
apiVersion: v1
kind: Secret
metadata: {name: NAME, namespace: NAME}
stringData: {PASSWORD: NAME}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: NAME}
spec:
  replicas: 5
  selector: {matchLabels: {app: NAME}}
  template:
    metadata: {labels: {app: NAME}}
    spec:
      serviceAccountName: NAME
      terminationGracePeriodSeconds: 0
      containers:
      - name: NAME
        image: IMAGE
        command: [httpd, -f, -p, "8080", -h, /www]
        envFrom: [{secretRef: {name: NAME}}]
        readinessProbe: {httpGet: {path: /page, port: 8080}, periodSeconds: 1}
        livenessProbe: {exec: {command: ["true"]}, timeoutSeconds: 30}
        volumeMounts: [{name: page, mountPath: /www}]
      volumes: [{name: page, configMap: {name: NAME}}]
---
apiVersion: v1
kind: Service
metadata: {name: NAME, namespace: NAME}
spec:
  type: NodePort
  selector: {app: NAME}
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: NAME, namespace: NAME}
spec:
  ingressClassName: isopod
  rules:
  - host: NAME.example.org
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: NAME, port: {number: 80}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: NAME, namespace: NAME}
spec:
  podSelector: {matchLabels: {app: NAME}}
  ingress: [{ports: [{port: 8080}]}]
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: NAME, namespace: NAME}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: batch/v1
kind: Job
metadata: {name: write, namespace: NAME}
spec:
  template:
    spec:
      restartPolicy: Never
      containers:
      - name: NAME
        image: IMAGE
        command: [sh, -c, "echo NAME | tee /data/file"]
        volumeMounts: [{name: data, mountPath: /data}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: NAME}}]
