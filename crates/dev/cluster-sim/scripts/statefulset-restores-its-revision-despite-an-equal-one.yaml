# A deleted ControllerRevision comes back under its name, and the pod stays, although another has the same template.
setup: {nodes: 1}
steps:
- do: {create: {kind: StatefulSet, metadata: {name: db}, spec: {selector: {matchLabels: {app: db}}, template: {metadata: {labels: {app: db}}, spec: {containers: [{name: c, image: app}]}}}}}
- expect: {of: {kind: StatefulSet, name: db}, has: {status: {readyReplicas: 1}}, within: 30s}
- do: {create: {apiVersion: apps/v1, kind: ControllerRevision, metadata: {name: twin, labels: {app: db, twin: "true"}}, revision: 1,
    data: {spec: {template: {metadata: {labels: {app: db}}, spec: {containers: [{name: c, image: app}]}}}}}}
- wait: 2s
- do: {delete: {target: {kind: ControllerRevision, labels: "!twin"}}}
- expect: {of: {kind: Pod, name: db-0}, has: {metadata: {deletionTimestamp: null}}, lasts: 10s}
- expect: {of: {kind: ControllerRevision}, count: 2}
