apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: entries.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {kind: Entry, plural: entries}
  versions:
    - name: v1
      served: true
      storage: true
      subresources: {status: {}}
      schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: operator}
rules:
  - {apiGroups: [example.com], resources: [entries, entries/status], verbs: [list, watch, create, patch]}
  - {apiGroups: ["", apiextensions.k8s.io], resources: [namespaces, customresourcedefinitions], verbs: [list, watch]}
  - {apiGroups: [""], resources: [configmaps, events], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: operator}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: operator}
subjects: [{kind: ServiceAccount, name: default, namespace: default}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: operator}
spec:
  selector: {matchLabels: {app: operator}}
  template:
    metadata: {labels: {app: operator}}
    spec:
      containers:
        - name: operator
          image: apps:1
          command: [kopf, run, --standalone, --namespace=default, /files/kopf_operator.py]
          volumeMounts: [{name: usr, mountPath: /usr}, {name: files, mountPath: /files}]
      volumes: [{name: usr, hostPath: {path: /var/lib/apps/usr}}, {name: files, configMap: {name: operator}}]
