//! Which nodes are open to a pod by what nodes are: their labels, taints, and whether they are ready. Pods that ask the same share one
//! ground, and a node is looked at again only when it changed.
//!
//! Invariant: every node that is not open is counted with its reason.

use std::{collections::BTreeMap, sync::Arc};

use quorate_objects::{
    k8s::api::core::v1::{Taint, Toleration},
    object::Object,
    pod::resources::is_best_effort,
};

use super::{Misfit, Misfits, topology::Topology};
use crate::{
    object::{
        node_affinity::{Affinity, pinned_to},
        taint::{
            DISK_PRESSURE, MEMORY_PRESSURE, NO_EXECUTE, NO_SCHEDULE, NOT_READY, PREFER_NO_SCHEDULE, UNREACHABLE,
            UNSCHEDULABLE, tolerates, tolerations,
        },
    },
    scheduler::{
        cache::interner::Shared,
        node_info::{Machine, Node},
    },
};

/// What pods ask of nodes, and what came of it.
#[derive(Debug, Default)]
pub(crate) struct Ground {
    affinity: Affinity,
    tolerations: Vec<Toleration>,
    /// The one node that is meant, if the pod is pinned.
    pub(crate) pinned: Option<String>,
    /// Why it cannot be read.
    pub(crate) problem: Option<String>,
    /// By the places of nodes; `None` for those that changed since.
    standings: Vec<Option<Standing>>,
    /// All that follows from the standings; `None` if a node changed since.
    survey: Option<Survey>,
}

/// What a node is to a pod, whoever is there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Standing {
    /// Whether nothing speaks against it.
    pub(crate) open: bool,
    /// Whether the pod's selector and affinity allow it.
    pub(crate) allowed: bool,
    /// Whether the pod tolerates its taints. A cordon counts as one, as in Kubernetes.
    pub(crate) tolerated: bool,
    /// How many taints would rather keep the pod away.
    pub(crate) unwelcome: u32,
    /// By preferred node affinity.
    pub(crate) preference: i64,
}

/// What all nodes together are to a pod.
#[derive(Debug, Default)]
struct Survey {
    closed: Misfits,
    /// No open node is better than this.
    best: Standing,
    /// By what was asked for.
    domains: BTreeMap<String, Arc<Domains>>,
}

/// The nodes that are meant by a question about a topology, and so the domains.
#[derive(Debug)]
pub(crate) struct Domains {
    /// By the places of nodes.
    pub(crate) nodes: Vec<bool>,
    /// A count for every domain to begin with: nothing, or [`OUT`].
    pub(crate) counts: Vec<u32>,
}

/// Where a pod says what it asks of nodes. Whether it is best effort matters besides.
pub(crate) const DISTINCTIONS: [&[&str]; 3] =
    [&["spec", "nodeSelector"], &["spec", "affinity", "nodeAffinity"], &["spec", "tolerations"]];

/// The count of a domain that is out of question.
pub(crate) const OUT: u32 = u32::MAX;

impl Ground {
    /// Reads a pod.
    pub(crate) fn of(pod: &Object) -> Self {
        let (affinity, problem) = match Affinity::of(pod) {
            Ok(affinity) => (affinity, None),
            Err(problem) => (Affinity::default(), Some(problem)),
        };
        let mut tolerations = tolerations(pod);
        // As in Kubernetes: whoever says how much it needs is taken at its word.
        if !is_best_effort(pod) {
            tolerations.push(Toleration {
                key: Some(MEMORY_PRESSURE.to_owned()),
                operator: Some("Exists".to_owned()),
                effect: Some(NO_SCHEDULE.to_owned()),
                ..Toleration::default()
            });
        }
        let pinned = pinned_to(pod).map(str::to_owned);
        Self { affinity, tolerations, pinned, problem, ..Self::default() }
    }

    /// A node changed, or its place has another one.
    pub(crate) fn forget(&mut self, place: usize) {
        if let Some(standing) = self.standings.get_mut(place) {
            *standing = None;
        }
        self.survey = None;
    }

