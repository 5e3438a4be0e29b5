# Prometheus configuration for a pod whose service account is bound to the role in rbac.yaml.
global:
  scrape_interval: 30s
  evaluation_interval: 30s

rule_files: [alerts.yml]

scrape_configs:
  # The daemon of every node. Scrapes go through the API, because workers serve no HTTPS themselves.
  - &node
    job_name: quorate
    scheme: https
    tls_config: {ca_file: /var/run/secrets/kubernetes.io/serviceaccount/ca.crt}
    authorization: {credentials_file: /var/run/secrets/kubernetes.io/serviceaccount/token}
    kubernetes_sd_configs: [{role: node}]
    relabel_configs:
      - {target_label: __address__, replacement: "kubernetes.default.svc:443"}
      - source_labels: [__meta_kubernetes_node_name, __metrics_path__]
        regex: (.+);(.+)
        target_label: __metrics_path__
        replacement: /api/v1/nodes/${1}/proxy${2}

  # The containers of every node.
  - <<: *node
    job_name: cadvisor
    metrics_path: /metrics/cadvisor

  # The container ports named `metrics`.
  - job_name: pods
    kubernetes_sd_configs: [{role: pod}]
    relabel_configs:
      - {source_labels: [__meta_kubernetes_pod_container_port_name], regex: metrics, action: keep}
      - {source_labels: [__meta_kubernetes_namespace], target_label: namespace}
      - {source_labels: [__meta_kubernetes_pod_name], target_label: pod}
