//! CSI volumes with a real driver in a DaemonSet, from provisioning to the loss of a host.
//!
//! The pods start on a worker, which sees only its own Secrets and volumes. The database then moves
//! to the member.

pub(crate) mod api;
mod fixture;
mod sidecars;

use std::fs;

use quorate_tests::e2e::{process, wait::ensure};
use serde_json::{Value, json};

use self::{
    api::{ATTACHMENTS, CLAIMS, VOLUMES, text},
    fixture::{Fixture, MEMBER, WORKER},
};

/// The name of the database's claim, and the handle of its volume.
const DATA: &str = "data-db-0";

const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

/// A pod for whose volume the driver hangs until its storage has the file `resume`.
const STUCK: &str = "
apiVersion: v1
kind: Pod
metadata: {name: stuck}
spec:
  terminationGracePeriodSeconds: 1
  containers: [{name: main, image: 'test/csi:1', volumeMounts: [{name: slow, mountPath: /slow}]}]
  volumes: [{name: slow, csi: {driver: disk.csi.test, volumeAttributes: {waitFor: resume}}}]
";

#[test]
fn csi_volumes_follow_their_pods_and_never_have_two_writers() {
    let fixture = Fixture::start();
    fixture.run(&format!("cordon {MEMBER}"));
    fixture.cluster.apply(STUCK);
    fixture.wait("the driver to hang", || fixture.inline_call("stuck"));

    // These pods use the same driver on the same node, while it hangs for the other.
    let database = start_database(&fixture);
    use_other_kinds_of_volumes(&fixture);
    resume_stuck_pod(&fixture);
    delete_other_pods(&fixture);

    process::kill_and_wait(fixture.cluster.daemon_pid(WORKER));
    fixture.run(&format!("dev start {WORKER}"));
    // An expansion proves that the new daemon has found the driver, the pod and its mount.
    expand_database(&fixture);
    check_statistics(&fixture);
    check_database_is_undisturbed(&fixture, &database);

    fixture.run(&format!("uncordon {MEMBER}"));
    lose_worker(&fixture, &database);
    declare_worker_out_of_service(&fixture);
    clean_up(&fixture);
}

/// Returns the calls of a method for the database's volume.
fn database_calls(fixture: &Fixture, method: &str) -> Vec<Value> {
    fixture.calls().into_iter().filter(|call| call["volume"] == DATA && call["method"] == method).collect()
}

/// Returns the nodes on which a method was called for the database's volume, once for each call.
fn calling_nodes(fixture: &Fixture, method: &str) -> Vec<String> {
    database_calls(fixture, method).iter().map(|call| text(&call["node"]).to_owned()).collect()
}

/// Returns the database's pod.
fn start_database(fixture: &Fixture) -> Value {
    fixture.cluster.apply(include_str!("csi/database.yaml"));
    let pod = fixture.wait_for_ready_pod("db-0", WORKER);
    fixture.wait_for_output("db-0", "cat /data/starts; stat -c %u:%g /data/starts", "n2\n1000:2000\n");

    let uid = text(&pod["metadata"]["uid"]);
    let claim = fixture.api.get(&format!("{CLAIMS}/{DATA}")).unwrap();
    let volume = text(&claim["spec"]["volumeName"]);
    let path = format!("/var/lib/kubelet/pods/{uid}/volumes/kubernetes.io~csi/{volume}/mount/starts");
    let on_host = fixture.cluster.exec_on(WORKER, &format!("cat {path}")).expect_success();
    assert_eq!(on_host, "n2\n", "the volume must be at the kubelet's path");

    let stage = database_calls(fixture, "NodeStageVolume").remove(0);
    assert_eq!(stage["secrets"], json!({"password": "for-staging"}));
    let publish = database_calls(fixture, "NodePublishVolume").remove(0);
    assert_eq!(publish["secrets"], json!({"password": "for-publishing"}));
    let context = &publish["context"];
    assert_eq!(context["pool"], "fast", "the driver must get the volume's attributes");
    for (key, expected) in [
        ("pod.name", "db-0"),
        ("pod.namespace", "default"),
        ("pod.uid", uid),
        ("serviceAccount.name", "default"),
        ("ephemeral", "false"),
    ] {
        assert_eq!(context[format!("csi.storage.k8s.io/{key}")], expected, "{key} of the pod information");
    }
    let tokens: Value = serde_json::from_str(text(&context["csi.storage.k8s.io/serviceAccount.tokens"])).unwrap();
    assert_eq!(text(&tokens["storage"]["token"]).split('.').count(), 3, "the driver must get a JWT: {tokens}");
    pod
}

