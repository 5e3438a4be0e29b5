//! Inter-pod affinity and anti-affinity.
//!
//! Follows Kubernetes' `plugins/interpodaffinity`, except that preference weights are summed
//! without normalisation. The counts are recomputed for every pod from the current scheduler cache.

use std::sync::Arc;

use quorate_objects::{meta::ZONE_LABEL, snapshot::Snapshot};

use super::{
    FitError,
    domain_counts::DomainCounts,
    node_constraints::{EXCLUDED_DOMAIN, NodeFit},
    topology::EACH_NODE,
    topology_spread::SpreadState,
};
use crate::scheduler::{
    cache::{SchedulerCache, interner::Interner},
    equivalence_class::{EquivalenceClass, NodeCounts, Term},
    pod_info::PodInfo,
};

/// The classes that affect the scheduling of one class, by slot.
#[derive(Debug, Default)]
pub(crate) struct ClassRelations {
    /// Classes that match all terms of its required affinity.
    affinity: Vec<usize>,
    /// Whether the class matches its own required affinity.
    matches_self: bool,
    /// Classes that match each term of its required anti-affinity.
    anti_affinity: Vec<TermMatch>,
    /// Classes whose required anti-affinity matches this class.
    existing_anti_affinity: Vec<TermMatch>,
    /// Classes related by a preferred term, in either direction.
    preferred: Vec<(i64, TermMatch)>,
    /// For each topology spread constraint, the classes that it counts and whether this class is
    /// one of them.
    spread: Vec<(Vec<usize>, bool)>,
    /// Classes with the same controller.
    siblings: Vec<usize>,
}

/// The classes that match a term, with the term's topology key.
#[derive(Debug)]
struct TermMatch {
    label: String,
    classes: Vec<usize>,
}

/// The pod counts per topology domain that filtering and scoring one pod needs.
#[derive(Debug, Default)]
pub(crate) struct AffinityState {
    affinity: Vec<DomainCounts>,
    /// Whether no pod matches the required affinity yet but the pod matches it itself. It may then
    /// be the first of its group.
    is_first: bool,
    anti_affinity: Vec<DomainCounts>,
    existing_anti_affinity: Vec<DomainCounts>,
    spread: SpreadState,
    preferred: Vec<(i64, DomainCounts)>,
    siblings: Vec<DomainCounts>,
}

/// The score of a node for a pod. Lower is better, and fields are compared in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    /// Number of untolerated `PreferNoSchedule` taints.
    soft_taints: u32,
    /// The negated sum of the preference weights.
    negated_preference: i64,
    /// Number of pods that `ScheduleAnyway` spread constraints count in the node's domains.
    soft_spread: u64,
    /// Pods of the same controller in the same zone, and on the same node.
    siblings: [u32; 2],
}

impl ClassRelations {
    fn find(slot: usize, classes: &Interner<EquivalenceClass>, objects: &Snapshot) -> Self {
        let own = &classes[slot];
        let matching = |terms: &[&Term]| -> Vec<usize> {
            let matching = |class: &EquivalenceClass| terms.iter().all(|term| term.selects(class, objects));
            classes.iter().filter(|(_, class)| matching(class)).map(|(slot, _)| slot).collect()
        };
        let term_match = |term: &Term| TermMatch { label: term.topology.clone(), classes: matching(&[term]) };
        let rules = &own.rules;
        let affinity =
            if rules.affinity.is_empty() { Vec::new() } else { matching(&rules.affinity.iter().collect::<Vec<_>>()) };
        let mut relations = Self {
            matches_self: affinity.contains(&slot),
            affinity,
            anti_affinity: rules.anti_affinity.iter().map(term_match).collect(),
            existing_anti_affinity: Vec::new(),
            preferred: rules.preferred.iter().map(|(weight, term)| (*weight, term_match(term))).collect(),
            spread: rules
                .spread
                .iter()
                .map(|spread| matching(&[&spread.counted]))
                .map(|matching| (matching.clone(), matching.contains(&slot)))
                .collect(),
            siblings: Vec::new(),
        };
        for (other, class) in classes.iter() {
            let term_match = |term: &Term| TermMatch { label: term.topology.clone(), classes: vec![other] };
            let selects_own = |term: &&Term| term.selects(own, objects);
            relations
                .existing_anti_affinity
                .extend(class.rules.anti_affinity.iter().filter(selects_own).map(term_match));
            let preferring = class.rules.preferred.iter().filter(|(_, term)| selects_own(&term));
            relations.preferred.extend(preferring.map(|(weight, term)| (*weight, term_match(term))));
            if own.controller.is_some() && own.controller == class.controller {
                relations.siblings.push(other);
            }
        }
        relations
    }
}

