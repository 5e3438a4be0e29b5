//! Resource quotas: how much all objects of a namespace may come to.
//!
//! Invariant: what is used is counted from what is there, never added up over time, so that it cannot drift.

use quorate_proto::kv::txn::Txn;
use serde_json::{Value, json};

use super::resource_list::{Amounts, containers, written};
use crate::{
    endpoints::has_node_ports,
    kinds::{KINDS, Kind, PERSISTENTVOLUMECLAIMS, PODS, SERVICES},
    object::Object,
    pod::{is_finished, is_lost, resources::is_best_effort},
    snapshot::{Snapshot, Stored},
};

/// Kinds that quotas also know by a name without `count/`.
const BY_NAME: [&str; 7] = [
    "configmaps",
    "persistentvolumeclaims",
    "resourcequotas",
    "secrets",
    "services",
    "services.loadbalancers",
    "services.nodeports",
];

/// A quota, with what is used of it.
#[derive(Debug)]
pub(super) struct Charged<'a> {
    stored: &'a Stored,
    hard: Amounts,
    used: Amounts,
    /// Whether something was added that has to be written.
    charged: bool,
}

impl<'a> Charged<'a> {
    pub(super) fn of(stored: &'a Stored, snapshot: &Snapshot) -> Self {
        let hard = Amounts::read(stored.object.at(&["spec", "hard"]));
        let mut used = Amounts(hard.0.keys().map(|name| (name.clone(), 0)).collect());
        let namespace = stored.object.namespace().unwrap_or_default();
        for kind in KINDS.iter().filter(|kind| kind.namespaced && concerns(&hard, kind)) {
            for other in snapshot.list_in(kind, namespace).filter(|other| in_scope(&stored.object, kind, &other.object))
            {
                used.add_all(&counted(&hard, kind, &other.object));
            }
        }
        Self { stored, hard, used, charged: false }
    }

    /// Writes what is used, if anything was added: also if that comes to the same as before, because the compare is the lock.
    pub(super) fn write(&self, txn: Txn) -> Txn {
        if !self.charged {
            return txn;
        }
        let changed = self.with_status();
        txn.update(self.stored.key.clone(), self.stored.modified, changed.to_document())
    }

    fn with_status(&self) -> Object {
        let mut changed = self.stored.object.clone();
        changed.set(&["status"], json!({"hard": self.hard.write(), "used": self.used.write()}));
        changed
    }
}

/// A quota with the status that it should have.
#[must_use]
pub fn status(stored: &Stored, snapshot: &Snapshot) -> Object {
    Charged::of(stored, snapshot).with_status()
}