fn use_other_kinds_of_volumes(fixture: &Fixture) {
    fixture.cluster.apply(include_str!("csi/batch.yaml"));
    fixture.wait_for_ready_pod("batch", WORKER);
    let stored = |path: &str| fs::read(fixture.storage.join("volumes").join(path)).unwrap();

    fixture.wait_for_output("batch", "cat /inline/greeting", "hello");
    assert_eq!(fixture.inline_call("batch").unwrap()["secrets"], json!({"password": "for-inline"}));

    fixture.wait_for_output("batch", "echo result >/scratch/file", "");
    assert_eq!(stored("batch-scratch/data/file"), b"result\n", "the generic ephemeral volume");

    fixture.wait_for_output("batch", "test -b /dev/raw; echo sector | dd of=/dev/raw conv=fsync", "");
    assert!(stored("raw/image").starts_with(b"sector\n"), "the write to the block device must reach its image");

    fixture.wait_for_output("batch", "cat /clone/starts; echo copy >/clone/file", "n2\n");
    fixture.wait_for_output("db-0", "ls /data", "starts\n");
}

fn resume_stuck_pod(fixture: &Fixture) {
    fixture.wait("the stuck pod to name the call that hangs", || {
        let pod = fixture.pod("stuck")?;
        let waiting = &pod["status"]["containerStatuses"][0]["state"]["waiting"];
        let is_explained = text(&waiting["message"]).contains("NodePublishVolume");
        ensure(waiting["reason"] == "ContainerCreating" && is_explained, pod["status"].to_string())
    });
    fs::write(fixture.storage.join("resume"), "").unwrap();
    fixture.wait_for_ready_pod("stuck", WORKER);
}

fn delete_other_pods(fixture: &Fixture) {
    fixture.run("delete pod batch stuck --wait=false");
    fixture.run("delete pvc raw clone --wait=false");
    fixture.wait("all volumes but the database's to be deleted", || {
        let entries = fs::read_dir(fixture.storage.join("volumes")).unwrap();
        let left: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        ensure(left == [DATA], format!("{left:?}"))
    });
    let mounts = fixture.mounts(WORKER);
    assert_eq!(mounts.len(), 2, "only the database's volume may be staged and published: {mounts:#?}");
}

fn expand_database(fixture: &Fixture) {
    let path = format!("{CLAIMS}/{DATA}");
    fixture.api.patch(&path, &json!({"spec": {"resources": {"requests": {"storage": "16Mi"}}}})).unwrap();
    let status = fixture.wait("the expansion after the daemon's restart", || {
        let status = fixture.api.get(&path)?["status"].take();
        ensure(status["capacity"]["storage"] == "16Mi", status.to_string()).map(|()| status)
    });
    let is_settled = status["conditions"][0].is_null() && status["allocatedResourceStatuses"]["storage"].is_null();
    assert!(is_settled, "the claim must no longer wait for its node: {status}");
    let expand = database_calls(fixture, "NodeExpandVolume").remove(0);
    assert_eq!(expand["secrets"], json!({"password": "for-expanding"}));
}

