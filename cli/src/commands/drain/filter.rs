//! Which pods of a node go when it is drained, and which must not go without a word of the user: `kubectl`'s rules.
//!
//! Invariant: a pod is left out, evicted, or a reason to evict none.

use quorate_objects::{kinds::DAEMONSETS, object::Object, pod::is_finished};

use super::place;
use crate::args::Drain;

/// What becomes of the pods of a node.
#[derive(Debug, Default)]
pub(super) struct Chosen {
    pub(super) leaving: Vec<Object>,
    /// What else there is to say: about pods that stay, and about what is lost.
    pub(super) warnings: Vec<String>,
}

/// Chooses by what the command line allows.
///
/// # Errors
/// With all pods that it does not allow to go, and what would.
pub(super) fn choose(pods: Vec<Object>, allowed: &Drain) -> Result<Chosen, String> {
    let (mut daemons, mut alone, mut local) = (Vec::new(), Vec::new(), Vec::new());
    let mut chosen = Chosen::default();
    for pod in pods {
        let has_ended = is_finished(&pod);
        let controller = pod.controller().map(|owner| owner.kind);
        if controller.as_deref() == Some(DAEMONSETS.kind) && !has_ended {
            daemons.push(place(&pod));
            continue;
        }
        if controller.is_none() && !has_ended {
            alone.push(place(&pod));
        }
        if has_local_data(&pod) && !has_ended {
            local.push(place(&pod));
        }
        chosen.leaving.push(pod);
    }
    let questions = [
        (daemons, allowed.ignore_daemonsets, "belong to daemon sets", "--ignore-daemonsets", "stay"),
        (local, allowed.delete_emptydir_data, "have emptyDir volumes", "--delete-emptydir-data", "lose their data"),
        (alone, allowed.force, "are made anew by nobody", "--force", "are gone for good"),
    ];
    let mut refused = Vec::new();
    for (pods, allowed, are, flag, then) in questions.into_iter().filter(|(pods, ..)| !pods.is_empty()) {
        let pods = pods.join(", ");
        if allowed {
            chosen.warnings.push(format!("pods that {are} {then}: {pods}"));
        } else {
            refused.push(format!("pods that {are} need {flag}: {pods}"));
        }
    }
    if refused.is_empty() { Ok(chosen) } else { Err(refused.join("; ")) }
}

fn has_local_data(pod: &Object) -> bool {
    pod.items(&["spec", "volumes"]).iter().any(|volume| volume.get("emptyDir").is_some())
}
