# A Node is deleted while a pod's eviction is scheduled, and registers again. A later taint starts the toleration anew.
setup: {nodes: 2}
steps:
- do: {create: {kind: Pod, metadata: {name: p}, spec: {nodeName: n0, tolerations: [{key: k, operator: Exists, effect: NoExecute, tolerationSeconds: 120}], containers: [{name: c, image: app}]}}}
- wait: 10s
- do: {taint: {node: 0, key: k, effect: NoExecute}}
- wait: 10s
- fault: {crash: {of: kubelet-0, lasts: 5s}}
- do: {delete: {target: {kind: Node, name: n0}}}
- wait: 90s
- do: {taint: {node: 0, key: k, effect: NoExecute}}
- expect: {of: {kind: Pod}, count: 1, lasts: 110s}
- expect: {of: {kind: Pod}, count: 0, within: 60s}
