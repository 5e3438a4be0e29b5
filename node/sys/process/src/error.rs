//! The ways in which a run of a program fails.

use std::{io, process::ExitStatus};

use nix::errno::Errno;
use thiserror::Error;

/// A failed run of a program. Its text does not include the arguments.
#[derive(Debug, Error)]
pub enum ProgramError {
    /// The program is not installed.
    #[error("the node has no program `{program}`; install it")]
    Missing {
        /// The program's name.
        program: String,
    },
    /// The program could not be started, or its output could not be read.
    #[error("failed to run `{program}`: {error}")]
    Io {
        /// The program's name.
        program: String,
        /// The cause.
        error: io::Error,
    },
    /// The program has neither finished nor made progress within its timeout.
    #[error("`{program}` did not finish within {seconds} s")]
    Timeout {
        /// The program's name.
        program: String,
        /// The timeout.
        seconds: u64,
        /// The start and the end of its standard error.
        stderr: String,
    },
    /// The program has exited with a code that is not accepted, or was killed.
    #[error("`{program}` failed ({status}): {}", one_line(stderr))]
    Failed {
        /// The program's name.
        program: String,
        /// Its exit status.
        status: ExitStatus,
        /// The start and the end of its standard error, without surrounding white space.
        stderr: String,
    },
}

impl ProgramError {
    /// Returns only the cause, for a message that already says what was run.
    #[must_use]
    pub fn into_cause(self) -> io::Error {
        match self {
            Self::Missing { .. } => Errno::ENOENT.into(),
            Self::Io { error, .. } => error,
            Self::Timeout { seconds, .. } => {
                io::Error::new(io::ErrorKind::TimedOut, format!("it did not finish within {seconds} s and was killed"))
            }
            Self::Failed { status, stderr, .. } => io::Error::other(format!("{stderr} ({status})")),
        }
    }

    /// Describes the failure without quotes or advice, and without assuming that this machine is a node.
    #[must_use]
    pub fn plain_message(&self) -> String {
        match self {
            Self::Missing { program } => format!("failed to run {program}: {}", io::Error::from(Errno::ENOENT)),
            Self::Io { program, error } => format!("failed to run {program}: {error}"),
            Self::Timeout { program, seconds, .. } => format!("{program} did not finish within {seconds} s"),
            Self::Failed { program, status, stderr } => format!("{program} failed ({status}): {}", one_line(stderr)),
        }
    }
}

/// Joins the lines of a program's output, for an event.
#[must_use]
pub fn one_line(output: &str) -> String {
    output.split_whitespace().collect::<Vec<_>>().join(" ")
}
