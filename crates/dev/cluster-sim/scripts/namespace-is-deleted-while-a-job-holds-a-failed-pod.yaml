# A Job with a back-off per index keeps its finalizer on a failed pod until the pod is replaced.
# A terminating namespace refuses the replacement, so it must delete the Job without waiting for the pod.
setup: {nodes: 1}
steps:
- do: {create: {kind: Namespace, metadata: {name: team}}}
- do: {create: {kind: Job, metadata: {name: work, namespace: team}, spec: {completionMode: Indexed, completions: 1, backoffLimitPerIndex: 3, template: {spec: {restartPolicy: Never, containers: [{name: c, image: app, args: [run-for=1s, exit=1]}]}}}}}
- expect: {of: {kind: Pod, namespace: team}, has: {status: {phase: Failed}}, within: 30s}
- do: {delete: {target: {kind: Namespace, name: team}}}
- expect: {of: {kind: Namespace, name: team}, count: 0, within: 30s}
