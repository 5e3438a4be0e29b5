# The harness replaces NODE, and creates the ConfigMap.
apiVersion: v1
kind: Pod
metadata: {name: ledger, labels: {app: ledger}}
spec:
  nodeName: NODE
  containers:
    - name: ledger
      image: apps:1
      command:
        - bash
        - -c
        - |
          export NUMBER=0
          until [ -e /tmp/stop ]; do
            NUMBER=$((NUMBER + 1))
            if output=$(timeout 5 sh -e /files/write 2>&1); then
              echo "acknowledged $NUMBER $EPOCHREALTIME"
            else
              echo "failed $NUMBER: $output"
            fi
            sleep 0.2
          done
          echo stopped
          sleep infinity
      volumeMounts: [{name: usr, mountPath: /usr}, {name: files, mountPath: /files}]
  volumes: [{name: usr, hostPath: {path: /var/lib/apps/usr}}, {name: files, configMap: {name: ledger}}]
