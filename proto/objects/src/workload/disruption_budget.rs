//! How many pods may go at once because somebody wants them to: what a disruption budget asks for, and how its pods stand.
//!
//! The leader writes it into the budget's status; whoever evicts a pod takes it from its budgets. As in Kubernetes' disruption controller,
//! but for pods whose owner has no number of replicas: those are counted as they are, and can be budgeted too.
//!
//! Invariant: who evicts a healthy pod writes every budget it counts for, so that of two who want the last one that may go, one decides
//! anew. Only a pod that is ready and was not asked to end is healthy.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use k8s_openapi::apimachinery::pkg::{apis::meta::v1::LabelSelector, util::intstr::IntOrString};
use quorate_proto::{
    clock::{Timestamp, rfc3339},
    kv::txn::Txn,
};
use serde::Deserialize as _;
use serde_json::json;
use thiserror::Error;

use crate::{
    kinds::{DISRUPTIONBUDGETS, Kind, PODS},
    meta::{
        int_or_percent::{self, Rounding},
        selector::Selector,
    },
    object::Object,
    pod::{is_finished, is_ready},
    snapshot::{Snapshot, Stored},
};

/// The taint of a node that was asked to leave: its pods are evicted as budgets allow.
pub const LEAVING: &str = "quorate.dev/leaving";

/// The condition of a pod that somebody ends although it did nothing for that: jobs may be told not to count it.
pub const TARGET: &str = "DisruptionTarget";

/// How far the owners of a pod are followed: a deployment's set is one step.
const DEPTH: usize = 4;

/// The pods that there are, for one budget after the other: those of a namespace are looked through once for all budgets that ask for the same
/// label.
#[derive(Debug)]
pub struct Pods<'a> {
    objects: &'a Snapshot,
    /// By namespace and label, then by its value.
    labelled: BTreeMap<(String, String), BTreeMap<&'a str, Vec<&'a Object>>>,
}

impl<'a> Pods<'a> {
    /// Those of all namespaces.
    #[must_use]
    pub const fn of(objects: &'a Snapshot) -> Self {
        Self { objects, labelled: BTreeMap::new() }
    }

    /// Those that a budget counts.
    fn counted(&mut self, budget: &Object) -> Result<Vec<&'a Object>, String> {
        let Some(selector) = selector(budget)? else { return Ok(Vec::new()) };
        let namespace = budget.namespace().unwrap_or_default();
        let there = self.objects.list_in(&PODS, namespace).map(|pod| &pod.object);
        let mut pods: Vec<&Object> = match selector.asks_for() {
            Some((label, values)) => {
                let labelled = self.labelled.entry((namespace.to_owned(), label.to_owned())).or_insert_with(|| {
                    let mut labelled: BTreeMap<_, Vec<_>> = BTreeMap::new();
                    there.for_each(|pod| labelled.entry(pod.label(label).unwrap_or_default()).or_default().push(pod));
                    labelled
                });
                let values: BTreeSet<&str> = values.iter().map(String::as_str).collect();
                values.into_iter().filter_map(|value| labelled.get(value)).flatten().copied().collect()
            }
            None => there.collect(),
        };
        pods.retain(|pod| !is_finished(pod) && selector.selects(pod));
        Ok(pods)
    }
}

/// How the pods of a budget stand.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Standing {
    /// How many there are to be.
    pub expected: i64,
    /// How many of them must be healthy.
    pub desired: i64,
    /// How many are.
    pub healthy: i64,
}

