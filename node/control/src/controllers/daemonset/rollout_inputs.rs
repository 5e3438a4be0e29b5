//! The inputs that both kinds of DaemonSet rolling update decide on.

use std::{collections::BTreeMap, time::Duration};

use quorate_objects::snapshot::Stored;

use super::{NodeAction, node_pods::NodePods, should_run::Eligibility, spec::Spec};
use crate::{decision::ReconcileContext, object::pod::available_in, state::ClusterState};

/// A set's nodes before a step of its rolling update. Names and pods live for `'a`.
pub(super) struct RolloutInputs<'a, 'step> {
    pub(super) nodes: &'step [NodePods<'a>],
    /// The changes that are already planned, by node.
    pub(super) planned: &'step BTreeMap<&'a str, NodeAction<'a>>,
    pub(super) spec: &'step Spec,
    pub(super) state: &'step ClusterState<'step>,
    pub(super) context: &'step ReconcileContext<'step>,
}

impl<'a> RolloutInputs<'a, '_> {
    /// Returns the nodes that should run a pod. A percentage in the strategy refers to their number.
    pub(super) fn eligible(&self) -> Vec<&NodePods<'a>> {
        self.nodes.iter().filter(|entry| entry.eligibility == Eligibility::Run).collect()
    }

    /// Returns the time until a pod is available, or `None` if it is not ready.
    pub(super) fn available_in(&self, pod: &Stored) -> Option<Duration> {
        available_in(pod, self.spec.min_ready, self.state, self.context)
    }
}
