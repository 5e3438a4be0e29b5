//! Errors and warnings, with their place in a file.
//!
//! Invariant: a message never contains the value of an environment variable of a service, a command
//! or the contents of a secret.

use std::{collections::BTreeMap, fmt, sync::Arc};

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// Maximum number of further lines that a warning lists.
const MAX_LISTED_LINES: usize = 12;

/// A line of a file.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Location {
    /// The file's path, relative to the working directory if it is inside it.
    pub file: Arc<str>,
    /// The line, counted from 1.
    pub line: usize,
}

impl fmt::Display for Location {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}:{}", self.file, self.line)
    }
}

/// An error or a warning.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Error)]
#[error("{}{message}", location.as_ref().map(|location| format!("{location}: ")).unwrap_or_default())]
pub struct Diagnostic {
    /// The cause's place. `None` if the cause is an option or an unreadable file.
    pub location: Option<Location>,
    /// The problem.
    pub message: String,
    /// The remedy, if one is known.
    pub hint: Option<String>,
}

pub(crate) type Result<T> = std::result::Result<T, Diagnostic>;

impl Diagnostic {
    pub(crate) fn new(message: impl Into<String>) -> Self {
        Self { location: None, message: message.into(), hint: None }
    }

    pub(crate) fn at(self, location: &Location) -> Self {
        Self { location: self.location.or_else(|| Some(location.clone())), ..self }
    }

    pub(crate) fn hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }
}

/// Sorts warnings by location. One that a file repeats appears once, and lists its further lines.
pub(crate) fn without_repetitions(mut warnings: Vec<Diagnostic>) -> Vec<Diagnostic> {
    // An anchor repeats a warning on the same line.
    warnings.sort();
    warnings.dedup();

    let mut locations: BTreeMap<_, Vec<Location>> = BTreeMap::new();
    for Diagnostic { location, message, hint } in warnings {
        let file = location.as_ref().map(|location| Arc::clone(&location.file));
        locations.entry((file, message, hint)).or_default().extend(location);
    }
    let mut merged = Vec::new();
    for ((_, message, hint), places) in locations {
        let message = format!("{message}{}", further_lines(places.get(1..).unwrap_or_default()));
        merged.push(Diagnostic { location: places.into_iter().next(), message, hint });
    }
    merged.sort();
    merged
}

/// Returns the end of a message that also applies to `locations`.
fn further_lines(locations: &[Location]) -> String {
    let listed: Vec<String> = locations.iter().take(MAX_LISTED_LINES).map(|it| it.line.to_string()).collect();
    let lines = listed.join(", ");
    match locations.len() {
        0 => String::new(),
        1 => format!("; also on line {lines}"),
        2..=MAX_LISTED_LINES => format!("; also on lines {lines}"),
        count => format!("; also on lines {lines} and {} more", count - MAX_LISTED_LINES),
    }
}
