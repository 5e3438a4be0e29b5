//! Silences: the problems that an administrator has declared deliberate.
//!
//! Each is an entry of one ConfigMap, so that a patch changes it without touching the others.
//!
//! Invariant: a silence follows its problem through pods, reasons and releases, but covers neither another port, nor
//! a more severe fault, nor a later outage with another reason.

use std::collections::BTreeSet;

use quorate_objects::{
    accessors::Container,
    kinds::{CONFIGMAPS, PODS, SERVICES},
    meta::selector::Selector,
    object::Object,
    settings::NAMESPACE,
    snapshot::Snapshot,
};
use quorate_proto::{
    clock::Timestamp,
    rpc::problem::{Problem, Scope, Severity, Silence, Subject},
};
use serde::{Deserialize, Serialize};

use crate::{
    NO_QUORUM, OBJECTS_UNCHECKED,
    scope::{Identity, is_outage},
};

/// The name of the ConfigMap, in the namespace of the cluster's settings.
pub const NAME: &str = "silences";

/// The value of an entry, as JSON.
#[derive(Debug, Serialize, Deserialize)]
pub struct Terms {
    /// The administrator's statement.
    #[serde(flatten)]
    pub silence: Silence,
    /// The scope of the problem when it was silenced.
    #[serde(flatten)]
    pub scope: Scope,
    /// Its severity then. An entry from before release 0.6 has none, and covers its object and reason as a whole.
    pub severity: Option<Severity>,
    /// The time at which it was set, in RFC 3339.
    #[serde(rename = "setAt")]
    pub set_at: Option<String>,
}

/// A stored silence.
#[derive(Debug)]
pub struct Entry {
    /// The key in the ConfigMap.
    pub key: String,
    /// The object that had the problem.
    pub object: Subject,
    /// The reason that the problem had.
    pub reason: String,
    /// The entry's value.
    pub terms: Terms,
}

/// Returns the key of the entry that silences one problem.
#[must_use]
pub fn key(problem: &Problem) -> String {
    let Problem { object, reason, scope, .. } = problem;
    // No part contains an underscore, so different problems have different keys.
    let key = format!("{}_{}_{}_{reason}", object.kind, object.namespace.as_deref().unwrap_or_default(), object.name);
    match (scope.port, &scope.host) {
        (Some(port), _) => format!("{key}_{port}"),
        (None, Some(host)) => format!("{key}_{}", host.replace('*', "")),
        (None, None) => key,
    }
}

/// Returns whether a reason can be silenced. The others say that the rest of the list is not reliable.
#[must_use]
pub fn is_allowed(reason: &str) -> bool {
    reason != NO_QUORUM && reason != OBJECTS_UNCHECKED
}

/// Returns the entries of the ConfigMap. One that cannot be read silences nothing.
#[must_use]
pub fn entries(config_map: &Object) -> Vec<Entry> {
    config_map.strings(&["data"]).into_iter().filter_map(|(key, value)| Entry::parse(key, value)).collect()
}

/// Returns the silences that have not ended.
#[must_use]
pub fn current(snapshot: &Snapshot, now: Timestamp) -> Vec<Entry> {
    let Some(stored) = snapshot.find(&CONFIGMAPS, Some(NAMESPACE), NAME) else { return Vec::new() };
    let mut entries = entries(&stored.object);
    entries.retain(|entry| {
        let until = entry.terms.silence.until.as_ref();
        until.is_none_or(|until| until.parse().is_ok_and(|until: Timestamp| now < until))
    });
    entries.retain(|entry| !entry.may_mean_another_port(snapshot));
    entries
}

impl Entry {
    fn parse(key: &str, value: &str) -> Option<Self> {
        let mut parts = key.split('_').map(str::to_owned);
        let (kind, namespace, name) = (parts.next()?, parts.next()?, parts.next()?);
        let object = Subject { kind, namespace: Some(namespace).filter(|namespace| !namespace.is_empty()), name };
        Some(Self { key: key.to_owned(), object, reason: parts.next()?, terms: serde_json::from_str(value).ok()? })
    }

    /// Version 0.5 stored no port. A pod with several was silenced for an unused one, which is no problem any more.
    fn may_mean_another_port(&self, snapshot: &Snapshot) -> bool {
        if self.terms.severity.is_some() || self.reason != "PortNotListening" {
            return false;
        }
        let namespace = self.object.namespace.as_deref().unwrap_or_default();
        let Some(stored) = snapshot.find(&PODS, Some(namespace), &self.object.name) else { return false };
        let pod = stored.object.unparsed();
        let declared = pod.as_pod().spec().containers().flat_map(Container::ports).count();
        let mut targets = BTreeSet::new();
        for service in snapshot.list_in(&SERVICES, namespace).map(|stored| stored.object.unparsed()) {
            let selector = Selector::from_labels(service.as_service().selector());
            if !selector.is_empty() && selector.selects(&pod) {
                targets.extend(service.as_service().ports().iter().map(|port| port["targetPort"].to_string()));
            }
        }
        declared.max(targets.len()) > 1
    }

    /// Returns whether this silence applies to a problem.
    #[must_use]
    pub fn covers(&self, problem: &Problem) -> bool {
        if !is_allowed(&problem.reason) || self.object.namespace != problem.object.namespace {
            return false;
        }
        let Some(severity) = self.terms.severity else {
            return self.object == problem.object && self.reason == problem.reason;
        };
        // The more severe one sorts first.
        if problem.severity < severity || self.terms.scope != problem.scope {
            return false;
        }
        let time = |text: &Option<String>| text.as_deref()?.parse::<Timestamp>().ok();
        let began_later = time(&problem.since).zip(time(&self.terms.set_at)).is_some_and(|(since, set)| since > set);
        let are_outages = is_outage(&self.reason) && is_outage(&problem.reason);
        let is_same_outage = problem.scope.service.is_some() && are_outages && !began_later;
        let silenced = || Problem { object: self.object.clone(), reason: self.reason.clone(), ..problem.clone() };
        is_same_outage || Identity::of(&silenced()) == Identity::of(problem)
    }
}
