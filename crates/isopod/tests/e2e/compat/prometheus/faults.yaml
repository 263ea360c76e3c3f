# Things that go wrong. No Service is named "absent".
apiVersion: v1
kind: Namespace
metadata: {name: faults}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: absent}
webhooks:
- name: absent.example.com
  admissionReviewVersions: [v1]
  sideEffects: None
  clientConfig: {service: {namespace: faults, name: absent}}
  namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: faults}}
  objectSelector: {matchLabels: {reviewed: "true"}}
  rules: [{apiGroups: [""], apiVersions: [v1], resources: [configmaps], operations: [CREATE]}]
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.com}
spec:
  group: example.com
  scope: Cluster
  names: {kind: Widget, plural: widgets}
  versions:
  - {name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}
  - {name: v1beta1, served: true, storage: false, schema: {openAPIV3Schema: {type: object}}}
  conversion:
    strategy: Webhook
    webhook:
      conversionReviewVersions: [v1]
      clientConfig: {service: {namespace: faults, name: absent}}
---
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {name: v1.absent.example.com}
spec:
  group: absent.example.com
  version: v1
  groupPriorityMinimum: 100
  versionPriority: 100
  service: {namespace: faults, name: absent}
---
apiVersion: v1
kind: Pod
metadata: {name: throttled, namespace: shop}
spec:
  nodeName: node-1
  terminationGracePeriodSeconds: 1
  containers:
  - name: spin
    image: BUSYBOX
    command: [sh, -c, "while :; do :; done"]
    resources: {limits: {cpu: 20m}}
---
apiVersion: v1
kind: Pod
metadata: {name: unschedulable, namespace: shop}
spec:
  nodeSelector: {kubernetes.io/hostname: absent}
  containers: [{name: wait, image: BUSYBOX}]
---
apiVersion: batch/v1
kind: Job
metadata: {name: broken, namespace: shop}
spec:
  podFailurePolicy:
    rules: [{action: FailJob, onExitCodes: {operator: NotIn, values: [0]}}]
  template:
    spec:
      nodeName: node-1
      restartPolicy: Never
      containers: [{name: broken, image: BUSYBOX, command: [/absent]}]
