# The templates name a node whose taint removes each pod. The owners back off, and recover once the taint is gone.
setup: {nodes: 1}
steps:
- expect: {of: {kind: Node, name: n0}, within: 30s}
- do: {taint: {effect: NoExecute, key: dedicated, node: 0}}
- do: {create: {kind: ReplicaSet, metadata: {name: r}, spec: {selector: {matchLabels: {app: r}}, template: {metadata: {labels: {app: r}}, spec: {nodeName: n0, containers: [{name: c, image: app}]}}}}}
- do: {create: {kind: StatefulSet, metadata: {name: s}, spec: {selector: {matchLabels: {app: s}}, template: {metadata: {labels: {app: s}}, spec: {nodeName: n0, containers: [{name: c, image: app}]}}}}}
- do: {create: {kind: Job, metadata: {name: j}, spec: {podFailurePolicy: {rules: [{action: Ignore, onPodConditions: [{type: DisruptionTarget}]}]}, backoffLimit: 100, template: {spec: {nodeName: n0, restartPolicy: Never, containers: [{name: c, image: app}]}}}}}
- wait: 100s
- do: {untaint: {key: dedicated, node: 0}}
- expect: {of: {kind: Pod}, count: 3, has: {status: {phase: Running}}, within: 100s}
