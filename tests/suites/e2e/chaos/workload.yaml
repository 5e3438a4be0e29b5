apiVersion: v1
kind: ConfigMap
metadata: {name: quorate-network, namespace: kube-system}
data: {cluster-address: 10.99.0.199, address-pool: 10.99.0.200-10.99.0.201}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
    - host: shop.test
      http:
        paths:
          - path: /
            pathType: Prefix
            backend: {service: {name: web, port: {number: 80}}}
---
apiVersion: v1
kind: Service
metadata: {name: ledger}
spec:
  type: LoadBalancer
  selector: {app: ledger}
  ports: [{port: 7000}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: ledger}
data:
  # A power cut can tear the last record, so each one starts on a new line.
  serve: |
    read -r record || exit
    if [ "$record" = list ]; then cat /data/records; echo; echo end; exit; fi
    printf '\n%s' "$record" >>/data/records && busybox sync /data/records /data && echo stored
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: ledger}
spec:
  serviceName: ledger
  selector: {matchLabels: {app: ledger}}
  template:
    metadata: {labels: {app: ledger}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: hello
          image: shop/hello:1
          command: [nc, -ll, -p, "7000", -e, sh, /script/serve]
          readinessProbe: {tcpSocket: {port: 7000}, periodSeconds: 2, timeoutSeconds: 5}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: script, mountPath: /script}
      volumes:
        - {name: script, configMap: {name: ledger}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 1Gi}}
---
# One pod on every node, which no other pod may reach.
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: isolated}
spec:
  selector: {matchLabels: {app: isolated}}
  template:
    metadata: {labels: {app: isolated}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: hello
          image: shop/hello:1
          readinessProbe: {httpGet: {path: /healthz, port: 8080}, periodSeconds: 2, timeoutSeconds: 5}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: isolated}
spec:
  podSelector: {matchLabels: {app: isolated}}
  policyTypes: [Ingress]
