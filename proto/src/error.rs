//! API errors: the failed operation, its cause and a hint.
//!
//! An error carries everything that a user needs to act on it, so callers print it without
//! additions.
//!
//! Invariant: `because` is never empty.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The category of an [`ApiError`], named as in Kubernetes where possible. It is part of the wire
/// format, so new variants must be appended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reason {
    /// The request is malformed.
    BadRequest,
    /// The object failed validation.
    Invalid,
    /// The object does not exist.
    NotFound,
    /// The object already exists.
    AlreadyExists,
    /// The object was modified concurrently.
    Conflict,
    /// The caller is not authorised.
    Forbidden,
    /// The caller is not authenticated.
    Unauthorized,
    /// The request exceeds a size limit.
    TooLarge,
    /// The server is overloaded. The client should retry later.
    TooManyRequests,
    /// The requested revision has been compacted.
    Expired,
    /// There is no quorum or no leader. The request had no effect and can be retried.
    Unavailable,
    /// The request timed out and its outcome is unknown. A retry with the same request ID is safe.
    Timeout,
    /// An internal error in Quorate.
    Internal,
    /// The disk is full. Requests that free space are still accepted.
    StorageFull,
}

/// The error returned for a failed request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiError {
    /// The category, which determines the exit code.
    pub reason: Reason,
    /// The failed operation and its object, such as `failed to apply deployment.apps/web`.
    pub what: String,
    /// The cause, with file, line and field where available.
    pub because: String,
    /// A suggested next step, if one is known.
    pub hint: Option<String>,
}

impl ApiError {
    /// Creates an error without a hint.
    pub fn new(reason: Reason, what: impl Into<String>, because: impl Into<String>) -> Self {
        Self { reason, what: what.into(), because: because.into(), hint: None }
    }

    /// Sets the hint.
    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Returns the process exit code: 3 if the cluster is unavailable or unreachable and the
    /// request can be retried, otherwise 1.
    #[must_use]
    pub const fn exit_code(&self) -> u8 {
        match self.reason {
            Reason::Unavailable | Reason::Timeout => 3,
            _ => 1,
        }
    }
}

impl fmt::Display for ApiError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "error: {}\n  because: {}", self.what, self.because)?;
        if let Some(hint) = &self.hint {
            write!(formatter, "\n  hint: {hint}")?;
        }
        Ok(())
    }
}

impl std::error::Error for ApiError {}

/// Formats an error and its source chain on one line, for use as [`ApiError::because`].
///
/// A wrapper that only repeats the message of its source is omitted.
#[must_use]
pub fn chain(error: &dyn std::error::Error) -> String {
    let chain = std::iter::successors(Some(error), |error| error.source());
    let mut messages: Vec<String> = chain.map(ToString::to_string).collect();
    messages.dedup();
    messages.join(": ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("failed to read the file")]
    struct Outer(#[source] std::io::Error);

    #[test]
    fn chain_omits_repeated_messages() {
        #[derive(Debug, thiserror::Error)]
        #[error("{0}")]
        struct Wrapper(#[source] std::io::Error);

        assert_eq!(chain(&Wrapper(std::io::Error::other("connection reset"))), "connection reset");
    }

    #[test]
    fn chain_includes_error_sources() {
        let error = Outer(std::io::Error::other("no such device"));
        assert_eq!(chain(&error), "failed to read the file: no such device");
    }

    #[test]
    fn display_shows_what_because_and_hint() {
        let error = ApiError::new(Reason::Unavailable, "failed to write to the store", "no quorum").hint("try again");
        assert_eq!(error.to_string(), "error: failed to write to the store\n  because: no quorum\n  hint: try again");
        assert_eq!(error.exit_code(), 3);
        assert_eq!(ApiError::new(Reason::NotFound, "a", "b").exit_code(), 1);
    }
}
