apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: prometheus}
rules: [{apiGroups: ["", discovery.k8s.io], resources: [pods, services, endpointslices, nodes, nodes/proxy, nodes/metrics], verbs: [get, list, watch]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: prometheus}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: prometheus}
subjects: [{kind: ServiceAccount, name: default, namespace: default}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: prometheus}
data:
  prometheus.yml: |
    global: {scrape_interval: 5s}
    scrape_configs:
      - job_name: pods
        kubernetes_sd_configs: [{role: pod, selectors: [{role: pod, label: app=exporter}]}]
        relabel_configs: [{source_labels: [__meta_kubernetes_pod_name], target_label: instance}]
      - job_name: slices
        kubernetes_sd_configs: [{role: endpointslice}]
        relabel_configs:
          - {source_labels: [__meta_kubernetes_service_name], regex: exporter, action: keep}
          - {source_labels: [__meta_kubernetes_endpointslice_address_target_name], target_label: instance}
      - job_name: nodes
        kubernetes_sd_configs: [{role: node}]
        scheme: https
        tls_config: {ca_file: /var/run/secrets/kubernetes.io/serviceaccount/ca.crt}
        authorization: {credentials_file: /var/run/secrets/kubernetes.io/serviceaccount/token}
        relabel_configs:
          - {target_label: __address__, replacement: "kubernetes.default.svc:443"}
          - {source_labels: [__meta_kubernetes_node_name], target_label: __metrics_path__, replacement: /api/v1/nodes/$1/proxy/metrics/cadvisor}
---
apiVersion: v1
kind: Pod
metadata: {name: prometheus}
spec:
  containers:
    - name: prometheus
      image: apps:1
      command: [prometheus, --config.file=/files/prometheus.yml]
      volumeMounts: [{name: usr, mountPath: /usr}, {name: files, mountPath: /files}]
  volumes: [{name: usr, hostPath: {path: /var/lib/apps/usr}}, {name: files, configMap: {name: prometheus}}]
---
apiVersion: v1
kind: Service
metadata: {name: exporter}
spec: {selector: {app: exporter}, ports: [{port: 9100}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: exporter}
spec:
  replicas: 3
  selector: {matchLabels: {app: exporter}}
  template:
    metadata: {labels: {app: exporter}}
    spec:
      containers:
        - name: exporter
          image: apps:1
          command: [prometheus-node-exporter, --collector.disable-defaults, --collector.loadavg]
          ports: [{containerPort: 9100}]
          volumeMounts: [{name: usr, mountPath: /usr}]
      volumes: [{name: usr, hostPath: {path: /var/lib/apps/usr}}]
