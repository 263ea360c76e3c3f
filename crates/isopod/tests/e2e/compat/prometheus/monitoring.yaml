# The programs come from the host, and run on the C library of the busybox image.
apiVersion: v1
kind: Pod
metadata: {name: prometheus, namespace: monitoring}
spec:
  serviceAccountName: prometheus-k8s
  nodeName: node-1
  terminationGracePeriodSeconds: 1
  containers:
  - name: prometheus
    image: BUSYBOX
    command: [/programs/prometheus, --config.file=/config/config.json, --storage.tsdb.path=/tmp/data, --log.level=warn]
    # Scrapes must not time out because other tests keep the machine busy.
    resources: {requests: {cpu: 500m}}
    volumeMounts:
    - {name: programs, mountPath: /programs, readOnly: true}
    - {name: config, mountPath: /config, readOnly: true}
  volumes:
  - {name: programs, hostPath: {path: PROGRAMS}}
  - {name: config, hostPath: {path: CONFIG}}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: node-exporter, namespace: monitoring}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: node-exporter}
  template:
    metadata:
      labels:
        app.kubernetes.io/component: exporter
        app.kubernetes.io/name: node-exporter
        app.kubernetes.io/part-of: kube-prometheus
    spec:
      hostNetwork: true
      terminationGracePeriodSeconds: 1
      containers:
      - name: node-exporter
        image: BUSYBOX
        command:
        - /programs/prometheus-node-exporter
        - --collector.disable-defaults
        - --collector.cpu
        - --collector.meminfo
        - --collector.netdev
        - --collector.netstat
        ports: [{name: https, containerPort: 9100}]
        volumeMounts: [{name: programs, mountPath: /programs, readOnly: true}]
      volumes: [{name: programs, hostPath: {path: PROGRAMS}}]
---
# prometheus-operator maintains this Service and its endpoints.
apiVersion: v1
kind: Service
metadata:
  name: kubelet
  namespace: kube-system
  labels: {app.kubernetes.io/name: kubelet}
spec:
  clusterIP: None
  ports: [{name: https-metrics, port: 10250}]
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata:
  name: kubelet
  namespace: kube-system
  labels: {kubernetes.io/service-name: kubelet}
addressType: IPv4
ports: [{name: https-metrics, port: 10250}]
endpoints:
- {addresses: [SERVER], targetRef: {kind: Node, name: node-1}}
- {addresses: [AGENT], targetRef: {kind: Node, name: node-2}}
---
# The stand-in runs in the test's process.
apiVersion: v1
kind: Service
metadata:
  name: kube-state-metrics
  namespace: monitoring
  labels:
    app.kubernetes.io/component: exporter
    app.kubernetes.io/name: kube-state-metrics
    app.kubernetes.io/part-of: kube-prometheus
spec:
  clusterIP: None
  ports: [{name: https-main, port: 8443}]
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata:
  name: kube-state-metrics
  namespace: monitoring
  labels: {kubernetes.io/service-name: kube-state-metrics}
addressType: IPv4
ports: [{name: https-main, port: 8443}]
endpoints: [{addresses: [SERVER]}]
---
# For the comparison with upstream's metrics: the stock role does not cover the scheduler's /metrics/resources.
apiVersion: v1
kind: ServiceAccount
metadata: {name: all-metrics, namespace: monitoring}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: all-metrics}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cluster-admin}
subjects: [{kind: ServiceAccount, name: all-metrics, namespace: monitoring}]
