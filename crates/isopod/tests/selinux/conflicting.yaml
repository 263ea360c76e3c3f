apiVersion: v1
kind: Pod
metadata: {name: four}
spec:
  nodeName: vm
  terminationGracePeriodSeconds: 0
  securityContext: {seLinuxOptions: {level: "s0:c5,c6"}}
  containers:
  - name: c
    image: test.local/busybox:1
    volumeMounts: [{name: own, mountPath: /own}]
  volumes: [{name: own, persistentVolumeClaim: {claimName: own}}]
