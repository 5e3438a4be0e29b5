use quorate_runtime::{Mount, Propagation, RecursiveReadOnly, Relabel};
use serde_json::{Value, json};

use super::*;
use crate::pod::{
    cgroup_limits::MachineCapacity,
    env::tests::snapshot,
    tests::{bound, with_metadata},
};

mod claims;

fn config() -> Config {
    Config {
        cluster: quorate_proto::ids::ClusterId(1),
        node: "n1".into(),
        host_address: [192, 0, 2, 1].into(),
        ipv6: crate::Ipv6Config::default(),
        dns: [10, 213, 0, 10].into(),
        zone: "cluster.local".into(),
        allowed_unsafe_sysctls: Vec::new(),
        drain: Config::DRAIN_TIMEOUT,
        parallel_starts: 1,
        kubelet_dir: None,
    }
}

fn location() -> PodLocation<'static> {
    let (ipv6, machine) = (crate::Ipv6Config::default(), MachineCapacity::default());
    PodLocation { node: "n1", host: "192.0.2.1", address: "10.214.0.2", ipv6, machine }
}

/// Returns a container that mounts a volume.
fn user_of(volume: &str) -> Value {
    json!({"name": "c", "volumeMounts": [{"name": volume, "mountPath": "/m"}]})
}

fn build_spec(spec: Value) -> Result<ContainerSpec, String> {
    let bound = bound("web", spec);
    let volumes = [("data".to_owned(), "/v/data".to_owned()), ("site".to_owned(), "/v/site".to_owned())].into();
    let context = StartContext { sandbox: "h", attempt: 0, devices: vec![], volumes: &volumes, location: location() };
    container_spec(&bound, &bound.spec.containers[0], &Snapshot::default(), context).map_err(|error| error.to_string())
}

#[test]
fn apparmor_annotation_ranks_between_the_container_and_the_pod() {
    let metadata = json!({"annotations": {"container.apparmor.security.beta.kubernetes.io/web": "localhost/shop"}});
    let stored = with_metadata("web", json!({"containers": []}), &metadata, &json!({}));
    let pod = BoundPod::from_stored(&stored, "n1").unwrap();
    let unconfined = || Some(core::AppArmorProfile { type_: "Unconfined".into(), localhost_profile: None });
    assert_eq!(apparmor_profile(&pod, "web", None, unconfined()), Some(SecurityProfile::Localhost("shop".into())));
    assert_eq!(apparmor_profile(&pod, "web", unconfined(), None), Some(SecurityProfile::Unconfined));
    assert_eq!(apparmor_profile(&pod, "db", None, unconfined()), Some(SecurityProfile::Unconfined));
}

#[test]
fn fqdn_replaces_the_hostname_if_it_exists_and_fits() {
    let hostname = |subdomain: &str| {
        let pod = bound("db-0", json!({"containers": [], "subdomain": subdomain, "setHostnameAsFQDN": true}));
        sandbox_spec(&pod, &config(), 0).hostname_override()
    };
    assert_eq!(hostname("db").unwrap().unwrap(), "db-0.db.shop.svc.cluster.local");
    assert_eq!(hostname("").unwrap(), None);
    assert_eq!(hostname(&"a".repeat(36)).unwrap().unwrap().len(), 64);
    assert!(hostname(&"a".repeat(37)).unwrap_err().to_string().contains("has 65 bytes"));
}

#[test]
fn options_apply_only_if_they_are_valid_and_the_namespace_allows_them() {
    let pod = |options: &str| {
        let metadata = json!({"annotations": {"quorate.dev/container-options": options}});
        let stored = with_metadata("web", json!({"containers": [{"name": "web"}]}), &metadata, &json!({}));
        BoundPod::from_stored(&stored, "n1").unwrap()
    };
    let router =
        pod(r#"{"hostname": "a.b", "sysctls": {"net.ipv4.ip_forward": "1"}, "containers": {"web": {"pidsLimit": 9}}}"#);
    let sandbox = sandbox_spec(&router, &config(), 0);
    assert_eq!((sandbox.hostname.as_str(), sandbox.sysctls["net.ipv4.ip_forward"].as_str()), ("a.b", "1"));
    let mut cluster = Snapshot::default();
    assert_eq!(container_options(&router, "web", &cluster).unwrap().pids_limit, Some(9));
    let message = container_options(&pod("{"), "web", &cluster).unwrap_err().to_string();
    assert!(message.starts_with("the pod's container options are invalid: "), "{message}");

    let metadata = json!({"name": "shop", "labels": {"pod-security.kubernetes.io/enforce": "baseline"}});
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata});
    let document = quorate_objects::object::Object::from_value(namespace).unwrap().to_document();
    cluster.commit(&quorate_proto::kv::txn::Txn::new().put(NAMESPACES.key(None, "shop").unwrap(), document)).unwrap();
    assert_eq!(
        container_options(&router, "web", &cluster).unwrap_err().to_string(),
        r#"the pod's container options violate PodSecurity "baseline:latest": forbidden sysctls (net.ipv4.ip_forward)"#
    );
}

