//! Limits on what the Ingresses and NetworkPolicies of one namespace make every node compile and hold.
//!
//! The API server refuses a write that exceeds one. Objects of an earlier release, or concurrent writes,
//! can still do so, and therefore each node applies the limits itself. The oldest objects come first.
//!
//! Invariant: an object beyond a limit fails closed. An Ingress rejects its requests, and a policy isolates
//! its pods but allows nothing.

use std::{collections::BTreeMap, sync::Arc};

use quorate_objects::{
    json_list::items,
    kinds::{INGRESSES, Kind, NETWORKPOLICIES},
    object::Object,
    snapshot::{Snapshot, Stored},
};
use thiserror::Error;

use crate::ingress::{expressions, is_builtin};

/// Maximum total size of the regular expressions of one Ingress. A path counts only once, even if the Ingress uses it
/// for several hosts.
/// Manual: limits/expressions
pub(crate) const MAX_INGRESS_SIZE: usize = 100_000;
/// Maximum total size of the regular expressions of all Ingresses of a namespace.
/// Manual: limits/expressions
const MAX_NAMESPACE_INGRESS_SIZE: usize = 200_000;

/// Maximum total size of the NetworkPolicies of a namespace. Each port counts 1, and so does a rule without ports. A
/// peer with selectors counts {SELECTOR_SIZE}, and a named port in an egress rule counts {NAMED_EGRESS_PORT_SIZE}.
/// Manual: limits/services
///
/// The unit is one rule in the chain of a pod.
const MAX_POLICY_SIZE: usize = 10_000;
/// The size of a peer with selectors, which can resolve to all pods of the cluster.
const SELECTOR_SIZE: usize = 4;
/// The size of a named port of an egress rule, which is looked up in all pods of the cluster.
const NAMED_EGRESS_PORT_SIZE: usize = 16;

/// A limit. Its message follows the name of [`Self::field`], and has no amount, so that an object which
/// exceeds the limit can be reduced step by step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum Limit {
    /// The regular expressions of Ingresses.
    #[error(
        "exceeds the limit on the size of regular expressions: {MAX_INGRESS_SIZE} for an Ingress, which is about 500 \
         short ones, and {MAX_NAMESPACE_INGRESS_SIZE} for a namespace"
    )]
    Expressions,
    /// The rules of NetworkPolicies.
    #[error(
        "exceeds the limit on the size of a namespace's network policies: {MAX_POLICY_SIZE}, where a port counts 1, \
         a selector {SELECTOR_SIZE} and a named egress port {NAMED_EGRESS_PORT_SIZE}"
    )]
    PolicyRules,
}

impl Limit {
    /// All limits.
    pub const ALL: [Self; 2] = [Self::Expressions, Self::PolicyRules];

    /// Returns the kind whose objects are limited.
    #[must_use]
    pub fn kind(self) -> &'static Kind {
        match self {
            Self::Expressions => &INGRESSES,
            Self::PolicyRules => &NETWORKPOLICIES,
        }
    }

    pub(crate) const fn field(self) -> &'static str {
        match self {
            Self::Expressions => "spec.rules",
            Self::PolicyRules => "spec",
        }
    }

    /// Returns a suggested fix.
    #[must_use]
    pub const fn hint(self) -> &'static str {
        match self {
            Self::Expressions => {
                "move plain paths to an Ingress without `use-regex` and `rewrite-target`, or shorten repetitions"
            }
            Self::PolicyRules => "use port ranges and fewer selectors, or move workloads to another namespace",
        }
    }

    /// Returns what happens to a stored object beyond the limit, and why.
    #[must_use]
    pub fn consequence(self) -> String {
        match self {
            Self::Expressions => format!("all its requests are rejected, because it {self}"),
            Self::PolicyRules => format!("its rules allow nothing, because it {self}"),
        }
    }

    /// Returns the stored objects beyond the limit, in one namespace or in all.
    #[must_use]
    pub fn exceeded_by<'a>(self, snapshot: &'a Snapshot, namespace: Option<&str>) -> Vec<&'a Stored> {
        let charges = self.charges(snapshot, namespace).into_iter();
        charges.filter(|charge| !charge.fits).map(|charge| charge.stored).collect()
    }

    /// Returns whether an object fits beside the others of its namespace, without displacing one.
    pub(crate) fn admits(self, object: &Object, snapshot: &Snapshot) -> bool {
        let size = self.size(object, snapshot);
        if size == 0 {
            return true;
        }
        let charges = self.charges(snapshot, Some(object.namespace().unwrap_or_default())).into_iter();
        let others = charges.filter(|charge| charge.fits && charge.stored.key.name() != object.name());
        self.fits(size, others.map(|charge| charge.size).sum())
    }

    fn charges<'a>(self, snapshot: &'a Snapshot, namespace: Option<&str>) -> Vec<Charge<'a>> {
        let mut objects: Vec<&Arc<Stored>> = match namespace {
            Some(namespace) => snapshot.list_in(self.kind(), namespace).collect(),
            None => snapshot.list(self.kind()).collect(),
        };
        objects.sort_by_key(|stored| stored.created);
        let mut used_by_namespace = BTreeMap::<Option<&str>, usize>::new();
        let mut charges = Vec::new();
        for stored in objects {
            let used = used_by_namespace.entry(stored.key.namespace()).or_default();
            let size = self.size(&stored.object, snapshot);
            let fits = self.fits(size, *used);
            if fits {
                *used += size;
            }
            charges.push(Charge { stored, size, fits });
        }
        charges
    }

    const fn fits(self, size: usize, used: usize) -> bool {
        match self {
            Self::Expressions => size <= MAX_INGRESS_SIZE && used + size <= MAX_NAMESPACE_INGRESS_SIZE,
            Self::PolicyRules => used + size <= MAX_POLICY_SIZE,
        }
    }

    fn size(self, object: &Object, snapshot: &Snapshot) -> usize {
        match self {
            Self::Expressions if is_builtin(object, snapshot) => expressions::total_size(object),
            Self::Expressions => 0,
            Self::PolicyRules => policy_size(object),
        }
    }
}

