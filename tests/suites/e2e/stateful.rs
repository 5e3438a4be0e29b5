//! StatefulSet tests on real engines: a replacement pod has the same name, DNS record and data.

use hickory_proto::rr::RecordType::A;
use quorate_storage::persistent_volume;
use quorate_tests::e2e::{
    cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
    dns::{self, Transport},
    pods,
    wait::{ensure, wait_for},
};
use serde_json::Value;

/// A StatefulSet whose pods append a line to their volume at each start and log all lines.
const DATABASE: &str = "
apiVersion: v1
kind: Service
metadata:
  name: db
spec:
  clusterIP: None
  selector: {app: db}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: db
spec:
  serviceName: db
  replicas: 2
  selector:
    matchLabels: {app: db}
  template:
    metadata:
      labels: {app: db}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: hello
          image: shop/hello:1
          command: [sh, -c, 'hostname >> /data/starts; busybox sync /data/starts; cat /data/starts; exec sleep 100000']
          volumeMounts:
            - name: data
              mountPath: /data
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 1Gi}}
";

/// Returns the pod if it is ready and its UID differs from `before`.
fn ready_pod(cluster: &DevCluster, name: &str, before: &str) -> Result<Value, String> {
    let pod = cluster.json(&format!("get pod {name}"))?;
    let conditions = pod["status"]["conditions"].as_array().cloned().unwrap_or_default();
    let ready = conditions.iter().any(|condition| condition["type"] == "Ready" && condition["status"] == "True");
    ensure(ready && pod["metadata"]["uid"] != before, pod.to_string()).map(|()| pod)
}

/// Waits until the pod's volume records `starts` starts.
fn wait_for_starts(cluster: &DevCluster, name: &str, starts: usize) {
    wait_for("a record of every start on the volume", WAIT_TIMEOUT, || {
        let output = cluster.run(&format!("logs {name}"));
        ensure(output.stdout == format!("{name}\n").repeat(starts), output.to_string())
    });
}

/// Waits until every node resolves the pod's DNS name to its address.
fn wait_for_dns(cluster: &DevCluster, name: &str) {
    for host in HOSTS {
        wait_for("the pod's name to resolve on every node", WAIT_TIMEOUT, || {
            let pod = cluster.json(&format!("get pod {name}"))?;
            let address = pod["status"]["podIP"].as_str().unwrap_or_default().to_owned();
            let response = dns::resolve(host, Transport::Udp, &format!("{name}.db.default.svc.cluster.local."), A);
            ensure(
                response.as_ref().is_ok_and(|response| response.records == [address.clone()]),
                format!("{address}: {response:?}"),
            )
        });
    }
}

#[test]
fn stateful_pod_keeps_name_and_data_across_power_loss() {
    let cluster = DevCluster::up();
    cluster.load_images();
    cluster.apply(DATABASE.trim_start());
    wait_for("two ready pods", WAIT_TIMEOUT, || pods::ready(&cluster, "db", 2, &HOSTS));
    wait_for_starts(&cluster, "db-0", 1);
    let first = ready_pod(&cluster, "db-0", "").unwrap();
    let node = first["spec"]["nodeName"].as_str().unwrap().to_owned();
    wait_for_dns(&cluster, "db-0");
    wait_for_dns(&cluster, "db-1");
    let output = cluster.run("exec db-1 -- nslookup -type=a db-0.db.default.svc.cluster.local");
    assert!(output.stdout.contains(first["status"]["podIP"].as_str().unwrap()), "{output}");

    let shown = cluster.run_ok("get pvc data-db-0");
    let row: Vec<&str> = shown.lines().nth(1).unwrap().split_whitespace().collect();
    assert_eq!([row[0], row[1], row[3], row[4], row[5]], ["data-db-0", "Bound", "1Gi", "RWO", "local"], "{shown}");
    let data = cluster.data_dir(&node).join(persistent_volume::path(row[2]));
    assert!(data.join("starts").exists(), "{}", data.display());

    let _ = cluster.run_ok("delete pod db-0");
    let second = wait_for("the replacement pod", WAIT_TIMEOUT, || {
        ready_pod(&cluster, "db-0", first["metadata"]["uid"].as_str().unwrap())
    });
    assert_eq!(second["spec"]["nodeName"], node.as_str(), "the pod must run on the node that has its volume");
    wait_for_starts(&cluster, "db-0", 2);
    wait_for_dns(&cluster, "db-0");

    let _ = cluster.run_ok(&format!("dev kill --power {node}"));
    wait_for("the pod to report why it is not replaced", WAIT_TIMEOUT, || {
        let output = cluster.run("describe pod db-0");
        ensure(output.stdout.contains("a stateful set pod must be unique"), output.to_string())
    });
    let _ = cluster.run_ok(&format!("dev start {node}"));
    wait_for("the same pod", WAIT_TIMEOUT, || {
        let pod = ready_pod(&cluster, "db-0", "")?;
        ensure(pod["metadata"]["uid"] == second["metadata"]["uid"], pod.to_string())
    });
    wait_for_starts(&cluster, "db-0", 3);

    let _ = cluster.run_ok("delete statefulset db");
    wait_for("the pods to be deleted", WAIT_TIMEOUT, || {
        let left = pods::list_pods(&cluster, "db")?;
        ensure(left.is_empty(), format!("{left:#?}"))
    });
    assert!(data.join("starts").exists(), "the data must outlive the StatefulSet");
    let _ = cluster.run_ok("delete pvc data-db-0");
    wait_for("the data to be deleted", WAIT_TIMEOUT, || ensure(!data.exists(), data.display().to_string()));
    wait_for("the volume to be deleted", WAIT_TIMEOUT, || {
        let left = cluster.run_ok("get pv -o name");
        ensure(!left.contains(row[2]), left)
    });
}
