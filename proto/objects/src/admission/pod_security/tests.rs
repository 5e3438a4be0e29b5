//! What each level forbids, in Kubernetes' words.

use serde_json::json;

use super::*;
use crate::schema::{self, Label};

fn told(level: Level, spec: &Value) -> String {
    Violations::of(level, spec).map_or_else(|| "nothing".to_owned(), |violations| violations.to_string())
}

/// A spec that keeps to every level, with a container more.
fn careful(container: &Value) -> Value {
    let context = json!({"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}});
    json!({
        "securityContext": {"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}},
        "volumes": [{"name": "tmp", "emptyDir": {}}, {"name": "settings", "configMap": {"name": "settings"}}],
        "containers": [{"name": "web", "image": "web", "securityContext": context}, container],
    })
}

#[test]
fn a_plain_pod_keeps_to_the_baseline_and_a_careful_one_to_everything() {
    let plain = json!({"containers": [{"name": "nginx", "image": "nginx"}]});
    assert_eq!(told(Level::Baseline, &plain), "nothing");
    // As kubernetes.io shows it for its own example.
    assert_eq!(
        told(Level::Restricted, &plain),
        "PodSecurity \"restricted:latest\": allowPrivilegeEscalation != false (container \"nginx\" must set \
         securityContext.allowPrivilegeEscalation=false), unrestricted capabilities (container \"nginx\" must set \
         securityContext.capabilities.drop=[\"ALL\"]), runAsNonRoot != true (pod or container \"nginx\" must set \
         securityContext.runAsNonRoot=true), seccompProfile (pod or container \"nginx\" must set \
         securityContext.seccompProfile.type to \"RuntimeDefault\" or \"Localhost\")"
    );
    let own = json!({"name": "b", "securityContext": {
        "allowPrivilegeEscalation": false, "runAsUser": 7,
        "capabilities": {"drop": ["ALL"], "add": ["NET_BIND_SERVICE"]},
    }});
    assert_eq!(told(Level::Restricted, &careful(&own)), "nothing");
}

#[test]
fn whatever_leads_out_of_a_container_breaks_the_baseline() {
    let spec = json!({
        "hostNetwork": true, "hostPID": true,
        "volumes": [{"name": "root", "hostPath": {"path": "/"}}, {"name": "tmp", "emptyDir": {}}],
        "initContainers": [{"name": "first", "securityContext": {"privileged": true, "capabilities": {"add": ["CHOWN"]}}}],
        "containers": [
            {"name": "a", "securityContext": {"privileged": true, "capabilities": {"add": ["SYS_TIME", "NET_ADMIN"]}}},
            {"name": "b", "ports": [{"containerPort": 80, "hostPort": 8080}, {"containerPort": 81, "hostPort": 0}],
                "livenessProbe": {"httpGet": {"port": 80, "host": "10.0.0.1"}}, "readinessProbe": {"tcpSocket": {"port": 80}}},
        ],
    });
    let breaches = [
        "non-default capabilities (container \"a\" must not include \"NET_ADMIN\", \"SYS_TIME\" in securityContext.capabilities.add)",
        "host namespaces (hostNetwork=true, hostPID=true)",
        "hostPath volumes (volume \"root\")",
        "hostPort (container \"b\" uses hostPort 8080)",
        "probe or lifecycle host (container \"b\" uses probe or lifecycle host \"10.0.0.1\")",
        "privileged (containers \"first\", \"a\" must not set securityContext.privileged=true)",
    ];
    assert_eq!(told(Level::Baseline, &spec), format!("PodSecurity \"baseline:latest\": {}", breaches.join(", ")));
    assert_eq!(told(Level::Privileged, &spec), "nothing");
}

#[test]
fn a_stricter_control_takes_the_place_of_the_one_it_holds() {
    let mut spec = careful(&json!({"name": "b", "securityContext": {
        "allowPrivilegeEscalation": false, "runAsNonRoot": false, "runAsUser": 0, "capabilities": {"add": ["NET_ADMIN"]},
    }}));
    spec["volumes"][0] = json!({"name": "root", "hostPath": {"path": "/"}});
    let breaches = [
        "unrestricted capabilities (container \"b\" must set securityContext.capabilities.drop=[\"ALL\"]; \
         container \"b\" must not include \"NET_ADMIN\" in securityContext.capabilities.add)",
        "restricted volume types (volume \"root\" uses restricted volume type \"hostPath\")",
        "runAsNonRoot != true (container \"b\" must not set securityContext.runAsNonRoot=false)",
        "runAsUser=0 (container \"b\" must not set runAsUser=0)",
    ];
    assert_eq!(told(Level::Restricted, &spec), format!("PodSecurity \"restricted:latest\": {}", breaches.join(", ")));
    spec["securityContext"] =
        json!({"runAsUser": 0, "runAsNonRoot": false, "seccompProfile": {"type": "RuntimeDefault"}});
    let told = told(Level::Restricted, &spec);
    assert!(told.contains("(pod and container \"b\" must not set securityContext.runAsNonRoot=false)"), "{told}");
    assert!(told.ends_with("runAsUser=0 (pod and container \"b\" must not set runAsUser=0)"), "{told}");
}

#[test]
fn a_profile_of_the_node_confines_as_well_as_the_runtimes_and_none_breaks_the_baseline() {
    let spec = |kind: &str| {
        let mut spec = careful(&json!({"name": "b", "securityContext": {
            "allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]},
            "seccompProfile": {"type": kind}, "appArmorProfile": {"type": kind},
        }}));
        spec["securityContext"]["seccompProfile"]["type"] = json!(kind);
        spec
    };
    let breaches = "forbidden AppArmor profile (container \"b\" must not set AppArmor profile type to \"Unconfined\"), \
                    seccompProfile (pod and container \"b\" must not set securityContext.seccompProfile.type to \"Unconfined\")";
    for (level, name) in [(Level::Baseline, "baseline"), (Level::Restricted, "restricted")] {
        for kind in ["RuntimeDefault", "Localhost"] {
            assert_eq!(told(level, &spec(kind)), "nothing", "{name}: {kind}");
        }
        assert_eq!(told(level, &spec("Unconfined")), format!("PodSecurity \"{name}:latest\": {breaches}"));
    }
    assert_eq!(told(Level::Privileged, &spec("Unconfined")), "nothing");
}

fn namespace(labels: &Value) -> Object {
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop", "labels": labels}});
    Object::from_value(namespace).unwrap()
}

#[test]
fn a_namespace_allows_everything_until_it_says_otherwise_and_a_level_that_is_none_allows_least() {
    let levels = |labels: Value| {
        let namespace = namespace(&labels);
        [Level::enforced(&namespace), Level::warned_about(&namespace)]
    };
    assert_eq!(levels(json!({})), [Level::Privileged; 2]);
    assert_eq!(levels(json!({ENFORCE: "baseline"})), [Level::Baseline; 2], "what is enforced is warned about");
    assert_eq!(levels(json!({ENFORCE: "baseline", WARN: "restricted"})), [Level::Baseline, Level::Restricted]);
    assert_eq!(levels(json!({ENFORCE: "baseline", WARN: "privileged"})), [Level::Baseline, Level::Privileged]);
    assert_eq!(levels(json!({ENFORCE: "strict", WARN: "strict"})), [Level::Restricted, Level::Privileged]);
}

#[test]
fn whoever_writes_what_makes_pods_is_warned_that_they_would_not_be_let_in() {
    let template = json!({"template": {"spec": {"hostPID": true, "containers": []}}});
    let namespace = namespace(&json!({ENFORCE: "baseline"}));
    for (kind, spec) in [
        ("Pod", template["template"]["spec"].clone()),
        ("Deployment", template.clone()),
        ("CronJob", json!({"jobTemplate": {"spec": template}})),
    ] {
        let object = json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": "web"}, "spec": spec});
        let told = warning(&namespace, &Object::from_value(object).unwrap());
        let expected = "would violate PodSecurity \"baseline:latest\": host namespaces (hostPID=true)";
        assert_eq!(told.as_deref(), Some(expected), "{kind}");
    }
}

#[test]
fn whoever_makes_a_namespace_stricter_is_told_which_pods_would_not_be_let_in_any_more() {
    let pod = |name: &str, spec: Value| {
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
        Object::from_value(pod).unwrap()
    };
    let with = |field: &str| json!({(field): true});
    let pods = [pod("a", with("hostPID")), pod("b", with("hostPID")), pod("c", with("hostIPC")), pod("d", json!({}))];
    let told = |before: &str, after: &str| {
        let [before, after] = [before, after].map(|level| namespace(&json!({ENFORCE: level})));
        tightened(&before, &after, pods.iter())
    };
    assert_eq!(
        told("privileged", "baseline"),
        [
            "existing pods in namespace \"shop\" violate the new PodSecurity enforce level \"baseline:latest\"",
            "a (and 2 other pods): host namespaces",
        ]
    );
    assert_eq!(told("restricted", "baseline"), [""; 0]);
}

/// Whoever has Quorate honour one of these writes a control for it.
#[test]
fn what_has_no_control_is_refused_to_every_pod() {
    let fields = schema::fields(&PODS);
    let field = |path: &str| fields.iter().find(|field| field.path == path).unwrap_or_else(|| panic!("no {path}"));
    let profiles = &["RuntimeDefault", "Localhost", "Unconfined"][..];
    for (path, unless) in [
        ("metadata.annotations[container.apparmor.security.beta.kubernetes.io/…]", &["runtime/default"][..]),
        ("spec.ephemeralContainers", &[]),
        ("spec.hostUsers", &["true"]),
        ("spec.securityContext.appArmorProfile.type", profiles),
        ("spec.securityContext.seLinuxOptions", &[]),
        ("spec.securityContext.seccompProfile.type", profiles),
        ("spec.securityContext.windowsOptions", &[]),
        ("spec.containers[].securityContext.appArmorProfile.type", profiles),
        ("spec.containers[].securityContext.procMount", &["Default"]),
        ("spec.containers[].securityContext.seLinuxOptions", &[]),
        ("spec.containers[].securityContext.seccompProfile.type", profiles),
        ("spec.containers[].securityContext.windowsOptions", &[]),
    ] {
        assert_eq!((field(path).label, field(path).unless), (Label::Refused, unless), "{path}");
    }
    let sysctls = field("spec.securityContext.sysctls[].name");
    assert_eq!((sysctls.label, sysctls.unless.len()), (Label::Refused, 12), "those that are safe");
    let sources = fields.iter().filter(|field| field.label == Label::Honoured).filter_map(|field| {
        let source = field.path.strip_prefix("spec.volumes[].")?;
        (!source.contains('.') && source != "name").then_some(source)
    });
    let known = ["configMap", "downwardAPI", "emptyDir", "hostPath", "persistentVolumeClaim", "projected", "secret"];
    assert_eq!(sources.collect::<Vec<_>>(), known);
}
