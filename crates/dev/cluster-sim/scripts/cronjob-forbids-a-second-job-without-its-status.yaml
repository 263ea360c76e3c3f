# The status update that records a Job fails beyond the next scheduled time. Forbid still counts that Job.
setup: {nodes: 1}
steps:
- wait: 50s
- fault: {requests: {of: controller-manager-0, matching: {resource: cronjobs/status}, count: 1000, effect: error}}
- do: {create: {kind: CronJob, metadata: {name: tick}, spec: {schedule: "* * * * *", concurrencyPolicy: Forbid, jobTemplate: {spec: {template: {spec: {restartPolicy: Never, containers: [{name: c, image: app}]}}}}}}}
- expect: {of: {kind: Job}, count: 1, within: 20s, lasts: 100s}
