//! Copying files to and from containers as tar archives.
//!
//! The container needs no `tar` binary. The engine copies as root and outside the container's cgroup, so
//! it is used only for a container that is not running, and only if those rights are due.
//!
//! Invariant: archives are streamed and never buffered completely. Files that are written to the
//! mounts of a stopped container are on disk when the upload ends.

mod volume;

use std::{io, os::fd::OwnedFd, path::Path, time::Duration};

use bollard::{
    models::ContainerInspectResponse,
    query_parameters::{DownloadFromContainerOptionsBuilder, UploadToContainerOptionsBuilder},
};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream::BoxStream};
use quorate_oci::{Accounts, Capabilities, CapabilitySet, UserRequest};
use quorate_proto::error::chain;
use quorate_runtime::{
    CopyRights, RuntimeError,
    host::{
        blocking,
        container_root::open_container_root,
        copy::{Identity, UserFiles, stopped_upload_error},
        sync::sync_file_system,
    },
};

use self::volume::BindMounts;
use crate::docker::{Docker, convert_error};

/// Timeout for an upload. It is long because the sender may be slow, and a disconnect ends the
/// upload anyway.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

impl Docker {
    pub(crate) async fn download_files(
        &self,
        id: &str,
        path: &str,
        rights: CopyRights,
    ) -> Result<BoxStream<'static, Result<Bytes, RuntimeError>>, RuntimeError> {
        let container = self.inspect(id).await?;
        let path = absolute(path, &container);
        if let Some(files) = running_files(&container).await? {
            return files.download(&self.config.copy_program, path).await;
        }
        if rights == CopyRights::User && !Privileges::of(&container)?.can_read_everything() {
            return Err(RuntimeError::Rejected(
                "the container is not running, and the Docker Engine would read its files with more rights than \
                 its user has; wait until it runs, or read its volume with `quorate volume export`"
                    .to_owned(),
            ));
        }
        // Only the engine translates remapped owners.
        let is_remapped = self.root.lock().is_remapped();
        if rights == CopyRights::Node
            && !is_remapped
            && let Some(archive) = BindMounts::of(&container).download(&path).await?
        {
            return Ok(archive);
        }
        self.download_with_engine(id, &path).await
    }

    /// Reads an absolute path as root.
    pub(crate) async fn download_with_engine(
        &self,
        id: &str,
        path: &str,
    ) -> Result<BoxStream<'static, Result<Bytes, RuntimeError>>, RuntimeError> {
        let options = DownloadFromContainerOptionsBuilder::new().path(path).build();
        let socket = self.config.socket.clone();
        let archive = self.client().await?.download_from_container(id, Some(options));
        Ok(archive.map(move |part| part.map_err(|error| convert_error(&error, "reading files", &socket))).boxed())
    }

    pub(crate) async fn upload_files(
        &self,
        id: &str,
        path: &str,
        rights: CopyRights,
        archive: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<(), RuntimeError> {
        let container = self.inspect(id).await?;
        let path = absolute(path, &container);
        if let Some(files) = running_files(&container).await? {
            return files.upload(&self.config.copy_program, path, archive).await;
        }
        if rights == CopyRights::User {
            return Err(stopped_upload_error());
        }
        let is_remapped = self.root.lock().is_remapped();
        let archive = BindMounts::of(&container).restrict_upload(&path, archive, is_remapped);
        let options = UploadToContainerOptionsBuilder::new().path(&path).build();
        let client = self.client().await?.with_timeout(UPLOAD_TIMEOUT);
        let written = client.upload_to_container(id, Some(options), bollard::body_try_stream(archive)).await;
        written.map_err(|error| convert_error(&error, "writing files", &self.config.socket))?;
        let mounts = mounts_to_sync(&container, Path::new(&path));
        blocking(move || mounts.iter().try_for_each(|mount| sync_file_system(Path::new(mount)))).await
    }
}

/// The settings from which the engine derives the identity of a command in a container.
struct Privileges {
    /// `user` or `user:group`, by name or ID. It is the image's if the pod names none.
    user: String,
    groups: Vec<String>,
    capabilities: Vec<&'static str>,
}

