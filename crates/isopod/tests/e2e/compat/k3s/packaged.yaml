# What k3s creates, with its names and marks. The pods are stand-ins.
apiVersion: v1
kind: Node
metadata:
  name: node-1
  labels: {kubernetes.io/hostname: node-1, node.kubernetes.io/instance-type: k3s}
  finalizers: [wrangler.cattle.io/node]
  annotations:
    # Unlike the unit's, so that a plan shows which it is from.
    k3s.io/node-args: '["server","--service-cidr","10.77.0.0/16","--disable","servicelb,traefik","--token","********"]'
spec: {providerID: "k3s://node-1", podCIDR: 10.76.0.0/24}
---
apiVersion: k3s.cattle.io/v1
kind: Addon
metadata:
  name: coredns
  namespace: kube-system
spec: {source: /var/lib/rancher/k3s/server/manifests/coredns.yaml}
---
apiVersion: v1
kind: Secret
metadata:
  name: node-1.node-password.k3s
  namespace: kube-system
stringData: {hash: unused}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: coredns
  namespace: kube-system
  annotations:
    objectset.rio.cattle.io/owner-gvk: "k3s.cattle.io/v1, Kind=Addon"
    objectset.rio.cattle.io/owner-name: coredns
    objectset.rio.cattle.io/owner-namespace: kube-system
spec:
  selector: {matchLabels: {k8s-app: kube-dns}}
  template:
    metadata: {labels: {k8s-app: kube-dns}}
    spec: {nodeName: node-1, containers: [{name: main, image: "test.local/busybox:1", command: [sleep, "3600"]}]}
---
apiVersion: v1
kind: Service
metadata:
  name: kube-dns
  namespace: kube-system
  annotations:
    objectset.rio.cattle.io/owner-gvk: "k3s.cattle.io/v1, Kind=Addon"
    objectset.rio.cattle.io/owner-name: coredns
    objectset.rio.cattle.io/owner-namespace: kube-system
spec:
  selector: {k8s-app: kube-dns}
  clusterIP: 10.77.0.10
  ports: [{name: dns, port: 53, protocol: UDP}, {name: dns-tcp, port: 53}, {name: metrics, port: 9153}]
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: local-path-provisioner
  namespace: kube-system
  annotations:
    objectset.rio.cattle.io/owner-gvk: "k3s.cattle.io/v1, Kind=Addon"
    objectset.rio.cattle.io/owner-name: local-storage
    objectset.rio.cattle.io/owner-namespace: kube-system
spec:
  selector: {matchLabels: {k8s-app: local-path-provisioner}}
  template:
    metadata: {labels: {k8s-app: local-path-provisioner}}
    spec: {nodeName: node-1, containers: [{name: main, image: "test.local/busybox:1", command: [sleep, "3600"]}]}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: local-path, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
provisioner: rancher.io/local-path
volumeBindingMode: WaitForFirstConsumer
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: metrics-server
  namespace: kube-system
  annotations:
    objectset.rio.cattle.io/owner-gvk: "k3s.cattle.io/v1, Kind=Addon"
    objectset.rio.cattle.io/owner-name: metrics-server-deployment
    objectset.rio.cattle.io/owner-namespace: kube-system
spec:
  selector: {matchLabels: {k8s-app: metrics-server}}
  template:
    metadata: {labels: {k8s-app: metrics-server}}
    spec: {nodeName: node-1, containers: [{name: main, image: "test.local/busybox:1", command: [sleep, "3600"]}]}
---
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata:
  name: v1beta1.metrics.k8s.io
  annotations:
    objectset.rio.cattle.io/owner-gvk: "k3s.cattle.io/v1, Kind=Addon"
    objectset.rio.cattle.io/owner-name: metrics-apiservice
    objectset.rio.cattle.io/owner-namespace: kube-system
spec:
  service: {name: metrics-server, namespace: kube-system}
  group: metrics.k8s.io
  version: v1beta1
  insecureSkipTLSVerify: true
  groupPriorityMinimum: 100
  versionPriority: 100
---
apiVersion: helm.cattle.io/v1
kind: HelmChart
metadata:
  name: traefik
  namespace: kube-system
  finalizers: [wrangler.cattle.io/on-helm-chart-remove]
spec: {chart: "https://%{KUBERNETES_API}%/static/charts/traefik.tgz"}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: helm-traefik
  namespace: kube-system
  annotations:
    objectset.rio.cattle.io/owner-gvk: "helm.cattle.io/v1, Kind=HelmChart"
    objectset.rio.cattle.io/owner-name: traefik
    objectset.rio.cattle.io/owner-namespace: kube-system
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: traefik
  namespace: kube-system
spec:
  selector: {matchLabels: {k8s-app: traefik}}
  template:
    metadata: {labels: {k8s-app: traefik}}
    spec: {nodeName: node-1, containers: [{name: main, image: "test.local/busybox:1", command: [httpd, -f, -p, "8000", -h, /etc]}]}
---
apiVersion: v1
kind: Service
metadata:
  name: traefik
  namespace: kube-system
  finalizers: [service.kubernetes.io/load-balancer-cleanup]
spec: {type: LoadBalancer, selector: {k8s-app: traefik}, ports: [{port: 80, targetPort: 8000}]}
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: traefik, annotations: {ingressclass.kubernetes.io/is-default-class: "true"}}
spec: {controller: traefik.io/ingress-controller}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: svclb-traefik-0a1b2c3d
  namespace: kube-system
  labels: {svccontroller.k3s.cattle.io/svcname: traefik}
spec:
  selector: {matchLabels: {k8s-app: svclb}}
  template:
    metadata: {labels: {k8s-app: svclb}}
    spec:
      tolerations: [{operator: Exists}]
      containers: [{name: main, image: "test.local/busybox:1", command: [sleep, "3600"]}]
