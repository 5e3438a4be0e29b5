//! A check of whether a pod could run on a node, for controllers that plan ahead of the scheduler.
//!
//! It covers what lasts: selectors, affinity, taints, architectures and features. It ignores free
//! resources and other pods, which preemption and time can change.

use quorate_objects::{
    k8s::api::core::v1::{Taint, Toleration},
    object::Object,
    pod::features::PodFeatures,
    snapshot::Snapshot,
};

use super::{
    image_architecture::ImageArchitectures,
    node_affinity::NodeAffinity,
    taint::{self, MEMORY_PRESSURE, NO_SCHEDULE, NOT_READY, PREFER_NO_SCHEDULE, UNREACHABLE, UNSCHEDULABLE},
};

/// The constraints of one pod on its node.
#[derive(Debug)]
pub(crate) struct PodFit {
    /// `None` if the pod's affinity is invalid, so that it matches no node.
    affinity: Option<NodeAffinity>,
    tolerations: Vec<Toleration>,
    images: Vec<ImageArchitectures>,
    features: PodFeatures,
}

impl PodFit {
    /// Reads the constraints of a pod.
    pub(crate) fn new(pod: &Object, objects: &Snapshot) -> Self {
        Self {
            affinity: NodeAffinity::from_pod(pod).ok(),
            tolerations: taint::tolerations(pod),
            images: ImageArchitectures::from_pod(pod, objects),
            features: PodFeatures::required_by(pod.as_pod().spec()),
        }
    }

    /// Returns why the pod could not run on a node that is ready.
    pub(crate) fn obstacle(&self, node: &Object) -> Option<String> {
        if !self.affinity.as_ref().is_some_and(|affinity| affinity.selects(node) && affinity.allows(node)) {
            return Some("the node does not match its node selector or affinity".to_owned());
        }
        if let Some(unfit) = self.images.iter().find(|image| !image.allows(node)) {
            return Some(format!("image {} is not loaded for the node's architecture", unfit.image));
        }
        if let Some(feature) = self.features.first_missing(&PodFeatures::supported_by(node)) {
            return Some(feature.refusal("the node"));
        }
        let cordon = Taint { key: UNSCHEDULABLE.to_owned(), effect: NO_SCHEDULE.to_owned(), ..Taint::default() };
        if node.as_node().spec().unschedulable() && !self.tolerates(&cordon) {
            return Some("the node is cordoned".to_owned());
        }
        // A ready node is about to lose the first two, and most pods tolerate the third implicitly.
        let is_ignored = |taint: &Taint| {
            taint.effect == PREFER_NO_SCHEDULE || [NOT_READY, UNREACHABLE, MEMORY_PRESSURE].contains(&&*taint.key)
        };
        let untolerated = taint::taints(node).into_iter().find(|taint| !is_ignored(taint) && !self.tolerates(taint))?;
        Some(format!("it does not tolerate the node's taint {}", untolerated.key))
    }

    fn tolerates(&self, taint: &Taint) -> bool {
        self.tolerations.iter().any(|toleration| taint::tolerates(toleration, taint))
    }
}
