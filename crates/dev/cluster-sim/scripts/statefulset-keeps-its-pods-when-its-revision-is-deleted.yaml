# A deleted ControllerRevision comes back under its name, so the pod that has its template stays.
setup: {nodes: 1}
steps:
- do: {create: {kind: StatefulSet, metadata: {name: db}, spec: {selector: {matchLabels: {app: db}}, template: {metadata: {labels: {app: db}}, spec: {containers: [{name: c, image: app}]}}}}}
- expect: {of: {kind: StatefulSet, name: db}, has: {status: {readyReplicas: 1}}, within: 30s}
- do: {delete: {target: {kind: ControllerRevision}}}
- expect: {of: {kind: Pod, name: db-0}, has: {metadata: {deletionTimestamp: null}}, lasts: 10s}
- expect: {of: {kind: ControllerRevision}, count: 1}
