//! The result of a check, and its conversion to a [`Problem`].

use quorate_proto::{
    clock::{Timestamp, is_from_the_future, rfc3339},
    rpc::problem::{Problem, Scope, Severity, Subject},
};

use crate::object::Object;

/// Maximum length of a problem's cause and of its hint, in bytes. Both can quote what users wrote.
const MAX_TEXT_LEN: usize = 600;

/// Maximum number of items that [`enumerate`] names.
const MAX_ENUMERATED: usize = 5;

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
    /// The port or the host, if the fault concerns only one. The object tells the project and the service.
    pub scope: Scope,
    /// The time at which the fault began, if it is known.
    since: Option<Timestamp>,
    /// The period in which the fault is no problem yet.
    grace: Option<GracePeriod>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct GracePeriod {
    start: Timestamp,
    seconds: i64,
}

impl Finding {
    /// Creates a finding that something does not work.
    pub fn error(reason: &'static str, cause: impl Into<String>) -> Self {
        let (cause, scope) = (cause.into(), Scope::default());
        Self { reason, severity: Severity::Error, cause, hint: None, scope, since: None, grace: None }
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
    #[must_use]
    pub fn suggest(self, near_match: Option<&str>) -> Self {
        match near_match {
            Some(name) => self.hint(format!("did you mean `{name}`?")),
            None => self,
        }
    }

    /// Sets the time at which the fault began, and the seconds for which it is tolerated.
    #[must_use]
    pub fn since(self, start: Option<Timestamp>, grace: i64) -> Self {
        Self { since: start, ..self.tolerated(start, grace) }
    }

    /// Dates the fault from the start of an outage that it continues. Its grace period stays.
    #[must_use]
    pub fn continuing(self, outage_start: Option<Timestamp>) -> Self {
        Self { since: self.since.into_iter().chain(outage_start).min(), ..self }
    }

    /// Tolerates a fault whose start is unknown for `grace` seconds after another time, such as the
    /// creation of its object.
    #[must_use]
    pub fn tolerated(self, from: Option<Timestamp>, grace: i64) -> Self {
        Self { grace: from.map(|start| GracePeriod { start, seconds: grace }), ..self }
    }

    /// Returns whether the grace period is over. One that a wrong clock has dated in the future is, or
    /// it would hide the fault until then.
    #[must_use]
    pub fn is_due(&self, now: Timestamp) -> bool {
        let Some(GracePeriod { start, seconds }) = self.grace else { return true };
        start.as_second().saturating_add(seconds) <= now.as_second() || is_from_the_future(start, now)
    }

    /// Converts the finding to a problem of `object`, with texts of one line and bounded length.
    #[must_use]
    pub fn into_problem(self, object: Subject) -> Problem {
        Problem {
            object,
            reason: self.reason.to_owned(),
            scope: self.scope,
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

/// Returns the command that diagnoses an object.
#[must_use]
pub fn explain_command(object: &Object) -> String {
    let namespace = object.namespace().map(|namespace| format!(" -n {namespace}")).unwrap_or_default();
    format!("quorate explain why {}/{}{namespace}", object.kind().to_lowercase(), object.name())
}

/// Joins the first few items, and counts the rest.
#[must_use]
pub fn enumerate(items: impl IntoIterator<Item = String>) -> String {
    let mut items = items.into_iter();
    let named: Vec<String> = items.by_ref().take(MAX_ENUMERATED).collect();
    match items.count() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}
