# The shop's Ingress, and the programs behind it that the shop lacks. The test adds the pods.
apiVersion: v1
kind: ConfigMap
metadata: {name: programs}
data:
  login: |
    #!/bin/sh
    if [ "$HTTP_COOKIE" = session=ada ]; then
      printf 'Remote-User: ada\r\n\r\n'
    else
      printf 'Status: 401 Unauthorized\r\n\r\n'
    fi
  # Sends a line each second until the test creates the file.
  download: |
    #!/bin/sh
    printf 'Content-Type: text/plain\r\n\r\n'
    line=0
    until [ -e /tmp/finish ]; do
      printf '%016000d\n' "$line"
      line=$((line + 1))
      sleep 1
    done
    echo end
  # The replica on n3 logs a request that has a query, and never responds to it.
  replica: |
    #!/bin/sh
    if [ -n "$QUERY_STRING" ] && [ "$(hostname)" = programs-n3 ]; then
      echo "holding $QUERY_STRING" >&2
      sleep 3600
    fi
    printf 'Content-Type: text/plain\r\n\r\n'
    echo "$(hostname) for $HTTP_REMOTE_USER"
---
# A Service of its own keeps authentication from taking every other turn of `both-replicas`.
apiVersion: v1
kind: Service
metadata: {name: login}
spec:
  selector: {app: programs}
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: v1
kind: Service
metadata: {name: both-replicas}
spec:
  selector: {app: programs}
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: v1
kind: Service
metadata: {name: one-replica}
spec:
  selector: {app: programs, host: n2}
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: shop
  annotations:
    quorate.dev/tls: acme
    nginx.ingress.kubernetes.io/auth-url: http://login.default.svc.cluster.local/cgi-bin/login
    nginx.ingress.kubernetes.io/auth-signin: https://login.example/start
    nginx.ingress.kubernetes.io/auth-response-headers: Remote-User
spec:
  rules:
    - host: "*.shop.test"
      http:
        paths:
          - {path: /, pathType: Prefix, backend: {service: {name: frontend, port: {name: http}}}}
          - {path: /cgi-bin/download, pathType: Exact, backend: {service: {name: one-replica, port: {number: 80}}}}
          - {path: /cgi-bin/replica, pathType: Exact, backend: {service: {name: both-replicas, port: {number: 80}}}}
