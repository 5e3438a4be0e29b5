//! Errors of runtime operations.

use quorate_proto::error::{ApiError, Reason};
use thiserror::Error;

/// A failed runtime operation.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum RuntimeError {
    /// The runtime is unreachable.
    #[error("{runtime} is not responding: {because}")]
    Unavailable {
        /// Description of the runtime.
        runtime: String,
        /// The underlying error.
        because: String,
        /// A suggested remedy.
        hint: String,
    },
    /// The operation timed out, and its outcome is unknown.
    #[error("{what} timed out after {seconds} s")]
    Timeout {
        /// The operation.
        what: String,
        /// The timeout.
        seconds: u64,
    },
    /// The runtime rejected the operation with this message.
    #[error("{0}")]
    Rejected(String),
    /// There is no such container or image.
    #[error("{0}")]
    NotFound(String),
    /// The image cannot run on the requesting machine.
    #[error("other nodes have the image only for {image}, not for {machine}")]
    ArchitectureMismatch {
        /// The image's architecture.
        image: String,
        /// The machine's architecture.
        machine: String,
    },
    /// A problem with the host, such as a conflicting network or a volume that cannot be created.
    #[error("{what}: {because}")]
    Host {
        /// The failed operation.
        what: String,
        /// The cause.
        because: String,
    },
}

impl RuntimeError {
    /// Converts the error to an `ApiError` with the summary `what`.
    #[must_use]
    pub fn into_api_error(self, what: impl Into<String>) -> ApiError {
        let because = self.to_string();
        match self {
            Self::Unavailable { hint, .. } => ApiError::new(Reason::Unavailable, what, because).hint(hint),
            Self::Timeout { .. } => ApiError::new(Reason::Timeout, what, because),
            Self::NotFound(_) | Self::ArchitectureMismatch { .. } => ApiError::new(Reason::NotFound, what, because),
            Self::Rejected(_) | Self::Host { .. } => ApiError::new(Reason::Internal, what, because),
        }
    }
}
