# A pod that notes on its volume each node that it has run on. Try `quorate volume move diary NODE`.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: diary
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 1Gi
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: diary
spec:
  strategy:
    type: Recreate
  selector:
    matchLabels:
      app: diary
  template:
    metadata:
      labels:
        app: diary
    spec:
      containers:
        - name: diary
          image: shop/hello:1
          command: [sh, -c, 'echo "started on $NODE" >>/data/diary; trap "exit 0" TERM; sleep 999999 & wait']
          env:
            - name: NODE
              valueFrom:
                fieldRef:
                  fieldPath: spec.nodeName
          volumeMounts:
            - name: data
              mountPath: /data
      volumes:
        - name: data
          persistentVolumeClaim:
            claimName: diary
