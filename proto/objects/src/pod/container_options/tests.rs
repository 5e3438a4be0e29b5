//! Tests of parsing and validating container options, and of completed pods.

use serde_json::json;

use super::*;

fn pod(options: &Value, spec: &Value, status: &Value) -> Object {
    let metadata = json!({"name": "web", "annotations": {ANNOTATION: options.to_string()}});
    Object::from_value(json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec, "status": status}))
        .unwrap()
}

fn error(options: &Value, mut spec: Value) -> String {
    spec["containers"] = json!([{"name": "web"}]);
    let pod = pod(options, &spec, &json!({}));
    PodDefinition::find(&pod).unwrap().options().unwrap_err().to_string()
}

fn of_web(options: &Value) -> Value {
    json!({"containers": {"web": options}})
}

#[test]
fn invalid_options_are_named() {
    let device = |path: &str, permissions: &str| {
        of_web(&json!({"devices": [{"hostPath": path, "containerPath": "/dev/a", "permissions": permissions}]}))
    };
    let nofile = |soft: i64, hard: i64| of_web(&json!({"ulimits": {"nofile": {"soft": soft, "hard": hard}}}));
    for (options, expected) in [
        (json!({"hostName": "a"}), "the options are malformed: unknown field `hostName`"),
        (json!({"hostname": "a".repeat(70_000)}), "the options exceed the limit of 64 KiB"),
        (json!({"hostname": "a b"}), "`a b` is not a host name: use at most 63 letters"),
        (json!({"domainname": "a\n"}), "`a\\n` is not a host name"),
        (json!({"sysctls": {"vm.swappiness": "1"}}), "`vm.swappiness` is not a sysctl of a pod's"),
        (json!({"sysctls": {"net./../vm/swappiness": "1"}}), "`net./../vm/swappiness` is not a sysctl of a pod's"),
        (json!({"sysctls": {"net.core.somaxconn": ""}}), "the sysctl `net.core.somaxconn` needs a value"),
        (json!({"dnsServers": ["0.0.0.0"]}), "0.0.0.0 is not the address of a DNS server"),
        (json!({"dnsServers": vec!["192.0.2.1"; 4]}), "a pod can have at most 3 DNS servers"),
        (json!({"containers": {"wbe": {"pidsLimit": 1}}}), "the pod has no container `wbe`"),
        (of_web(&json!({"user": "-0"})), "`-0` is not the name or the ID of a user or a group"),
        (of_web(&json!({"user": "a:"})), "`` is not the name or the ID"),
        (of_web(&json!({"groups": ["4294967296"]})), "`4294967296` is not the name or the ID"),
        (device("dev/a", "r"), "the device path `dev/a` is not an absolute path below `/`"),
        (device("/dev/a", "x"), "the device permissions `x` are not a combination"),
        (of_web(&json!({"deviceCgroupRules": ["c 1 r"]})), "`c 1 r` is not a device rule"),
        (of_web(&json!({"ulimits": {"files": {"soft": 1, "hard": 1}}})), "`files` is not a ulimit: use one of core"),
        (nofile(2, 1), "the ulimit `nofile` needs values"),
        (nofile(UNLIMITED, 1), "the ulimit `nofile` needs values"),
        (nofile(-2, UNLIMITED), "the ulimit `nofile` needs values"),
        (of_web(&json!({"pidsLimit": 0})), "`pidsLimit` must be at least 1"),
    ] {
        let message = error(&options, json!({}));
        assert!(message.starts_with(expected), "{message}");
    }
}

#[test]
fn options_cannot_reach_the_namespaces_of_the_node() {
    for (options, spec, expected) in [
        (
            json!({"sysctls": {"net.ipv4.ip_forward": "1"}}),
            json!({"hostNetwork": true}),
            "`net.ipv4.ip_forward` cannot be combined with `hostNetwork`",
        ),
        (
            json!({"sysctls": {"kernel.sem": "1"}}),
            json!({"hostIPC": true}),
            "`kernel.sem` cannot be combined with `hostIPC`",
        ),
        (json!({"hostname": "a.b"}), json!({"hostNetwork": true}), "`hostname` cannot be combined with `hostNetwork`"),
        (
            json!({"dnsServers": ["192.0.2.1"]}),
            json!({"dnsPolicy": "None"}),
            "`dnsServers` cannot be combined with `dnsPolicy`",
        ),
    ] {
        assert_eq!(error(&options, spec), expected);
    }
    let options =
        PodOptions::parse(Some(r#"{"dnsServers": ["127.0.0.1", "::ffff:127.0.0.53", "192.0.2.1"]}"#)).unwrap();
    let upstreams: Vec<_> =
        options.dns_upstreams(Ipv4Addr::new(10, 214, 1, 5)).iter().map(ToString::to_string).collect();
    assert_eq!(upstreams, ["10.214.1.5:53", "10.214.1.5:53", "192.0.2.1:53"]);
}

#[test]
fn pod_has_completed_once_every_container_stays_stopped() {
    let spec = json!({"containers": [{"name": "web"}]});
    let status = |state: Value| json!({"phase": "Running", "containerStatuses": [{"name": "web", "state": state}]});
    let exited = |code: i32| status(json!({"terminated": {"exitCode": code}}));
    let stays = of_web(&json!({"staysCompleted": true}));
    assert!(has_completed(&pod(&stays, &spec, &exited(0))));
    assert!(!has_completed(&pod(&stays, &spec, &exited(143))));
    assert!(!has_completed(&pod(&stays, &spec, &status(json!({"running": {}})))));
    assert!(!has_completed(&pod(&stays, &spec, &json!({}))));
    assert!(!has_completed(&pod(&json!({}), &spec, &exited(0))));
    assert!(!has_completed(&pod(&stays, &json!({"containers": [{"name": "web"}, {"name": "vpn"}]}), &exited(0))));
}

#[test]
fn container_waits_only_for_an_earlier_one() {
    let spec = serde_json::json!({"containers": [{"name": "vpn"}, {"name": "app"}]});
    for (container, dependency, is_valid) in
        [("app", "vpn", true), ("vpn", "app", false), ("app", "app", false), ("app", "db", false)]
    {
        let annotation = serde_json::json!({"containers": {container: {"startsAfter": {dependency: "healthy"}}}});
        let options = PodOptions::parse(Some(&annotation.to_string())).unwrap();
        assert_eq!(validate::check_against_spec(&options, &spec).is_ok(), is_valid, "{annotation}");
    }
}
