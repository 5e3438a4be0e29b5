apiVersion: v1
kind: Service
metadata: {name: valkey}
spec: {clusterIP: None, publishNotReadyAddresses: true, selector: {app: valkey}}
---
apiVersion: v1
kind: Service
metadata: {name: sentinel}
spec: {selector: {app: sentinel}, ports: [{port: 26379}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: valkey}
spec:
  replicas: 3
  serviceName: valkey
  selector: {matchLabels: {app: valkey}}
  template:
    metadata: {labels: {app: valkey}}
    spec:
      affinity: {podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: valkey}}}]}}
      containers:
        - name: valkey
          image: apps:1
          command:
            - bash
            - -c
            - |
              [ $HOSTNAME = valkey-0 ] || role="--replicaof valkey-0.valkey 6379"
              exec valkey-server --dir /data --appendonly yes --protected-mode no --replica-announce-ip $HOSTNAME.valkey $role
          readinessProbe: {exec: {command: [valkey-cli, ping]}, periodSeconds: 3, timeoutSeconds: 5}
          volumeMounts: [{name: usr, mountPath: /usr}, {name: data, mountPath: /data}]
      volumes: [{name: usr, hostPath: {path: /var/lib/apps/usr}}]
  volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: sentinel}
spec:
  selector: {matchLabels: {app: sentinel}}
  template:
    metadata: {labels: {app: sentinel}}
    spec:
      containers:
        - name: sentinel
          image: apps:1
          command:
            - bash
            - -c
            - |
              until getent hosts valkey-0.valkey; do sleep 1; done
              cat >/tmp/sentinel.conf <<END
              sentinel resolve-hostnames yes
              sentinel announce-hostnames yes
              sentinel monitor main valkey-0.valkey 6379 2
              sentinel down-after-milliseconds main 10000
              sentinel failover-timeout main 20000
              END
              exec valkey-sentinel /tmp/sentinel.conf
          readinessProbe: {tcpSocket: {port: 26379}, periodSeconds: 3}
          volumeMounts: [{name: usr, mountPath: /usr}]
      volumes: [{name: usr, hostPath: {path: /var/lib/apps/usr}}]
