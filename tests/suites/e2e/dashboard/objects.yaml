apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
  annotations:
    note: <img src=x onerror="document.title='injected'">
spec:
  replicas: 3
  selector:
    matchLabels: {app: web}
  template:
    metadata:
      labels: {app: web}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: hello
          image: shop/hello:1
          # An Ingress leads here, so a pod without a listener would become a problem after a minute.
          command: [sh, -c, 'httpd -p 8080 -h /www; while :; do i=$((i + 1)); echo "<b>tick</b> $i"; sleep 1; done']
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
    - host: web.test
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service: {name: web, port: {number: 80}}
---
apiVersion: v1
kind: Pod
metadata: {name: too-large}
spec:
  containers:
    - name: hello
      image: shop/hello:1
      resources:
        requests: {cpu: "1000"}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 1Mi}
---
# Values that YAML output could corrupt.
apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
data:
  markup: <script>document.title = "injected"</script>
  greeting: hello
  keyword: "no"
  number: "0777"
  empty: ""
  comment: "a: b # c"
  block: "one\n  two \n\n# three\n"
  indented: "  one\ntwo\n\n"
  unicode: "größe\u2028\u0085😀"
  "on": "-"
---
apiVersion: v1
kind: Secret
metadata: {name: login}
stringData: {password: hunter2}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.test}
spec:
  group: example.test
  scope: Namespaced
  names: {kind: Widget, plural: widgets}
  versions:
    - name: v1
      served: true
      storage: true
      additionalPrinterColumns: [{name: Color, type: string, jsonPath: .spec.color}]
      schema:
        openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}
---
apiVersion: example.test/v1
kind: Widget
metadata: {name: first}
spec: {color: teal}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: viewer}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: viewer}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: view}
subjects: [{kind: ServiceAccount, name: viewer, namespace: default}]
