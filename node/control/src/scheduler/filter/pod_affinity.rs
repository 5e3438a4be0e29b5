//! Inter-pod affinity, anti-affinity and topology spread.
//!
//! Follows Kubernetes' `plugins/interpodaffinity` and `plugins/podtopologyspread`, except that
//! preference weights are summed without normalisation. The counts are recomputed for every pod
//! from the current scheduler cache.

use std::sync::Arc;

use quorate_objects::snapshot::Snapshot;

use super::{
    FitError,
    node_constraints::{EXCLUDED_DOMAIN, NodeFit},
    topology::{EACH_NODE, Topology, ZONE},
};
use crate::scheduler::{
    cache::{SchedulerCache, interner::Interner},
    equivalence_class::{EquivalenceClass, NodeCounts, SpreadConstraint, Term},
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
    spread: Vec<Skew>,
    preferred: Vec<(i64, DomainCounts)>,
    soft_spread: Vec<DomainCounts>,
    siblings: Vec<DomainCounts>,
}

/// The number of pods in each domain of a topology.
#[derive(Debug)]
struct DomainCounts {
    topology: Arc<Topology>,
    pods: Vec<u32>,
}

/// The counts of a required spread constraint, and the highest count at which a domain accepts
/// another pod.
#[derive(Debug)]
struct Skew {
    label: String,
    count: DomainCounts,
    max_count: Option<u32>,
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
        self.spread(pod, &rules.spread, &relations, &mut state);
        if !pod.uses_bin_packing() && !relations.siblings.is_empty() {
            let active = |counts: &NodeCounts| counts.active;
            state.siblings = [ZONE, EACH_NODE].map(|label| self.count(pod, label, &relations.siblings, active)).into();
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

    /// Counts the pods of the given classes in each domain that has a feasible node for `pod`.
    fn count(
        &mut self,
        pod: &PodInfo,
        label: &str,
        classes: &[usize],
        counted_pods: fn(&NodeCounts) -> u32,
    ) -> DomainCounts {
        let topology = self.topology(label);
        let open = |_, fit: NodeFit| fit.feasible;
        let mut pods = self.constraints[pod.constraints].domains(label, &topology, open).counts.clone();
        for (slot, counts) in classes.iter().flat_map(|class| &self.classes[*class].per_node) {
            let count = &mut pods[topology.domain(*slot)];
            if *count != EXCLUDED_DOMAIN {
                *count += counted_pods(counts);
            }
        }
        DomainCounts { topology, pods }
    }

    /// Computes the counts for topology spread constraints. A required constraint counts only nodes
    /// that pass its inclusion policies and have the labels of all required constraints.
    fn spread(
        &mut self,
        pod: &PodInfo,
        spreads: &[SpreadConstraint],
        relations: &ClassRelations,
        state: &mut AffinityState,
    ) {
        let labels: Vec<&str> =
            spreads.iter().filter(|spread| spread.required).map(|spread| spread.counted.topology.as_str()).collect();
        let required: Vec<Arc<Topology>> = labels.iter().map(|label| self.topology(label)).collect();
        for (spread, (counted, itself)) in spreads.iter().zip(&relations.spread) {
            let label = &spread.counted.topology;
            if !spread.required {
                state.soft_spread.push(self.count(pod, label, counted, |counts| counts.active));
                continue;
            }
            let topology = self.topology(label);
            let cache_key = format!("{label} {} {} {labels:?}", spread.honours_affinity, spread.honours_taints);
            let matching = self.constraints[pod.constraints].domains(&cache_key, &topology, |slot, fit| {
                (fit.allowed || !spread.honours_affinity)
                    && (fit.tolerated || !spread.honours_taints)
                    && required.iter().all(|topology| topology.domain(slot) != 0)
            });
            let mut pods = matching.counts.clone();
            let on = counted.iter().flat_map(|class| &self.classes[*class].per_node);
            for (slot, counts) in on.filter(|(slot, _)| matching.nodes.get(**slot) == Some(&true)) {
                pods[topology.domain(*slot)] += counts.active;
            }
            state.spread.push(Skew {
                label: label.clone(),
                max_count: spread.max_per_domain(&pods).checked_sub(u32::from(*itself)),
                count: DomainCounts { topology, pods },
            });
        }
    }
}

impl SpreadConstraint {
    /// Returns the maximum number of pods in a domain, including the incoming pod.
    fn max_per_domain(&self, pods: &[u32]) -> u32 {
        let domains = pods.iter().filter(|count| **count != EXCLUDED_DOMAIN);
        let least = if domains.clone().count() < self.min_domains { Some(0) } else { domains.min().copied() };
        least.unwrap_or(EXCLUDED_DOMAIN).saturating_add(self.max_skew)
    }
}

impl DomainCounts {
    /// Returns the count in a node's domain, or `None` if the node lacks the label or the domain is
    /// excluded.
    fn in_domain(&self, slot: usize) -> Option<u32> {
        let domain = self.topology.domain(slot);
        (domain != 0).then(|| self.pods[domain]).filter(|count| *count != EXCLUDED_DOMAIN)
    }

    /// Returns the count in a node's domain, treating all nodes without the label as one domain.
    fn in_domain_or_unlabelled(&self, slot: usize) -> u32 {
        self.pods[self.topology.domain(slot)]
    }

    /// Returns the lowest count of any domain.
    fn min_count(&self) -> u32 {
        self.pods.iter().copied().min().unwrap_or_default()
    }
}

impl AffinityState {
    /// Returns the inter-pod rule that excludes the pod from a node, if any.
    pub(crate) fn fit_error(&self, slot: usize) -> Option<FitError> {
        for skew in &self.spread {
            if skew.count.topology.domain(slot) == 0 {
                return Some(FitError::MissingTopologyLabel(skew.label.clone()));
            }
            if skew.max_count.is_none_or(|most| skew.count.in_domain(slot).unwrap_or_default() > most) {
                return Some(FitError::MaxSkew(skew.label.clone()));
            }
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
        let uneven = |count: &DomainCounts| u64::from(count.in_domain(slot).unwrap_or(EXCLUDED_DOMAIN));
        let siblings = |index: usize| self.siblings.get(index).map_or(0, |count| count.in_domain_or_unlabelled(slot));
        Rank {
            soft_taints: fit.soft_taints,
            negated_preference: -(fit.preference + self.preferred.iter().map(weighted).sum::<i64>()),
            soft_spread: self.soft_spread.iter().map(uneven).sum(),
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
            soft_spread: self.soft_spread.iter().map(|count| u64::from(count.min_count())).sum(),
            siblings: [0, 1].map(|index| self.siblings.get(index).map_or(0, DomainCounts::min_count)),
        }
    }
}
