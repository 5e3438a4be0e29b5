//! Pods that cannot be told apart by other pods' affinity: the same namespace, labels, controller, images and wishes about company. What
//! they wish is read once for all of them.
//!
//! Invariant: what cannot be read keeps the pods waiting with a reason; it is never taken for "wishes nothing".

use std::{collections::BTreeMap, sync::Arc};

use quorate_objects::{
    k8s::{
        api::core::v1::{
            Affinity, PodAffinityTerm, PodAntiAffinity, TopologySpreadConstraint, WeightedPodAffinityTerm,
        },
        apimachinery::pkg::apis::meta::v1::{LabelSelector, LabelSelectorRequirement},
    },
    kinds::NAMESPACES,
    meta::selector::Selector,
    object::Object,
    snapshot::Snapshot,
};

use super::{filter::pod_affinity::Ties, image_locality};
use crate::object::edit::view;

/// Pods that are alike, and where they are.
#[derive(Debug, Default)]
pub(super) struct Cohort {
    pub(super) namespace: String,
    labels: BTreeMap<String, String>,
    pub(super) controller: Option<String>,
    pub(super) wishes: Arc<Wishes>,
    /// The full names of the images they are made from.
    pub(super) images: Vec<String>,
    /// Why the wishes cannot be read.
    pub(super) problem: Option<String>,
    /// How many are on each node, by its place.
    pub(super) on: BTreeMap<usize, Here>,
    /// Which other cohorts matter to this one, and as of when.
    pub(super) ties: Option<(u64, Arc<Ties>)>,
}

/// How many pods of a cohort are on a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Here {
    pub(super) active: u32,
    pub(super) ending: u32,
    pub(super) coming: u32,
}

/// In which way a pod is on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Presence {
    Active,
    /// It was asked to end.
    Ending,
    /// Room is being made for it.
    Coming,
}

impl Here {
    /// The number of those that are here in one way.
    pub(super) const fn of(&mut self, presence: Presence) -> &mut u32 {
        match presence {
            Presence::Active => &mut self.active,
            Presence::Ending => &mut self.ending,
            Presence::Coming => &mut self.coming,
        }
    }
}

/// What pods wish of the company they get.
#[derive(Debug, Default)]
pub(super) struct Wishes {
    /// Required affinity.
    pub(super) near: Vec<Term>,
    /// Required anti-affinity.
    pub(super) apart: Vec<Term>,
    /// Preferred affinity; preferred anti-affinity has negative weights.
    pub(super) liked: Vec<(i64, Term)>,
    /// Topology spread constraints.
    pub(super) spread: Vec<Spread>,
}

/// Which pods are meant, and what counts as near them.
#[derive(Debug)]
pub(super) struct Term {
    /// The label of nodes by which they are near each other.
    pub(super) topology: String,
    namespaces: Vec<String>,
    by_labels: Option<Selector>,
    /// `None` means no pod, as in Kubernetes.
    selector: Option<Selector>,
}

/// A topology spread constraint.
#[derive(Debug)]
pub(super) struct Spread {
    /// The pods that are counted; only those of the same namespace.
    pub(super) counted: Term,
    pub(super) max_skew: u32,
    pub(super) min_domains: usize,
    /// `DoNotSchedule`.
    pub(super) required: bool,
    /// Whether only nodes count that the pod's selector and affinity allow.
    pub(super) honours_affinity: bool,
    /// Whether only nodes count whose taints the pod tolerates.
    pub(super) honours_taints: bool,
}

/// Where a pod says what distinguishes its cohort, beside its controller and its images.
pub(super) const DISTINCTIONS: [&[&str]; 5] = [
    &["metadata", "namespace"],
    &["metadata", "labels"],
    &["spec", "affinity", "podAffinity"],
    &["spec", "affinity", "podAntiAffinity"],
    &["spec", "topologySpreadConstraints"],
];

impl Cohort {
    /// Reads what a pod has in common with its like.
    pub(super) fn of(pod: &Object) -> Self {
        let (wishes, problem) = match Wishes::of(pod) {
            Ok(wishes) => (wishes, None),
            Err(problem) => (Wishes::default(), Some(problem)),
        };
        Self {
            namespace: pod.namespace().unwrap_or_default().to_owned(),
            labels: pod.labels().into_iter().map(|(label, value)| (label.to_owned(), value.to_owned())).collect(),
            controller: pod.controller_uid().map(str::to_owned),
            wishes: Arc::new(wishes),
            images: image_locality::wanted(pod),
            problem,
            on: BTreeMap::new(),
            ties: None,
        }
    }
}

