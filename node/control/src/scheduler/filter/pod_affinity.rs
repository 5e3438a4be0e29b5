//! What the pods that are there mean for one that waits: affinity, anti-affinity of either side, even spreading. As in Kubernetes
//! (`plugins/interpodaffinity`, `plugins/podtopologyspread`), but that preferences are added up as they are, not made comparable first.
//!
//! Invariant: it is counted anew for every pod, on whatever the index holds at that moment.

use std::sync::Arc;

use quorate_objects::snapshot::Snapshot;

use super::{
    Misfit,
    node_constraints::{OUT, Standing},
    topology::{EACH_NODE, Topology, ZONE},
};
use crate::scheduler::{
    cache::{Index, interner::Shared},
    equivalence_class::{Cohort, Here, Spread, Term},
    pod_info::Pod,
};

/// Which cohorts matter to a cohort, and how, by their places.
#[derive(Debug, Default)]
pub(crate) struct Ties {
    /// Those that all terms of its required affinity mean.
    near: Vec<usize>,
    /// Whether it is among them itself.
    near_itself: bool,
    /// By the terms of its required anti-affinity.
    apart: Vec<Tie>,
    /// Those whose required anti-affinity means it.
    unwelcoming: Vec<Tie>,
    /// By its preferences, and by those of others about it.
    liked: Vec<(i64, Tie)>,
    /// By its topology spread constraints: who is counted, and whether it is among them itself.
    spread: Vec<(Vec<usize>, bool)>,
    /// Those of the same controller.
    siblings: Vec<usize>,
}

/// Cohorts that matter where they are near by this label.
#[derive(Debug)]
struct Tie {
    label: String,
    cohorts: Vec<usize>,
}

/// What every node's company means for one pod.
#[derive(Debug, Default)]
pub(crate) struct Company {
    near: Vec<Count>,
    /// Nobody it wants near is anywhere, but others like itself would do: it may be the first.
    is_first: bool,
    apart: Vec<Count>,
    unwelcoming: Vec<Count>,
    spread: Vec<Skew>,
    liked: Vec<(i64, Count)>,
    uneven: Vec<Count>,
    siblings: Vec<Count>,
}

/// How many pods there are in each domain of a topology.
#[derive(Debug)]
struct Count {
    topology: Arc<Topology>,
    pods: Vec<u32>,
}

/// How many pods a domain may have already for one more.
#[derive(Debug)]
struct Skew {
    label: String,
    count: Count,
    most: Option<u32>,
}

/// How little a node suits a pod: the smallest wins, and what stands first counts most.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    /// Taints that would rather keep it away.
    unwelcome: u32,
    /// What speaks for the node by weight, negated.
    disliked: i64,
    /// By constraints that may be broken.
    uneven: u64,
    /// Pods of the same controller in the same zone, and on the same node.
    siblings: [u32; 2],
}

impl Ties {
    fn find(place: usize, cohorts: &Shared<Cohort>, objects: &Snapshot) -> Self {
        let own = &cohorts[place];
        let meant = |terms: &[&Term]| -> Vec<usize> {
            let meant = |cohort: &Cohort| terms.iter().all(|term| term.selects(cohort, objects));
            cohorts.iter().filter(|(_, cohort)| meant(cohort)).map(|(place, _)| place).collect()
        };
        let tie = |term: &Term| Tie { label: term.topology.clone(), cohorts: meant(&[term]) };
        let wishes = &own.wishes;
        let near = if wishes.near.is_empty() { Vec::new() } else { meant(&wishes.near.iter().collect::<Vec<_>>()) };
        let mut ties = Self {
            near_itself: near.contains(&place),
            near,
            apart: wishes.apart.iter().map(tie).collect(),
            unwelcoming: Vec::new(),
            liked: wishes.liked.iter().map(|(weight, term)| (*weight, tie(term))).collect(),
            spread: wishes
                .spread
                .iter()
                .map(|spread| meant(&[&spread.counted]))
                .map(|meant| (meant.clone(), meant.contains(&place)))
                .collect(),
            siblings: Vec::new(),
        };
        for (other, cohort) in cohorts.iter() {
            let tie = |term: &Term| Tie { label: term.topology.clone(), cohorts: vec![other] };
            let means = |term: &&Term| term.selects(own, objects);
            ties.unwelcoming.extend(cohort.wishes.apart.iter().filter(means).map(tie));
            let liking = cohort.wishes.liked.iter().filter(|(_, term)| means(&term));
            ties.liked.extend(liking.map(|(weight, term)| (*weight, tie(term))));
            if own.controller.is_some() && own.controller == cohort.controller {
                ties.siblings.push(other);
            }
        }
        ties
    }
}

