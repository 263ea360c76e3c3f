# A pod needs to be with pods like itself, and the only one is on another node. When that one goes, the pod is the first
# of its group, and is placed at once.
setup: {nodes: 2}
steps:
- do:
    create:
      kind: Pod
      metadata: {name: old, labels: {app: a}}
      spec: {nodeName: n0, containers: [{name: main, image: app}]}
- wait: 5s
- do:
    create:
      kind: Pod
      metadata: {name: new, labels: {app: a}}
      spec:
        nodeSelector: {kubernetes.io/hostname: n1}
        affinity:
          podAffinity:
            requiredDuringSchedulingIgnoredDuringExecution:
            - {labelSelector: {matchLabels: {app: a}}, topologyKey: kubernetes.io/hostname}
        containers: [{name: main, image: app}]
- wait: 5s
- do: {delete: {target: {kind: Pod, name: old}}}
- expect: {of: {kind: Pod, name: new}, has: {spec: {nodeName: n1}}, within: 45s}
