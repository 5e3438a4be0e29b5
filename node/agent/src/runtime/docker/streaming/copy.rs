//! Files of containers, as archives: what the engine reads and writes itself, so that a container needs no program for it.
//!
//! Invariant: an archive is passed on as it comes, and never held whole.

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
    docker::{Docker, understood},
};

/// How long an archive may be on its way. Whoever sends it may be slow, and is gone when it is.
const LONGEST: Duration = Duration::from_secs(24 * 60 * 60);

impl Docker {
    pub(crate) async fn pack(
        &self,
        id: &str,
        path: &str,
    ) -> Result<BoxStream<'static, Result<Bytes, RuntimeError>>, RuntimeError> {
        // Only a relative path depends on the container.
        let path = if path.starts_with('/') { path.to_owned() } else { absolute(path, &self.inspect(id).await?) };
        let options = DownloadFromContainerOptionsBuilder::new().path(&path).build();
        let socket = self.config.socket.clone();
        let archive = self.client().await?.download_from_container(id, Some(options));
        Ok(archive.map(move |part| part.map_err(|error| understood(&error, "reading files", &socket))).boxed())
    }

    pub(crate) async fn unpack(
        &self,
        id: &str,
        path: &str,
        archive: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<(), RuntimeError> {
        let container = self.inspect(id).await?;
        let options = UploadToContainerOptionsBuilder::new().path(&absolute(path, &container)).build();
        let archive = match copy_owner::owner(&container).await? {
            Some(owner) => copy_owner::given(archive, owner),
            None => archive,
        };
        let client = self.client().await?.with_timeout(LONGEST);
        let written = client.upload_to_container(id, Some(options), bollard::body_try_stream(archive)).await;
        written.map_err(|error| understood(&error, "writing files", &self.config.socket))
    }
}

/// A path as the container's processes understand it: from where they begin.
fn absolute(path: &str, container: &ContainerInspectResponse) -> String {
    if path.starts_with('/') {
        return path.to_owned();
    }
    let begin = container.config.as_ref().and_then(|config| config.working_dir.as_deref()).unwrap_or_default();
    format!("{}/{path}", begin.trim_end_matches('/'))
}
