# The scheduler cannot write why a pod is pending, and no event follows that would make it try the pod again.
setup: {nodes: 1}
steps:
- wait: 30s
- fault: {requests: {of: scheduler-0, matching: {resource: pods/status}, count: 3, effect: error}}
- do: {create: {kind: Pod, metadata: {name: p}, spec: {nodeSelector: {disk: none}, containers: [{name: c, image: app}]}}}
- expect: {of: {kind: Pod, name: p}, has: {status: {conditions: [{type: PodScheduled, reason: Unschedulable}]}}, within: 30s}
