//! Findings of `quorate doctor`, and their output format.
//!
//! Invariant: every note, every warning and every failure has a fix.

use std::io::{self, Write};

use quorate_proto::error::ApiError;

/// The severity of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Level {
    /// The check passed.
    Ok,
    /// There was nothing to check.
    Skipped,
    /// An optional feature is unavailable.
    Note,
    /// A node runs, but with a limitation or a risk.
    Warning,
    /// A node cannot run or cannot serve.
    Failure,
}

/// The result of one check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Finding {
    pub(super) level: Level,
    pub(super) check: &'static str,
    pub(super) message: String,
    pub(super) fix: Option<String>,
}

impl Finding {
    pub(super) fn ok(check: &'static str, message: impl Into<String>) -> Self {
        Self { level: Level::Ok, check, message: message.into(), fix: None }
    }

    pub(super) fn skipped(check: &'static str, message: impl Into<String>) -> Self {
        Self { level: Level::Skipped, ..Self::ok(check, message) }
    }

    pub(super) fn warning(check: &'static str, message: impl Into<String>, fix: impl Into<String>) -> Self {
        Self { level: Level::Warning, check, message: message.into(), fix: Some(fix.into()) }
    }

    pub(super) fn note(check: &'static str, message: impl Into<String>, fix: impl Into<String>) -> Self {
        Self { level: Level::Note, ..Self::warning(check, message, fix) }
    }

    pub(super) fn failure(check: &'static str, message: impl Into<String>, fix: impl Into<String>) -> Self {
        Self { level: Level::Failure, ..Self::warning(check, message, fix) }
    }

    /// Converts an error into a failure whose fix is the error's hint.
    pub(super) fn error(check: &'static str, error: ApiError) -> Self {
        let fix = error.hint.unwrap_or_else(|| "see docs/guides/troubleshoot.md".to_owned());
        Self::failure(check, error.because, fix)
    }
}

/// Prints the findings and a summary.
pub(super) fn print(findings: &[Finding], out: &mut dyn Write) -> io::Result<()> {
    for Finding { level, check, message, fix } in findings {
        let level = match level {
            Level::Ok => "ok",
            Level::Skipped => "skip",
            Level::Note => "note",
            Level::Warning => "WARN",
            Level::Failure => "FAIL",
        };
        writeln!(out, "{level:<6}{check:<10}{message}")?;
        if let Some(fix) = fix {
            writeln!(out, "{:<16}fix: {fix}", "")?;
        }
    }
    let count = |level| findings.iter().filter(|finding| finding.level == level).count();
    let (passed, warnings, failures) = (count(Level::Ok), count(Level::Warning), count(Level::Failure));
    writeln!(out, "\nPassed: {passed}, warnings: {warnings}, failures: {failures}")
}