/// Counts a new object, or what a change adds to one, against all quotas, or against none.
pub(super) fn charge(
    quotas: &mut [Charged<'_>],
    kind: &Kind,
    before: Option<&Object>,
    after: &Object,
) -> Result<(), String> {
    let mut charges = Vec::new();
    for quota in quotas.iter() {
        let (name, scoped) = (quota.stored.object.name(), |object| in_scope(&quota.stored.object, kind, object));
        if !scoped(after) {
            charges.push(Amounts::default());
            continue;
        }
        if let Some(missing) = unnamed(&quota.hard, kind, after) {
            return Err(format!("quota {name} counts {missing}, and not every container names how much it needs"));
        }
        let mut more = counted(&quota.hard, kind, after);
        if let Some(before) = before.filter(|before| scoped(*before)) {
            for (resource, amount) in counted(&quota.hard, kind, before).0 {
                more.add(&resource, -amount);
            }
        }
        more.0.retain(|_, amount| *amount > 0);
        for (resource, amount) in &more.0 {
            let used = quota.used.get(resource).unwrap_or_default();
            let hard = quota.hard.get(resource).unwrap_or_default();
            if used.saturating_add(*amount) > hard {
                let [more, used, hard] = [*amount, used, hard].map(|amount| written(resource, amount));
                return Err(format!("quota {name} is exceeded: {more} more of {resource}, {used} of {hard} are used"));
            }
        }
        charges.push(more);
    }
    for (quota, more) in quotas.iter_mut().zip(charges) {
        quota.charged |= !more.0.is_empty();
        quota.used.add_all(&more);
    }
    Ok(())
}

/// What an object counts for, of the resources that a quota bounds.
fn counted(hard: &Amounts, kind: &Kind, object: &Object) -> Amounts {
    let mut amounts = Amounts::default();
    amounts.add(&count(kind), 1);
    if BY_NAME.contains(&kind.plural) {
        amounts.add(kind.plural, 1);
    }
    if kind == &SERVICES {
        let balanced = object.text(&["spec", "type"]) == Some("LoadBalancer");
        amounts.add("services.loadbalancers", balanced.into());
        let ports = if has_node_ports(object) { object.items(&["spec", "ports"]).len() } else { 0 };
        amounts.add("services.nodeports", i64::try_from(ports).unwrap_or(i64::MAX));
    }
    // One that was asked to end and is out of reach takes nothing from its successor (`QuotaV1Pod`).
    let is_given_up = object.is_terminating() && is_lost(object);
    if kind == &PODS && !is_finished(object) && !is_given_up {
        amounts.add("pods", 1);
        for (name, amount) in Amounts::of_pod(object, "requests").0 {
            amounts.add(&format!("requests.{name}"), amount);
            amounts.add(&name, amount);
        }
        for (name, amount) in Amounts::of_pod(object, "limits").0 {
            amounts.add(&format!("limits.{name}"), amount);
        }
    }
    if kind == &PERSISTENTVOLUMECLAIMS {
        let asked = Amounts::read(object.at(&["spec", "resources", "requests"])).get("storage").unwrap_or_default();
        amounts.add("requests.storage", asked);
    }
    amounts.0.retain(|name, _| hard.0.contains_key(name));
    amounts
}

fn count(kind: &Kind) -> String {
    let dot = if kind.group.is_empty() { "" } else { "." };
    format!("count/{}{dot}{}", kind.plural, kind.group)
}

/// Whether a quota can count anything of a kind.
fn concerns(hard: &Amounts, kind: &Kind) -> bool {
    let storage = kind == &PERSISTENTVOLUMECLAIMS && hard.0.contains_key("requests.storage");
    let own = |name: &String| *name == count(kind) || name.split('.').next() == Some(kind.plural);
    storage || hard.0.keys().any(|name| own(name) || kind == &PODS && is_compute(name))
}

/// What stands in names that bound the claims of one storage class. Claims are counted whatever their class.
const OF_CLASS: &str = ".storageclass.storage.k8s.io/";

/// Whether a name is that of something pods ask for.
fn is_compute(name: &str) -> bool {
    let extended = name.contains('/') && !name.starts_with("count/") && !name.contains(OF_CLASS);
    extended || matches!(resource(name), "cpu" | "memory" | "ephemeral-storage")
}

/// The resource in a name, whether it is requests or limits that are bounded.
fn resource(name: &str) -> &str {
    name.strip_prefix("requests.").or_else(|| name.strip_prefix("limits.")).unwrap_or(name)
}

/// Whether a quota can bound something of this name.
#[must_use]
pub fn is_counted(name: &str) -> bool {
    is_compute(name)
        || ["pods", "requests.storage"].contains(&name)
        || BY_NAME.contains(&name)
        || KINDS.iter().any(|kind| kind.namespaced && count(kind) == name)
}

/// Whether a pod in a scope can count for something of this name. No other object is in any.
#[must_use]
pub fn counts_in(scope: &str, name: &str) -> bool {
    let of_pods = is_compute(name) || ["pods", "count/pods"].contains(&name);
    of_pods && !(scope == "BestEffort" && ["cpu", "memory"].contains(&resource(name)))
}

/// A resource that a quota bounds and that some container does not name, as Kubernetes has it for cpu and memory.
fn unnamed(hard: &Amounts, kind: &Kind, pod: &Object) -> Option<String> {
    let named = |field: &str, name: &str| {
        let mut all = containers(pod, "initContainers").chain(containers(pod, "containers"));
        all.all(|container| container["resources"][field].get(name).is_some())
    };
    let bounded = hard.0.keys().filter(|_| kind == &PODS).find(|bounded| {
        let (field, name) = bounded.split_once('.').unwrap_or(("requests", bounded));
        matches!(name, "cpu" | "memory") && ["requests", "limits"].contains(&field) && !named(field, name)
    });
    bounded.cloned()
}

/// Whether a quota is about an object: one with scopes is about some pods only.
fn in_scope(quota: &Object, kind: &Kind, object: &Object) -> bool {
    let scopes = quota.items(&["spec", "scopes"]).iter();
    let mut scopes = scopes.filter_map(Value::as_str).peekable();
    if scopes.peek().is_none() {
        return true;
    }
    let best_effort = is_best_effort(object);
    let terminating = object.at(&["spec", "activeDeadlineSeconds"]).is_some();
    kind == &PODS
        && scopes.all(|scope| match scope {
            "BestEffort" => best_effort,
            "NotBestEffort" => !best_effort,
            "Terminating" => terminating,
            "NotTerminating" => !terminating,
            _ => false,
        })
}
