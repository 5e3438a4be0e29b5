use serde_json::{Value, json};

use super::*;
use crate::pod::{
    cgroup_limits::Machine,
    env::tests::snapshot,
    tests::{bound, with_metadata},
};

fn config() -> Config {
    Config {
        cluster: quorate_proto::ids::ClusterId(1),
        node: "n1".into(),
        host_address: [192, 0, 2, 1].into(),
        dns: [10, 213, 0, 10].into(),
        zone: "cluster.local".into(),
        drain: Config::DRAIN,
        parallel_starts: 1,
    }
}

fn made(spec: Value) -> Result<ContainerSpec, String> {
    let bound = bound("web", spec);
    let volumes = [("data".to_owned(), "/v/data".to_owned()), ("site".to_owned(), "/v/site".to_owned())].into();
    let place = Place { node: "n1", host: "192.0.2.1", address: "10.214.0.2", machine: Machine::default() };
    let around = Around { holder: "h", attempt: 0, devices: vec![], volumes: &volumes, place };
    container(&bound, &bound.spec.containers[0], &Snapshot::default(), around)
}

#[test]
fn a_pod_searches_its_namespace_first_and_the_cluster_for_names_with_up_to_four_dots() {
    let dns = holder(&bound("web", json!({"containers": []})), &config(), 0).dns.unwrap();
    assert_eq!(dns.servers, ["10.213.0.10"]);
    assert_eq!(dns.searches, ["shop.svc.cluster.local", "svc.cluster.local", "cluster.local"]);
    assert!(dns.searches_of_node && !dns.as_node);
    assert_eq!(dns.options, ["ndots:5", "timeout:2", "attempts:2"]);
}

#[test]
fn a_pods_own_resolver_settings_win() {
    let options = json!({"options": [{"name": "ndots", "value": "1"}], "searches": ["example.com"]});
    let dns = holder(&bound("web", json!({"containers": [], "dnsConfig": options})), &config(), 0).dns.unwrap();
    assert_eq!(dns.options, ["timeout:2", "attempts:2", "ndots:1"]);
    assert_eq!(dns.searches.last().unwrap(), "example.com");
    let host = holder(&bound("web", json!({"containers": [], "hostNetwork": true})), &config(), 0);
    assert!(host.host_network && host.dns.is_none());
}

#[test]
fn a_pod_in_the_nodes_network_resolves_the_clusters_names_if_it_says_so() {
    let dns = |spec| holder(&bound("web", spec), &config(), 0).dns;
    let in_nodes = json!({"containers": [], "hostNetwork": true, "dnsPolicy": "ClusterFirstWithHostNet"});
    assert_eq!(dns(in_nodes).unwrap(), dns(json!({"containers": []})).unwrap());
    assert_eq!(dns(json!({"containers": [], "hostNetwork": true, "dnsPolicy": "ClusterFirst"})), None);
}

#[test]
fn a_pod_that_resolves_names_as_its_node_adds_its_own_settings_and_others_have_nothing_of_the_nodes() {
    let dns = |policy: &str, own: Value| {
        holder(&bound("web", json!({"containers": [], "dnsPolicy": policy, "dnsConfig": own})), &config(), 0).dns
    };
    let searches = vec!["example.com".to_owned()];
    let added = dns("Default", json!({"searches": searches})).unwrap();
    assert_eq!(added, DnsConfig { as_node: true, searches, ..DnsConfig::default() });
    let alone = dns("None", json!({"nameservers": ["192.0.2.53"]})).unwrap();
    assert_eq!(alone, DnsConfig { servers: vec!["192.0.2.53".to_owned()], ..DnsConfig::default() });
    assert_eq!(dns("Default", Value::Null), None);
}

#[test]
fn a_hostname_is_no_longer_than_a_kernel_takes() {
    let name = format!("{}-web", "a".repeat(62));
    assert_eq!(holder(&bound(&name, json!({"containers": []})), &config(), 0).hostname, "a".repeat(62));
}

