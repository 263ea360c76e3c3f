# Healthy workloads that use every feature with a metric. They run on node-1, since the test stops node-2.
apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: v1
kind: LimitRange
metadata: {name: defaults, namespace: shop}
spec:
  limits:
  - type: Container
    defaultRequest: {cpu: 10m, memory: 8Mi}
    default: {cpu: "2", memory: 64Mi}
---
apiVersion: v1
kind: ResourceQuota
metadata: {name: shop, namespace: shop}
spec:
  hard: {requests.cpu: "1", requests.memory: 1Gi, limits.cpu: "100", limits.memory: 8Gi}
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop}
spec:
  selector: {app: web}
  trafficDistribution: PreferSameNode
  ports: [{port: 80}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: shop}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      nodeSelector: {kubernetes.io/hostname: node-1}
      terminationGracePeriodSeconds: 1
      containers:
      - name: web
        image: BUSYBOX
        command: [httpd, -f, -h, /etc]
        readinessProbe: {httpGet: {path: /passwd, port: 80}, periodSeconds: 1}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: store, namespace: shop}
spec:
  selector: {matchLabels: {app: store}}
  template:
    metadata: {labels: {app: store}}
    spec:
      nodeSelector: {kubernetes.io/hostname: node-1}
      terminationGracePeriodSeconds: 1
      containers:
      - name: store
        image: BUSYBOX
        command:
        - sh
        - -c
        - |
          while sleep 1; do
            dd if=/dev/zero of=/disk/block bs=4096 count=1 oflag=direct
            dd if=/disk/block of=/dev/null bs=4096 iflag=direct
            get web 80 /passwd
          done >/dev/null 2>&1
        volumeMounts:
        - {name: data, mountPath: /data}
        - {name: disk, mountPath: /disk}
        - {name: tools, mountPath: /tools}
      volumes:
      - {name: disk, hostPath: {path: /run/isopod/disk}}
      - {name: tools, image: {reference: BUSYBOX}}
  volumeClaimTemplates:
  - metadata: {name: data}
    spec:
      accessModes: [ReadWriteOnce]
      resources: {requests: {storage: 1Gi}}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: store, namespace: shop}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: StatefulSet, name: store}
  maxReplicas: 1
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: report, namespace: shop}
spec:
  schedule: "* * * * *"
  jobTemplate:
    spec:
      template:
        spec:
          nodeSelector: {kubernetes.io/hostname: node-1}
          restartPolicy: Never
          containers: [{name: report, image: BUSYBOX, command: ["true"]}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: labelled}
spec:
  matchConstraints:
    resourceRules: [{apiGroups: [""], apiVersions: [v1], resources: [configmaps], operations: [CREATE]}]
  validations: [{expression: has(object.metadata.labels)}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: labelled}
spec: {policyName: labelled, validationActions: [Audit]}
