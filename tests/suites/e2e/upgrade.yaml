apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
data: {level: debug}
---
apiVersion: v1
kind: Secret
metadata: {name: credentials}
stringData: {password: hunter2}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: logger}
---
apiVersion: v1
kind: ResourceQuota
metadata: {name: limits}
spec:
  hard: {secrets: "10"}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: logger}
spec:
  selector:
    matchLabels: {app: logger}
  template:
    metadata:
      labels: {app: logger}
    spec:
      serviceAccountName: logger
      terminationGracePeriodSeconds: 1
      containers:
        - name: hello
          image: shop/hello:1
          command: [sleep, "100000"]
          volumeMounts:
            - {name: config, mountPath: /config}
            - {name: secret, mountPath: /secret}
      volumes:
        - {name: config, configMap: {name: settings}}
        - {name: secret, secret: {secretName: credentials}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  serviceName: db
  selector:
    matchLabels: {app: db}
  template:
    metadata:
      labels: {app: db}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: hello
          image: shop/hello:1
          command: [sh, -c, "hostname >> /data/starts; cat /data/starts; exec sleep 100000"]
          volumeMounts:
            - {name: data, mountPath: /data}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 1Gi}}
---
apiVersion: batch/v1
kind: Job
metadata: {name: migrate}
spec:
  template:
    spec:
      restartPolicy: Never
      containers:
        - {name: hello, image: "shop/hello:1", command: [sh, -c, "exit 0"]}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: report}
spec:
  schedule: "0 0 29 2 *"
  suspend: true
  jobTemplate:
    spec:
      template:
        spec:
          restartPolicy: Never
          containers:
            - {name: hello, image: "shop/hello:1", command: [sh, -c, "exit 0"]}
