//! The reasons why an operation on a CSI volume has failed or cannot start.

use std::{io, path::Path};

use quorate_objects::disk::is_built_in;
use quorate_plugins::grpc::{Code, Status};
use quorate_runtime::RuntimeError;
use thiserror::Error;

/// A failed or blocked operation. Its text appears in events, and contains no secret.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(super) enum CsiError {
    #[error(
        "this node has no kubelet directory, which CSI drivers and disks need; run `quorate doctor` on it to see why"
    )]
    NoKubeletDirectory,
    #[error(
        "driver name {driver} not found in the list of registered CSI drivers; check the driver's pod on this node"
    )]
    NotRegistered { driver: String },
    #[error("volume mode {mode:?} is not supported by driver {driver}; see its CSIDriver's `volumeLifecycleModes`")]
    LifecycleMode { driver: String, mode: &'static str },
    #[error("the volume is not attached to this node yet; another node may still use it")]
    NotGranted,
    #[error("waiting for the cluster to record that this node uses the volume")]
    NotInUse,
    #[error("volumeattachment {name} is not attached; check the driver's controller")]
    NotAttached { name: String },
    #[error("the volume has the access mode ReadWriteOncePod, and another pod uses it")]
    UsedByOtherPod,
    #[error("another volume with the same handle and a different `volumeMode` is in use on this node")]
    VolumeModeConflict,
    #[error("another pod on this node uses the disk with other settings, such as `portals` or `readOnly`")]
    DiskSettingsConflict,
    #[error("a disk cannot be used both through a claim and in a pod's own spec; another pod on this node uses it")]
    DiskClaimConflict,
    #[error("failed to read secret {namespace}/{name}: {because}")]
    Secret { namespace: String, name: String, because: String },
    #[error("failed to issue a token for service account {account}: {because}")]
    Token { account: String, because: String },
    #[error("{method} of driver {driver} failed: {code:?}: {message}")]
    Call { driver: String, method: &'static str, code: Code, message: String },
    #[error("failed to {action} the volume: {message}")]
    BuiltInCall { action: &'static str, code: Code, message: String },
    #[error("driver {driver} cannot expand volumes on the node")]
    CannotExpand { driver: String },
    #[error("still waiting for {operation} of the volume, which driver {driver} provides")]
    Pending { driver: String, operation: &'static str },
    #[error("still waiting for the node to {action} the volume")]
    BuiltInPending { action: &'static str },
    #[error("failed to {action} {path}: {because}")]
    Io { action: &'static str, path: String, because: String },
    #[error("failed to report to the cluster: {because}")]
    Report { because: String },
}

/// Maximum length of a driver's message in characters, which bounds events and conditions.
const MAX_MESSAGE_LENGTH: usize = 1024;

/// Returns a driver's message, cut to the maximum length.
pub(super) fn bounded(message: &str) -> String {
    message.chars().take(MAX_MESSAGE_LENGTH).collect()
}

/// Returns the verb for an operation that starts with the name of a CSI method. Users of the built-in
/// drivers have installed no CSI driver, so its methods and status codes mean nothing to them.
fn plain_action(operation: &str) -> &'static str {
    match operation.split(' ').next() {
        Some("NodeStageVolume") => "prepare",
        Some("NodePublishVolume") => "mount",
        Some("NodeExpandVolume") => "expand",
        Some("NodeGetVolumeStats") => "measure",
        Some("NodeUnpublishVolume") => "unmount",
        Some("NodeUnstageVolume") => "release",
        _ => "use",
    }
}

impl CsiError {
    pub(super) fn call(driver: &str, method: &'static str, status: &Status) -> Self {
        let message = bounded(&status.message);
        if is_built_in(driver) {
            return Self::BuiltInCall { action: plain_action(method), code: status.code, message };
        }
        Self::Call { driver: driver.to_owned(), method, code: status.code, message }
    }

    pub(super) fn pending(driver: &str, operation: &'static str) -> Self {
        if is_built_in(driver) {
            return Self::BuiltInPending { action: plain_action(operation) };
        }
        Self::Pending { driver: driver.to_owned(), operation }
    }

    pub(super) fn io(action: &'static str, path: &Path, error: &io::Error) -> Self {
        Self::Io { action, path: path.display().to_string(), because: error.to_string() }
    }

    /// Returns the status code of a failed call.
    pub(super) const fn code(&self) -> Option<Code> {
        match self {
            Self::Call { code, .. } | Self::BuiltInCall { code, .. } => Some(*code),
            _ => None,
        }
    }

    /// Returns whether the driver has ended the call without effect. After the other codes, the call
    /// may still be running or may have succeeded.
    pub(super) fn is_final(&self) -> bool {
        let uncertain =
            [Code::Cancelled, Code::DeadlineExceeded, Code::Unavailable, Code::ResourceExhausted, Code::Aborted];
        self.code().is_some_and(|code| !uncertain.contains(&code))
    }

    /// Converts the error to one that concerns a single pod. A timeout or an outage of the runtime
    /// would be taken for a fault of the whole node.
    pub(super) fn to_runtime_error(&self, what: impl Into<String>) -> RuntimeError {
        RuntimeError::host(what, self)
    }
}

#[cfg(test)]
mod tests {
    use quorate_objects::{disk::LOCAL_DRIVER, flex_volume};

    use super::*;

    #[test]
    fn only_errors_of_csi_drivers_name_csi_methods() {
        let status = Status::new(Code::Unavailable, "no device".to_owned());
        let built_in = CsiError::call(flex_volume::DRIVER, "NodePublishVolume", &status);
        assert_eq!(built_in.to_string(), "failed to mount the volume: no device");
        assert_eq!(built_in.code(), Some(Code::Unavailable));

        let pending = CsiError::pending(LOCAL_DRIVER, "NodePublishVolume or the fsGroup change");
        assert_eq!(pending.to_string(), "still waiting for the node to mount the volume");

        let plugin = CsiError::call("example.com", "NodePublishVolume", &status);
        assert_eq!(plugin.to_string(), "NodePublishVolume of driver example.com failed: Unavailable: no device");
    }
}
