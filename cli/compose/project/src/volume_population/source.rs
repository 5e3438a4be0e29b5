//! The sources of populations: checks that one can be read and that Docker is not writing to it, and access
//! to its files.

use std::io::Write;

use quorate_client::{error::CliError, session::Session, terminal::blocking_io::chunk_channel};
use quorate_commands::{
    compose_state::inventory::service_of,
    volume_copy::transfer::{RemoteDirectory, Upload},
};
use quorate_compose::ClaimMount;
use quorate_objects::object::Object;
use quorate_proto::error::{ApiError, Reason};

use super::{
    engine::{self, VolumeReader},
    plan::{Population, Source},
};

/// Fails if a container of the local engine uses the source, because the copy would be inconsistent.
pub(super) async fn ensure_source_is_idle(population: &Population<'_>) -> Result<(), ApiError> {
    let source = match population.source {
        Source::Engine(volume) => volume.to_owned(),
        Source::Directory(directory) => directory.display().to_string(),
        Source::Image | Source::Container(_) => return Ok(()),
    };
    let users = engine::running_users(&source).await?;
    if users.is_empty() {
        return Ok(());
    }
    let error = population.target.error(&format!("{} is in use by Docker: {}", population.source, users.join(", ")));
    Err(error.hint("run `docker compose stop` first"))
}

/// Fails if the data of a finished Job cannot be copied, because running the Job again deletes it. The node
/// has removed such a pod's volumes, and the engine may refuse to read a container without them.
pub(super) async fn ensure_finished_source_is_readable(
    session: &Session<'_>,
    population: &Population<'_>,
) -> Result<(), ApiError> {
    let Source::Container(pod) = population.source else { return Ok(()) };
    if !pod.as_pod().is_finished() {
        return Ok(());
    }
    let source = container_directory(pod, population.target.mount);
    match source.contents(&session.client).await {
        // A conflict means that the container is gone, so nothing is left to lose.
        Err(error) if error.reason != Reason::Conflict => {
            let cause = format!("failed to read {} of the finished pod/{}: {}", source.path, pod.name(), error.because);
            let node = pod.as_pod().node_name().unwrap_or_default();
            let job = service_of(pod).unwrap_or_default();
            let hint = format!(
                "if you need that data, save it from the container's Docker volume on node {node}; then run \
                 `quorate delete job {job} -n {}`, which discards it",
                session.namespace()
            );
            Err(population.target.error(&cause).hint(hint))
        }
        _ => Ok(()),
    }
}

/// Copies a volume of the local engine.
pub(super) async fn copy_engine_volume(upload: &Upload<'_>, volume: &str, err: &mut dyn Write) -> Result<(), CliError> {
    let reader = VolumeReader::create(volume, &upload.destination.path).await?;
    let (sender, chunks) = chunk_channel();
    let copied = upload.send(chunks, reader.export(sender), err).await;
    if let Err(error) = reader.remove().await {
        writeln!(err, "warning: failed to remove the container that read volume {volume}: {}", error.because)?;
    }
    copied
}

/// Returns the directory in which a pod has the data for a mount.
pub(super) fn container_directory(pod: &Object, mount: &ClaimMount) -> RemoteDirectory {
    RemoteDirectory {
        namespace: pod.namespace().unwrap_or_default().to_owned(),
        pod: pod.name().to_owned(),
        container: mount.container.clone(),
        path: mount.path.clone(),
    }
}