impl Privileges {
    fn of(container: &ContainerInspectResponse) -> Result<Self, RuntimeError> {
        let host = container.host_config.clone().unwrap_or_default();
        let all = CapabilitySet::from_mask(u64::MAX);
        let changes = Capabilities { add: host.cap_add.unwrap_or_default(), drop: host.cap_drop.unwrap_or_default() };
        let capabilities = if host.privileged == Some(true) { Ok(all) } else { changes.resolve(all) };
        Ok(Self {
            user: container.config.as_ref().and_then(|config| config.user.clone()).unwrap_or_default(),
            groups: host.group_add.unwrap_or_default(),
            capabilities: capabilities.map_err(|error| RuntimeError::Rejected(chain(&error)))?.names(),
        })
    }

    fn can_read_everything(&self) -> bool {
        let is_root = matches!(self.user.split(':').next(), Some("" | "0" | "root"));
        is_root && self.capabilities.iter().any(|name| matches!(*name, "CAP_DAC_OVERRIDE" | "CAP_DAC_READ_SEARCH"))
    }

    /// Looks up the user in the container, as the engine does for each command. Blocks.
    fn identity(&self, root: &OwnedFd) -> Result<Identity, RuntimeError> {
        let request = UserRequest { user: &self.user, groups: &self.groups, ..UserRequest::default() };
        let user = Accounts::read(root).and_then(|accounts| accounts.resolve(&request));
        let user = user.map_err(|error| RuntimeError::Rejected(chain(&error)))?;
        Ok(Identity {
            uid: user.uid,
            gid: user.gid,
            groups: user.groups.into_iter().collect(),
            capabilities: self.capabilities.iter().map(|name| (*name).to_owned()).collect(),
        })
    }
}

/// Returns the files of a container, or `None` if it is not running.
async fn running_files(container: &ContainerInspectResponse) -> Result<Option<UserFiles>, RuntimeError> {
    let Some(state) = container.state.as_ref().filter(|state| state.running == Some(true)) else { return Ok(None) };
    let pid = state.pid.and_then(|pid| i32::try_from(pid).ok());
    let Some((id, pid)) = container.id.clone().zip(pid) else {
        return Err(RuntimeError::Rejected("the engine reports no process for the running container".to_owned()));
    };
    let privileges = Privileges::of(container)?;
    blocking(move || {
        let root = open_container_root(&id, pid)?;
        let identity = privileges.identity(&root)?;
        UserFiles::of_running(&id, pid, root, identity).map(Some)
    })
    .await
}

/// Returns the host paths of the mounts that an upload to `directory` may have changed.
///
/// A stopped container has no program that could sync the files, and `quorate compose up` fills
/// volumes through one.
fn mounts_to_sync(container: &ContainerInspectResponse, directory: &Path) -> Vec<String> {
    let changed = container.mounts.iter().flatten().filter(|mount| {
        let target = mount.destination.as_deref().map(Path::new);
        target.is_some_and(|target| target.starts_with(directory) || directory.starts_with(target))
    });
    changed.filter_map(|mount| mount.source.clone()).collect()
}

/// Resolves a path against the container's working directory.
fn absolute(path: &str, container: &ContainerInspectResponse) -> String {
    if path.starts_with('/') {
        return path.to_owned();
    }
    let base = container.config.as_ref().and_then(|config| config.working_dir.as_deref()).unwrap_or_default();
    format!("{}/{path}", base.trim_end_matches('/'))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_affected_mounts_of_a_stopped_container_are_synced() {
        let mounts = json!([{"Source": "/host/a", "Destination": "/v/a"}, {"Source": "/host/b", "Destination": "/b"}]);
        let container: ContainerInspectResponse = serde_json::from_value(json!({"Mounts": mounts})).unwrap();
        let cases: [(&str, &[&str]); 3] = [("/v", &["/host/a"]), ("/b/c", &["/host/b"]), ("/tmp", &[])];
        for (directory, expected) in cases {
            assert_eq!(mounts_to_sync(&container, Path::new(directory)), expected, "{directory}");
        }
    }

    #[test]
    fn only_root_with_its_capabilities_can_read_everything() {
        for (user, host, expected) in [
            ("", json!({}), true),
            ("0:50", json!({"CapDrop": ["ALL"], "CapAdd": ["DAC_READ_SEARCH"]}), true),
            ("root", json!({"CapDrop": ["ALL"]}), false),
            ("1000", json!({"Privileged": true}), false),
        ] {
            let container = serde_json::from_value(json!({"Config": {"User": user}, "HostConfig": host})).unwrap();
            assert_eq!(Privileges::of(&container).unwrap().can_read_everything(), expected, "{user} {host}");
        }
    }
}
