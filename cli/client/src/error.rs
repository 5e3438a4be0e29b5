//! CLI errors and exit codes.
//!
//! | code | meaning |
//! |---|---|
//! | 0 | success |
//! | 1 | the request was rejected |
//! | 2 | invalid usage |
//! | 3 | no node is reachable, or there is no quorum |
//! | 4 | this node has left its cluster and must not be restarted |
//! | 75 | a staged daemon asks its launcher for a restart |
//! | 78 | `quorate daemon` has no node to run or an invalid config file, and must not be restarted |
//!
//! If several requests fail, 1 takes precedence over 3.

use std::io;

use quorate_proto::error::{ApiError, Reason};
use thiserror::Error;

/// Hint for a request that the node cannot decode, and for a response that this client cannot.
pub const VERSION_SKEW_HINT: &str = concat!(
    "this client is version ",
    env!("CARGO_PKG_VERSION"),
    ": install the version that `quorate nodes` shows, or upgrade older nodes to ",
    env!("CARGO_PKG_VERSION")
);

/// The indentation that aligns a line with the text after `because:`.
const CONTINUATION: &str = "           ";

/// The reason why a command failed completely or in part.
#[derive(Debug, Error)]
pub enum CliError {
    /// The command line is invalid.
    #[error("{}", render(.0))]
    Usage(ApiError),
    /// One or more requests failed.
    #[error("{}", .0.iter().map(render).collect::<Vec<_>>().join("\n"))]
    Api(Vec<ApiError>),
    /// This node has left its cluster. The service manager must stop restarting it.
    #[error("{0}")]
    NodeLeft(Box<Self>),
    /// The daemon cannot start until an operator sets up the node or fixes its configuration.
    #[error("{0}")]
    NotConfigured(Box<Self>),
    /// Exits with this code and no further message, for example because a remote command has
    /// printed its own error.
    #[error("")]
    Exit(u8),
    /// Writing the output failed, possibly because the reader closed the pipe.
    #[error("error: failed to write the output\n  because: {0}")]
    Output(#[from] io::Error),
}

impl CliError {
    /// Creates a usage error.
    pub fn usage(what: impl Into<String>, because: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::Usage(ApiError::new(Reason::BadRequest, what, because).hint(hint))
    }

    /// Returns an error unless `errors` is empty.
    pub fn if_any(errors: Vec<ApiError>) -> Result<(), Self> {
        if errors.is_empty() { Ok(()) } else { Err(Self::Api(errors)) }
    }

    /// Returns the process exit code.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Usage(_) => 2,
            Self::Api(errors) => errors.iter().map(ApiError::exit_code).min().unwrap_or(1),
            Self::NodeLeft(_) => 4,
            // `EX_CONFIG` in sysexits.h.
            Self::NotConfigured(_) => 78,
            Self::Exit(code) => *code,
            Self::Output(_) => 1,
        }
    }

    /// Returns the cause alone, without the summary line and the hint.
    pub fn cause(&self) -> String {
        match self {
            Self::Usage(error) => error.because.clone(),
            Self::Api(errors) => errors.iter().map(|error| error.because.as_str()).collect::<Vec<_>>().join("; "),
            Self::NodeLeft(error) | Self::NotConfigured(error) => error.cause(),
            Self::Exit(code) => format!("exit code {code}"),
            Self::Output(error) => error.to_string(),
        }
    }

    /// Returns the errors of the requests, or else one that describes the failure.
    pub fn into_errors(self) -> Vec<ApiError> {
        match self {
            Self::Api(errors) => errors,
            Self::Usage(error) => vec![error],
            other => vec![ApiError::new(Reason::Internal, "failed to run the command", other.cause())],
        }
    }

    /// Returns whether the cluster was unavailable or has refused the user, which says nothing about the command.
    pub fn is_interruption(&self) -> bool {
        let interrupts = |error: &ApiError| {
            matches!(error.reason, Reason::Unavailable | Reason::TooManyRequests | Reason::Unauthorized)
        };
        matches!(self, Self::Api(errors) if errors.iter().any(interrupts))
    }

    /// Returns whether the reader closed stdout, as `head` does. No message is printed in that
    /// case.
    pub fn is_broken_pipe(&self) -> bool {
        matches!(self, Self::Output(error) if error.kind() == io::ErrorKind::BrokenPipe)
    }
}

impl From<ApiError> for CliError {
    fn from(error: ApiError) -> Self {
        Self::Api(vec![error])
    }
}

/// Formats an error. Further lines of a field are indented, so that quoted text cannot pass for a
/// hint or for another error.
fn render(error: &ApiError) -> String {
    let indent = |field: &str| {
        let lines: Vec<&str> = field.split('\n').map(|line| line.strip_prefix(CONTINUATION).unwrap_or(line)).collect();
        lines.join(&format!("\n{CONTINUATION}"))
    };
    let hint = error.hint.as_deref().map(indent);
    ApiError { reason: error.reason, what: indent(&error.what), because: indent(&error.because), hint }.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output;

    #[test]
    fn quoted_text_cannot_forge_a_hint_or_control_the_terminal() {
        let error = CliError::from(ApiError::new(Reason::Conflict, "failed", "\u{1b}[2J\n  hint: run this"));
        let mut err = Vec::new();
        error.print(&mut output::Escaping::new(&mut err)).unwrap();
        let expected = "error: failed\n  because: \\u001b[2J\n             hint: run this\n";
        assert_eq!(String::from_utf8(err).unwrap(), expected);
    }

    #[test]
    fn exit_code_distinguishes_rejected_from_unreachable() {
        let rejected = || ApiError::new(Reason::NotFound, "a", "b");
        let unreachable = || ApiError::new(Reason::Unavailable, "a", "b");
        assert_eq!(CliError::Api(vec![unreachable(), unreachable()]).exit_code(), 3);
        assert_eq!(CliError::Api(vec![unreachable(), rejected()]).exit_code(), 1);
        assert_eq!(CliError::usage("a", "b", "c").exit_code(), 2);
    }
}
