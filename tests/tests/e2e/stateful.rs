//! Stateful sets on real engines: a pod that is replaced has its name, its address under that name, and its data.

use hickory_proto::rr::RecordType::A;
use quorate_objects::persistent_volume;
use quorate_tests::e2e::{
    cluster::{Cluster, HOSTS, PATIENCE},
    dns::{self, Transport},
    pods,
    wait::{so, until},
};
use serde_json::Value;

/// A database that writes down each of its starts, and shows all there were.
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
          command: [sh, -c, 'hostname >> /data/starts; cat /data/starts; exec sleep 100000']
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

/// A pod that is ready, with another uid than the one before.
fn ready(cluster: &Cluster, name: &str, before: &str) -> Result<Value, String> {
    let pod = cluster.json(&format!("get pod {name}"))?;
    let conditions = pod["status"]["conditions"].as_array().cloned().unwrap_or_default();
    let ready = conditions.iter().any(|condition| condition["type"] == "Ready" && condition["status"] == "True");
    so(ready && pod["metadata"]["uid"] != before, pod.to_string()).map(|()| pod)
}

/// Waits until the pod has written down so many starts.
fn has_seen(cluster: &Cluster, name: &str, starts: usize) {
    until("the data of all starts", PATIENCE, || {
        let said = cluster.run(&format!("logs {name}"));
        so(said.out == format!("{name}\n").repeat(starts), said.to_string())
    });
}

/// Waits until every node tells the pod's own address for its name.
fn is_found(cluster: &Cluster, name: &str) {
    for host in HOSTS {
        until("the name of the pod on every node", PATIENCE, || {
            let pod = cluster.json(&format!("get pod {name}"))?;
            let address = pod["status"]["podIP"].as_str().unwrap_or_default().to_owned();
            let answer = dns::ask(host, Transport::Udp, &format!("{name}.db.default.svc.cluster.local."), A);
            so(
                answer.as_ref().is_ok_and(|answer| answer.records == [address.clone()]),
                format!("{address}: {answer:?}"),
            )
        });
    }
}

#[test]
fn a_pod_that_is_replaced_has_its_name_and_its_data_also_after_its_host_lost_its_power() {
    let cluster = Cluster::up();
    cluster.load_images();
    cluster.apply(DATABASE.trim_start());
    until("two ready pods", PATIENCE, || pods::ready(&cluster, "db", 2, &HOSTS));
    has_seen(&cluster, "db-0", 1);
    let first = ready(&cluster, "db-0", "").unwrap();
    let node = first["spec"]["nodeName"].as_str().unwrap().to_owned();
    is_found(&cluster, "db-0");
    is_found(&cluster, "db-1");
    let other = cluster.json("get pod db-1").unwrap()["spec"]["nodeName"].as_str().unwrap().to_owned();
    let container = until("its container", PATIENCE, || pods::container(&cluster, &other, "db-1"));
    let said =
        cluster.on(&other, &format!("docker exec {container} nslookup -type=a db-0.db.default.svc.cluster.local"));
    assert!(said.out.contains(first["status"]["podIP"].as_str().unwrap()), "{said}");

    let shown = cluster.done("get pvc data-db-0");
    let row: Vec<&str> = shown.lines().nth(1).unwrap().split_whitespace().collect();
    assert_eq!([row[0], row[1], row[3], row[4], row[5]], ["data-db-0", "Bound", "1Gi", "RWO", "local"], "{shown}");
    let data = cluster.data(&node).join(persistent_volume::path(row[2]));
    assert!(data.join("starts").exists(), "{}", data.display());

    let _ = cluster.done("delete pod db-0");
    let second =
        until("its successor", PATIENCE, || ready(&cluster, "db-0", first["metadata"]["uid"].as_str().unwrap()));
    assert_eq!(second["spec"]["nodeName"], node.as_str(), "it follows its data");
    has_seen(&cluster, "db-0", 2);
    is_found(&cluster, "db-0");

    let _ = cluster.done(&format!("dev kill {node}"));
    until("a pod that says why it is not replaced", PATIENCE, || {
        let said = cluster.run("describe pod db-0");
        so(said.out.contains("never two pods of its name"), said.to_string())
    });
    let _ = cluster.done(&format!("dev start {node}"));
    until("the same pod", PATIENCE, || {
        let pod = ready(&cluster, "db-0", "")?;
        so(pod["metadata"]["uid"] == second["metadata"]["uid"], pod.to_string())
    });
    has_seen(&cluster, "db-0", 3);

    let _ = cluster.done("delete statefulset db");
    until("the end of its pods", PATIENCE, || {
        let left = pods::of(&cluster, "db")?;
        so(left.is_empty(), format!("{left:#?}"))
    });
    assert!(data.join("starts").exists(), "the data outlives the set");
    let _ = cluster.done("delete pvc data-db-0");
    until("the end of the data", PATIENCE, || so(!data.exists(), data.display().to_string()));
    until("the end of the volume", PATIENCE, || {
        let left = cluster.done("get pv -o name");
        so(!left.contains(row[2]), left)
    });
}
