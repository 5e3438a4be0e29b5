//! Copying files to and from containers as tar archives. The container needs no `tar`, and need not run.
//!
//! Invariant: archives are streamed and never buffered completely. Files that are written to the
//! mounts of a stopped container are on disk when the upload ends.

mod view;

use std::{io, path::Path};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream::BoxStream};
use quorate_runtime::{
    CopyRights, RuntimeError,
    host::{
        blocking,
        container_root::run_isolated,
        copy::{extraction_error, path_error},
        upload_stream,
    },
};
use quorate_tar::{container::fill_volume, pack::Source};
use rustix::fs::OFlags;
use tokio_util::io::{StreamReader, SyncIoBridge};

use self::view::{Bundle, NodeFiles, View, create_files_as_root_of};
use super::{Native, error::Context as _};

impl Native {
    pub(super) async fn download_files(
        &self,
        id: &str,
        path: &str,
        rights: CopyRights,
    ) -> Result<BoxStream<'static, Result<Bytes, RuntimeError>>, RuntimeError> {
        match self.view(id, path, rights).await? {
            (View::User(files), path) => files.download(&self.config.copy_program, path).await,
            (View::Node(files), path) => download_as_node(files, path).await,
        }
    }

    pub(super) async fn upload_files(
        &self,
        id: &str,
        path: &str,
        rights: CopyRights,
        archive: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<(), RuntimeError> {
        match self.view(id, path, rights).await? {
            (View::User(files), path) => files.upload(&self.config.copy_program, path, archive).await,
            (View::Node(files), path) => upload_as_node(files, path, archive).await,
        }
    }

    /// Returns a container's files, and `path` as an absolute path.
    async fn view(&self, id: &str, path: &str, rights: CopyRights) -> Result<(View, String), RuntimeError> {
        let path = path.to_owned();
        self.with_container(id, move |containers, id| {
            let entry = containers.get(id)?;
            let bundle = Bundle::read(&containers.config.bundle(id))?;
            let path = bundle.absolute(&path);
            let view = match containers.main_pid(&entry) {
                Ok(pid) => View::of_running(id, &bundle, pid)?,
                Err(RuntimeError::Rejected(_)) => View::of_stopped(id, bundle, rights)?,
                Err(error) => return Err(error),
            };
            Ok((view, path))
        })
        .await
    }
}

async fn download_as_node(
    files: NodeFiles,
    path: String,
) -> Result<BoxStream<'static, Result<Bytes, RuntimeError>>, RuntimeError> {
    let (files, source) = blocking(move || {
        let source = Source::find(&files.root, &path).map_err(|error| path_error(&path, &error))?;
        Ok((files, source))
    })
    .await?;
    let archive = upload_stream::produce(move |output| {
        // This keeps the mounts below the source attached.
        let _files = files;
        source.pack_volume(output)
    });
    Ok(archive.map_err(|error| RuntimeError::Rejected(format!("failed to read {error}"))).boxed())
}

async fn upload_as_node(
    files: NodeFiles,
    path: String,
    archive: BoxStream<'static, io::Result<Bytes>>,
) -> Result<(), RuntimeError> {
    let input = SyncIoBridge::new(StreamReader::new(archive));
    blocking(move || {
        files.root.locate(path.as_bytes(), OFlags::DIRECTORY).map_err(|errno| path_error(&path, &errno.into()))?;
        let extracted = run_isolated(|| {
            create_files_as_root_of(files.root.id_map)?;
            Ok(fill_volume(&files.root, &path, input))
        });
        extracted.context("write files as the container's root")?.map_err(|error| extraction_error(&error))?;
        files.sync(Path::new(&path))
    })
    .await
}