#[test]
fn a_pod_with_a_subdomain_has_the_full_name_that_others_find_it_by() {
    let domain = |spec| holder(&bound("db-0", spec), &config(), 0).domain;
    assert_eq!(domain(json!({"containers": [], "subdomain": "db"})).unwrap(), "db.shop.svc.cluster.local");
    assert_eq!(domain(json!({"containers": []})), None);
}

#[test]
fn an_image_without_a_fixed_tag_is_always_fetched() {
    let policy =
        |image: &str| pull_policy(&serde_json::from_value::<Container>(json!({"name": "c", "image": image})).unwrap());
    for image in ["web", "web:latest", "registry:5000/web"] {
        assert_eq!(policy(image), PullPolicy::Always, "{image}");
    }
    for image in ["web:1", "registry:5000/web:1", "web@sha256:00"] {
        assert_eq!(policy(image), PullPolicy::IfNotPresent, "{image}");
    }
}

#[test]
fn a_sub_path_never_leads_out_of_its_volume() {
    let spec = |volume: &str, path: &str| {
        json!({
        "volumes": [{"name": "data", "emptyDir": {}}, {"name": "site", "configMap": {"name": "site"}}],
        "containers": [{"name": "c", "volumeMounts": [{"name": volume, "mountPath": "/m", "subPath": path}]}]})
    };
    let mount = |source: &str, part: &str, ours: bool| Mount {
        source: source.into(),
        part: part.into(),
        make: !ours,
        target: "/m".into(),
        read_only: ours,
        ..Mount::default()
    };
    assert_eq!(made(spec("site", "index.html")).unwrap().mounts, [mount("/v/site", "index.html", true)]);
    assert_eq!(made(spec("data", "x/y")).unwrap().mounts, [mount("/v/data", "x/y", false)]);
    assert_eq!(made(spec("site", "a/../../b")).unwrap_err(), "subPath `a/../../b` leads out of the volume `site`");
    assert_eq!(made(spec("other", "")).unwrap_err(), "volumeMounts names `other`, which is no volume of the pod");
}

#[test]
fn a_sub_path_may_name_variables_of_its_container() {
    let spec = |expression: &str| {
        json!({
        "volumes": [{"name": "data", "emptyDir": {}}],
        "containers": [{"name": "c", "env": [{"name": "WHO", "value": "web-0"}, {"name": "UP", "value": ".."}],
            "volumeMounts": [{"name": "data", "mountPath": "/m", "subPathExpr": expression}]}]})
    };
    assert_eq!(made(spec("of/$(WHO)")).unwrap().mounts[0].part, "of/web-0");
    assert_eq!(made(spec("$(UP)/x")).unwrap_err(), "subPath `../x` leads out of the volume `data`");
    assert_eq!(
        made(spec("$(WHOM)")).unwrap_err(),
        "subPathExpr of /m names `WHOM`, which is no variable of the container"
    );
}

#[test]
fn what_is_mounted_below_a_mount_is_read_only_if_the_pod_says_so() {
    let recursive = |mode: Value| {
        let mount = json!({"name": "data", "mountPath": "/m", "readOnly": true, "recursiveReadOnly": mode});
        let container = json!({"name": "c", "volumeMounts": [mount]});
        made(json!({"volumes": [{"name": "data", "emptyDir": {}}], "containers": [container]})).unwrap().mounts[0]
            .recursive
    };
    let modes = [Value::Null, json!("Disabled"), json!("IfPossible"), json!("Enabled")].map(recursive);
    assert_eq!(modes, [Recursive::Disabled, Recursive::Disabled, Recursive::IfPossible, Recursive::Enabled]);
}