impl Standing {
    /// Counts the pods of a budget.
    ///
    /// # Errors
    /// In words, if its spec cannot be read.
    pub fn of(budget: &Object, pods: &mut Pods<'_>) -> Result<Self, String> {
        let objects = pods.objects;
        let pods = pods.counted(budget)?;
        let there = i64::try_from(pods.len()).unwrap_or(i64::MAX);
        let healthy = pods.iter().filter(|pod| is_healthy(pod)).count();
        let healthy = i64::try_from(healthy).unwrap_or(i64::MAX);
        let share = |field: &str| {
            let share = budget.at(&["spec", field]).map(IntOrString::deserialize).transpose();
            share.map_err(|error| format!("its {field} cannot be read: {error}"))
        };
        let (expected, desired) = match (share("minAvailable")?, share("maxUnavailable")?) {
            (Some(IntOrString::Int(least)), _) => (there, least.into()),
            (Some(least), _) => {
                let wanted = wanted(&pods, objects);
                (wanted, int_or_percent::of(&least, "minAvailable", wanted, Rounding::Up)?)
            }
            (None, Some(most)) => {
                let wanted = wanted(&pods, objects);
                (wanted, wanted - int_or_percent::of(&most, "maxUnavailable", wanted, Rounding::Up)?)
            }
            (None, None) => (there, 0),
        };
        Ok(Self { expected, desired: desired.max(0), healthy })
    }

    /// How many healthy pods may go now.
    #[must_use]
    pub const fn allowed(&self) -> i64 {
        if self.expected > 0 && self.healthy > self.desired { self.healthy - self.desired } else { 0 }
    }

    /// What a budget's status says, if that is about the budget as it is now.
    fn told(budget: &Object) -> Option<Self> {
        let number = |field: &str| budget.at(&["status", field])?.as_i64();
        number("observedGeneration").filter(|observed| *observed == budget.generation())?;
        Some(Self {
            expected: number("expectedPods")?,
            desired: number("desiredHealthy")?,
            healthy: number("currentHealthy")?,
        })
    }

    /// How they stand once a pod has gone, and whether the budget lets it go. One that is not healthy takes nothing, and goes if the budget
    /// is kept without it, or `always` if its `unhealthyPodEvictionPolicy` says so.
    fn without(self, is_healthy: bool, always: bool) -> (Self, bool) {
        let then = Self { healthy: self.healthy - i64::from(is_healthy), ..self };
        (then, then.healthy >= then.desired || !is_healthy && always)
    }

    /// Writes the numbers into a budget's status.
    pub fn write(&self, budget: &mut Object) {
        let generation = budget.generation();
        budget.merge(&json!({"status": {
            "observedGeneration": generation,
            "disruptionsAllowed": self.allowed(),
            "currentHealthy": self.healthy,
            "desiredHealthy": self.desired,
            "expectedPods": self.expected,
        }}));
    }
}

/// Why a pod is ended that did nothing for that.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// Somebody asked for its eviction, as `drain` does.
    Eviction,
    /// A more important one needs its room.
    Preemption,
    /// It does not tolerate a taint of its node.
    Taint,
    /// Its node is gone, or said to be.
    NodeGone,
}

impl Reason {
    /// Kubernetes' word for it, which jobs and tools look for.
    const fn word(self) -> &'static str {
        match self {
            Self::Eviction => "EvictionByEvictionAPI",
            Self::Preemption => "PreemptionByScheduler",
            Self::Taint => "DeletionByTaintManager",
            Self::NodeGone => "DeletionByPodGC",
        }
    }
}

/// Has a pod say why it is ended. What it says already stays: that came first.
pub fn mark(pod: &mut Object, reason: Reason, message: &str, wall: Timestamp) {
    if pod.condition(TARGET).is_some() {
        return;
    }
    let target = json!({
        "type": TARGET,
        "status": "True",
        "reason": reason.word(),
        "message": message,
        "lastTransitionTime": rfc3339(wall),
    });
    let conditions: Vec<_> = pod.items(&["status", "conditions"]).iter().cloned().chain([target]).collect();
    pod.set(&["status", "conditions"], conditions);
}

