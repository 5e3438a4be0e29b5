//! Node filtering by labels, taints and readiness.
//!
//! Pods with the same node selector, node affinity and tolerations share one [`NodeConstraints`].
//! It caches the result per node until that node changes.
//!
//! Invariant: every infeasible node is counted with its reason.

use std::{collections::BTreeMap, sync::Arc};

use quorate_objects::{
    k8s::api::core::v1::{Taint, Toleration},
    object::Object,
    pod::{features::PodFeatures, resources::is_best_effort},
};
use serde_json::Value;

use super::{FitError, FitErrors, topology::Topology};
use crate::{
    object::{
        image_architecture::ImageArchitectures,
        node_affinity::{NodeAffinity, pinned_to},
        taint::{
            DISK_PRESSURE, MEMORY_PRESSURE, NO_EXECUTE, NO_SCHEDULE, NOT_READY, PREFER_NO_SCHEDULE, UNREACHABLE,
            UNSCHEDULABLE, tolerates, tolerations,
        },
    },
    scheduler::{
        cache::interner::Interner,
        node_info::{NodeInfo, RegisteredNode},
    },
    spec_error::SpecError,
};

/// A pod's constraints on nodes, with the cached results.
#[derive(Debug, Default)]
pub(crate) struct NodeConstraints {
    affinity: NodeAffinity,
    tolerations: Vec<Toleration>,
    images: Vec<ImageArchitectures>,
    features: PodFeatures,
    /// The node that the pod is pinned to, if any.
    pub(crate) pinned: Option<String>,
    /// The error from parsing the constraints, if any.
    pub(crate) problem: Option<SpecError>,
    /// Results by node slot. `None` for nodes that have changed since.
    fits: Vec<Option<NodeFit>>,
    /// The summary of all results. `None` if a node has changed since.
    summary: Option<FitSummary>,
}

/// The result of checking one node against the constraints, independent of the pods on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct NodeFit {
    /// Whether the node passes all constraints.
    pub(crate) feasible: bool,
    /// Whether the node matches the pod's node selector and affinity.
    pub(crate) allowed: bool,
    /// Whether the pod tolerates the node's taints. As in Kubernetes, a cordon counts as a taint.
    pub(crate) tolerated: bool,
    /// Number of untolerated `PreferNoSchedule` taints.
    pub(crate) soft_taints: u32,
    /// The score from preferred node affinity.
    pub(crate) preference: i64,
}

/// The results for all nodes, summarised.
#[derive(Debug, Default)]
struct FitSummary {
    fit_errors: FitErrors,
    /// The best scores among the feasible nodes.
    best: NodeFit,
    /// Cached domain sets, by query key.
    domains: BTreeMap<String, Arc<Domains>>,
}

/// The nodes and domains that a topology query includes.
#[derive(Debug)]
pub(crate) struct Domains {
    /// Whether each node is included, by slot.
    pub(crate) nodes: Vec<bool>,
    /// The initial count of each domain: zero, or [`EXCLUDED_DOMAIN`].
    pub(crate) counts: Vec<u32>,
}

/// Returns the fields that, with its QoS class, its loaded images and its features, define
/// a pod's node constraints.
pub(crate) fn key_fields(pod: &Object) -> impl Iterator<Item = Option<&Value>> {
    let spec = pod.as_pod().spec();
    [spec.node_selector_json(), spec.node_affinity()].into_iter().chain(spec.tolerations().as_json().iter().map(Some))
}

/// The sentinel count of an excluded domain.
pub(crate) const EXCLUDED_DOMAIN: u32 = u32::MAX;

impl NodeConstraints {
    /// Parses the node constraints of a pod, and adds those of its `images`.
    pub(crate) fn from_pod(pod: &Object, images: Vec<ImageArchitectures>) -> Self {
        let (affinity, problem) = match NodeAffinity::from_pod(pod) {
            Ok(affinity) => (affinity, None),
            Err(problem) => (NodeAffinity::default(), Some(problem)),
        };
        let mut tolerations = tolerations(pod);
        // As in Kubernetes, pods that are not `BestEffort` tolerate memory pressure.
        if !is_best_effort(pod) {
            tolerations.push(Toleration {
                key: Some(MEMORY_PRESSURE.to_owned()),
                operator: Some("Exists".to_owned()),
                effect: Some(NO_SCHEDULE.to_owned()),
                ..Toleration::default()
            });
        }
        let pinned = pinned_to(pod).map(str::to_owned);
        Self {
            affinity,
            tolerations,
            images,
            features: PodFeatures::required_by(pod.as_pod().spec()),
            pinned,
            problem,
            ..Self::default()
        }
    }

    /// Invalidates the result for a node that has changed or whose slot was reused.
    pub(crate) fn invalidate(&mut self, slot: usize) {
        if let Some(fit) = self.fits.get_mut(slot) {
            *fit = None;
        }
        self.summary = None;
    }

