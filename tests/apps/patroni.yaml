apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: patroni}
rules: [{apiGroups: [""], resources: [pods, endpoints, services], verbs: [get, list, watch, create, patch, update]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: patroni}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: patroni}
subjects: [{kind: ServiceAccount, name: default}]
---
apiVersion: v1
kind: Service
metadata: {name: patroni}
spec: {ports: [{port: 5432}]}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: patroni}
data:
  patroni.yml: |
    scope: patroni
    kubernetes: {namespace: default, labels: {app: patroni}, use_endpoints: true}
    restapi: {listen: "0.0.0.0:8008"}
    bootstrap:
      initdb: [data-checksums] # for pg_rewind
      dcs:
        synchronous_mode: true
        synchronous_mode_strict: true
        postgresql:
          use_pg_rewind: true
          pg_hba: [local all all trust, host all all all trust, host replication all all trust]
    postgresql:
      listen: "0.0.0.0:5432"
      data_dir: /data/postgresql
      pgpass: /tmp/pgpass
      parameters: {unix_socket_directories: /tmp}
      authentication:
        superuser: {username: postgres, password: secret}
        replication: {username: standby, password: secret}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: patroni}
spec:
  replicas: 3
  selector: {matchLabels: {app: patroni}}
  template:
    metadata: {labels: {app: patroni, cluster-name: patroni}}
    spec:
      securityContext: {runAsUser: 65534, runAsGroup: 65534} # PostgreSQL refuses root.
      affinity: {podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: patroni}}}]}}
      containers:
        - name: patroni
          image: apps:1
          command: [patroni, /files/patroni.yml]
          env:
            - {name: PATRONI_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: PATRONI_KUBERNETES_POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: PATRONI_RESTAPI_CONNECT_ADDRESS, value: "$(PATRONI_KUBERNETES_POD_IP):8008"}
            - {name: PATRONI_POSTGRESQL_CONNECT_ADDRESS, value: "$(PATRONI_KUBERNETES_POD_IP):5432"}
          readinessProbe: {httpGet: {path: /readiness, port: 8008}, periodSeconds: 3, timeoutSeconds: 5}
          volumeMounts: [{name: usr, mountPath: /usr}, {name: files, mountPath: /files}, {name: data, mountPath: /data}]
      volumes: [{name: usr, hostPath: {path: /var/lib/apps/usr}}, {name: files, configMap: {name: patroni}}]
  volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}]