/// Why a pod may not be evicted now.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Forbidden {
    /// Too few others would be left.
    #[error("the disruption budget `{budget}` needs {desired} healthy pods and has {healthy} currently")]
    TooFew {
        /// The budget's name.
        budget: String,
        /// How many pods must be healthy.
        desired: i64,
        /// How many are.
        healthy: i64,
    },
    /// It is not known whether it may.
    #[error("its disruption budgets cannot be read: {0}")]
    Unreadable(String),
}

/// Adds to a transaction that ends a pod what the budgets it counts for make of that.
///
/// Pods that have ended, never began or end already go in any case.
///
/// # Errors
/// If a budget forbids it.
pub fn take(mut txn: Txn, pod: &Object, objects: &Snapshot) -> Result<Txn, Forbidden> {
    if goes_anyway(pod) {
        return Ok(txn);
    }
    let is_healthy = is_healthy(pod);
    let mut pods = Pods::of(objects);
    for budget in budgets_of(pod, objects).map_err(Forbidden::Unreadable)? {
        let now = Standing::of(&budget.object, &mut pods).map_err(Forbidden::Unreadable)?;
        let (then, allowed) = now.without(is_healthy, always(&budget.object));
        if !allowed {
            let Standing { desired, healthy, .. } = now;
            return Err(Forbidden::TooFew { budget: budget.object.name().to_owned(), desired, healthy });
        }
        txn = if is_healthy {
            let mut taken = budget.object.clone();
            then.write(&mut taken);
            // Written even if it stays as it is: the compare on it is the lock.
            txn.update(budget.key.clone(), budget.modified, taken.to_document())
        } else {
            txn.expect(budget.key.clone(), Some(budget.modified))
        };
    }
    Ok(txn)
}

/// All budgets, for whoever has to end pods whatever they say, and chooses which. As in Kubernetes, what their status says counts: it is a
/// moment old at most. Cheap to clone, to try out who might go.
#[derive(Debug, Clone, Default)]
pub struct Budgets {
    /// By namespace.
    all: Arc<BTreeMap<String, Vec<Budget>>>,
    /// How the pods stand of those from which some have gone, by number.
    since: BTreeMap<usize, Standing>,
}

#[derive(Debug)]
struct Budget {
    number: usize,
    selector: Option<Selector>,
    always: bool,
    standing: Standing,
}

impl Budgets {
    /// Reads them. Those that cannot be read keep nobody.
    #[must_use]
    pub fn of(objects: &Snapshot) -> Self {
        let mut all: BTreeMap<String, Vec<Budget>> = BTreeMap::new();
        let mut pods = Pods::of(objects);
        for (number, stored) in objects.list(&DISRUPTIONBUDGETS).enumerate() {
            let budget = &stored.object;
            let standing = Standing::told(budget).map_or_else(|| Standing::of(budget, &mut pods), Ok);
            if let (Ok(selector), Ok(standing)) = (selector(budget), standing) {
                let budgets = all.entry(budget.namespace().unwrap_or_default().to_owned()).or_default();
                budgets.push(Budget { number, selector, always: always(budget), standing });
            }
        }
        Self { all: Arc::new(all), since: BTreeMap::new() }
    }

    /// Counts a pod as gone; whether a budget is violated by that.
    pub fn end(&mut self, pod: &Object) -> bool {
        let Some(budgets) = self.all.get(pod.namespace().unwrap_or_default()).filter(|_| !goes_anyway(pod)) else {
            return false;
        };
        let mut violated = false;
        for budget in budgets.iter().filter(|budget| selects(budget.selector.as_ref(), pod)) {
            let standing = self.since.entry(budget.number).or_insert(budget.standing);
            let (then, allowed) = standing.without(is_healthy(pod), budget.always);
            *standing = then;
            violated |= !allowed;
        }
        violated
    }
}

/// The budgets that a pod counts for.
fn budgets_of<'a>(pod: &Object, objects: &'a Snapshot) -> Result<Vec<&'a Stored>, String> {
    let mut budgets = Vec::new();
    for budget in objects.list_in(&DISRUPTIONBUDGETS, pod.namespace().unwrap_or_default()) {
        if selects(selector(&budget.object)?.as_ref(), pod) {
            budgets.push(&**budget);
        }
    }
    Ok(budgets)
}

