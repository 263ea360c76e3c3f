apiVersion: v1
kind: Service
metadata: {name: db}
spec: {selector: {app: db}, ports: [{port: 5432}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      securityContext: {runAsUser: 70, runAsGroup: 70}
      affinity:
        nodeAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - {weight: 100, preference: {matchFields: [{key: metadata.name, operator: In, values: [node-2]}]}}
      containers:
      - name: db
        image: test.local/postgres:1
        # A fast shutdown, as with the stop signal of the official images.
        lifecycle: {preStop: {exec: {command: [sh, -c, kill -INT 1]}}}
        # The WAL is on a volume of its own, so that a backup must have both as of the same moment.
        command:
        - sh
        - -ec
        - |
          if [ ! -e /data/ready ]; then
            rm -rf /data/pg /wal/pg
            initdb -D /data/pg -X /wal/pg --wal-segsize 1 -U postgres -A trust -E UTF8 --no-locale
            echo host all all all trust >> /data/pg/pg_hba.conf
            : > /data/ready
          fi
          exec postgres -D /data/pg -k /tmp -h '*'
        volumeMounts:
        - {name: data, mountPath: /data}
        - {name: wal, mountPath: /wal}
        - {name: passwd, mountPath: /etc/passwd, subPath: passwd}
      volumes: [{name: passwd, configMap: {name: passwd}}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
  - metadata: {name: wal}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: passwd}
data: {passwd: "postgres:x:70:70::/tmp:/bin/sh\n"}
---
# It writes a line for each transaction that the database has acknowledged, once /tmp/go exists.
apiVersion: v1
kind: Pod
metadata: {name: load}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: load
    image: test.local/postgres:1
    env: [{name: PGCONNECT_TIMEOUT, value: "2"}]
    command:
    - sh
    - -c
    - |
      while sleep 0.1; do
        [ ! -e /tmp/go ] || pgbench -h $DB_SERVICE_HOST -n -c 2 -R 200 -T 2 -l --log-prefix /tmp/acknowledged
      done