#[test]
fn default_dns_searches_namespace_first_with_ndots_5() {
    let dns = sandbox_spec(&bound("web", json!({"containers": []})), &config(), 0).dns.unwrap();
    assert_eq!(dns.servers, ["10.213.0.10"]);
    assert_eq!(dns.searches, ["shop.svc.cluster.local", "svc.cluster.local", "cluster.local"]);
    assert!(dns.append_node_searches && !dns.inherit_from_node);
    assert_eq!(dns.options, ["ndots:5", "timeout:2", "attempts:2"]);
}

#[test]
fn only_a_pod_with_networks_gets_dockers_resolver_address() {
    let mut pod = bound("web", json!({"containers": []}));
    assert_eq!(sandbox_spec(&pod, &config(), 0).dns.unwrap().docker_resolver, None);
    pod.metadata.annotations = Some([(DNS_NETWORKS.to_owned(), "back".to_owned())].into());
    assert_eq!(sandbox_spec(&pod, &config(), 0).dns.unwrap().docker_resolver, Some(config().dns));
}

#[test]
fn dns_config_overrides_defaults() {
    let options = json!({"options": [{"name": "ndots", "value": "1"}], "searches": ["example.com"]});
    let dns = sandbox_spec(&bound("web", json!({"containers": [], "dnsConfig": options})), &config(), 0).dns.unwrap();
    assert_eq!(dns.options, ["timeout:2", "attempts:2", "ndots:1"]);
    assert_eq!(dns.searches.last().unwrap(), "example.com");
    let host = sandbox_spec(&bound("web", json!({"containers": [], "hostNetwork": true})), &config(), 0);
    assert!(host.host_network && host.dns.is_none());
}

#[test]
fn host_network_pod_can_opt_into_cluster_dns() {
    let dns = |spec| sandbox_spec(&bound("web", spec), &config(), 0).dns;
    let in_nodes = json!({"containers": [], "hostNetwork": true, "dnsPolicy": "ClusterFirstWithHostNet"});
    assert_eq!(dns(in_nodes).unwrap(), dns(json!({"containers": []})).unwrap());
    assert_eq!(dns(json!({"containers": [], "hostNetwork": true, "dnsPolicy": "ClusterFirst"})), None);
}

#[test]
fn only_default_dns_policy_inherits_node_config() {
    let dns = |policy: &str, own: Value| {
        sandbox_spec(&bound("web", json!({"containers": [], "dnsPolicy": policy, "dnsConfig": own})), &config(), 0).dns
    };
    let searches = vec!["example.com".to_owned()];
    let added = dns("Default", json!({"searches": searches})).unwrap();
    assert_eq!(added, DnsConfig { inherit_from_node: true, searches, ..DnsConfig::default() });
    let alone = dns("None", json!({"nameservers": ["192.0.2.53"]})).unwrap();
    assert_eq!(alone, DnsConfig { servers: vec!["192.0.2.53".to_owned()], ..DnsConfig::default() });
    assert_eq!(dns("Default", Value::Null), None);
}

#[test]
fn hostname_is_truncated_to_kernel_limit() {
    let name = format!("{}-web", "a".repeat(62));
    assert_eq!(sandbox_spec(&bound(&name, json!({"containers": []})), &config(), 0).hostname, "a".repeat(62));
}

#[test]
fn subdomain_sets_pod_domain() {
    let domain = |spec| sandbox_spec(&bound("db-0", spec), &config(), 0).domain;
    assert_eq!(domain(json!({"containers": [], "subdomain": "db"})).unwrap(), "db.shop.svc.cluster.local");
    assert_eq!(domain(json!({"containers": []})), None);
}

#[test]
fn latest_or_untagged_image_defaults_to_always() {
    let policy = |image: &str| images::pull_policy(None, image);
    for image in ["web", "web:latest", "registry:5000/web"] {
        assert_eq!(policy(image), PullPolicy::Always, "{image}");
    }
    for image in ["web:1", "registry:5000/web:1", "web@sha256:00"] {
        assert_eq!(policy(image), PullPolicy::IfNotPresent, "{image}");
    }
}

