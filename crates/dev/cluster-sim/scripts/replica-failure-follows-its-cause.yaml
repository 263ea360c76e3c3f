# One quota refuses a pod, and then another. The ReplicaSet and the Deployment name the one that is in the way.
steps:
- do: {create: {kind: ResourceQuota, metadata: {name: first}, spec: {hard: {pods: "0"}}}}
- expect: {of: {kind: ResourceQuota, name: first}, has: {status: {used: {pods: "0"}}}, within: 30s}
- do: {create: {kind: Deployment, metadata: {name: web}, spec: {selector: {matchLabels: {app: web}}, template: {metadata: {labels: {app: web}}, spec: {containers: [{name: c, image: app}]}}}}}
- expect: {of: {kind: Deployment, name: web}, has: {status: {conditions: [{type: ReplicaFailure, message: "*quota: first*"}]}}, within: 30s}
- do: {create: {kind: ResourceQuota, metadata: {name: second}, spec: {hard: {pods: "0"}}}}
- expect: {of: {kind: ResourceQuota, name: second}, has: {status: {used: {pods: "0"}}}, within: 30s}
- do: {delete: {target: {kind: ResourceQuota, name: first}}}
- expect: {of: {kind: ReplicaSet}, count: 1, has: {status: {conditions: [{type: ReplicaFailure, message: "*quota: second*"}]}}, within: 120s}
- expect: {of: {kind: Deployment, name: web}, has: {status: {conditions: [{type: ReplicaFailure, message: "*quota: second*"}]}}, within: 10s}
