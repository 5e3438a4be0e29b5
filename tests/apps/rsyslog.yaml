apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: rsyslog}
rules: [{apiGroups: [""], resources: [pods, namespaces], verbs: [get]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: rsyslog}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: rsyslog}
subjects: [{kind: ServiceAccount, name: default, namespace: default}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: rsyslog}
data:
  shipper.conf: |
    global(workDirectory="/tmp")
    module(load="imfile")
    module(load="omrelp")
    module(load="mmkubernetes" kubernetesurl="https://kubernetes.default.svc"
      tls.cacert="/var/run/secrets/kubernetes.io/serviceaccount/ca.crt"
      tokenfile="/var/run/secrets/kubernetes.io/serviceaccount/token")
    template(name="line" type="string" string="%$!kubernetes!namespace_name% %$!kubernetes!pod_name% app=%$!kubernetes!labels!app% %$!kubernetes!host% %msg%")
    input(type="imfile" file="/var/log/containers/*.log" tag="pod" addMetadata="on" ruleset="ship")
    ruleset(name="ship") {
      action(type="mmkubernetes")
      action(type="omrelp" target="collector" port="2514" template="line" action.resumeRetryCount="-1" action.resumeInterval="2")
    }
  collector.conf: |
    module(load="imrelp")
    template(name="line" type="string" string="%rawmsg%\n")
    input(type="imrelp" port="2514")
    action(type="omfile" file="/tmp/collected" template="line")
---
apiVersion: v1
kind: Service
metadata: {name: collector}
spec: {selector: {app: collector}, ports: [{port: 2514}]}
---
apiVersion: v1
kind: Pod
metadata: {name: collector, labels: {app: collector}}
spec:
  containers:
    - name: collector
      image: apps:1
      command: [rsyslogd, -n, -iNONE, -f, /files/collector.conf]
      volumeMounts: [{name: usr, mountPath: /usr}, {name: files, mountPath: /files}]
  volumes: [{name: usr, hostPath: {path: /var/lib/apps/usr}}, {name: files, configMap: {name: rsyslog}}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: shipper}
spec:
  selector: {matchLabels: {app: shipper}}
  template:
    metadata: {labels: {app: shipper}}
    spec:
      containers:
        - name: shipper
          image: apps:1
          command: [rsyslogd, -n, -iNONE, -f, /files/shipper.conf]
          volumeMounts:
            - {name: usr, mountPath: /usr}
            - {name: files, mountPath: /files}
            # The charts of log shippers mount these two, and nothing of Quorate's data directory.
            - {name: log, mountPath: /var/log, readOnly: true}
            - {name: docker, mountPath: /var/lib/docker/containers, readOnly: true}
      volumes:
        - {name: usr, hostPath: {path: /var/lib/apps/usr}}
        - {name: files, configMap: {name: rsyslog}}
        - {name: log, hostPath: {path: /var/log}}
        - {name: docker, hostPath: {path: /var/lib/docker/containers}}
