//! The messages between the daemon and a pull's process: one line of JSON each.
//!
//! Both ends are the same binary, so the messages have no version.

use std::{fmt, path::PathBuf, time::Duration};

use serde::{Deserialize, Serialize};

/// What to pull, and where to store it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// The image's name, with a tag, a digest or both.
    pub reference: String,
    /// The logins for the image's registry, which are tried in order before anonymous access.
    pub logins: Vec<Login>,
    /// The directory of the image store.
    pub store: PathBuf,
    /// The machine's architecture, such as `amd64`.
    pub architecture: String,
    /// The file with the settings of registries. It may be missing.
    pub registries: PathBuf,
    /// A directory with CA certificates as `HOST/NAME.crt`. It may be missing.
    pub certificates: PathBuf,
    /// How long to wait.
    pub timeouts: Timeouts,
}

/// A user of a registry.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Login {
    /// The user name.
    pub username: String,
    /// The password.
    pub password: String,
}

impl fmt::Debug for Login {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "login of {}", self.username)
    }
}

/// The waiting times of a pull.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timeouts {
    /// Maximum time for a connection to a registry, with its TLS handshake.
    /// Manual: limits/pulls
    pub connect: Duration,
    /// Maximum time to wait for the next bytes of a response.
    /// Manual: limits/pulls
    pub stall: Duration,
    /// Before the first retry of a request. It doubles with each further one.
    pub retry: Duration,
    /// For another pull that is fetching some of the same layers. That pull's registry must not be
    /// able to hold up this one for long. Afterwards, only downloads from the same registry are shared.
    pub shared_layers: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        Self {
            connect: Duration::from_secs(15),
            stall: Duration::from_secs(60),
            retry: Duration::from_secs(1),
            shared_layers: Duration::from_secs(120),
        }
    }
}

/// The progress of a pull.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Progress {
    /// Bytes of missing layers that have been downloaded, also by earlier pulls.
    pub bytes: u64,
    /// Number of layers, or 0 while it is unknown.
    pub layers: usize,
    /// Number of layers that were in the store or have been downloaded.
    pub complete: usize,
    /// The free disk space that the pull needed at least when it started, or 0 while it is unknown.
    pub required_space: u64,
}

/// A failed pull.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    /// The kind of failure.
    pub cause: Cause,
    /// What failed and why.
    pub message: String,
}

/// The kind of a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// The registry did not respond, or stopped responding.
    Unreachable,
    /// The registry serves only plain HTTP.
    WithoutTls,
    /// The registry's certificate is not trusted.
    Certificate,
    /// The registry has no such repository, tag or digest.
    NotFound,
    /// The image is not available for this machine.
    NoPlatform,
    /// The registry requires a login, and there is none.
    LoginMissing,
    /// The registry rejected the login.
    LoginRejected,
    /// The repository is private or does not exist.
    AccessDenied,
    /// The image does not fit on the disk.
    DiskFull,
    /// The image store failed or is damaged. A collection may repair it.
    Store,
    /// The process ended abruptly. A collection removes what it has left in the store.
    Aborted,
    /// Anything else, such as a rate limit, invalid settings or an invalid image.
    Other,
}

/// What the process reports. It ends after `Pulled` or `Failed`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Report {
    Progress(Progress),
    /// A mirror failed, and the pull continues elsewhere.
    MirrorFailed(String),
    /// The image is durable under this repository digest.
    Pulled(String),
    Failed(Failure),
}
