//! The result of a check, and its conversion to a [`Problem`].

use std::collections::BTreeMap;

use quorate_proto::{
    clock::{Timestamp, rfc3339},
    rpc::problem::{Problem, Severity, Subject},
};

use crate::{accessors::Condition, object::Object};

/// Maximum length of a problem's cause and of its hint, in bytes. Both can quote what users wrote.
const MAX_TEXT_LEN: usize = 600;

/// Maximum number of items that [`enumerate`] names.
const MAX_ENUMERATED: usize = 5;

/// Grace period in seconds for a fault that waiting does not cure. It lets the other objects of
/// the same `apply` arrive.
pub(super) const SHORT_GRACE: i64 = 10;

/// Grace period in seconds for a state that is normal during a start or a rollout.
pub(super) const START_GRACE: i64 = 60;

/// A fault that a check has found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The type of the fault, in upper camel case.
    pub reason: &'static str,
    /// Its effect.
    pub severity: Severity,
    /// The cause, as a sentence without a full stop.
    pub cause: String,
    /// The remedy, if one is known.
    pub hint: Option<String>,
    /// The time at which the fault began, if it is known.
    since: Option<Timestamp>,
    /// The Unix time from which the fault is a problem.
    due: Option<i64>,
}

impl Finding {
    /// Creates a finding that something does not work.
    pub fn error(reason: &'static str, cause: impl Into<String>) -> Self {
        Self { reason, severity: Severity::Error, cause: cause.into(), hint: None, since: None, due: None }
    }

    /// Creates a finding that something works with less redundancy, or not for long.
    pub fn warning(reason: &'static str, cause: impl Into<String>) -> Self {
        Self { severity: Severity::Warning, ..Self::error(reason, cause) }
    }

    /// Sets the remedy.
    #[must_use]
    pub fn hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }

    /// Suggests a near match, if there is one.
    pub(super) fn suggest(self, near_match: Option<&str>) -> Self {
        match near_match {
            Some(name) => self.hint(format!("did you mean `{name}`?")),
            None => self,
        }
    }

    /// Sets the time at which the fault began, and the seconds for which it is tolerated.
    pub(super) fn since(self, start: Option<Timestamp>, grace: i64) -> Self {
        Self { since: start, ..self.tolerated(start, grace) }
    }

    /// Tolerates a fault whose start is unknown for `grace` seconds after another time, such as the
    /// creation of its object.
    pub(super) fn tolerated(self, from: Option<Timestamp>, grace: i64) -> Self {
        Self { due: from.map(|from| from.as_second().saturating_add(grace)), ..self }
    }

    /// Returns whether the grace period is over.
    pub(super) fn is_due(&self, now: Timestamp) -> bool {
        self.due.is_none_or(|due| due <= now.as_second())
    }

    /// Converts the finding to a problem of `object`, with texts of one line and bounded length.
    #[must_use]
    pub fn into_problem(self, object: Subject) -> Problem {
        Problem {
            object,
            reason: self.reason.to_owned(),
            severity: self.severity,
            cause: single_line(&self.cause),
            hint: self.hint.as_deref().map(single_line),
            since: self.since.map(rfc3339),
        }
    }
}

fn single_line(text: &str) -> String {
    let text = text.trim();
    let kept = &text[..text.floor_char_boundary(MAX_TEXT_LEN)];
    let mut line = kept.replace(char::is_control, " ");
    if kept.len() < text.len() {
        line.push('…');
    }
    line
}

/// Collects the findings that are due. It keeps the first one of each object and reason, because
/// these two identify a problem.
pub(super) struct Report {
    now: Timestamp,
    findings: BTreeMap<(Subject, &'static str), Finding>,
}

impl Report {
    pub(super) const fn new(now: Timestamp) -> Self {
        Self { now, findings: BTreeMap::new() }
    }

    pub(super) fn add(&mut self, object: &Object, findings: impl IntoIterator<Item = Finding>) {
        for finding in findings {
            self.add_to(subject(object), finding);
        }
    }

    /// Adds a finding whose subject need not be an object.
    pub(super) fn add_to(&mut self, subject: Subject, finding: Finding) {
        if finding.is_due(self.now) {
            self.findings.entry((subject, finding.reason)).or_insert(finding);
        }
    }

    pub(super) fn into_problems(self) -> Vec<Problem> {
        self.findings.into_iter().map(|((object, _), finding)| finding.into_problem(object)).collect()
    }
}

pub(super) fn subject(object: &Object) -> Subject {
    Subject {
        kind: object.kind().to_owned(),
        namespace: object.namespace().map(str::to_owned),
        name: object.name().to_owned(),
    }
}

pub(super) fn parse_time(text: Option<&str>) -> Option<Timestamp> {
    text?.parse().ok()
}

pub(super) fn created(object: &Object) -> Option<Timestamp> {
    parse_time(object.creation_timestamp())
}

/// Returns the seconds from `start` to `end`.
pub(super) fn seconds_between(start: Timestamp, end: Timestamp) -> i64 {
    end.as_second() - start.as_second()
}

/// Returns a status condition of an object of any kind.
pub(super) fn condition<'a>(object: &'a Object, type_: &str) -> Option<Condition<'a>> {
    object.condition(type_).map(Condition::new)
}

/// Returns the time at which a condition got its status.
pub(super) fn changed(condition: Condition<'_>) -> Option<Timestamp> {
    parse_time(condition.last_transition_time())
}

/// Returns a condition's message, or its reason if it has no message.
pub(super) fn message(condition: Condition<'_>) -> &str {
    let message = condition.message().filter(|message| !message.is_empty());
    message.or(condition.reason()).unwrap_or("no reason given")
}

/// Returns the command that diagnoses an object.
pub(super) fn explain_command(object: &Object) -> String {
    let namespace = object.namespace().map(|namespace| format!(" -n {namespace}")).unwrap_or_default();
    format!("quorate explain why {}/{}{namespace}", object.kind().to_lowercase(), object.name())
}

/// Joins the first few items, and counts the rest.
pub(super) fn enumerate(items: impl IntoIterator<Item = String>) -> String {
    let mut items = items.into_iter();
    let named: Vec<String> = items.by_ref().take(MAX_ENUMERATED).collect();
    match items.count() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}