impl SchedulerCache {
    /// Computes the affinity state for a pod. Its node constraints must have been refreshed.
    pub(crate) fn affinity_state(&mut self, pod: &PodInfo) -> AffinityState {
        let relations = self.class_relations(pod.class);
        let present = |counts: &NodeCounts| counts.active + counts.terminating;
        // Nominated pods count for anti-affinity but do not satisfy affinity.
        let all = |counts: &NodeCounts| counts.active + counts.terminating + counts.nominated;
        let by_label = |relations: &[TermMatch], index: &mut Self| -> Vec<DomainCounts> {
            relations.iter().map(|term_match| index.count(pod, &term_match.label, &term_match.classes, all)).collect()
        };
        let rules = Arc::clone(&self.classes[pod.class].rules);
        let affinity =
            rules.affinity.iter().map(|term| self.count(pod, &term.topology, &relations.affinity, present)).collect();
        let none_exist = relations.affinity.iter().all(|class| self.classes[*class].per_node.is_empty());
        let mut state = AffinityState {
            affinity,
            is_first: none_exist && relations.matches_self,
            anti_affinity: by_label(&relations.anti_affinity, self),
            existing_anti_affinity: by_label(&relations.existing_anti_affinity, self),
            ..AffinityState::default()
        };
        for (weight, term_match) in &relations.preferred {
            state.preferred.push((*weight, self.count(pod, &term_match.label, &term_match.classes, present)));
        }
        state.spread = self.spread_state(pod, &rules.spread, &relations.spread);
        if !pod.uses_bin_packing() && !relations.siblings.is_empty() {
            let active = |counts: &NodeCounts| counts.active;
            state.siblings =
                [ZONE_LABEL, EACH_NODE].map(|label| self.count(pod, label, &relations.siblings, active)).into();
        }
        state
    }

    /// Returns whether no inter-pod rule can exclude a pod from any node.
    pub(crate) fn is_unconstrained(&mut self, pod: &PodInfo) -> bool {
        let rules = Arc::clone(&self.classes[pod.class].rules);
        rules.affinity.is_empty()
            && rules.anti_affinity.is_empty()
            && rules.spread.is_empty()
            && self.class_relations(pod.class).existing_anti_affinity.is_empty()
    }

    fn class_relations(&mut self, class: usize) -> Arc<ClassRelations> {
        if let Some((as_of, relations)) = &self.classes[class].relations
            && *as_of == self.class_generation
        {
            return Arc::clone(relations);
        }
        let relations = Arc::new(ClassRelations::find(class, &self.classes, &self.objects));
        self.classes[class].relations = Some((self.class_generation, Arc::clone(&relations)));
        relations
    }
}

impl AffinityState {
    /// Returns the inter-pod rule that excludes the pod from a node, if any.
    pub(crate) fn fit_error(&self, slot: usize) -> Option<FitError> {
        if let Some(error) = self.spread.fit_error(slot) {
            return Some(error);
        }
        let has = |count: &DomainCounts| count.in_domain(slot).is_some_and(|pods| pods > 0 || self.is_first);
        if !self.affinity.iter().all(has) {
            return Some(FitError::PodAffinity);
        }
        let excludes = |count: &DomainCounts| count.in_domain(slot).is_some_and(|pods| pods > 0);
        if self.anti_affinity.iter().any(excludes) {
            return Some(FitError::PodAntiAffinity);
        }
        self.existing_anti_affinity.iter().any(excludes).then_some(FitError::ExistingAntiAffinity)
    }

    /// Scores a node for the pod.
    pub(crate) fn rank(&self, slot: usize, fit: NodeFit) -> Rank {
        let weighted =
            |(weight, count): &(i64, DomainCounts)| weight * i64::from(count.in_domain(slot).unwrap_or_default());
        let siblings = |index: usize| self.siblings.get(index).map_or(0, |count| count.in_domain_or_unlabelled(slot));
        Rank {
            soft_taints: fit.soft_taints,
            negated_preference: -(fit.preference + self.preferred.iter().map(weighted).sum::<i64>()),
            soft_spread: self.spread.score(slot),
            siblings: [siblings(0), siblings(1)],
        }
    }

    /// Returns a lower bound on the rank of any node, given the best fit among the feasible nodes.
    pub(crate) fn lower_bound(&self, best: NodeFit) -> Rank {
        let weighted = |(weight, count): &(i64, DomainCounts)| {
            let domains = count.pods.iter().enumerate().filter(|(_, pods)| **pods != EXCLUDED_DOMAIN);
            // Domain 0 holds the nodes without the label, where no term matches.
            domains
                .map(|(domain, pods)| if domain == 0 { 0 } else { weight * i64::from(*pods) })
                .max()
                .unwrap_or_default()
        };
        Rank {
            soft_taints: best.soft_taints,
            negated_preference: -(best.preference + self.preferred.iter().map(weighted).sum::<i64>()),
            soft_spread: self.spread.min_score(),
            siblings: [0, 1].map(|index| self.siblings.get(index).map_or(0, DomainCounts::min_count)),
        }
    }
}
