//! Errors and warnings, with their place in a file.
//!
//! Invariant: a message never contains the value of an environment variable of a service, a command
//! or the contents of a secret.

use std::{fmt, sync::Arc};

use thiserror::Error;

/// A line of a file.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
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
