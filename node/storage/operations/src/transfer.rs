//! The copy of a moving volume over the mesh, which its new node pulls.
//!
//! Each stream carries one request, and then either a manifest or one run of rsync.
//!
//! Invariant: a node serves only the volumes of a move that it is the source of, only to that move's
//! target, and only while the target has a step. It checks that with a linearizable read for each stream.

use std::{path::Path, time::Duration};

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use quorate_objects::kinds::NODES;
use quorate_peer::{self as peer, ConnectionClass, LinkError, Reader, StreamHeader, StreamPriority, Writer};
use quorate_proto::{codec::cap, error::chain, ids::NodeId, rpc::volume::Phase};
use quorate_storage::{persistent_volume, volume_operation::Operation};
use quorate_volume::{
    capture::Original,
    error::VolumeError,
    files,
    layout::WorkDir,
    manifest::Activity,
    mirror::Source,
    rsync::{self, Connection, Route},
};
use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;
use tokio::{
    fs::File,
    io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    time::timeout,
};

use super::step::{VolumeHost, local_original};

/// Time that a peer has to send its request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Time that a manifest may take to arrive, once it is complete.
const MANIFEST_TIMEOUT: Duration = Duration::from_secs(60 * 60);
const BUFFER_SIZE: usize = 128 << 10;

/// The first frame of a transfer. This is a wire type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Request {
    operation: String,
    /// The phase of the target's step. A live copy must not be taken for the last one.
    phase: Phase,
    volume: String,
    part: Part,
}

/// This is a wire type, so append new variants only.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Part {
    Manifest,
    Files,
}

/// This is a wire type, so append new variants only.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum Refusal {
    /// A later request may succeed.
    Unavailable(String),
    /// The move cannot be completed.
    Failed(String),
}

/// The second frame. It has the length of the manifest that follows, or 0 before rsync.
type Response = Result<u64, Refusal>;

impl From<VolumeError> for Refusal {
    fn from(error: VolumeError) -> Self {
        Self::Failed(error.to_string())
    }
}

/// A volume of a move, as its target sees it.
pub(super) struct RemoteVolume<'a> {
    pub host: &'a VolumeHost,
    pub operation: &'a Operation,
    pub name: &'a str,
}

impl RemoteVolume<'_> {
    async fn request(&self, part: Part) -> Result<(u64, Connection), VolumeError> {
        let node = self.operation.node.as_ref().map_or("", |node| node.name.as_str());
        let interrupted = |because: String| VolumeError::Interrupted(format!("node {node}: {because}"));
        let source = self.host.snapshot().find(&NODES, None, node).and_then(|source| source.object.as_node().id());
        let source = source.ok_or_else(|| interrupted("it is not in the cluster".to_owned()))?;
        let request = Request {
            operation: self.operation.id.clone(),
            phase: self.operation.phase,
            volume: self.name.to_owned(),
            part,
        };
        let exchange = async {
            let (mut writer, mut reader) =
                self.host.links.open(source, ConnectionClass::Data, StreamPriority::Low).await?;
            peer::send(&mut writer, &StreamHeader::VolumeTransfer, cap::CONTROL).await?;
            peer::send(&mut writer, &request, cap::CONTROL).await?;
            let response: Response = peer::receive(&mut reader, cap::CONTROL).await?;
            Ok::<_, LinkError>((response, Connection { reader, writer }))
        };
        // The mesh detects a dead node. A live one answers when it has listed all files.
        match timeout(files::WALK_LIMIT, exchange).await {
            Ok(Ok((Ok(length), connection))) => Ok((length, connection)),
            Ok(Ok((Err(Refusal::Failed(because)), _))) => Err(VolumeError::Source(format!("node {node}: {because}"))),
            Ok(Ok((Err(Refusal::Unavailable(because)), _))) => Err(interrupted(because)),
            Ok(Err(error)) => Err(interrupted(chain(&error))),
            Err(elapsed) => Err(interrupted(elapsed.to_string())),
        }
    }
}