#[test]
fn a_container_sees_what_is_mounted_later_if_the_pod_says_so() {
    let propagation = |mode: Value| {
        let container =
            json!({"name": "c", "volumeMounts": [{"name": "data", "mountPath": "/m", "mountPropagation": mode}]});
        made(json!({"volumes": [{"name": "data", "emptyDir": {}}], "containers": [container]})).unwrap().mounts[0]
            .propagation
    };
    let modes = [Value::Null, json!("None"), json!("HostToContainer"), json!("Bidirectional")].map(propagation);
    let expected = [Propagation::None, Propagation::None, Propagation::HostToContainer, Propagation::Bidirectional];
    assert_eq!(modes, expected);
}

#[test]
fn a_volume_in_memory_is_no_larger_than_what_its_pod_may_take() {
    let size = |limits: [&str; 2], volume: Value| {
        let container = |limit: &str| json!({"name": limit, "resources": {"limits": {"memory": limit}}});
        let spec = json!({"volumes": [{"name": "v", "emptyDir": volume}], "containers": limits.map(container)});
        let place = Place { node: "n1", host: "192.0.2.1", address: "10.214.0.2", machine: Machine::default() };
        match volumes(&bound("web", spec), &Snapshot::default(), place).unwrap().remove(0).source {
            VolumeSource::Empty { size, .. } => size.map(|size| size >> 20),
            other => panic!("{other:?}"),
        }
    };
    let memory = json!({"medium": "Memory"});
    assert_eq!(size(["64Mi", "32Mi"], memory.clone()), Some(96));
    assert_eq!(size(["64Mi", "0"], memory), None, "one of them may take any amount");
    assert_eq!(size(["64Mi", "32Mi"], json!({"medium": "Memory", "sizeLimit": "1Gi"})), Some(96));
    assert_eq!(size(["64Mi", "32Mi"], json!({"medium": "Memory", "sizeLimit": "8Mi"})), Some(8));
    assert_eq!(size(["64Mi", "32Mi"], json!({})), None, "the disk is not memory");
}

#[test]
fn volumes_are_given_to_the_pods_group_as_often_as_it_says() {
    let group = |security: Value| {
        let spec =
            json!({"securityContext": security, "volumes": [{"name": "data", "emptyDir": {}}], "containers": []});
        let place = Place { node: "n1", host: "192.0.2.1", address: "10.214.0.2", machine: Machine::default() };
        volumes(&bound("web", spec), &Snapshot::default(), place).unwrap()[0].group
    };
    assert_eq!(group(json!({"fsGroup": 3000})), Some(Group { id: 3000, always: true }));
    let seldom = json!({"fsGroup": 3000, "fsGroupChangePolicy": "OnRootMismatch"});
    assert_eq!(group(seldom), Some(Group { id: 3000, always: false }));
    assert_eq!(group(json!({})), None);
}

#[test]
fn a_pod_that_only_reads_a_claim_leaves_its_files_to_those_who_write_them() {
    let group = |read_only: bool| {
        let claim = json!({"claimName": "rows", "readOnly": read_only});
        let volumes = json!([{"name": "data", "persistentVolumeClaim": claim}]);
        let spec = json!({"securityContext": {"fsGroup": 3000}, "volumes": volumes, "containers": []});
        group(&bound("backup", spec), "data")
    };
    assert_eq!((group(false), group(true)), (Some(Group { id: 3000, always: true }), None));
}