impl Wishes {
    fn of(pod: &Object) -> Result<Self, String> {
        let unreadable = |error| format!("its affinity to pods cannot be read: {error}");
        let affinity: Affinity = view(pod, &["spec", "affinity"]).map_err(unreadable)?;
        let near = affinity.pod_affinity.unwrap_or_default();
        let PodAntiAffinity {
            required_during_scheduling_ignored_during_execution: apart,
            preferred_during_scheduling_ignored_during_execution: disliked,
        } = affinity.pod_anti_affinity.unwrap_or_default();
        let terms = |terms: Option<Vec<PodAffinityTerm>>| {
            terms.into_iter().flatten().map(|term| Term::of(term, pod)).collect::<Result<Vec<_>, String>>()
        };
        let weighted = |terms: Option<Vec<WeightedPodAffinityTerm>>, sign: i64| {
            let weighted = move |term: WeightedPodAffinityTerm| {
                Ok((sign * i64::from(term.weight), Term::of(term.pod_affinity_term, pod)?))
            };
            terms.into_iter().flatten().map(weighted).collect::<Result<Vec<_>, String>>()
        };
        let mut liked = weighted(near.preferred_during_scheduling_ignored_during_execution, 1)?;
        liked.extend(weighted(disliked, -1)?);
        let constraints: Option<Vec<TopologySpreadConstraint>> = view(pod, &["spec", "topologySpreadConstraints"])
            .map_err(|error| format!("its topology spread constraints cannot be read: {error}"))?;
        Ok(Self {
            near: terms(near.required_during_scheduling_ignored_during_execution)?,
            apart: terms(apart)?,
            liked,
            spread: constraints
                .into_iter()
                .flatten()
                .map(|constraint| Spread::of(constraint, pod))
                .collect::<Result<_, String>>()?,
        })
    }
}

impl Term {
    fn of(term: PodAffinityTerm, pod: &Object) -> Result<Self, String> {
        let read = |selector: &LabelSelector| {
            Selector::of_label_selector(selector).map_err(|error| format!("its affinity to pods is refused: {error}"))
        };
        let mut namespaces = term.namespaces.unwrap_or_default();
        let by_labels = term.namespace_selector.as_ref().map(read).transpose()?;
        if namespaces.is_empty() && by_labels.is_none() {
            namespaces.extend(pod.namespace().map(str::to_owned));
        }
        let selector = term.label_selector.map(|mut selector| {
            narrow(&mut selector, "In", term.match_label_keys, pod);
            narrow(&mut selector, "NotIn", term.mismatch_label_keys, pod);
            read(&selector)
        });
        Ok(Self { topology: term.topology_key, namespaces, by_labels, selector: selector.transpose()? })
    }

    /// Whether pods of a cohort are meant.
    pub(super) fn selects(&self, cohort: &Cohort, objects: &Snapshot) -> bool {
        let by_labels = |by: &Selector| {
            let namespace = objects.find(&NAMESPACES, None, &cohort.namespace);
            namespace.is_some_and(|namespace| by.selects(&namespace.object))
        };
        let selects = |selector: &Selector| selector.matches(|label| cohort.labels.get(label).map(String::as_str));
        (self.namespaces.contains(&cohort.namespace) || self.by_labels.as_ref().is_some_and(by_labels))
            && self.selector.as_ref().is_some_and(selects)
    }
}

impl Spread {
    fn of(constraint: TopologySpreadConstraint, pod: &Object) -> Result<Self, String> {
        let honours = |policy: Option<String>, missing: &str| policy.as_deref().unwrap_or(missing) == "Honor";
        let counted = PodAffinityTerm {
            topology_key: constraint.topology_key,
            label_selector: constraint.label_selector,
            match_label_keys: constraint.match_label_keys,
            ..PodAffinityTerm::default()
        };
        Ok(Self {
            counted: Term::of(counted, pod)?,
            max_skew: u32::try_from(constraint.max_skew).unwrap_or_default(),
            min_domains: constraint.min_domains.and_then(|domains| usize::try_from(domains).ok()).unwrap_or(1),
            required: constraint.when_unsatisfiable != "ScheduleAnyway",
            honours_affinity: honours(constraint.node_affinity_policy, "Honor"),
            honours_taints: honours(constraint.node_taints_policy, "Ignore"),
        })
    }
}

/// Adds that pods must have, or not have, the same values as this one. Labels that it does not have itself are left out.
fn narrow(selector: &mut LabelSelector, operator: &str, labels: Option<Vec<String>>, pod: &Object) {
    let wishes = labels.into_iter().flatten().filter_map(|key| {
        let value = pod.label(&key)?.to_owned();
        Some(LabelSelectorRequirement { key, operator: operator.to_owned(), values: Some(vec![value]) })
    });
    selector.match_expressions.get_or_insert_default().extend(wishes);
}
