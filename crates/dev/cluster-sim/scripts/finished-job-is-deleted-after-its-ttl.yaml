# A Job counts its pods and completes. A TTL that is set afterwards deletes it with its pods, and not too early.
setup: {nodes: 1}
steps:
- do: {create: {kind: Job, metadata: {name: work}, spec: {completions: 2, parallelism: 2, template: {spec: {restartPolicy: Never, containers: [{name: c, image: app, args: [run-for=1s]}]}}}}}
- expect: {of: {kind: Job, name: work}, has: {status: {succeeded: 2, conditions: [{type: Complete, status: "True"}]}}, within: 30s}
- do: {patch: {target: {kind: Job, name: work}, with: {spec: {ttlSecondsAfterFinished: 20}}}}
- expect: {of: {kind: Job, name: work}, has: {metadata: {deletionTimestamp: null}}, lasts: 15s}
- expect: {of: {kind: Job}, count: 0, within: 15s}
- expect: {of: {kind: Pod}, count: 0}