#[async_trait]
impl Source for RemoteVolume<'_> {
    async fn scan(&self, _: &WorkDir, _: Activity, file: &Path) -> Result<(), VolumeError> {
        let (length, connection) = self.request(Part::Manifest).await?;
        let mut output = File::create(file).await.map_err(VolumeError::io("create", file))?;
        let mut manifest = BufReader::with_capacity(BUFFER_SIZE, connection.reader.take(length));
        let because = match timeout(MANIFEST_TIMEOUT, tokio::io::copy_buf(&mut manifest, &mut output)).await {
            Ok(Ok(received)) if received == length => return Ok(()),
            Ok(Ok(_)) => "the list of files was cut short".to_owned(),
            Ok(Err(error)) => error.to_string(),
            Err(elapsed) => elapsed.to_string(),
        };
        Err(VolumeError::Interrupted(because))
    }

    async fn route(&self) -> Result<Route, VolumeError> {
        let (_, connection) = self.request(Part::Files).await?;
        // This path stays valid when an upgrade replaces the executable.
        Ok(Route::Remote { connection, relay: format!("/proc/{}/exe volume-relay", std::process::id()) })
    }
}

/// A volume that a peer may read.
struct Grant {
    work: WorkDir,
    volume: Original,
    activity: Activity,
}

/// Serves one stream of the node `from`.
///
/// # Errors
/// Fails if the stream breaks or the request is malformed.
pub fn serve(
    host: &VolumeHost,
    from: NodeId,
    mut writer: Writer,
    mut reader: Reader,
) -> BoxFuture<'_, Result<(), LinkError>> {
    Box::pin(async move {
        let request = timeout(REQUEST_TIMEOUT, peer::receive::<Request>(&mut reader, cap::CONTROL)).await;
        let request = request.map_err(|elapsed| LinkError::Broken(elapsed.into()))??;
        let grant = match Box::pin(authorize(host, from, &request)).await {
            Ok(grant) => grant,
            Err(refusal) => return refuse(writer, refusal).await,
        };
        if request.part == Part::Manifest {
            return Box::pin(send_manifest(&grant, writer)).await;
        }
        peer::send(&mut writer, &Response::Ok(0), cap::CONTROL).await?;
        let served = rsync::serve(&grant.work, &grant.volume.path, grant.activity, Connection { reader, writer });
        if let Err(error) = served.await {
            // The target's rsync fails too, and its step decides what follows.
            tracing::info!(volume = request.volume, %error, "failed to send a volume");
        }
        Ok(())
    })
}

async fn authorize(host: &VolumeHost, from: NodeId, request: &Request) -> Result<Grant, Refusal> {
    let confirmed = host.calls.confirm(&request.operation).await;
    let operation = confirmed.map_err(|error| Refusal::Unavailable(error.to_string()))?;
    let snapshot = host.snapshot();
    let uid = |node: NodeId| snapshot.node_by_id(node).map(|node| node.object.uid().to_owned()).unwrap_or_default();
    let (own_uid, peer_uid) = (uid(host.own), uid(from));
    let unknown = || Refusal::Unavailable("it has no such move in this phase".to_owned());
    let operation = operation.ok_or_else(unknown)?;
    let activity = permitted(&operation, &own_uid, &peer_uid, request).ok_or_else(unknown)?;

    rsync::check_installed()?;
    let layout = host.layout();
    let work = layout.open_work(&request.operation).await?;
    let requested = operation.volumes.iter().find(|volume| volume.volume.as_ref() == Some(&request.volume));
    let in_place = requested.and_then(|volume| volume.in_place.as_ref());
    let volume = local_original(&layout, &work, &request.volume, in_place).await?;
    let marker = persistent_volume::source_marker(&request.operation);
    if activity == Activity::Quiet && layout.marker(&request.volume).await? != Some(marker) {
        return Err(Refusal::Failed("the volume's disk has changed since its pods were stopped".to_owned()));
    }
    if activity == Activity::Quiet {
        // After a power cut, this node may have started a pod from a snapshot that had no hold yet.
        let claims: Vec<String> = operation.volumes.iter().map(|volume| volume.claim.clone()).collect();
        let users = host.agent.pods_using(operation.namespace.as_deref().unwrap_or_default(), &claims).await;
        if let Some(pod) = users.map_err(|error| Refusal::Unavailable(error.to_string()))?.first() {
            return Err(Refusal::Unavailable(format!("pod {pod} has not stopped yet")));
        }
    }
    Ok(Grant { work, volume, activity })
}