impl Index {
    /// What the company of each node means for a pod. Its ground must have been looked at.
    pub(crate) fn company(&mut self, pod: &Pod) -> Company {
        let ties = self.ties(pod.cohort);
        let there = |here: &Here| here.active + here.ending;
        // Who is yet to come keeps others away, but is no company yet.
        let all = |here: &Here| here.active + here.ending + here.coming;
        let by_label = |ties: &[Tie], index: &mut Self| -> Vec<Count> {
            ties.iter().map(|tie| index.count(pod, &tie.label, &tie.cohorts, all)).collect()
        };
        let wishes = Arc::clone(&self.cohorts[pod.cohort].wishes);
        let near = wishes.near.iter().map(|term| self.count(pod, &term.topology, &ties.near, there)).collect();
        let nobody = ties.near.iter().all(|cohort| self.cohorts[*cohort].on.is_empty());
        let mut company = Company {
            near,
            is_first: nobody && ties.near_itself,
            apart: by_label(&ties.apart, self),
            unwelcoming: by_label(&ties.unwelcoming, self),
            ..Company::default()
        };
        for (weight, tie) in &ties.liked {
            company.liked.push((*weight, self.count(pod, &tie.label, &tie.cohorts, there)));
        }
        self.spread(pod, &wishes.spread, &ties, &mut company);
        if !pod.packs() && !ties.siblings.is_empty() {
            let active = |here: &Here| here.active;
            company.siblings = [ZONE, EACH_NODE].map(|label| self.count(pod, label, &ties.siblings, active)).into();
        }
        company
    }

    /// Whether no company keeps a pod away from anywhere.
    pub(crate) fn is_welcome(&mut self, pod: &Pod) -> bool {
        let wishes = Arc::clone(&self.cohorts[pod.cohort].wishes);
        wishes.near.is_empty()
            && wishes.apart.is_empty()
            && wishes.spread.is_empty()
            && self.ties(pod.cohort).unwelcoming.is_empty()
    }

    fn ties(&mut self, cohort: usize) -> Arc<Ties> {
        if let Some((as_of, ties)) = &self.cohorts[cohort].ties
            && *as_of == self.cohorts_as_of
        {
            return Arc::clone(ties);
        }
        let ties = Arc::new(Ties::find(cohort, &self.cohorts, &self.objects));
        self.cohorts[cohort].ties = Some((self.cohorts_as_of, Arc::clone(&ties)));
        ties
    }

    /// Counts the pods of cohorts in the domains that have a node open to a pod.
    fn count(&mut self, pod: &Pod, label: &str, cohorts: &[usize], of: fn(&Here) -> u32) -> Count {
        let topology = self.topology(label);
        let open = |_, standing: Standing| standing.open;
        let mut pods = self.grounds[pod.ground].domains(label, &topology, open).counts.clone();
        for (place, here) in cohorts.iter().flat_map(|cohort| &self.cohorts[*cohort].on) {
            let count = &mut pods[topology.of(*place)];
            if *count != OUT {
                *count += of(here);
            }
        }
        Count { topology, pods }
    }

