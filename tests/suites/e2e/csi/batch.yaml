# A pod with an inline volume, a generic ephemeral volume, a block device and a clone of the database.
apiVersion: v1
kind: Secret
metadata: {name: inline}
stringData: {password: for-inline}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: raw}
spec:
  storageClassName: disk
  volumeMode: Block
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 1Mi}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: clone}
spec:
  storageClassName: disk
  dataSource: {kind: PersistentVolumeClaim, name: data-db-0}
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 8Mi}}
---
apiVersion: v1
kind: Pod
metadata: {name: batch}
spec:
  terminationGracePeriodSeconds: 1
  containers:
    - name: main
      image: test/csi:1
      volumeMounts:
        - {name: inline, mountPath: /inline}
        - {name: scratch, mountPath: /scratch}
        - {name: clone, mountPath: /clone}
      volumeDevices: [{name: raw, devicePath: /dev/raw}]
  volumes:
    - name: inline
      csi: {driver: disk.csi.test, volumeAttributes: {greeting: hello}, nodePublishSecretRef: {name: inline}}
    - name: scratch
      ephemeral:
        volumeClaimTemplate:
          spec:
            storageClassName: disk
            accessModes: [ReadWriteOnce]
            resources: {requests: {storage: 1Mi}}
    - {name: clone, persistentVolumeClaim: {claimName: clone}}
    - {name: raw, persistentVolumeClaim: {claimName: raw}}
