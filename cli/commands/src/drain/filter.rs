//! Drain filter: `kubectl`'s rules for which pods are evicted and which require an explicit flag.
//!
//! Invariant: each pod is skipped, is evicted, or blocks the drain of its node.

use quorate_args::Drain;
use quorate_client::output::namespaced_name;
use quorate_compose::PROJECT_LABEL;
use quorate_objects::{compose::is_scheduled_run, kinds::DAEMONSETS, object::Object};
use thiserror::Error;

/// The result of filtering a node's pods.
#[derive(Debug, Default)]
pub(super) struct FilteredPods {
    pub(super) to_evict: Vec<Object>,
    /// Warnings about skipped pods and lost data.
    pub(super) warnings: Vec<String>,
}

/// The pods that block a drain, with the flags that would allow it.
#[derive(Debug, Error)]
#[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
pub(super) struct DrainBlocked(Vec<Blocker>);

/// The pods that block a drain by one rule.
#[derive(Debug, Error)]
#[error("pods that {} require {}: {}", rule.condition, rule.flag, pods.join(", "))]
struct Blocker {
    rule: &'static Rule,
    pods: Vec<String>,
}

/// A class of pods that a drain accepts only with a flag.
#[derive(Debug)]
struct Rule {
    /// Completes "pods that".
    condition: &'static str,
    flag: &'static str,
    /// What happens to the pods with that flag.
    consequence: &'static str,
}

const DAEMONS: Rule =
    Rule { condition: "belong to daemon sets", flag: "--ignore-daemonsets", consequence: "are skipped" };
const LOCAL_DATA: Rule =
    Rule { condition: "have emptyDir volumes", flag: "--delete-emptydir-data", consequence: "lose their data" };
const UNMANAGED: Rule = Rule { condition: "have no controller", flag: "--force", consequence: "will not be recreated" };

/// Filters pods according to the command-line flags.
///
/// # Errors
/// Lists all pods that block the drain.
pub(super) fn filter_pods(pods: Vec<Object>, allowed: &Drain) -> Result<FilteredPods, DrainBlocked> {
    let mut filtered = FilteredPods::default();
    let mut daemons = Vec::new();
    let mut with_local_data = Vec::new();
    let mut unmanaged = Vec::new();
    for pod in pods {
        // As in `kubectl`, no rule applies to a finished pod.
        if pod.as_pod().is_finished() {
            filtered.to_evict.push(pod);
            continue;
        }
        let name = namespaced_name(&pod);
        match pod.controller() {
            // Its DaemonSet would recreate it on the same node.
            Some(owner) if owner.kind == DAEMONSETS.kind => {
                daemons.push(name);
                continue;
            }
            Some(_) => {}
            None if is_scheduled_run(&pod) => {
                filtered.warnings.push(format!("the scheduled run {name} ends early, and is not repeated"));
            }
            None => unmanaged.push(name.clone()),
        }
        if has_local_data(&pod) {
            with_local_data.push(name);
        }
        filtered.to_evict.push(pod);
    }

    let mut blockers = Vec::new();
    let mut apply = |rule: &'static Rule, pods: Vec<String>, is_allowed: bool| {
        if pods.is_empty() {
            return;
        }
        if is_allowed {
            filtered.warnings.push(format!("pods that {} {}: {}", rule.condition, rule.consequence, pods.join(", ")));
        } else {
            blockers.push(Blocker { rule, pods });
        }
    };
    apply(&DAEMONS, daemons, allowed.ignore_daemonsets);
    apply(&LOCAL_DATA, with_local_data, allowed.delete_emptydir_data);
    apply(&UNMANAGED, unmanaged, allowed.force);
    if blockers.is_empty() { Ok(filtered) } else { Err(DrainBlocked(blockers)) }
}

/// Returns whether a pod has an `emptyDir` whose contents its owner may expect to keep.
fn has_local_data(pod: &Object) -> bool {
    let spec = pod.as_pod().spec();
    // These come from `shm_size` and `tmpfs`, which Docker empties whenever the container stops.
    let is_compose_service = pod.label(PROJECT_LABEL).is_some();
    for volume in spec.volumes() {
        let Some(source) = volume.empty_dir() else { continue };
        let is_in_memory = source["medium"] == "Memory";
        let mounts = spec.all_containers().flat_map(|container| container.volume_mounts());
        let paths: Vec<_> =
            mounts.filter(|mount| mount.name() == volume.name()).filter_map(|mount| mount.mount_path()).collect();
        let is_shared_memory = !paths.is_empty() && paths.iter().all(|path| *path == "/dev/shm");
        let is_disposable = is_in_memory && (is_shared_memory || is_compose_service);
        if !is_disposable {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn scheduled_run_needs_no_force() {
        let quorate_args::Verb::Drain(plain) = quorate_args::parse(["quorate", "drain", "n1"]).unwrap().verb else {
            panic!("unexpected verb")
        };
        let owner = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "cleanup", "uid": "1"});
        for (owners, is_evicted) in [(json!([owner]), true), (json!([]), false)] {
            let labels = json!({quorate_compose::ONE_OFF_LABEL: "cleanup"});
            let metadata = json!({"name": "cleanup-run-1", "labels": labels, "ownerReferences": owners});
            let pod = Object::from_value(json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata})).unwrap();
            assert_eq!(filter_pods(vec![pod], &plain).is_ok(), is_evicted);
        }
    }

    #[test]
    fn shared_memory_and_compose_tmpfs_are_not_data() {
        for (label, medium, path, expected) in [
            ("app", "Memory", "/dev/shm", false),
            ("app", "Memory", "/cache", true),
            ("app", "", "/dev/shm", true),
            (PROJECT_LABEL, "Memory", "/run", false),
            (PROJECT_LABEL, "", "/data", true),
        ] {
            let pod = json!({
                "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web", "labels": {label: "shop"}},
                "spec": {
                    "containers": [{"name": "web", "volumeMounts": [{"name": "v", "mountPath": path}]}],
                    "volumes": [{"name": "v", "emptyDir": {"medium": medium}}],
                },
            });
            assert_eq!(has_local_data(&Object::from_value(pod).unwrap()), expected, "{label} {medium} {path}");
        }
    }
}