/// What an object takes from the limit of its namespace.
struct Charge<'a> {
    stored: &'a Stored,
    size: usize,
    fits: bool,
}

fn policy_size(policy: &Object) -> usize {
    let mut size = 0;
    for (direction, peers_field) in [("ingress", "from"), ("egress", "to")] {
        for rule in policy.items(&["spec", direction]) {
            let ports = items(&rule["ports"]);
            let named = ports.iter().filter(|entry| direction == "egress" && entry["port"].is_string()).count();
            let selectors = items(&rule[peers_field]).iter().filter(|peer| peer["ipBlock"].is_null()).count();
            size += ports.len().max(1) - named + NAMED_EGRESS_PORT_SIZE * named + SELECTOR_SIZE * selectors;
        }
    }
    size
}

#[cfg(test)]
mod tests {
    use quorate_proto::kv::txn::Txn;
    use serde_json::{Value, json};

    use super::*;
    use crate::ingress::builtin_class;

    fn put(snapshot: &mut Snapshot, object: &Object) {
        let kind = Kind::from_type_meta(object.api_version(), object.kind()).unwrap();
        let key = kind.key(object.namespace(), object.name()).unwrap();
        snapshot.commit(&Txn::new().put(key, object.to_document())).unwrap();
    }

    /// Returns an Ingress whose distinct paths each have a size of a little over 20,000.
    fn ingress(namespace: &str, name: &str, count: usize) -> Object {
        let path = |index| json!({"path": format!("/{index}(a{{100}}){{100}}"), "pathType": "Prefix"});
        let rule = json!({"http": {"paths": (0..count).map(path).collect::<Vec<Value>>()}});
        let annotations = json!({"nginx.ingress.kubernetes.io/use-regex": "true"});
        Object::from_value(json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
            "metadata": {"name": name, "namespace": namespace, "annotations": annotations},
            "spec": {"rules": [rule, rule]},
        }))
        .unwrap()
    }

    #[test]
    fn oldest_ingresses_of_each_namespace_come_first() {
        let mut snapshot = Snapshot::default();
        put(&mut snapshot, &Object::from_value(builtin_class()).unwrap());
        let stored = [("lab", "huge", 5), ("lab", "d", 4), ("lab", "c", 4), ("lab", "b", 4), ("shop", "a", 4)];
        for (namespace, name, count) in stored {
            put(&mut snapshot, &ingress(namespace, name, count));
        }
        let refused = Limit::Expressions.exceeded_by(&snapshot, None);
        assert_eq!(refused.iter().map(|stored| stored.key.name()).collect::<Vec<_>>(), ["huge", "b"]);

        let admits = |name, count| Limit::Expressions.admits(&ingress("lab", name, count), &snapshot);
        assert!(admits("new", 1) && admits("d", 4));
        assert!(!admits("new", 2) && !admits("b", 4));
    }

    #[test]
    fn policy_counts_ports_and_selectors() {
        let peers = json!([{"podSelector": {}}, {"ipBlock": {"cidr": "10.0.0.0/8"}}]);
        let ports = json!([{"port": 53}, {"port": "dns"}]);
        let policy = json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "web"},
            "spec": {"ingress": [{}, {"ports": ports}], "egress": [{"to": peers, "ports": ports}]},
        });
        assert_eq!(policy_size(&Object::from_value(policy).unwrap()), 1 + 2 + (1 + 16 + 4));
    }
}
