# The removal of a pod's finalizer loses its response, and the next attempt finds no pod. The cache still shows the
# finalizer, but the pod is not counted again.
setup: {nodes: 1}
steps:
- do: {create: {kind: Job, metadata: {name: work}, spec: {template: {metadata: {labels: {app: work}}, spec: {restartPolicy: Never, containers: [{name: c, image: app}]}}}}}
- expect: {of: {kind: Job, name: work}, has: {status: {ready: 1}}, within: 30s}
- fault: {lag: {of: controller-manager-0, resource: pods, by: 4s, lasts: 20s}}
- fault: {requests: {of: controller-manager-0, matching: {verb: patch, resource: pods}, effect: loseResponse, count: 1}}
- do: {delete: {target: {kind: Pod, labels: app=work}, gracePeriod: 0}}
- wait: 20s
- expect: {of: {kind: Job, name: work}, has: {status: {failed: 1}}}
- do: {delete: {target: {kind: Job, name: work}}}
