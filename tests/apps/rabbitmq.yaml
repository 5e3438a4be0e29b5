apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: rabbitmq}
rules: [{apiGroups: [""], resources: [endpoints], verbs: [get]}, {apiGroups: [""], resources: [events], verbs: [create]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: rabbitmq}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: rabbitmq}
subjects: [{kind: ServiceAccount, name: default}]
---
apiVersion: v1
kind: Service
metadata: {name: rabbitmq}
spec: {clusterIP: None, publishNotReadyAddresses: true, selector: {app: rabbitmq}, ports: [{port: 4369}]}
---
apiVersion: v1
kind: Service
metadata: {name: management}
spec: {selector: {app: rabbitmq}, ports: [{port: 15672}]}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: rabbitmq}
data:
  enabled_plugins: "[rabbitmq_management, rabbitmq_peer_discovery_k8s]."
  rabbitmq.conf: |
    cluster_formation.peer_discovery_backend = k8s
    cluster_formation.k8s.service_name = rabbitmq
    cluster_formation.k8s.address_type = hostname
    cluster_formation.k8s.hostname_suffix = .rabbitmq.default.svc.cluster.local
    default_user = test
    default_pass = secret
    log.console = true
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: rabbitmq}
spec:
  replicas: 3
  serviceName: rabbitmq
  selector: {matchLabels: {app: rabbitmq}}
  template:
    metadata: {labels: {app: rabbitmq}}
    spec:
      affinity: {podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: rabbitmq}}}]}}
      containers:
        - name: rabbitmq
          image: apps:1
          command: [/usr/lib/rabbitmq/bin/rabbitmq-server]
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: RABBITMQ_NODENAME, value: rabbit@$(POD).rabbitmq.default.svc.cluster.local}
            - {name: RABBITMQ_USE_LONGNAME, value: "true"}
            - {name: RABBITMQ_ERLANG_COOKIE, value: secret}
            # Busy waiting would starve the other hosts on a small machine.
            - {name: RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS, value: +sbwt none +sbwtdcpu none +sbwtdio none}
          readinessProbe: {tcpSocket: {port: 5672}, periodSeconds: 3}
          volumeMounts: [{name: usr, mountPath: /usr}, {name: files, mountPath: /etc/rabbitmq}, {name: data, mountPath: /var/lib/rabbitmq}]
      volumes: [{name: usr, hostPath: {path: /var/lib/apps/usr}}, {name: files, configMap: {name: rabbitmq}}]
  volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}]
