//! `maxSurge` of DaemonSets, `managedBy` and the template of Jobs, and SCTP ports of Services.

use quorate_proto::ids::NodeId;
use serde_json::{Value, json};

use crate::testing::{TestCluster, cronjob, daemonset, job, node, service};

fn sctp_service() -> Value {
    let mut manifest = service("diameter");
    manifest["spec"]["ports"] = json!([{"port": 3868, "protocol": "SCTP"}]);
    manifest
}

fn managed_job(manager: &str) -> Value {
    let mut manifest = job("work");
    manifest["spec"]["managedBy"] = json!(manager);
    manifest
}

#[test]
fn surge_external_managers_and_sctp_are_accepted() {
    let mut set = daemonset("tunnel");
    set["spec"]["updateStrategy"] = json!({"rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}});
    let mut cron = cronjob("nightly");
    cron["spec"]["jobTemplate"]["spec"]["managedBy"] = json!("example.com/queue");
    for manifest in
        [set, cron, managed_job("example.com/queue"), managed_job("kubernetes.io/job-controller"), sctp_service()]
    {
        TestCluster::new().apply(&manifest).unwrap();
    }
}

#[test]
fn sctp_service_is_warned_about_a_relaying_node() {
    let mut relaying = node("edge", NodeId(2), "True");
    relaying["status"]["conditions"] = json!([{"type": "PodNetworkRelayed", "status": "True"}]);
    let mut world = TestCluster::new();
    world.put(relaying);
    let warnings = world.apply(&sctp_service()).unwrap().warnings;
    assert_eq!(warnings, ["node edge does not forward SCTP ports, because it uses the userspace proxy"]);
}

#[test]
fn managed_by_is_an_immutable_path_with_a_domain() {
    let mut world = TestCluster::new();
    let too_long = format!("example.com/{}", "x".repeat(52));
    for manager in ["queue", too_long.as_str()] {
        let error = world.apply(&managed_job(manager)).unwrap_err().to_string();
        assert!(error.contains("spec.managedBy"), "{error}");
    }
    world.apply(&managed_job("example.com/queue")).unwrap();
    let error = world.apply(&managed_job("example.com/other")).unwrap_err().to_string();
    assert!(error.contains("`spec.managedBy` cannot be changed"), "{error}");
}

#[test]
fn only_a_suspended_job_can_be_placed_elsewhere() {
    let mut world = TestCluster::new();
    let mut manifest = job("work");
    manifest["spec"]["suspend"] = json!(true);
    world.create(&manifest).unwrap();
    let resume = |pod: Value| json!({"spec": {"suspend": false, "template": {"spec": pod}}});
    assert!(world.patch("job", "work", &resume(json!({"hostname": "other"}))).is_err());
    world.patch("job", "work", &resume(json!({"nodeSelector": {"pool": "a"}}))).unwrap();
    assert!(world.patch("job", "work", &resume(json!({"nodeSelector": {"pool": "b"}}))).is_err());
}
