//! Which containers were interrupted, though they say that they have ended well (pure).
//!
//! An engine that stops, for an upgrade or with its machine, asks all containers to end at once, and a program that then ends as it should
//! cannot be told from one that has done its work. What tells is the holder of its pod: that never ends by itself, ends as soon as it is
//! asked to, and is the last to go whenever it is we who end a pod.
//!
//! Invariant: a holder that ended is kept for as long as it is the only one to tell that a container was interrupted, so that a restarted
//! agent comes to the same.

use std::time::Duration;

use crate::{
    pod::{BoundPod, Stage},
    runtime::{Container, Role, State},
};

/// What is told of a container that was interrupted.
pub(crate) const WHY: &str = "it ended together with its pod's network, as when the engine or the node is stopped: \
                              its exit code 0 does not say that its work was done";

/// The exit code of whoever is ended by the signal with which an engine asks.
const TERMINATED: i32 = 143;

/// How long an engine may take until it has asked all its containers: a holder may be among the last. Hardly any work that was done is
/// taken for interrupted because of it: once it is stored that a pod has ended, nobody looks any more.
const ASKING: Duration = Duration::from_secs(5);

/// How a container ended, as far as it matters to its pod: one that was interrupted has not ended well.
pub(crate) fn exit_code(bound: &BoundPod, container: &Container, seen: &[&Container]) -> Option<i32> {
    let State::Exited { code, .. } = container.state else { return None };
    let interrupted = matters(bound) && code == 0 && seen.iter().any(|holder| ended_with(container, holder));
    Some(if interrupted { TERMINATED } else { code })
}

/// Whether a holder that ended tells that a container was interrupted, or is going to.
pub(crate) fn is_told_by(bound: &BoundPod, holder: &Container, seen: &[&Container]) -> bool {
    let tells = |container: &&Container| match container.state {
        State::Exited { code, .. } => code == 0 && ended_with(container, holder),
        _ => container.is_running() && has_joined(container, holder),
    };
    matters(bound) && seen.iter().any(tells)
}

/// Whether anything depends on it: where all are started again, nobody asks how they ended. Of a pod that is to be deleted we remove the holder
/// while its containers may still be seen.
fn matters(bound: &BoundPod) -> bool {
    !bound.deleting() && !bound.restarts(Stage::Main, 0)
}

fn has_joined(container: &Container, holder: &Container) -> bool {
    matches!(&container.role, Role::Container { holder: joined, .. } if *joined == holder.id)
}

/// Whether a container ended when the holder did whose network it had joined, or later.
fn ended_with(container: &Container, holder: &Container) -> bool {
    let (State::Exited { finished, .. }, State::Exited { finished: gone, message, .. }) =
        (&container.state, &holder.state)
    else {
        return false;
    };
    // If it ended after the holder, there is no such time.
    let before = Duration::try_from(gone.duration_since(*finished)).unwrap_or_default();
    // Of a holder about which its engine says something else than how it ended, it is not known when that was.
    has_joined(container, holder) && message.is_empty() && before <= ASKING
}
