//! The built-in driver of `flexVolume` volumes, which runs the programs in the kubelet's plugin directory.
//!
//! Invariant: a volume's directory exists only if its program may have mounted it. A pod whose program
//! is missing or refuses the volume can therefore always be deleted.

pub(crate) mod resolve;

use std::{
    collections::BTreeMap,
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
};

use quorate_objects::flex_volume;
use quorate_plugins::{
    csi::{NodePublishVolumeRequest, NodeUnpublishVolumeRequest},
    grpc::{Code, Status},
};
use quorate_process::{Program, ProgramError};
use serde::Deserialize;
use serde_json::json;
use thiserror::Error;

use super::{error::CsiError, layout};

/// Number of bytes that are read of a driver's reply.
const MAX_REPLY: usize = 4096;

/// The kubelet's default, at which the installers of drivers put them.
pub(super) const PLUGIN_DIR: &str = "/usr/libexec/kubernetes/kubelet-plugins/volume/exec";

/// A failed call of a driver. Of the driver's output it has only the `message`, because a trace of a
/// script would show the Secret.
#[derive(Debug, Error)]
pub(super) enum FlexError {
    #[error(transparent)]
    File(#[from] CsiError),
    #[error(transparent)]
    Program(#[from] ProgramError),
    #[error("{driver:?} is not a valid name of a FlexVolume driver")]
    InvalidName { driver: String },
    #[error(
        "FlexVolume driver {driver} does not report `attach: false`, and so needs calls on a control plane machine, \
         which are not supported; use the storage's CSI driver"
    )]
    NeedsAttach { driver: String },
    #[error("`{command}` of FlexVolume driver {driver} printed no valid status; run it on the node to see why")]
    NoStatus { driver: String, command: &'static str },
    #[error("FlexVolume driver {driver} does not support `{command}`")]
    NotSupported { driver: String, command: &'static str },
    #[error("`{command}` of FlexVolume driver {driver} failed with exit code {code}: {message}")]
    Failed { driver: String, command: &'static str, code: i32, message: String },
}

impl From<FlexError> for Status {
    /// The code says that the call may have had an effect, so that it is undone when its pod leaves.
    fn from(error: FlexError) -> Self {
        Self::new(Code::Unavailable, error.to_string())
    }
}

/// What a driver prints.
#[derive(Debug, Deserialize)]
struct Reply {
    status: String,
    message: Option<String>,
    #[serde(alias = "Capabilities")]
    capabilities: Option<Capabilities>,
}

/// The answer to `init`. A capability that is not mentioned is present.
#[derive(Debug, Default, Deserialize)]
struct Capabilities {
    attach: Option<bool>,
    #[serde(rename = "fsGroup")]
    fs_group: Option<bool>,
}

/// Mounts and unmounts the volumes of all FlexVolume drivers. Every call is idempotent.
#[derive(Debug)]
pub(super) struct FlexDriver {
    pub(super) plugin_dir: PathBuf,
}

impl FlexDriver {
    /// Mounts a volume. Returns whether its driver lets the node apply `fsGroup`.
    pub(super) async fn publish(&self, request: &NodePublishVolumeRequest) -> Result<bool, FlexError> {
        let driver = flex_volume::driver_in(&request.volume_id);
        // Asking every time notices a driver that was installed or replaced, without a watch.
        let capabilities = self.call(driver, "init", &[]).await?.capabilities.unwrap_or_default();
        if capabilities.attach.unwrap_or(true) {
            return Err(FlexError::NeedsAttach { driver: driver.to_owned() });
        }
        if !layout::check_mounted(&request.target_path).await? {
            self.mount(driver, request).await?;
        }
        Ok(capabilities.fs_group.unwrap_or(true))
    }

    async fn mount(&self, driver: &str, request: &NodePublishVolumeRequest) -> Result<(), FlexError> {
        let mut options: BTreeMap<String, String> = request.volume_context.clone();
        for (key, value) in &request.secrets {
            options.insert(format!("kubernetes.io/secret/{key}"), value.clone());
        }
        let options = json!(options).to_string();
        let target = request.target_path.as_str();
        let path = PathBuf::from(target);
        layout::blocking(move || fs::create_dir_all(&path).map_err(|error| CsiError::io("create", &path, &error)))
            .await?;
        let Err(error) = self.call(driver, "mount", &[target, &options]).await else { return Ok(()) };
        // A driver that was killed may have something to undo. One that has refused may fail to `unmount`.
        let was_killed =
            matches!(error, FlexError::Program(ProgramError::Timeout { .. } | ProgramError::Failed { .. }));
        if !was_killed && let Err(error) = tokio::fs::remove_dir(target).await {
            tracing::debug!(path = target, %error, "keeping the directory of a failed mount");
        }
        Err(error)
    }

    pub(super) async fn unpublish(&self, request: &NodeUnpublishVolumeRequest) -> Result<(), FlexError> {
        let target = request.target_path.as_str();
        // A mount is not inspected, because it may hang.
        if !layout::check_mounted(target).await? {
            match tokio::fs::symlink_metadata(target).await {
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
                Err(error) => return Err(CsiError::io("inspect", Path::new(target), &error).into()),
            }
        }
        let unmounted = self.call(flex_volume::driver_in(&request.volume_id), "unmount", &[target]).await;
        if !matches!(unmounted, Err(FlexError::NotSupported { .. })) {
            return unmounted.map(drop);
        }
        if layout::check_mounted(target).await? {
            Program::new("umount").args(["--", target]).run().await?;
        }
        Ok(())
    }

    async fn call(&self, driver: &str, command: &'static str, arguments: &[&str]) -> Result<Reply, FlexError> {
        let driver = driver.to_owned();
        if !flex_volume::is_driver_name(&driver) {
            return Err(FlexError::InvalidName { driver });
        }
        let file = driver.rsplit('/').next().unwrap_or_default();
        let path = self.plugin_dir.join(flex_volume::directory(&driver)).join(file).display().to_string();
        // A driver explains its failure in its reply, with any exit code.
        let codes: Vec<i32> = (1..=255).collect();
        let program = Program::new(&path).arg(command).args(arguments).accept(&codes).max_output(MAX_REPLY);
        let exit = program.run().await?;
        // The kubelet reads both streams as one, and many drivers print failures to standard error.
        let reply = serde_json::from_str::<Reply>(&exit.stdout).or_else(|_| serde_json::from_str(&exit.stderr));
        let Ok(reply) = reply else { return Err(FlexError::NoStatus { driver, command }) };
        if reply.status == "Not supported" {
            return Err(FlexError::NotSupported { driver, command });
        }
        if reply.status != "Success" || exit.code != 0 {
            let message = reply.message.unwrap_or_default();
            return Err(FlexError::Failed { driver, command, code: exit.code, message });
        }
        Ok(reply)
    }
}
