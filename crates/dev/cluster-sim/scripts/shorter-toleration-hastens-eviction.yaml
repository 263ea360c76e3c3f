# A shorter tolerationSeconds hastens an eviction that is already scheduled.
steps:
- do: {create: {kind: Pod, metadata: {name: p}, spec: {nodeName: n0, tolerations: [{key: k, operator: Exists, effect: NoExecute, tolerationSeconds: 600}], containers: [{name: c, image: app}]}}}
- wait: 10s
- do: {taint: {node: 0, key: k, effect: NoExecute}}
- wait: 10s
- do: {patch: {target: {kind: Pod, name: p}, with: {spec: {tolerations: [{key: k, operator: Exists, effect: NoExecute, tolerationSeconds: 20}, {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 300}, {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 300}]}}}}
- expect: {of: {kind: Pod}, count: 0, within: 60s}
