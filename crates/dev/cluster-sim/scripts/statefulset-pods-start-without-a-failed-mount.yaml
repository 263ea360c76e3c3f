# The scheduler binds a pod before the phase of its PVC is Bound. The kubelet waits for the phase without a warning.
# A phase that does not follow is still reported.
setup: {nodes: 1}
steps:
- fault: {requests: {of: controller-manager-0, matching: {resource: persistentvolumeclaims/status}, count: 1, effect: {delayRequest: 1s}}}
- do: {create: {kind: StatefulSet, metadata: {name: db}, spec: {serviceName: db, selector: {matchLabels: {app: db}}, template: {metadata: {labels: {app: db}}, spec: {containers: [{name: c, image: app, volumeMounts: [{name: data, mountPath: /data}]}]}}, volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], storageClassName: csi-zonal, resources: {requests: {storage: 1Gi}}}}]}}}
- expect: {of: {kind: StatefulSet, name: db}, has: {status: {readyReplicas: 1}}, within: 60s}
- expect: {of: {kind: Event}, count: 0, has: {reason: FailedMount}}
- fault: {requests: {of: controller-manager-0, matching: {resource: persistentvolumeclaims/status}, count: 1, effect: {delayRequest: 15s}}}
- do: {patch: {target: {kind: StatefulSet, name: db}, with: {spec: {replicas: 2}}}}
- expect: {of: {kind: Event}, count: 1, has: {reason: FailedMount, involvedObject: {name: db-1}, message: "*PVC is not bound"}, within: 6s}
