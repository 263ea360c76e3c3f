# The pods that an Indexed Job adopts have no index. Their failures are not counted, and so cause no back-off.
setup: {nodes: 1}
steps:
- do: {create: {kind: Pod, metadata: {name: a, labels: {app: j}}, spec: {restartPolicy: Never, containers: [{name: c, image: app, args: [run-for=1s, exit=1]}]}}}
- do: {create: {kind: Pod, metadata: {name: b, labels: {app: j}}, spec: {restartPolicy: Never, containers: [{name: c, image: app, args: [run-for=1s, exit=1]}]}}}
- do: {create: {kind: Pod, metadata: {name: c, labels: {app: j}}, spec: {restartPolicy: Never, containers: [{name: c, image: app, args: [run-for=1s, exit=1]}]}}}
- expect: {of: {kind: Pod}, count: 3, has: {status: {phase: Failed}}, within: 60s}
- do: {create: {apiVersion: batch/v1, kind: Job, metadata: {name: j}, spec: {completionMode: Indexed, completions: 1, manualSelector: true, selector: {matchLabels: {app: j}},
    template: {metadata: {labels: {app: j}}, spec: {restartPolicy: Never, containers: [{name: c, image: app}]}}}}}
- expect: {of: {kind: Job, name: j}, has: {status: {active: 1, failed: 0}}, within: 5s}