/// Whether a budget lets pods go that are not healthy, however few are.
fn always(budget: &Object) -> bool {
    budget.text(&["spec", "unhealthyPodEvictionPolicy"]) == Some("AlwaysAllow")
}

/// Whether no budget keeps a pod: it has ended, never began, or ends already.
fn goes_anyway(pod: &Object) -> bool {
    pod.is_terminating() || !has_begun(pod)
}

fn is_healthy(pod: &Object) -> bool {
    is_ready(pod) && !pod.is_terminating()
}

fn has_begun(pod: &Object) -> bool {
    !matches!(pod.text(&["status", "phase"]), None | Some("Pending" | "Succeeded" | "Failed"))
}

/// As in `policy/v1`: an empty selector selects all pods of the namespace, a missing one none.
fn selector(budget: &Object) -> Result<Option<Selector>, String> {
    let Some(selector) = budget.at(&["spec", "selector"]).filter(|selector| !selector.is_null()) else {
        return Ok(None);
    };
    let selector = LabelSelector::deserialize(selector)
        .map_err(|error| format!("the selector of `{}` cannot be read: {error}", budget.name()))?;
    let selector = Selector::of_label_selector(&selector);
    selector.map(Some).map_err(|error| format!("the selector of `{}` is refused: {error}", budget.name()))
}

fn selects(selector: Option<&Selector>, pod: &Object) -> bool {
    selector.is_some_and(|selector| selector.selects(pod))
}

/// How many pods their owners want, each owner counted once; pods that nobody wants a number of count as they are.
fn wanted(pods: &[&Object], objects: &Snapshot) -> i64 {
    let (mut owners, mut others) = (BTreeMap::new(), 0);
    for pod in pods {
        match owner(pod, objects) {
            Some((uid, replicas)) => _ = owners.insert(uid, replicas),
            None => others += 1,
        }
    }
    owners.into_values().sum::<i64>() + others
}

/// The topmost owner that says how many pods there are to be, and how many.
fn owner<'a>(pod: &Object, objects: &'a Snapshot) -> Option<(&'a str, i64)> {
    let (mut found, mut owned) = (None, pod);
    for _ in 0..DEPTH {
        let Some(reference) = owned.controller() else { break };
        let kind = Kind::of(&reference.api_version, &reference.kind);
        let owner = kind.and_then(|kind| objects.find(kind, pod.namespace(), &reference.name));
        let Some(owner) = owner.map(|owner| &owner.object).filter(|owner| owner.uid() == reference.uid) else { break };
        let wants = [&["spec", "replicas"], &["status", "desiredNumberScheduled"]];
        if let Some(replicas) = wants.into_iter().find_map(|path| owner.at(path)?.as_i64()) {
            found = Some((owner.uid(), replicas));
        }
        owned = owner;
    }
    found
}

#[cfg(test)]
mod tests {
    use quorate_proto::kv::txn::Txn;
    use serde_json::Value;

    use super::*;

    fn put(objects: &mut Snapshot, value: Value) {
        let object = Object::from_value(value).unwrap();
        let kind = Kind::of(object.api_version(), object.kind()).unwrap();
        let key = kind.key(object.namespace(), object.name()).unwrap();
        objects.commit(&Txn::new().put(key, object.to_document())).unwrap();
    }

