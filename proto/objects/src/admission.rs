//! What a namespace lets in: limit ranges fill in and bound what containers ask for, quotas bound all that is there together, the pod
//! security standards say how much of its node a pod may have, and service accounts as whom it may run.
//!
//! Whoever makes an object passes it through here, users by the API as well as controllers. Names, units and defaults are Kubernetes'
//! (`plugin/pkg/admission/limitranger`, `pkg/quota/v1/evaluator/core`).
//!
//! Invariant: what is let in is counted in the same transaction, by a write to the quota that compares what it was decided on. Two at
//! once cannot both take what is left.

use quorate_proto::kv::txn::Txn;
use thiserror::Error;

use crate::{
    kinds::{Kind, LIMITRANGES, NAMESPACES, PODS, RESOURCEQUOTAS},
    object::Object,
    snapshot::Snapshot,
};

mod limit_range;
pub mod pod_security;
mod resource_list;
mod resource_quota;
mod service_account;

use self::{
    pod_security::{Level, Violations},
    resource_quota::Charged,
};
pub use self::{
    resource_list::Amounts,
    resource_quota::{counts_in, is_counted, status},
};

/// Why something is not let in.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Denied {
    /// It is out of bounds, or there is no room for it.
    #[error("{0}")]
    NoRoom(String),
    /// It would have more of its node than pods of the namespace may.
    #[error("violates {0}")]
    Insecure(Violations),
    /// The service account it names is not there.
    #[error("there is no service account `{0}` in its namespace")]
    NoAccount(String),
}

/// What stands at the door of one namespace.
#[derive(Debug)]
pub struct Admission<'a> {
    snapshot: &'a Snapshot,
    level: Level,
    ranges: Vec<&'a Object>,
    quotas: Vec<Charged<'a>>,
}

impl<'a> Admission<'a> {
    /// Of a namespace, as it is in a snapshot.
    #[must_use]
    pub fn to(namespace: &str, snapshot: &'a Snapshot) -> Self {
        let level = snapshot.find(&NAMESPACES, None, namespace).map(|stored| Level::enforced(&stored.object));
        let ranges = snapshot.list_in(&LIMITRANGES, namespace).map(|stored| &stored.object).collect();
        let quotas = snapshot.list_in(&RESOURCEQUOTAS, namespace).map(|stored| Charged::of(stored, snapshot)).collect();
        Self { snapshot, level: level.unwrap_or(Level::Privileged), ranges, quotas }
    }

    /// Lets a new object in: fills in what its namespace has for those that do not say, and counts it.
    ///
    /// # Errors
    /// See [`Denied`]. Then nothing is counted.
    pub fn create(&mut self, kind: &Kind, object: &mut Object) -> Result<(), Denied> {
        if kind == &PODS {
            limit_range::fill(&self.ranges, object);
            service_account::settle(object, self.snapshot).map_err(Denied::NoAccount)?;
            self.secure(object)?;
        }
        limit_range::check(&self.ranges, kind, object).map_err(Denied::NoRoom)?;
        resource_quota::charge(&mut self.quotas, kind, None, object).map_err(Denied::NoRoom)
    }

    /// Lets an object become another one of the same name.
    ///
    /// # Errors
    /// As [`Self::create`].
    pub fn change(&mut self, kind: &Kind, before: &Object, after: &Object) -> Result<(), Denied> {
        let each = |pod: &Object, field: &str| -> Vec<_> {
            let all =
                ["initContainers", "containers"].into_iter().flat_map(|list| resource_list::containers(pod, list));
            all.map(|container| container[field].clone()).collect()
        };
        // What a pod does depends on its image: with another it is as a new one.
        if kind == &PODS && each(before, "image") != each(after, "image") {
            self.secure(after)?;
        }
        // What is there already stays, whatever was bounded since: only more of it is looked at.
        let asked = |pod| each(pod, "resources");
        if before.at(&["spec"]) == after.at(&["spec"]) || kind == &PODS && asked(before) == asked(after) {
            return Ok(());
        }
        limit_range::check(&self.ranges, kind, after).map_err(Denied::NoRoom)?;
        resource_quota::charge(&mut self.quotas, kind, Some(before), after).map_err(Denied::NoRoom)
    }

    /// Whether a pod keeps to what the namespace enforces.
    fn secure(&self, pod: &Object) -> Result<(), Denied> {
        let violations = pod.at(&["spec"]).and_then(|spec| Violations::of(self.level, spec));
        violations.map_or(Ok(()), |violations| Err(Denied::Insecure(violations)))
    }

    /// Adds to a transaction what its objects take of the quotas.
    #[must_use]
    pub fn count(&self, txn: Txn) -> Txn {
        self.quotas.iter().fold(txn, |txn, quota| quota.write(txn))
    }
}

#[cfg(test)]
mod tests;