    /// Looks at all nodes that changed since the last time.
    pub(crate) fn look(&mut self, nodes: &Shared<Node>) {
        if self.survey.is_some() {
            return;
        }
        self.standings.resize(nodes.places(), None);
        let mut survey = Survey::default();
        for (place, node) in nodes.iter() {
            let Some(machine) = &node.machine else { continue };
            let standing = match self.standings[place] {
                Some(standing) if standing.open => standing,
                _ => {
                    let (standing, misfit) = self.judge(machine);
                    if let Some(misfit) = misfit {
                        survey.closed.add(misfit, 1);
                    }
                    self.standings[place] = Some(standing);
                    standing
                }
            };
            if standing.open {
                let best = if survey.best.open { survey.best } else { standing };
                survey.best.open = true;
                survey.best.unwelcome = best.unwelcome.min(standing.unwelcome);
                survey.best.preference = best.preference.max(standing.preference);
            }
        }
        self.survey = Some(survey);
    }

    /// What a node is to the pod, after [`Ground::look`].
    pub(crate) fn standing(&self, place: usize) -> Standing {
        self.standings.get(place).copied().flatten().unwrap_or_default()
    }

    /// What no open node is better than, after [`Ground::look`].
    pub(crate) fn best(&self) -> Standing {
        self.survey.as_ref().map(|survey| survey.best).unwrap_or_default()
    }

    /// Why the nodes that are not open are not, after [`Ground::look`].
    pub(crate) fn closed(&self) -> Misfits {
        self.survey.as_ref().map(|survey| survey.closed.clone()).unwrap_or_default()
    }

    /// The domains with a node that is `meant`, after [`Ground::look`]. The same `question` must always mean the same nodes.
    pub(crate) fn domains(
        &mut self,
        question: &str,
        topology: &Topology,
        meant: impl Fn(usize, Standing) -> bool,
    ) -> Arc<Domains> {
        let survey = self.survey.get_or_insert_default();
        if let Some(domains) = survey.domains.get(question) {
            return Arc::clone(domains);
        }
        let mut domains = Domains { nodes: vec![false; self.standings.len()], counts: vec![OUT; topology.domains()] };
        for (place, standing) in self.standings.iter().enumerate() {
            if standing.is_some_and(|standing| meant(place, standing)) {
                domains.nodes[place] = true;
                domains.counts[topology.of(place)] = 0;
            }
        }
        let domains = Arc::new(domains);
        survey.domains.insert(question.to_owned(), Arc::clone(&domains));
        domains
    }

    /// Judges one node, and says what speaks against it.
    pub(crate) fn judge(&self, machine: &Machine) -> (Standing, Option<Misfit>) {
        let node = &machine.stored.object;
        let tolerated = |taint: &Taint| self.tolerations.iter().any(|toleration| tolerates(toleration, taint));
        let cordoned = machine.cordoned && {
            let cordon = Taint { key: UNSCHEDULABLE.to_owned(), effect: NO_SCHEDULE.to_owned(), ..Taint::default() };
            !tolerated(&cordon)
        };
        let taint = machine.taints.iter().find(|taint| {
            let forbids = taint.effect == NO_SCHEDULE || taint.effect == NO_EXECUTE;
            forbids && taint.key != UNSCHEDULABLE && !tolerated(taint)
        });
        let misfit = if !self.affinity.allows(node) {
            Some(Misfit::NotInAffinity)
        } else if !self.affinity.selects(node) {
            Some(Misfit::NotSelected)
        } else if !machine.ready {
            Some(Misfit::NotReady)
        } else if cordoned {
            Some(Misfit::Cordoned)
        } else {
            taint.map(|taint| match taint.value.as_deref().filter(|value| !value.is_empty()) {
                // The node has just become ready, its taint is about to go.
                _ if [NOT_READY, UNREACHABLE].contains(&taint.key.as_str()) => Misfit::NotReady,
                _ if taint.key == DISK_PRESSURE => Misfit::DiskPressure,
                _ if taint.key == MEMORY_PRESSURE => Misfit::MemoryPressure,
                Some(value) => Misfit::Tainted(format!("{}={value}", taint.key)),
                None => Misfit::Tainted(taint.key.clone()),
            })
        };
        let unwelcome = machine.taints.iter().filter(|taint| taint.effect == PREFER_NO_SCHEDULE && !tolerated(taint));
        let standing = Standing {
            open: misfit.is_none(),
            allowed: !matches!(misfit, Some(Misfit::NotInAffinity | Misfit::NotSelected)),
            tolerated: taint.is_none() && !cordoned,
            unwelcome: u32::try_from(unwelcome.count()).unwrap_or(u32::MAX),
            preference: self.affinity.preference(node),
        };
        (standing, misfit)
    }
}