    fn pod(name: &str, owner: &Value, ready: bool) -> Value {
        json!({"apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": name, "namespace": "shop", "labels": {"app": "web"}, "ownerReferences": owner},
            "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": if ready { "True" } else { "False" }}]}})
    }

    fn owned(kind: &str, name: &str) -> Value {
        json!([{"apiVersion": "apps/v1", "kind": kind, "name": name, "uid": name, "controller": true}])
    }

    /// A deployment that wants ten pods and has four, of which three are ready.
    fn shop() -> Snapshot {
        let mut objects = Snapshot::default();
        let metadata = |name: &str, owner: Value| json!({"name": name, "uid": name, "namespace": "shop", "ownerReferences": owner});
        put(
            &mut objects,
            json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata("web", json!([])), "spec": {"replicas": 10}}),
        );
        put(
            &mut objects,
            json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": metadata("web-1", owned("Deployment", "web")), "spec": {"replicas": 4}}),
        );
        for (name, ready) in [("a", true), ("b", true), ("c", true), ("d", false)] {
            put(&mut objects, pod(name, &owned("ReplicaSet", "web-1"), ready));
        }
        objects
    }

    fn standing(objects: &Snapshot, spec: &Value) -> (i64, i64, i64, i64) {
        let mut budget = json!({"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": "web", "namespace": "shop"}, "spec": spec});
        if budget["spec"].get("selector").is_none() {
            budget["spec"]["selector"] = json!({"matchLabels": {"app": "web"}});
        }
        let standing = Standing::of(&Object::from_value(budget).unwrap(), &mut Pods::of(objects)).unwrap();
        (standing.expected, standing.desired, standing.healthy, standing.allowed())
    }

    #[test]
    fn a_budget_counts_as_in_kubernetes() {
        let shop = shop();
        assert_eq!(standing(&shop, &json!({"minAvailable": 2})), (4, 2, 3, 1), "of the pods there are");
        assert_eq!(standing(&shop, &json!({"minAvailable": "25%"})), (10, 3, 3, 0), "of the pods the deployment wants");
        assert_eq!(standing(&shop, &json!({"maxUnavailable": 8})), (10, 2, 3, 1));
        assert_eq!(standing(&shop, &json!({"maxUnavailable": "81%"})), (10, 1, 3, 2), "rounded up");
        assert_eq!(standing(&shop, &json!({"minAvailable": 1, "selector": {}})), (4, 1, 3, 2), "all pods");
        assert_eq!(standing(&shop, &json!({"minAvailable": 0, "selector": null})), (0, 0, 0, 0), "no pod");
    }

    #[test]
    fn however_many_budgets_there_are_the_pods_are_looked_through_once() {
        let shop = shop();
        let mut pods = Pods::of(&shop);
        let standings = ["web", "db", "web", "api"].map(|app| {
            let budget = json!({"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": app, "namespace": "shop"},
                "spec": {"minAvailable": 1, "selector": {"matchLabels": {"app": app}}}});
            Standing::of(&Object::from_value(budget).unwrap(), &mut pods).unwrap().expected
        });
        assert_eq!((standings, pods.labelled.len()), ([4, 0, 4, 0], 1));
    }

    #[test]
    fn who_goes_beyond_a_budget_violates_it() {
        let mut shop = shop();
        put(
            &mut shop,
            json!({"apiVersion": "policy/v1", "kind": "PodDisruptionBudget",
            "metadata": {"name": "web", "namespace": "shop"}, "spec": {"minAvailable": 2, "selector": {"matchLabels": {"app": "web"}}}}),
        );
        let mut budgets = Budgets::of(&shop);
        let mut end = |name: &str| budgets.end(&shop.find(&PODS, Some("shop"), name).unwrap().object);
        assert_eq!(["d", "a", "b", "d"].map(&mut end), [false, false, true, true], "only d is not healthy");
    }

    #[test]
    fn a_pod_that_ends_or_is_nobodys_counts_too() {
        let mut shop = shop();
        let mut ending = pod("a", &owned("ReplicaSet", "web-1"), true);
        ending["metadata"]["deletionTimestamp"] = "2027-01-15T08:00:00Z".into();
        put(&mut shop, ending);
        put(&mut shop, pod("alone", &json!([]), true));
        assert_eq!(standing(&shop, &json!({"maxUnavailable": 9})), (11, 2, 3, 1));
    }
}