fn check_statistics(fixture: &Fixture) {
    // The node caches a scrape's figures for 30 s, so the first scrape follows the expansion.
    fixture.wait("a measurement of the expanded volume", || {
        let last = fixture.calls().into_iter().rfind(|call| call["volume"] == DATA).unwrap_or_default();
        ensure(last["method"] == "NodeGetVolumeStats", last.to_string())
    });
    fixture.wait("the volume's metrics", || {
        let metrics = fixture.api.get_text(&format!("/api/v1/nodes/{WORKER}/proxy/metrics"))?;
        let samples: Vec<&str> =
            metrics.lines().filter_map(|line| line.strip_prefix("kubelet_volume_stats_")).collect();
        let read = |name: &str| {
            let series = format!(r#"{name}{{namespace="default",persistentvolumeclaim="{DATA}"}} "#);
            samples.iter().find_map(|sample| sample.strip_prefix(&series)?.parse::<f64>().ok())
        };
        let has_capacity = read("capacity_bytes") == Some(f64::from(16_u32 << 20));
        ensure(has_capacity && read("used_bytes") == Some(3.0), format!("{samples:#?}"))
    });
}

fn check_database_is_undisturbed(fixture: &Fixture, before: &Value) {
    fixture.wait_for_output("db-0", "cat /data/starts; echo saved >/data/after-restart", "n2\n");
    let container_id = |pod: &Value| pod["status"]["containerStatuses"][0]["containerID"].as_str().unwrap().to_owned();
    assert_eq!(container_id(&fixture.pod("db-0").unwrap()), container_id(before), "the container must keep running");
    assert_eq!(calling_nodes(fixture, "NodeStageVolume"), [WORKER], "the volume must be staged once");
    assert!(calling_nodes(fixture, "NodeUnpublishVolume").is_empty(), "the volume must stay published");
}

fn lose_worker(fixture: &Fixture, old: &Value) {
    fixture.run(&format!("dev kill {WORKER}"));
    // Until then, the replacement could be scheduled to the same node.
    fixture.wait("the worker to be unreachable", || {
        let node = fixture.api.get(&format!("/api/v1/nodes/{WORKER}"))?;
        let conditions = node["status"]["conditions"].as_array().unwrap();
        let ready = conditions.iter().find(|condition| condition["type"] == "Ready").unwrap();
        ensure(ready["status"] == "Unknown", ready.to_string())
    });
    fixture.run("delete pod db-0 --force --timeout 60s");
    let replacement = fixture.wait("a new pod on the member", || {
        let pod = fixture.pod("db-0")?;
        let is_new = pod["metadata"]["uid"] != old["metadata"]["uid"];
        ensure(is_new && pod["spec"]["nodeName"] == MEMBER, pod.to_string()).map(|()| pod)
    });
    // The controller has refused the volume, and the node has given up its first wait for it.
    fixture.wait_for_event(&replacement, "Multi-Attach error");
    fixture.wait_for_event(&replacement, "not attached to this node");
    assert_eq!(fixture.attach_history(DATA), ["attach n2"], "a silent node may still be writing");
    assert_eq!(calling_nodes(fixture, "NodeStageVolume"), [WORKER]);
}

fn declare_worker_out_of_service(fixture: &Fixture) {
    fixture.run(&format!("taint node {WORKER} {OUT_OF_SERVICE}=nodeshutdown:NoExecute"));
    fixture.wait_for_ready_pod("db-0", MEMBER);
    fixture.wait_for_output("db-0", "cat /data/starts /data/after-restart", "n2\nn1\nsaved\n");
    assert_eq!(fixture.attach_history(DATA), ["attach n2", "detach n2", "attach n1"]);
}

/// The worker returns with the leftovers of its crash, and with a stale view in which it has the volume.
fn clean_up(fixture: &Fixture) {
    fixture.run(&format!("taint node {WORKER} {OUT_OF_SERVICE}-"));
    fixture.run(&format!("dev start {WORKER}"));
    wait_for_clean_host(fixture, WORKER);
    fixture.wait_for_output("db-0", "cat /data/starts", "n2\nn1\n");
    assert_eq!(calling_nodes(fixture, "NodeStageVolume"), [WORKER, MEMBER], "the worker must not stage again");

    fixture.run("delete statefulset db --wait=false");
    fixture.run(&format!("delete pvc {DATA} --wait=false"));
    wait_for_clean_host(fixture, MEMBER);
    for path in [CLAIMS, ATTACHMENTS, VOLUMES] {
        fixture.wait(&format!("{path} to be empty"), || {
            let left = fixture.api.list(path)?;
            ensure(left.is_empty(), Value::Array(left).to_string())
        });
    }
    let failures: Vec<Value> = fixture.calls().into_iter().filter(|call| !call["error"].is_null()).collect();
    assert!(failures.is_empty(), "the driver must not have had to refuse a call: {failures:#?}");
}

/// Waits until a host has no mount, file or grant of any volume.
fn wait_for_clean_host(fixture: &Fixture, host: &str) {
    fixture.wait(&format!("{host} to release all volumes"), || {
        let mounts = fixture.mounts(host);
        ensure(mounts.is_empty(), format!("{mounts:#?}"))?;
        let files =
            fixture.cluster.exec_on(host, "find /var/lib/kubelet/pods /var/lib/kubelet/csi-records -mindepth 1");
        ensure(files.code == Some(0) && files.stdout.is_empty(), files.to_string())?;
        let status = fixture.api.get(&format!("/api/v1/nodes/{host}"))?["status"].take();
        let (granted, in_use) = (&status["volumesAttached"], &status["volumesInUse"]);
        ensure(granted[0].is_null() && in_use[0].is_null(), format!("attached: {granted}, in use: {in_use}"))
    });
}
