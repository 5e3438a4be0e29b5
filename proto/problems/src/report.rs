//! The collection of findings, their grace periods, and the times and conditions that checks read.

use std::collections::BTreeMap;

use quorate_objects::{
    accessors::Condition, diagnosis::Finding, kinds::SECRETS, object::Object, snapshot::Snapshot,
    source::DecryptedValues,
};
use quorate_proto::{
    clock::Timestamp,
    rpc::problem::{Problem, Scope, Subject},
};

/// The kind in the subject of a problem of the whole cluster.
pub const CLUSTER_KIND: &str = "Cluster";

/// Grace period in seconds for a fault that waiting does not cure. It lets the other objects of
/// the same `apply` arrive.
pub(crate) const SHORT_GRACE: i64 = 10;

/// Seconds for which an autoscaler may lack metrics, and by which a CronJob may be late.
pub(crate) const CONTROLLER_GRACE: i64 = 300;

/// Seconds for which a CronJob's Job may run if no completed one shows what is usual.
pub(crate) const FIRST_RUN_GRACE: i64 = 3600;

/// Grace period in seconds for a state that is normal during a start or a rollout.
pub(crate) const START_GRACE: i64 = 60;

/// Collects the findings that are due. It keeps the first one of each object, reason and scope, because
/// these identify a problem.
pub(crate) struct Report {
    now: Timestamp,
    findings: BTreeMap<(Subject, &'static str, Scope), Finding>,
}

impl Report {
    pub(crate) const fn new(now: Timestamp) -> Self {
        Self { now, findings: BTreeMap::new() }
    }

    pub(crate) fn add(&mut self, object: &Object, findings: impl IntoIterator<Item = Finding>) {
        for finding in findings {
            self.add_to(subject(object), finding);
        }
    }

    /// Adds a finding whose subject need not be an object.
    pub(crate) fn add_to(&mut self, subject: Subject, finding: Finding) {
        if finding.is_due(self.now) {
            self.findings.entry((subject, finding.reason, finding.scope.clone())).or_insert(finding);
        }
    }

    /// Returns the findings of a subject so far.
    pub(crate) fn findings_of(&self, subject: &Subject) -> impl Iterator<Item = &Finding> {
        let from_first = self.findings.range((subject.clone(), "", Scope::default())..);
        from_first.take_while(move |((found, ..), _)| found == subject).map(|(_, finding)| finding)
    }

    /// Removes the values that sources have decrypted. A cause may quote a container's output, and notifications leave
    /// the cluster.
    pub(crate) fn redact(&mut self, snapshot: &Snapshot) {
        let mut by_namespace = BTreeMap::new();
        for ((subject, ..), finding) in &mut self.findings {
            let Some(namespace) = &subject.namespace else { continue };
            let read = || {
                Some(DecryptedValues::read(&snapshot.find(&SECRETS, Some(namespace), DecryptedValues::SECRET)?.object))
            };
            if let Some(values) = by_namespace.entry(namespace).or_insert_with(read) {
                finding.cause = values.redact(&finding.cause);
            }
        }
    }

    pub(crate) fn into_problems(self) -> Vec<Problem> {
        self.findings.into_iter().map(|((object, ..), finding)| finding.into_problem(object)).collect()
    }
}

pub(crate) fn subject(object: &Object) -> Subject {
    Subject {
        kind: object.kind().to_owned(),
        namespace: object.namespace().map(str::to_owned),
        name: object.name().to_owned(),
    }
}

pub(crate) fn parse_time(text: Option<&str>) -> Option<Timestamp> {
    text?.parse().ok()
}

/// Returns the seconds from `start` to `end`.
pub(crate) fn seconds_between(start: Timestamp, end: Timestamp) -> i64 {
    end.as_second() - start.as_second()
}

/// Returns a status condition of an object of any kind.
pub(crate) fn condition<'a>(object: &'a Object, type_: &str) -> Option<Condition<'a>> {
    object.condition(type_).map(Condition::new)
}

/// Returns the time at which a condition got its status.
pub(crate) fn changed(condition: Condition<'_>) -> Option<Timestamp> {
    parse_time(condition.last_transition_time())
}

/// Returns a condition's message, or its reason if it has no message.
pub(crate) fn message(condition: Condition<'_>) -> &str {
    let message = condition.message().filter(|message| !message.is_empty());
    message.or(condition.reason()).unwrap_or("no reason given")
}