    /// Re-evaluates the nodes that have changed since the last call.
    pub(crate) fn refresh(&mut self, nodes: &Interner<NodeInfo>) {
        if self.summary.is_some() {
            return;
        }
        self.fits.resize(nodes.slot_count(), None);
        let mut summary = FitSummary::default();
        for (slot, node) in nodes.iter() {
            let Some(registered) = &node.registered else { continue };
            let fit = match self.fits[slot] {
                Some(fit) if fit.feasible => fit,
                _ => {
                    let (fit, fit_error) = self.evaluate(registered);
                    if let Some(fit_error) = fit_error {
                        summary.fit_errors.add(fit_error, 1);
                    }
                    self.fits[slot] = Some(fit);
                    fit
                }
            };
            if fit.feasible {
                let best = if summary.best.feasible { summary.best } else { fit };
                summary.best.feasible = true;
                summary.best.soft_taints = best.soft_taints.min(fit.soft_taints);
                summary.best.preference = best.preference.max(fit.preference);
            }
        }
        self.summary = Some(summary);
    }

    /// Returns the result for a node. Requires [`NodeConstraints::refresh`].
    pub(crate) fn node_fit(&self, slot: usize) -> NodeFit {
        self.fits.get(slot).copied().flatten().unwrap_or_default()
    }

    /// Returns the best scores among the feasible nodes. Requires [`NodeConstraints::refresh`].
    pub(crate) fn best(&self) -> NodeFit {
        self.summary.as_ref().map(|summary| summary.best).unwrap_or_default()
    }

    /// Returns the reasons for the infeasible nodes. Requires [`NodeConstraints::refresh`].
    pub(crate) fn fit_errors(&self) -> FitErrors {
        self.summary.as_ref().map(|summary| summary.fit_errors.clone()).unwrap_or_default()
    }

    /// Returns the domains that have a node satisfying `includes`. Requires
    /// [`NodeConstraints::refresh`].
    ///
    /// The result is cached by `cache_key`, so equal keys must select the same nodes.
    pub(crate) fn domains(
        &mut self,
        cache_key: &str,
        topology: &Topology,
        includes: impl Fn(usize, NodeFit) -> bool,
    ) -> Arc<Domains> {
        let summary = self.summary.get_or_insert_default();
        if let Some(domains) = summary.domains.get(cache_key) {
            return Arc::clone(domains);
        }
        let mut domains =
            Domains { nodes: vec![false; self.fits.len()], counts: vec![EXCLUDED_DOMAIN; topology.domains()] };
        for (slot, fit) in self.fits.iter().enumerate() {
            if fit.is_some_and(|fit| includes(slot, fit)) {
                domains.nodes[slot] = true;
                domains.counts[topology.domain(slot)] = 0;
            }
        }
        let domains = Arc::new(domains);
        summary.domains.insert(cache_key.to_owned(), Arc::clone(&domains));
        domains
    }

    /// Checks one node and returns the reason if it is infeasible.
    pub(crate) fn evaluate(&self, registered: &RegisteredNode) -> (NodeFit, Option<FitError>) {
        let node = &registered.stored.object;
        let tolerated = |taint: &Taint| self.tolerations.iter().any(|toleration| tolerates(toleration, taint));
        let cordoned = registered.cordoned && {
            let cordon = Taint { key: UNSCHEDULABLE.to_owned(), effect: NO_SCHEDULE.to_owned(), ..Taint::default() };
            !tolerated(&cordon)
        };
        let taint = registered.taints.iter().find(|taint| {
            let forbids = taint.effect == NO_SCHEDULE || taint.effect == NO_EXECUTE;
            forbids && taint.key != UNSCHEDULABLE && !tolerated(taint)
        });
        let fit_error = if !self.affinity.allows(node) {
            Some(FitError::NodeAffinity)
        } else if !self.affinity.selects(node) {
            Some(FitError::NodeSelector)
        } else if let Some(unfit) = self.images.iter().find(|image| !image.allows(node)) {
            Some(FitError::ImageArchitecture {
                image: unfit.image.clone(),
                architectures: unfit.architectures.join(", "),
            })
        } else if let Some(feature) = self.features.first_missing(&registered.features) {
            Some(FitError::MissingFeature(feature))
        } else if !registered.ready {
            Some(FitError::NotReady)
        } else if cordoned {
            Some(FitError::Cordoned)
        } else {
            taint.map(|taint| match taint.value.as_deref().filter(|value| !value.is_empty()) {
                // The node has just become ready, and its taint has not been removed yet.
                _ if [NOT_READY, UNREACHABLE].contains(&taint.key.as_str()) => FitError::NotReady,
                _ if taint.key == DISK_PRESSURE => FitError::DiskPressure,
                _ if taint.key == MEMORY_PRESSURE => FitError::MemoryPressure,
                Some(value) => FitError::Tainted(format!("{}={value}", taint.key)),
                None => FitError::Tainted(taint.key.clone()),
            })
        };
        let soft_taints =
            registered.taints.iter().filter(|taint| taint.effect == PREFER_NO_SCHEDULE && !tolerated(taint));
        let fit = NodeFit {
            feasible: fit_error.is_none(),
            allowed: !matches!(
                fit_error,
                Some(
                    FitError::NodeAffinity
                        | FitError::NodeSelector
                        | FitError::ImageArchitecture { .. }
                        | FitError::MissingFeature(_)
                )
            ),
            tolerated: taint.is_none() && !cordoned,
            soft_taints: u32::try_from(soft_taints.count() + usize::from(registered.is_discouraged))
                .unwrap_or(u32::MAX),
            preference: self.affinity.preference(node),
        };
        (fit, fit_error)
    }
}
