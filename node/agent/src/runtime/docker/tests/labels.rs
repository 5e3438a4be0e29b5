//! What a daemon knows the containers by that an earlier version made.
//!
//! Invariant: the values here never change. A node that is upgraded would take no container for one of its pods any more, and replace all.

use bollard::models::ContainerSummary;

use super::*;
use crate::{
    pod::{cgroup_limits::Limits, tests::bound},
    runtime::{HolderSpec, PodRef, Role},
};

#[test]
fn a_container_is_known_by_what_earlier_versions_wrote_on_it() {
    let app = json!({
        "name": "app", "image": "registry.example.com/web:1.2", "imagePullPolicy": "IfNotPresent",
        "command": ["serve", "--port=8080"], "ports": [{"name": "http", "containerPort": 8080, "protocol": "TCP"}],
        "env": [{"name": "MODE", "value": "fast"}], "resources": {"limits": {"memory": "64Mi"}},
        "terminationMessagePath": "/dev/termination-log",
    });
    let pod = bound("web", json!({"containers": [app]}));
    assert_eq!(pod.hash("app"), "22c5e954");
    assert!(pod.is_made_from("app", "ebdb387e"), "some versions counted what it may use");

    let spec = ContainerSpec {
        name: "app".into(),
        namespace: "shop".into(),
        pod: "web".into(),
        uid: "uid-web".into(),
        attempt: 2,
        hash: pod.hash("app").into(),
        grace: Duration::from_secs(30),
        holder: "0a1b".into(),
        image: "registry.example.com/web:1.2".into(),
        limits: Limits { cpu_shares: 512, cpu_quota: Some(50_000), memory: Some(64 << 20), oom_score: 900 },
        devices: vec!["vendor.com/fake=a".into(), "vendor.com/fake=b".into()],
        ..ContainerSpec::default()
    };
    let config = missing(Path::new("/"));
    let labels = convert::creation(&spec, &config, 0, Some("/words".into()), vec![]).labels;
    let expected = json!({
        "io.kubernetes.container.name": "app",
        "io.kubernetes.pod.name": "web",
        "io.kubernetes.pod.namespace": "shop",
        "io.kubernetes.pod.uid": "uid-web",
        "quorate.io/attempt": "2",
        "quorate.io/cluster": "00000000000000000000000000000001",
        "quorate.io/devices": "vendor.com/fake=a vendor.com/fake=b",
        "quorate.io/grace-seconds": "30",
        "quorate.io/hash": "22c5e954",
        "quorate.io/holder": "0a1b",
        "quorate.io/image": "registry.example.com/web:1.2",
        "quorate.io/limits": "512 50000 67108864",
        "quorate.io/node": "n1",
        "quorate.io/termination-message": "File",
        "quorate.io/type": "container",
    });
    assert_eq!(json!(labels), expected);

    let listed = ContainerSummary { id: Some("2c3d".into()), labels, ..ContainerSummary::default() };
    let adopted = convert::made(&listed).unwrap();
    let role = Role::Container { name: "app".into(), hash: "22c5e954".into(), holder: "0a1b".into() };
    assert_eq!((adopted.pod, adopted.role, adopted.attempt), (spec.pod_ref(), role, 2));
}

#[test]
fn a_holder_is_known_by_what_earlier_versions_wrote_on_it() {
    let pod = PodRef { namespace: "shop".into(), name: "web".into(), uid: "uid-web".into() };
    let network = convert::Network::Own([10, 214, 0, 5].into());
    let spec = HolderSpec { pod, ..holder("web") };
    let expected = json!({
        "io.kubernetes.container.name": "POD",
        "io.kubernetes.pod.name": "web",
        "io.kubernetes.pod.namespace": "shop",
        "io.kubernetes.pod.uid": "uid-web",
        "quorate.io/address": "10.214.0.5",
        "quorate.io/attempt": "0",
        "quorate.io/cluster": "00000000000000000000000000000001",
        "quorate.io/grace-seconds": "7",
        "quorate.io/node": "n1",
        "quorate.io/type": "holder",
    });
    assert_eq!(json!(convert::holder(&spec, network, &missing(Path::new("/")), 0).labels), expected);
}
