# The workloads of the VM test.
apiVersion: v1
kind: Secret
metadata: {name: web}
stringData: {password: hunter2}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  type: NodePort
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080, nodePort: 30080}]
---
# Needs 14 s of its 60 s grace period: 3 s for the hook, and 11 s after SIGTERM.
apiVersion: v1
kind: Pod
metadata:
  name: web
  labels: {app: web}
spec:
  terminationGracePeriodSeconds: 60
  volumes:
    - {name: trace, hostPath: {path: /var/tmp/trace, type: DirectoryOrCreate}}
    - {name: secret, secret: {secretName: web}}
  containers:
    - name: web
      image: shop/hello:1
      command:
        - sh
        - -c
        - |
          trap 'echo signal >>/trace/web; sleep 11; echo "exit $(cat /secret/password)" >>/trace/web; exit 0' TERM
          echo start >>/trace/web
          httpd -f -p 8080 -h /www &
          wait
      lifecycle:
        preStop: {exec: {command: [sh, -c, "sleep 3; echo preStop >>/trace/web"]}}
      readinessProbe: {httpGet: {path: /healthz, port: 8080}, periodSeconds: 2, timeoutSeconds: 10}
      resources:
        limits: {cpu: 500m, memory: 64Mi}
      volumeMounts:
        - {name: trace, mountPath: /trace}
        - {name: secret, mountPath: /secret}
---
# Exits with code 0 on SIGTERM, which must not count as completion.
apiVersion: v1
kind: Pod
metadata: {name: job}
spec:
  restartPolicy: OnFailure
  containers:
    - name: job
      image: shop/hello:1
      command: [sh, -c, "trap 'exit 0' TERM; sleep 86400 & wait"]
      startupProbe: {exec: {command: [cat, /www/healthz]}, periodSeconds: 2, timeoutSeconds: 30, failureThreshold: 100}
