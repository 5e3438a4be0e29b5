//! Copying files to and from containers as tar archives.
//!
//! The engine reads and writes the files, so the container needs no `tar` binary.
//!
//! Invariant: archives are streamed and never buffered completely.

use std::{io, time::Duration};

use bollard::{
    models::ContainerInspectResponse,
    query_parameters::{DownloadFromContainerOptionsBuilder, UploadToContainerOptionsBuilder},
};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream::BoxStream};

use super::copy_owner;
use crate::runtime::{
    RuntimeError,
    docker::{Docker, convert_error},
};

/// Timeout for an upload. It is long because the sender may be slow, and a disconnect ends the
/// upload anyway.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

impl Docker {
    pub(crate) async fn download_files(
        &self,
        id: &str,
        path: &str,
    ) -> Result<BoxStream<'static, Result<Bytes, RuntimeError>>, RuntimeError> {
        // Only a relative path requires inspecting the container.
        let path = if path.starts_with('/') { path.to_owned() } else { absolute(path, &self.inspect(id).await?) };
        let options = DownloadFromContainerOptionsBuilder::new().path(&path).build();
        let socket = self.config.socket.clone();
        let archive = self.client().await?.download_from_container(id, Some(options));
        Ok(archive.map(move |part| part.map_err(|error| convert_error(&error, "reading files", &socket))).boxed())
    }

    pub(crate) async fn upload_files(
        &self,
        id: &str,
        path: &str,
        archive: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<(), RuntimeError> {
        let container = self.inspect(id).await?;
        let options = UploadToContainerOptionsBuilder::new().path(&absolute(path, &container)).build();
        let archive = match copy_owner::owner(&container).await? {
            Some(owner) => copy_owner::with_owner(archive, owner),
            None => archive,
        };
        let client = self.client().await?.with_timeout(UPLOAD_TIMEOUT);
        let written = client.upload_to_container(id, Some(options), bollard::body_try_stream(archive)).await;
        written.map_err(|error| convert_error(&error, "writing files", &self.config.socket))
    }
}

/// Resolves a path against the container's working directory.
fn absolute(path: &str, container: &ContainerInspectResponse) -> String {
    if path.starts_with('/') {
        return path.to_owned();
    }
    let base = container.config.as_ref().and_then(|config| config.working_dir.as_deref()).unwrap_or_default();
    format!("{}/{path}", base.trim_end_matches('/'))
}
