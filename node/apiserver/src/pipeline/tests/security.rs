//! Pods that would have more of their node than their namespace allows.

use serde_json::{Value, json};

use crate::testing::{World, deployment, pod};

const BECAUSE: &str = "violates PodSecurity \"baseline:latest\": host namespaces (hostPID=true)";

/// A pod, or what makes pods, that sees all processes of its node.
fn spy(mut manifest: Value, spec: &str) -> Value {
    manifest.pointer_mut(spec).unwrap()["hostPID"] = json!(true);
    manifest
}

/// What is said to whoever has the namespace enforce a level.
fn enforce(world: &mut World, level: &str) -> Vec<String> {
    let labels = json!({"pod-security.kubernetes.io/enforce": level});
    world.patch("ns", "default", &json!({"metadata": {"labels": labels}})).unwrap().warnings
}

#[test]
fn a_namespace_says_what_its_pods_may_have_of_their_node() {
    let mut world = World::new();
    world.apply(&spy(pod("old"), "/spec")).unwrap();
    assert_eq!(
        enforce(&mut world, "baseline"),
        [
            "existing pods in namespace \"default\" violate the new PodSecurity enforce level \"baseline:latest\"",
            "old: host namespaces",
        ]
    );
    let refusal = world.apply(&spy(pod("new"), "/spec")).unwrap_err();
    let hint = "the label `pod-security.kubernetes.io/enforce` of namespace `default` says what its pods may have";
    assert_eq!((refusal.because.as_str(), refusal.hint.as_deref()), (BECAUSE, Some(hint)));
    assert_eq!(enforce(&mut world, "privileged"), [""; 0]);
    assert_eq!(world.apply(&spy(pod("new"), "/spec")).unwrap().warnings, [""; 0]);
}

#[test]
fn whoever_writes_a_deployment_is_warned_that_its_pods_would_be_refused() {
    let mut world = World::new();
    enforce(&mut world, "baseline");
    let manifest = spy(deployment("web"), "/spec/template/spec");
    let warning = BECAUSE.replace("violates", "would violate");
    assert_eq!(world.apply(&manifest).unwrap().warnings, [warning.as_str()]);
    assert_eq!(world.apply(&manifest).unwrap().warnings, [""; 0], "nothing was changed");
    assert_eq!(world.scale("deploy", "web", 5).unwrap().warnings, [warning]);
    assert_eq!(world.apply(&deployment("web")).unwrap().warnings, [""; 0]);
}

#[test]
fn only_a_privileged_container_mounts_things_for_its_node() {
    let mut world = World::new();
    let mut mounting = |propagation: &str, privileged: bool, recursive: Value| {
        let mut pod = pod(&format!("{propagation}-{privileged}").to_lowercase());
        let mount = json!({
            "name": "root", "mountPath": "/host", "readOnly": true, "mountPropagation": propagation, "recursiveReadOnly": recursive,
        });
        pod["spec"]["volumes"] = json!([{"name": "root", "hostPath": {"path": "/"}}]);
        pod["spec"]["containers"][0]["volumeMounts"] = json!([mount]);
        pod["spec"]["containers"][0]["securityContext"] = json!({"privileged": privileged});
        world.apply(&pod).map(drop).map_err(|refusal| refusal.because)
    };
    for (propagation, privileged) in [("None", false), ("HostToContainer", false), ("Bidirectional", true)] {
        assert_eq!(mounting(propagation, privileged, Value::Null), Ok(()), "{propagation}");
    }
    let mount = "`spec.containers[0].volumeMounts[0]";
    let unprivileged = format!("{mount}.mountPropagation` is `Bidirectional`, which is for privileged containers only");
    assert_eq!(mounting("Bidirectional", false, Value::Null), Err(unprivileged));
    let both = format!("{mount}.recursiveReadOnly` must not be there together with `mountPropagation`");
    assert_eq!(mounting("HostToContainer", true, json!("Enabled")), Err(both));
}
