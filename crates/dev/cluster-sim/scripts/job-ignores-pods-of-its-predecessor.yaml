# A Job is replaced before the controller's cache shows its pod. That pod must not pass for the one that the new Job is
# waiting to see, or the new Job gets a second pod.
seed: 1
setup: {nodes: 1}
steps:
- fault: {lag: {of: controller-manager-0, resource: pods, by: 8s, lasts: 30s}}
- do: {create: {apiVersion: batch/v1, kind: Job, metadata: {name: a}, spec: {template: {spec: {restartPolicy: Never, containers: [{image: app, name: main}]}}}}}
- wait: 4s
- do: {delete: {policy: Background, target: {kind: Job, name: a}}}
- do: {create: {apiVersion: batch/v1, kind: Job, metadata: {name: a}, spec: {template: {spec: {restartPolicy: Never, containers: [{image: app, name: main}]}}}}}
- wait: 30s
