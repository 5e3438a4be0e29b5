# The test driver. The test replaces STORAGE_DIRECTORY with the directory that the hosts share.
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {name: disk.csi.test}
spec:
  attachRequired: true
  podInfoOnMount: true
  fsGroupPolicy: File
  volumeLifecycleModes: [Persistent, Ephemeral]
  tokenRequests: [{audience: storage}]
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: disk}
provisioner: disk.csi.test
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
---
apiVersion: v1
kind: Secret
metadata: {namespace: kube-system, name: stage}
stringData: {password: for-staging}
---
apiVersion: v1
kind: Secret
metadata: {namespace: kube-system, name: publish}
stringData: {password: for-publishing}
---
apiVersion: v1
kind: Secret
metadata: {namespace: kube-system, name: expand}
stringData: {password: for-expanding}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {namespace: kube-system, name: driver}
spec:
  selector:
    matchLabels: {app: driver}
  template:
    metadata:
      labels: {app: driver}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: driver
          image: test/csi:1
          command: [csi-test-driver, disk.csi.test, $(NODE), /storage]
          env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
          securityContext: {privileged: true}
          volumeMounts:
            - {name: pods, mountPath: /var/lib/kubelet/pods, mountPropagation: Bidirectional}
            - {name: plugins, mountPath: /var/lib/kubelet/plugins, mountPropagation: Bidirectional}
            - {name: registry, mountPath: /var/lib/kubelet/plugins_registry}
            - {name: storage, mountPath: /storage}
      volumes:
        - {name: pods, hostPath: {path: /var/lib/kubelet/pods, type: Directory}}
        - {name: plugins, hostPath: {path: /var/lib/kubelet/plugins, type: Directory}}
        - {name: registry, hostPath: {path: /var/lib/kubelet/plugins_registry, type: Directory}}
        - {name: storage, hostPath: {path: "STORAGE_DIRECTORY", type: Directory}}
