# At night a rack computes on as few hosts as it can, so that the others have little to do: what is packed fills one host of four cores before it
# begins the next. A port of a host is one pod's: the next one that wants it goes elsewhere although it is packed too, and waits if it is taken
# everywhere. Who uses the network of its host takes its ports there, and has its address.
nodes 3
quorate apply -f -
  apiVersion: apps/v1
  kind: Deployment
  metadata: {name: night}
  spec:
    replicas: 5
    selector: {matchLabels: {app: night}}
    template:
      metadata: {labels: {app: night}}
      spec:
        schedulerName: bin-packing-scheduler
        containers: [{name: night, image: night:1, resources: {requests: {cpu: "1"}}}]
settle
----
deployment.apps/night created
night/1  n1  Ready
night/2  n1  Ready
night/3  n1  Ready
night/4  n1  Ready
night/5  n2  Ready

quorate apply -f -
  apiVersion: apps/v1
  kind: DaemonSet
  metadata: {name: meter}
  spec:
    selector: {matchLabels: {app: meter}}
    template:
      metadata: {labels: {app: meter}}
      spec:
        hostNetwork: true
        containers: [{name: meter, image: meter:1, ports: [{containerPort: 9100}]}]
  ---
  apiVersion: apps/v1
  kind: Deployment
  metadata: {name: feed}
  spec:
    replicas: 2
    selector: {matchLabels: {app: feed}}
    template:
      metadata: {labels: {app: feed}}
      spec:
        schedulerName: bin-packing-scheduler
        containers: [{name: feed, image: feed:1, ports: [{containerPort: 80, hostPort: 8080}]}]
settle
----
deployment.apps/feed created
daemonset.apps/meter created
feed/1   n1  Ready
feed/2   n2  Ready
meter/1  n2  Ready
meter/2  n3  Ready
meter/3  n1  Ready
night/1  n1  Ready
night/2  n1  Ready
night/3  n1  Ready
night/4  n1  Ready
night/5  n2  Ready

quorate get pods -l app=meter -o wide
----
NAME          READY   STATUS    RESTARTS   AGE   IP          NODE
meter/1       1/1     Running   0          8s    10.99.0.2   n2
meter/2       1/1     Running   0          8s    10.99.0.3   n3
meter/3       1/1     Running   0          8s    10.99.0.1   n1
feed/1   n1  Ready
feed/2   n2  Ready
meter/1  n2  Ready
meter/2  n3  Ready
meter/3  n1  Ready
night/1  n1  Ready
night/2  n1  Ready
night/3  n1  Ready
night/4  n1  Ready
night/5  n2  Ready

quorate apply -f -
  apiVersion: v1
  kind: Pod
  metadata: {name: rival}
  spec: {containers: [{name: rival, image: rival:1, ports: [{containerPort: 80, hostPort: 9100}]}]}
settle
----
pod/rival created
feed/1   n1  Ready
feed/2   n2  Ready
meter/1  n2  Ready
meter/2  n3  Ready
meter/3  n1  Ready
night/1  n1  Ready
night/2  n1  Ready
night/3  n1  Ready
night/4  n1  Ready
night/5  n2  Ready
rival/1  -   Pending: 0 of 3 nodes fit: 3 with host port 9100 taken

quorate delete daemonset meter
settle
----
daemonset.apps/meter deleted
feed/1   n1  Ready
feed/2   n2  Ready
night/1  n1  Ready
night/2  n1  Ready
night/3  n1  Ready
night/4  n1  Ready
night/5  n2  Ready
rival/1  n1  Ready