#[test]
fn sub_path_cannot_escape_volume() {
    let spec = |volume: &str, path: &str| {
        json!({
        "volumes": [{"name": "data", "emptyDir": {}}, {"name": "site", "configMap": {"name": "site"}}],
        "containers": [{"name": "c", "volumeMounts": [{"name": volume, "mountPath": "/m", "subPath": path}]}]})
    };
    let mount = |source: &str, sub_path: &str, is_file_volume: bool| Mount {
        source: source.into(),
        sub_path: sub_path.into(),
        create_sub_path: !is_file_volume,
        target: "/m".into(),
        read_only: is_file_volume,
        relabel: Relabel::Private,
        ..Mount::default()
    };
    assert_eq!(build_spec(spec("site", "index.html")).unwrap().mounts, [mount("/v/site", "index.html", true)]);
    assert_eq!(build_spec(spec("data", "x/y")).unwrap().mounts, [mount("/v/data", "x/y", false)]);
    assert_eq!(build_spec(spec("site", "a/../../b")).unwrap_err(), "subPath `a/../../b` escapes volume `site`");
    assert_eq!(build_spec(spec("other", "")).unwrap_err(), "volumeMounts references unknown volume `other`");
}

#[test]
fn sub_path_expr_expands_container_variables() {
    let spec = |expression: &str| {
        json!({
        "volumes": [{"name": "data", "emptyDir": {}}],
        "containers": [{"name": "c", "env": [{"name": "WHO", "value": "web-0"}, {"name": "UP", "value": ".."}],
            "volumeMounts": [{"name": "data", "mountPath": "/m", "subPathExpr": expression}]}]})
    };
    assert_eq!(build_spec(spec("of/$(WHO)")).unwrap().mounts[0].sub_path, "of/web-0");
    assert_eq!(build_spec(spec("$(UP)/x")).unwrap_err(), "subPath `../x` escapes volume `data`");
    assert_eq!(build_spec(spec("$(WHOM)")).unwrap_err(), "subPathExpr of /m references undefined variable `WHOM`");
}

#[test]
fn recursive_read_only_mode_is_converted() {
    let recursive = |mode: Value| {
        let mount = json!({"name": "data", "mountPath": "/m", "readOnly": true, "recursiveReadOnly": mode});
        let container = json!({"name": "c", "volumeMounts": [mount]});
        build_spec(json!({"volumes": [{"name": "data", "emptyDir": {}}], "containers": [container]})).unwrap().mounts[0]
            .recursive
    };
    let modes = [Value::Null, json!("Disabled"), json!("IfPossible"), json!("Enabled")].map(recursive);
    assert_eq!(
        modes,
        [
            RecursiveReadOnly::Disabled,
            RecursiveReadOnly::Disabled,
            RecursiveReadOnly::IfPossible,
            RecursiveReadOnly::Enabled
        ]
    );
}

#[test]
fn mount_propagation_mode_is_converted() {
    let propagation = |mode: Value| {
        let container =
            json!({"name": "c", "volumeMounts": [{"name": "data", "mountPath": "/m", "mountPropagation": mode}]});
        build_spec(json!({"volumes": [{"name": "data", "emptyDir": {}}], "containers": [container]})).unwrap().mounts[0]
            .propagation
    };
    let modes = [Value::Null, json!("None"), json!("HostToContainer"), json!("Bidirectional")].map(propagation);
    let expected = [Propagation::None, Propagation::None, Propagation::HostToContainer, Propagation::Bidirectional];
    assert_eq!(modes, expected);
}

#[test]
fn memory_volume_is_capped_at_pod_memory_limit() {
    let size = |limits: [&str; 2], volume: Value| {
        let mounts = json!([{"name": "v", "mountPath": "/v"}]);
        let container =
            |limit: &str| json!({"name": limit, "resources": {"limits": {"memory": limit}}, "volumeMounts": mounts});
        let spec = json!({"volumes": [{"name": "v", "emptyDir": volume}], "containers": limits.map(container)});
        match volumes(&bound("web", spec), &Snapshot::default(), location()).unwrap().remove(0).source {
            VolumeSource::Empty { size, .. } => size.map(|size| size >> 20),
            other => panic!("{other:?}"),
        }
    };
    let memory = json!({"medium": "Memory"});
    assert_eq!(size(["64Mi", "32Mi"], memory.clone()), Some(96));
    assert_eq!(size(["64Mi", "0"], memory), None, "one container has no memory limit");
    assert_eq!(size(["64Mi", "32Mi"], json!({"medium": "Memory", "sizeLimit": "1Gi"})), Some(96));
    assert_eq!(size(["64Mi", "32Mi"], json!({"medium": "Memory", "sizeLimit": "8Mi"})), Some(8));
    assert_eq!(size(["64Mi", "32Mi"], json!({})), None, "the memory limit should not cap a disk volume");
}

