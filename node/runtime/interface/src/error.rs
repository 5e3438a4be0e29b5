//! Errors of runtime operations.

use std::fmt::Display;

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
    /// The runtime rejected the operation with this message, for an unrecognised cause.
    #[error("{0}")]
    Rejected(String),
    /// The operation failed for a recognised cause.
    #[error("{message}")]
    Diagnosed {
        /// The cause, by which callers decide how to react.
        cause: FailureCause,
        /// The runtime's error message.
        message: String,
    },
    /// There is no such container or image.
    #[error("{0}")]
    NotFound(String),
    /// A port of a pod has refused the connection.
    #[error("{0}")]
    NotListening(String),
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
    /// Returns an error whose cause is known.
    pub fn diagnosed(cause: FailureCause, message: impl Into<String>) -> Self {
        Self::Diagnosed { cause, message: message.into() }
    }

    /// Returns the error of the operation `what`, which a problem with the host has made fail.
    pub fn host(what: impl Into<String>, because: impl Display) -> Self {
        Self::Host { what: what.into(), because: because.to_string() }
    }

    /// Returns the cause if the runtime recognised it.
    pub const fn cause(&self) -> Option<FailureCause> {
        match self {
            Self::Diagnosed { cause, .. } => Some(*cause),
            _ => None,
        }
    }

    /// Appends the hint for a recognised cause to the message.
    pub fn with_hint(self) -> Self {
        match self {
            Self::Diagnosed { cause, message } => Self::diagnosed(cause, format!("{message}; {}", cause.hint())),
            error => error,
        }
    }

    /// Converts the error to an `ApiError` with the summary `what`.
    #[must_use]
    pub fn into_api_error(self, what: impl Into<String>) -> ApiError {
        let because = self.to_string();
        match self {
            Self::Unavailable { hint, .. } => ApiError::new(Reason::Unavailable, what, because).hint(hint),
            Self::Timeout { .. } => ApiError::new(Reason::Timeout, what, because),
            Self::NotFound(_) | Self::ArchitectureMismatch { .. } => ApiError::new(Reason::NotFound, what, because),
            Self::NotListening(_) => ApiError::new(Reason::Conflict, what, because),
            Self::Rejected(_) | Self::Diagnosed { .. } | Self::Host { .. } => {
                ApiError::new(Reason::Internal, what, because)
            }
        }
    }
}

/// A recognised cause of a failed image pull, image import or container start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureCause {
    /// The node's disk is full.
    DiskFull,
    /// The registry did not respond.
    RegistryUnreachable,
    /// The registry serves only plain HTTP.
    RegistryWithoutTls,
    /// The registry's certificate is not trusted.
    RegistryCertificate,
    /// The registry has no such image or tag.
    ImageNotFound,
    /// The registry has the image, but not for this machine's architecture.
    PlatformNotFound,
    /// The registry requires credentials, and none were sent.
    CredentialsMissing,
    /// The registry rejected the credentials.
    CredentialsRejected,
    /// The repository is private or does not exist.
    PullAccessDenied,
    /// The container has no command, or the image does not contain it.
    CommandNotFound,
    /// The container's command is not executable.
    CommandNotExecutable,
    /// The container's user cannot enter the working directory.
    WorkingDirInaccessible,
    /// The image does not define the container's user.
    UnknownUser,
    /// The image does not define one of the container's groups.
    UnknownGroup,
    /// The node lacks a device of the container's options.
    DeviceNotFound,
    /// A ulimit exceeds what the kernel or the engine's own limits allow.
    UlimitTooHigh,
    /// A directory is mounted onto a file, or a file onto a directory.
    MountTypeMismatch,
    /// A `subPath` cannot be mounted, for example because a link in it leaves the volume.
    SubPathUnusable,
    /// The memory limit is too low to start the container.
    MemoryLimitTooLow,
}

impl FailureCause {
    /// Returns the suggested remedy.
    pub const fn hint(self) -> &'static str {
        match self {
            Self::DiskFull => "free up disk space on this node",
            Self::RegistryUnreachable => {
                "make the registry reachable from this node, or import the image with `quorate image load`"
            }
            Self::RegistryWithoutTls => {
                "allow plain HTTP on this node: with Docker in `insecure-registries`, otherwise in registries.toml"
            }
            Self::RegistryCertificate => {
                "install the registry's CA certificate on this node: under /etc/docker/certs.d, or without Docker as \
                 `ca_file` in registries.toml"
            }
            Self::ImageNotFound => "check the image name and tag",
            Self::PlatformNotFound => {
                "publish the image for this architecture, or select nodes by `kubernetes.io/arch`"
            }
            Self::CredentialsMissing => "add a secret for the registry to `imagePullSecrets`",
            Self::CredentialsRejected => "check the secret for the registry in `imagePullSecrets`",
            Self::PullAccessDenied => "check the image name and the secret for the registry in `imagePullSecrets`",
            Self::CommandNotFound => "set `command` to an executable that exists in the image",
            Self::CommandNotExecutable => "make the file executable in the image, or set `command` to another one",
            Self::WorkingDirInaccessible => "set `workingDir` to a directory that the container's user can access",
            Self::UnknownUser => "name a user of the image, or set `runAsUser` to a numeric user ID",
            Self::UnknownGroup => "name a group of the image, or use the group's numeric ID",
            Self::DeviceNotFound => "connect the device, or run the pod on the node that has it",
            Self::UlimitTooHigh => "lower the ulimit, or raise the limits of the node's daemon or Docker Engine",
            Self::MountTypeMismatch => "set `subPath` to the file, or `mountPath` to a directory",
            Self::SubPathUnusable => "check that the subPath leads to a file or directory inside the volume",
            Self::MemoryLimitTooLow => "increase the container's memory limit",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_diagnosed_errors_get_a_hint() {
        let error = RuntimeError::diagnosed(FailureCause::CommandNotFound, "No command specified");
        let expected = "No command specified; set `command` to an executable that exists in the image";
        assert_eq!(error.with_hint().to_string(), expected);
        let unknown = RuntimeError::Rejected("something new".to_owned());
        assert_eq!(unknown.clone().with_hint(), unknown);
    }
}
