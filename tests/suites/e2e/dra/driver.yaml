# The test driver, and the one device that it offers on the worker.
apiVersion: resource.k8s.io/v1
kind: DeviceClass
metadata: {name: card}
spec:
  selectors: [{cel: {expression: 'device.driver == "card.dra.test"'}}]
---
apiVersion: resource.k8s.io/v1
kind: ResourceSlice
metadata: {name: n2-cards}
spec:
  driver: card.dra.test
  nodeName: n2
  pool: {name: n2, generation: 1, resourceSliceCount: 1}
  devices: [{name: card-0}]
---
apiVersion: resource.k8s.io/v1
kind: ResourceClaimTemplate
metadata: {name: card}
spec:
  spec:
    devices:
      requests: [{name: card, exactly: {deviceClassName: card}}]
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
          image: test/dra:1
          command: [dra-test-driver, card.dra.test]
          securityContext: {privileged: true}
          volumeMounts:
            - {name: plugins, mountPath: /var/lib/kubelet/plugins}
            - {name: registry, mountPath: /var/lib/kubelet/plugins_registry}
            - {name: cdi, mountPath: /var/run/cdi}
      volumes:
        - {name: plugins, hostPath: {path: /var/lib/kubelet/plugins, type: Directory}}
        - {name: registry, hostPath: {path: /var/lib/kubelet/plugins_registry, type: Directory}}
        - {name: cdi, hostPath: {path: /var/run/cdi, type: DirectoryOrCreate}}