#[test]
fn fs_group_change_policy_is_converted() {
    let group = |security: Value| {
        let volume = json!({"name": "data", "emptyDir": {}});
        let spec = json!({"securityContext": security, "volumes": [volume], "containers": [user_of("data")]});
        volumes(&bound("web", spec), &Snapshot::default(), location()).unwrap()[0].group
    };
    assert_eq!(group(json!({"fsGroup": 3000})), Some(FsGroup { id: 3000, always: true }));
    let seldom = json!({"fsGroup": 3000, "fsGroupChangePolicy": "OnRootMismatch"});
    assert_eq!(group(seldom), Some(FsGroup { id: 3000, always: false }));
    assert_eq!(group(json!({})), None);
}

#[test]
fn fs_group_is_not_applied_to_read_only_claim() {
    let group = |read_only: bool| {
        let claim = json!({"claimName": "rows", "readOnly": read_only});
        let volumes = json!([{"name": "data", "persistentVolumeClaim": claim}]);
        let spec = json!({"securityContext": {"fsGroup": 3000}, "volumes": volumes, "containers": []});
        let pod = bound("backup", spec);
        group(&pod, &pod.spec.volumes.as_ref().unwrap()[0])
    };
    assert_eq!((group(false), group(true)), (Some(FsGroup { id: 3000, always: true }), None));
}

