# A ReplicaSet adopts many pods while its cache lags. The retries of its status must not repeat the adoptions.
steps:
- do: {create: {kind: ReplicaSet, metadata: {name: web}, spec: {replicas: 60, selector: {matchLabels: {app: web}}, template: {metadata: {labels: {app: web}}, spec: {nodeSelector: {pool: none}, containers: [{name: c, image: app}]}}}}}
- expect: {of: {kind: ReplicaSet, name: web}, has: {status: {replicas: 60}}, within: 30s}
- do: {delete: {policy: Orphan, target: {kind: ReplicaSet, name: web}}}
- wait: 20s
- fault: {lag: {by: 4s, lasts: 30s, of: controller-manager-0, resource: pods}}
- fault: {requests: {of: controller-manager-0, matching: {resource: replicasets/status}, count: 10, effect: conflict}}
- do: {create: {kind: ReplicaSet, metadata: {name: web}, spec: {replicas: 60, selector: {matchLabels: {app: web}}, template: {metadata: {labels: {app: web}}, spec: {nodeSelector: {pool: none}, containers: [{name: c, image: app}]}}}}}
- wait: 15s
- expect: {of: {kind: ReplicaSet, name: web}, has: {status: {replicas: 60}}, within: 60s}
