//! Drain filter: `kubectl`'s rules for which pods are evicted and which require an explicit flag.
//!
//! Invariant: each pod is skipped, is evicted, or blocks the drain of its node.

use quorate_objects::{kinds::DAEMONSETS, object::Object};

use super::namespaced_name;
use crate::args::Drain;

/// The result of filtering a node's pods.
#[derive(Debug, Default)]
pub(super) struct FilteredPods {
    pub(super) to_evict: Vec<Object>,
    /// Warnings about skipped pods, lost data and pods that cannot run elsewhere.
    pub(super) warnings: Vec<String>,
}

/// Filters pods according to the command-line flags.
///
/// # Errors
/// Lists all pods that block the drain, with the flags that would allow it.
pub(super) fn filter_pods(pods: Vec<Object>, allowed: &Drain) -> Result<FilteredPods, String> {
    let (mut daemons, mut unmanaged, mut local) = (Vec::new(), Vec::new(), Vec::new());
    let mut filtered = FilteredPods::default();
    for pod in pods {
        let has_ended = pod.as_pod().is_finished();
        let controller = pod.controller().map(|owner| owner.kind);
        if controller.as_deref() == Some(&*DAEMONSETS.kind) && !has_ended {
            daemons.push(namespaced_name(&pod));
            continue;
        }
        if controller.is_none() && !has_ended {
            unmanaged.push(namespaced_name(&pod));
        }
        if has_local_data(&pod) && !has_ended {
            local.push(namespaced_name(&pod));
        }
        let claims: Vec<&str> = pod.as_pod().claims().collect();
        if !claims.is_empty() && !has_ended {
            filtered.warnings.push(format!(
                "pod {} cannot run on another node, because this node holds the only copy of its data ({}): it stays \
                 down until the node is uncordoned",
                namespaced_name(&pod),
                claims.join(", ")
            ));
        }
        filtered.to_evict.push(pod);
    }
    let rules = [
        (daemons, allowed.ignore_daemonsets, "belong to daemon sets", "--ignore-daemonsets", "are skipped"),
        (local, allowed.delete_emptydir_data, "have emptyDir volumes", "--delete-emptydir-data", "lose their data"),
        (unmanaged, allowed.force, "have no controller", "--force", "will not be recreated"),
    ];
    let mut blockers = Vec::new();
    for (pods, allowed, are, flag, then) in rules.into_iter().filter(|(pods, ..)| !pods.is_empty()) {
        let pods = pods.join(", ");
        if allowed {
            filtered.warnings.push(format!("pods that {are} {then}: {pods}"));
        } else {
            blockers.push(format!("pods that {are} require {flag}: {pods}"));
        }
    }
    if blockers.is_empty() { Ok(filtered) } else { Err(blockers.join("; ")) }
}

fn has_local_data(pod: &Object) -> bool {
    pod.as_pod().spec().volumes().any(|volume| volume.empty_dir().is_some())
}