#[test]
fn container_security_context_overrides_pod() {
    let spec = |own: Value| json!({"securityContext": {"runAsUser": 1000, "runAsGroup": 2000, "fsGroup": 3000, "supplementalGroups": [4000]}, "containers": [{"name": "c", "securityContext": own}]});
    let made_with = |own| build_spec(spec(own)).unwrap();
    let plain = made_with(json!({}));
    assert_eq!((plain.user.as_deref(), plain.groups), (Some("1000:2000"), vec![4000, 3000]));
    let tight = made_with(
        json!({"runAsUser": 7, "readOnlyRootFilesystem": true, "allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}}),
    );
    assert_eq!(tight.user.as_deref(), Some("7:2000"));
    assert!(tight.read_only_root && tight.no_new_privileges && !tight.privileged);
    assert_eq!(tight.drop_capabilities, ["ALL"]);
    let root = build_spec(spec(json!({"runAsUser": 0, "runAsNonRoot": true})));
    assert_eq!(root.unwrap_err(), "container's runAsUser breaks non-root policy");
}

#[test]
fn container_profile_overrides_pod_profile() {
    let confined = |pod: &Value, own: Value| {
        let container = json!({"name": "c", "securityContext": own});
        let made = build_spec(json!({"securityContext": pod, "containers": [container]})).unwrap();
        (made.seccomp, made.apparmor)
    };
    let local = json!({"type": "Localhost", "localhostProfile": "web"});
    let pod = json!({"seccompProfile": local, "appArmorProfile": local});
    let web = || Some(SecurityProfile::Localhost("web".to_owned()));
    assert_eq!(confined(&pod, json!({})), (web(), web()));
    let own = json!({"seccompProfile": {"type": "Unconfined"}, "appArmorProfile": {"type": "RuntimeDefault"}});
    assert_eq!(confined(&pod, own), (Some(SecurityProfile::Unconfined), Some(SecurityProfile::RuntimeDefault)));
    assert_eq!(confined(&json!({}), json!({})), (None, None));
}

#[test]
fn config_map_volume_honours_optional_and_modes() {
    let site = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "site", "namespace": "shop"}, "data": {"a": "1", "b": "2"}});
    let snapshot = snapshot(&[site]);
    let files = |map: Value| {
        let spec = json!({"volumes": [{"name": "v", "configMap": map}], "containers": [user_of("v")]});
        volumes(&bound("web", spec), &snapshot, location()).map(|mut volumes| match volumes.remove(0).source {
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
    assert_eq!(files(json!({"name": "none"})).unwrap_err().to_string(), lacks);
}

#[test]
fn invalid_size_limit_does_not_give_an_unlimited_volume() {
    let spec = json!({"volumes": [{"name": "v", "emptyDir": {"sizeLimit": "lots"}}], "containers": [user_of("v")]});
    let error = volumes(&bound("web", spec), &Snapshot::default(), location()).unwrap_err();
    assert!(matches!(error.source, VolumeError::SizeLimit(_)), "{error}");
}

#[test]
fn label_change_updates_only_downward_api_volumes() {
    let version = |volume: &Value, app: &str| {
        let spec = json!({"volumes": [volume], "containers": [user_of("v")]});
        let stored = with_metadata("web", spec, &json!({"labels": {"app": app}}), &json!({}));
        volumes_version(&BoundPod::from_stored(&stored, "n1").unwrap(), &Snapshot::default())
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

#[test]
fn host_path_is_never_relabelled() {
    let relabel = |mut volume: serde_json::Value, options: serde_json::Value| {
        volume["name"] = json!("data");
        let container = json!({"name": "c", "volumeMounts": [{"name": "data", "mountPath": "/m"}]});
        let spec =
            json!({"securityContext": {"seLinuxOptions": options}, "volumes": [volume], "containers": [container]});
        build_spec(spec).unwrap().mounts[0].relabel
    };
    for (volume, expected) in [
        (json!({"hostPath": {"path": "/srv"}}), [Relabel::Never; 2]),
        (json!({"emptyDir": {}}), [Relabel::Private; 2]),
        (json!({"nfs": {"server": "nas", "path": "/media"}}), [Relabel::Never; 2]),
        (json!({"csi": {"driver": "d"}}), [Relabel::Private; 2]),
        (json!({"csi": {"driver": "d", "readOnly": true}}), [Relabel::Never; 2]),
        (json!({"persistentVolumeClaim": {"claimName": "db"}}), [Relabel::Shared, Relabel::Private]),
    ] {
        let options = [json!({"level": ""}), json!({"level": "s0:c1,c2"})];
        assert_eq!(options.map(|options| relabel(volume.clone(), options)), expected, "{volume}");
    }
}

#[test]
fn container_selinux_options_replace_those_of_pod() {
    let label = |own: serde_json::Value| {
        let containers = json!([{"name": "c", "securityContext": {"seLinuxOptions": own}}]);
        let spec = json!({"securityContext": {"seLinuxOptions": {"type": "web_t"}}, "containers": containers});
        build_spec(spec).unwrap().selinux
    };
    assert_eq!(label(json!(null)), SeLinuxLabel { type_: Some("web_t".into()), ..SeLinuxLabel::default() });
    assert_eq!(label(json!({"level": "s0"})), SeLinuxLabel { level: Some("s0".into()), ..SeLinuxLabel::default() });
}

#[test]
fn every_expanded_field_has_the_limit() {
    let repeated = "$(A)".repeat(200);
    for (field, value, named) in [
        ("command", json!([repeated]), "`command`"),
        ("args", json!([repeated]), "`args`"),
        ("readinessProbe", json!({"exec": {"command": [repeated]}}), "a probe's command"),
        ("volumeMounts", json!([{"name": "data", "mountPath": "/m", "subPathExpr": repeated}]), "`volumeMounts`"),
    ] {
        let container = json!({"name": "c", "env": [{"name": "A", "value": "a".repeat(1000)}], field: value});
        let spec = json!({"containers": [container], "volumes": [{"name": "data", "emptyDir": {}}]});
        let error = build_spec(spec).unwrap_err();
        assert!(error.starts_with(&format!("an entry of {named} is longer than 128 KiB")), "{error}");
    }
}

#[test]
fn volumes_share_one_limit_and_tokens_come_first() {
    let metadata = json!({"name": "large", "namespace": "shop"});
    let data = json!({"key": "x".repeat(1_000_000)});
    let cluster = snapshot(&[json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data})]);
    let pod = |copies: usize| {
        let mut declared: Vec<Value> =
            (0..copies).map(|copy| json!({"name": format!("v{copy}"), "configMap": {"name": "large"}})).collect();
        let namespace = json!({"path": "namespace", "fieldRef": {"fieldPath": "metadata.namespace"}});
        let sources = json!([{"serviceAccountToken": {"path": "token"}}, {"downwardAPI": {"items": [namespace]}}]);
        declared.push(json!({"name": "token", "projected": {"sources": sources}}));
        let mounts: Vec<Value> =
            declared.iter().map(|volume| json!({"name": volume["name"], "mountPath": "/m"})).collect();
        bound("web", json!({"containers": [{"name": "c", "volumeMounts": mounts}], "volumes": declared}))
    };
    assert_eq!(volumes(&pod(16), &cluster, location()).unwrap().len(), 17);
    let error = volumes(&pod(17), &cluster, location()).unwrap_err().to_string();
    assert!(error.contains("\"v16\"") && error.contains("16 MiB"), "{error}");
    assert_eq!(available_volumes(&pod(17), &cluster, location())[0].name, "token");
}