    /// Counts for topology spread constraints. Which nodes count for one is said by its policies, and all labels of required ones.
    fn spread(&mut self, pod: &Pod, spreads: &[Spread], ties: &Ties, company: &mut Company) {
        let labels: Vec<&str> =
            spreads.iter().filter(|spread| spread.required).map(|spread| spread.counted.topology.as_str()).collect();
        let required: Vec<Arc<Topology>> = labels.iter().map(|label| self.topology(label)).collect();
        for (spread, (counted, itself)) in spreads.iter().zip(&ties.spread) {
            let label = &spread.counted.topology;
            if !spread.required {
                company.uneven.push(self.count(pod, label, counted, |here| here.active));
                continue;
            }
            let topology = self.topology(label);
            let question = format!("{label} {} {} {labels:?}", spread.honours_affinity, spread.honours_taints);
            let meant = self.grounds[pod.ground].domains(&question, &topology, |place, standing| {
                (standing.allowed || !spread.honours_affinity)
                    && (standing.tolerated || !spread.honours_taints)
                    && required.iter().all(|topology| topology.of(place) != 0)
            });
            let mut pods = meant.counts.clone();
            let on = counted.iter().flat_map(|cohort| &self.cohorts[*cohort].on);
            for (place, here) in on.filter(|(place, _)| meant.nodes.get(**place) == Some(&true)) {
                pods[topology.of(*place)] += here.active;
            }
            company.spread.push(Skew {
                label: label.clone(),
                most: spread.most(&pods).checked_sub(u32::from(*itself)),
                count: Count { topology, pods },
            });
        }
    }
}

impl Spread {
    /// How many pods a domain may have, one that is to come included.
    fn most(&self, pods: &[u32]) -> u32 {
        let domains = pods.iter().filter(|count| **count != OUT);
        let least = if domains.clone().count() < self.min_domains { Some(0) } else { domains.min().copied() };
        least.unwrap_or(OUT).saturating_add(self.max_skew)
    }
}

impl Count {
    /// How many pods are near the node at a place; `None` if it has no such label.
    fn near(&self, place: usize) -> Option<u32> {
        let domain = self.topology.of(place);
        (domain != 0).then(|| self.pods[domain]).filter(|count| *count != OUT)
    }

    /// How many share their domain with the node at a place; those without the label are one.
    fn with(&self, place: usize) -> u32 {
        self.pods[self.topology.of(place)]
    }

    /// The fewest that any domain has.
    fn least(&self) -> u32 {
        self.pods.iter().copied().min().unwrap_or_default()
    }
}

impl Company {
    /// Why a node's company keeps the pod away.
    pub(crate) fn misfit(&self, place: usize) -> Option<Misfit> {
        for skew in &self.spread {
            if skew.count.topology.of(place) == 0 {
                return Some(Misfit::Unlabelled(skew.label.clone()));
            }
            if skew.most.is_none_or(|most| skew.count.near(place).unwrap_or_default() > most) {
                return Some(Misfit::Uneven(skew.label.clone()));
            }
        }
        let has = |count: &Count| count.near(place).is_some_and(|pods| pods > 0 || self.is_first);
        if !self.near.iter().all(has) {
            return Some(Misfit::NotNear);
        }
        let excludes = |count: &Count| count.near(place).is_some_and(|pods| pods > 0);
        if self.apart.iter().any(excludes) {
            return Some(Misfit::Near);
        }
        self.unwelcoming.iter().any(excludes).then_some(Misfit::Unwelcome)
    }

    /// How little a node suits the pod.
    pub(crate) fn rank(&self, place: usize, standing: Standing) -> Rank {
        let liked = |(weight, count): &(i64, Count)| weight * i64::from(count.near(place).unwrap_or_default());
        let uneven = |count: &Count| u64::from(count.near(place).unwrap_or(OUT));
        let siblings = |index: usize| self.siblings.get(index).map_or(0, |count| count.with(place));
        Rank {
            unwelcome: standing.unwelcome,
            disliked: -(standing.preference + self.liked.iter().map(liked).sum::<i64>()),
            uneven: self.uneven.iter().map(uneven).sum(),
            siblings: [siblings(0), siblings(1)],
        }
    }

    /// A rank that no node can be below, if no open one has a better standing than this.
    pub(crate) fn least(&self, best: Standing) -> Rank {
        let liked = |(weight, count): &(i64, Count)| {
            let domains = count.pods.iter().enumerate().filter(|(_, pods)| **pods != OUT);
            // Without the label, nobody is near.
            domains
                .map(|(domain, pods)| if domain == 0 { 0 } else { weight * i64::from(*pods) })
                .max()
                .unwrap_or_default()
        };
        Rank {
            unwelcome: best.unwelcome,
            disliked: -(best.preference + self.liked.iter().map(liked).sum::<i64>()),
            uneven: self.uneven.iter().map(|count| u64::from(count.least())).sum(),
            siblings: [0, 1].map(|index| self.siblings.get(index).map_or(0, Count::least)),
        }
    }
}