#[test]
fn a_containers_own_security_settings_win_over_its_pods() {
    let spec = |own: Value| json!({"securityContext": {"runAsUser": 1000, "runAsGroup": 2000, "fsGroup": 3000, "supplementalGroups": [4000]}, "containers": [{"name": "c", "securityContext": own}]});
    let made_with = |own| made(spec(own)).unwrap();
    let plain = made_with(json!({}));
    assert_eq!((plain.user.as_deref(), plain.groups), (Some("1000:2000"), vec![4000, 3000]));
    let tight = made_with(
        json!({"runAsUser": 7, "readOnlyRootFilesystem": true, "allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}}),
    );
    assert_eq!(tight.user.as_deref(), Some("7:2000"));
    assert!(tight.read_only_root && tight.no_new_privileges && !tight.privileged);
    assert_eq!(tight.drop_capabilities, ["ALL"]);
    let root = made(spec(json!({"runAsUser": 0, "runAsNonRoot": true})));
    assert_eq!(root.unwrap_err(), "container's runAsUser breaks non-root policy");
}

#[test]
fn a_container_is_confined_by_its_own_profile_or_else_by_that_of_its_pod() {
    let confined = |pod: &Value, own: Value| {
        let container = json!({"name": "c", "securityContext": own});
        let made = made(json!({"securityContext": pod, "containers": [container]})).unwrap();
        (made.seccomp, made.apparmor)
    };
    let local = json!({"type": "Localhost", "localhostProfile": "web"});
    let pod = json!({"seccompProfile": local, "appArmorProfile": local});
    let web = || Some(Profile::Local("web".to_owned()));
    assert_eq!(confined(&pod, json!({})), (web(), web()));
    let own = json!({"seccompProfile": {"type": "Unconfined"}, "appArmorProfile": {"type": "RuntimeDefault"}});
    assert_eq!(confined(&pod, own), (Some(Profile::Unconfined), Some(Profile::Runtime)));
    assert_eq!(confined(&json!({}), json!({})), (None, None));
}

#[test]
fn a_volume_lacks_only_what_it_need_not_have_and_its_files_have_their_modes() {
    let site = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "site", "namespace": "shop"}, "data": {"a": "1", "b": "2"}});
    let snapshot = snapshot(&[site]);
    let files = |map: Value| {
        let spec = json!({"volumes": [{"name": "v", "configMap": map}], "containers": []});
        let place = Place { node: "n1", host: "192.0.2.1", address: "10.214.0.2", machine: Machine::default() };
        volumes(&bound("web", spec), &snapshot, place).map(|mut volumes| match volumes.remove(0).source {
            VolumeSource::Files { files, .. } => {
                files.into_iter().map(|(path, file)| format!("{path} {:o}", file.mode)).collect::<Vec<_>>()
            }
            other => panic!("{other:?}"),
        })
    };
    let items = json!([{"key": "a", "path": "sub/a", "mode": 0o400}, {"key": "none", "path": "none"}]);
    assert_eq!(files(json!({"name": "site", "defaultMode": 0o440})).unwrap(), ["a 440", "b 440"]);
    assert_eq!(files(json!({"name": "site", "items": items, "optional": true})).unwrap(), ["sub/a 400"]);
    let twice = json!([{"key": "a", "path": "server/a"}, {"key": "a", "path": "client/a", "mode": 0o400}]);
    assert_eq!(files(json!({"name": "site", "items": twice})).unwrap(), ["client/a 400", "server/a 644"]);
    assert_eq!(files(json!({"name": "none", "optional": true})).unwrap(), [""; 0]);
    let lacks =
        "MountVolume.SetUp failed for volume \"v\" : configmap \"none\" not found; create it, or set `optional: true`";
    assert_eq!(files(json!({"name": "none"})).unwrap_err(), lacks);
}

#[test]
fn files_that_hold_what_a_pod_is_are_made_anew_when_that_changes() {
    let version = |volume: &Value, app: &str| {
        let spec = json!({"volumes": [volume], "containers": []});
        let stored = with_metadata("web", spec, &json!({"labels": {"app": app}}), &json!({}));
        volumes_version(&BoundPod::read(&stored, "n1").unwrap(), &Snapshot::default())
    };
    let fields = json!({"items": [{"path": "app", "fieldRef": {"fieldPath": "metadata.labels['app']"}}]});
    let volumes = [
        (json!({"name": "v", "downwardAPI": fields}), false),
        (json!({"name": "v", "projected": {"sources": [{"downwardAPI": fields}]}}), false),
        (json!({"name": "v", "emptyDir": {}}), true),
    ];
    for (volume, stays) in volumes {
        assert_eq!(version(&volume, "shop") == version(&volume, "till"), stays, "{volume}");
        assert_eq!(version(&volume, "shop"), version(&volume, "shop"));
    }
}
