//! The reasons why a container's spec cannot be built, which its status shows as
//! `CreateContainerConfigError`.

use quorate_objects::pod::container_options::OptionsError;
use quorate_policy::pod_security::Violations;
use thiserror::Error;

use crate::{
    pod::{expansion::ExpansionError, run_as::NonRootError, source_error::SourceError},
    status::inputs::{Waiting, WaitingReason},
};

/// A container whose configuration is invalid or refers to something that is missing.
#[derive(Debug, Error)]
pub(crate) enum ContainerConfigError {
    #[error(transparent)]
    Environment(#[from] SourceError),
    #[error("an entry of {field} {limit}")]
    TooLarge { field: &'static str, limit: ExpansionError },
    #[error(transparent)]
    NonRoot(#[from] NonRootError),
    #[error("the pod's container options are invalid: {0}")]
    InvalidOptions(OptionsError),
    #[error("the pod's container options violate {0}")]
    ForbiddenOptions(Violations),
    #[error("runtimeclass {name:?} not found")]
    RuntimeClassNotFound { name: String },
    /// The container whose processes an ephemeral container must see has stopped.
    #[error("the target container {target:?} is not running")]
    TargetNotRunning { target: String },
    #[error("{list} references unknown volume `{volume}`")]
    UnknownVolume { list: &'static str, volume: String },
    #[error("volume `{volume}` has volumeMode Block, but is specified in volumeMounts; list it in volumeDevices")]
    BlockVolumeMounted { volume: String },
    #[error("volume `{volume}` has volumeMode Filesystem, but is specified in volumeDevices; list it in volumeMounts")]
    FileSystemAsDevice { volume: String },
    #[error("subPathExpr of {mount_path} references undefined variable `{variable}`")]
    UndefinedVariable { mount_path: String, variable: String },
    #[error("subPath `{sub_path}` escapes volume `{volume}`")]
    SubPathEscapes { sub_path: String, volume: String },
}

impl ContainerConfigError {
    /// Returns the state in which the container waits.
    pub(crate) fn waiting(&self) -> Waiting {
        let reason = match self {
            // Clients wait for the kubelet's `FailedMount` event, and match its message.
            Self::BlockVolumeMounted { .. } | Self::FileSystemAsDevice { .. } => WaitingReason::FailedMount,
            _ => WaitingReason::CreateContainerConfigError,
        };
        Waiting::new(reason, self.to_string())
    }
}
