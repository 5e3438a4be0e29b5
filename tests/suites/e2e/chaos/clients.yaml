# One pod on every node, which uses everything that a fault can break. It adds a line for each attempt to a file in REPORTS.
apiVersion: v1
kind: ConfigMap
metadata: {name: clients}
data:
  run: |
    repeat() {
      while :; do
        if "$@" >/dev/null 2>&1; then echo ok; else echo failed; fi >>"/reports/$NODE-$1"
        sleep 3
      done
    }
    write() { busybox dd if=/dev/zero "of=$1/$RANDOM" bs=4k count=1 conv=fsync; }
    scratch() { write /scratch; }
    volume() { write /volume; }
    host_path() { write /uploads; }
    service() { busybox timeout 5 busybox wget -qO- http://web/; }
    external_name() { busybox timeout 5 nslookup -type=a "host-$RANDOM.example.com." | grep 192.0.2.1; }
    for client in scratch volume host_path service external_name; do repeat $client & done
    wait
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: clients}
spec:
  selector: {matchLabels: {app: clients}}
  template:
    metadata: {labels: {app: clients}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: hello
          image: shop/hello:1
          command: [sh, /script/run]
          env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
          volumeMounts:
            - {name: script, mountPath: /script}
            - {name: reports, mountPath: /reports}
            - {name: scratch, mountPath: /scratch}
            - {name: volume, mountPath: /volume}
            - {name: uploads, mountPath: /uploads}
      volumes:
        - {name: script, configMap: {name: clients}}
        - {name: reports, hostPath: {path: REPORTS}}
        - {name: scratch, emptyDir: {}}
        - {name: uploads, hostPath: {path: /var/lib/uploads}}
        - name: volume
          ephemeral:
            volumeClaimTemplate:
              spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 100Mi}}}