/// Returns the state of the requested volume if the peer may read it.
fn permitted(operation: &Operation, own_uid: &str, peer_uid: &str, request: &Request) -> Option<Activity> {
    let is_source = operation.node.as_ref()?.uid == own_uid;
    let is_for_target = operation.target()?.uid == peer_uid;
    let mut local_volumes = operation.volumes.iter().filter(|volume| volume.slot.is_none());
    let has_volume = local_volumes.any(|volume| volume.volume.as_ref() == Some(&request.volume));
    if !(is_source && is_for_target && has_volume && operation.phase == request.phase) {
        return None;
    }
    match operation.phase {
        Phase::Copying => Some(Activity::Live),
        Phase::Finishing => Some(Activity::Quiet),
        _ => None,
    }
}

async fn send_manifest(grant: &Grant, mut writer: Writer) -> Result<(), LinkError> {
    let scanned = async {
        let create = |directory: &Path| NamedTempFile::new_in(directory);
        let file = files::blocking("write a file in", grant.work.path(), create).await?;
        grant.volume.scan(&grant.work, grant.activity, file.path()).await?;
        File::open(file.path()).await.map_err(VolumeError::io("open", file.path()))
    };
    let file = match scanned.await {
        Ok(file) => file,
        Err(error) => return refuse(writer, error.into()).await,
    };
    let length = file.metadata().await.map_err(LinkError::Broken)?.len();
    peer::send(&mut writer, &Response::Ok(length), cap::CONTROL).await?;
    let mut manifest = BufReader::with_capacity(BUFFER_SIZE, file);
    let sent = timeout(MANIFEST_TIMEOUT, tokio::io::copy_buf(&mut manifest, &mut writer)).await;
    sent.map_err(|elapsed| LinkError::Broken(elapsed.into()))?.map_err(LinkError::Broken)?;
    writer.shutdown().await.map_err(LinkError::Broken)
}

async fn refuse(mut writer: Writer, refusal: Refusal) -> Result<(), LinkError> {
    peer::send(&mut writer, &Response::Err(refusal), cap::CONTROL).await?;
    writer.shutdown().await.map_err(LinkError::Broken)
}

#[cfg(test)]
mod tests {
    use quorate_proto::ids::ClusterId;
    use quorate_storage::volume_operation::{Action, NodeRef, OperationVolume};

    use super::*;

    #[test]
    fn only_the_target_reads_the_volumes_of_its_step() {
        let node = |uid: &str| Some(NodeRef { name: uid.to_owned(), uid: uid.to_owned() });
        let action = Action::Move { target: node("target"), force: false };
        let mut operation = Operation::new("op".to_owned(), ClusterId(7), Some("shop".to_owned()), action, 0);
        operation.node = node("source");
        operation.volumes.push(OperationVolume {
            claim: "data".to_owned(),
            claim_uid: "1".to_owned(),
            volume: Some("pvc-1".to_owned()),
            requested_bytes: 1,
            ..OperationVolume::default()
        });
        for (phase, requested, own, peer, volume, expected) in [
            (Phase::Copying, Phase::Copying, "source", "target", "pvc-1", Some(Activity::Live)),
            (Phase::Finishing, Phase::Finishing, "source", "target", "pvc-1", Some(Activity::Quiet)),
            (Phase::Copying, Phase::Finishing, "source", "target", "pvc-1", None),
            (Phase::Aborting, Phase::Aborting, "source", "target", "pvc-1", None),
            (Phase::Copying, Phase::Copying, "source", "other", "pvc-1", None),
            (Phase::Copying, Phase::Copying, "target", "target", "pvc-1", None),
            (Phase::Copying, Phase::Copying, "source", "target", "pvc-2", None),
        ] {
            operation.phase = phase;
            let request =
                Request { operation: "op".to_owned(), phase: requested, volume: volume.to_owned(), part: Part::Files };
            assert_eq!(permitted(&operation, own, peer, &request), expected, "{own} {peer} {request:?}");
        }
    }
}
