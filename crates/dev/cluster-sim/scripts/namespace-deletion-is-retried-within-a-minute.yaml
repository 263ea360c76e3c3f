# A namespace waits for the pod of a stopped kubelet. When the pod is gone, three requests fail.
setup: {nodes: 1}
steps:
- do: {create: {kind: Namespace, metadata: {name: team}}}
- do: {create: {kind: Pod, metadata: {name: p, namespace: team}, spec: {terminationGracePeriodSeconds: 1, containers: [{name: c, image: app}]}}}
- wait: 5s
- fault: {crash: {of: kubelet-0, lasts: 300s}}
- do: {delete: {target: {kind: Namespace, name: team}}}
- wait: 295s
- fault: {requests: {of: controller-manager-0, matching: {resource: namespaces/finalize}, count: 3, effect: error}}
- expect: {of: {kind: Namespace, name: team}, count: 0, within: 200s}
