//! The exchanges between nodes about an upgrade, and the uploads of clients.
//!
//! Invariant: a peer can only read. Its requests change nothing on this node.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{StreamExt as _, future::BoxFuture, stream};
use parking_lot::Mutex;
use quorate_apiserver::ObjectStore;
use quorate_launcher::{Installation, LocalPhase, package::local_architecture};
use quorate_objects::{node_role, upgrade::Upgrade};
use quorate_peer::{self as peer, ConnectionClass, LinkError, PeerTransport, Reader, StreamHeader, Writer};
use quorate_proto::{
    codec::cap,
    error::{ApiError, Reason, chain},
    ids::NodeId,
    kv::query::ReadConsistency,
    rpc::upgrade::PackageFormat,
};
use serde::{Deserialize, Serialize};
use tokio::{
    io::AsyncWriteExt as _,
    time::{Instant, timeout},
};

use super::{
    UpgradeSettings,
    packages::{PackageStore, PackageStoreError},
    progress::NodeFacts,
    report::{NodeReport, Setback, Stage, StagedProgram},
};

/// The `what` of the errors of a node's steps.
pub(super) const STEP_FAILED: &str = "failed to take part in the upgrade";
const UPLOAD_FAILED: &str = "failed to upload the package";

/// Time that a node has to send its report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);

/// Time that a member has to send the record.
const RECORD_TIMEOUT: Duration = Duration::from_secs(10);

/// Time for the transfer of one chunk, which a link of 100 kbit/s meets.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(120);

/// Number of nodes that are asked for their reports at a time.
const SURVEY_CONCURRENCY: usize = 128;

/// Time after its last chunk for which an upload is kept without a record that names it.
const UPLOAD_RETENTION: Duration = Duration::from_secs(3600);

/// A request on a stream of [`StreamHeader::Upgrade`]. The response is a `Result<Bytes, ApiError>`.
/// This is a wire type, so append new variants only.
#[derive(Debug, Clone, Serialize, Deserialize)]
enum PeerRequest {
    /// The accepting node's [`NodeReport`] as JSON. Only a member may ask.
    Report,
    /// A [`CurrentRecord`] for the opening node as JSON.
    Record,
    /// A chunk of a package.
    Chunk { sha256: String, offset: u64 },
}

/// The result of a linearizable read on behalf of one node.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct CurrentRecord {
    pub upgrade: Option<Upgrade>,
    /// The version with which the node is Ready, if it is.
    pub ready_version: Option<String>,
}

/// The parts of the service that need a data directory.
pub(super) struct Machine {
    pub installation: Installation,
    pub packages: PackageStore,
    pub store_format: u32,
    is_allowed: bool,
    /// Cached, because finding it out may involve the package manager.
    preferred_format: OnceLock<PackageFormat>,
    notes: Mutex<Notes>,
}

/// What the node remembers only until it restarts.
#[derive(Default)]
struct Notes {
    setback: Option<Setback>,
    /// The time of the last chunk of each upload, by digest.
    uploads: BTreeMap<String, Instant>,
}

impl Machine {
    /// Records the error of the installer's last step for the node's report.
    pub(super) fn set_setback(&self, setback: Option<Setback>) {
        self.notes.lock().setback = setback;
    }

    /// Returns the digests of the uploads that a client may still start an upgrade with.
    pub(super) fn recent_uploads(&self) -> Vec<String> {
        let mut notes = self.notes.lock();
        notes.uploads.retain(|_, last| last.elapsed() < UPLOAD_RETENTION);
        notes.uploads.keys().cloned().collect()
    }

    fn report(&self, version: &str) -> Result<NodeReport, ApiError> {
        let current = self.installation.current().map_err(|error| local_error(&error))?;
        let program = current.map(|current| {
            let stage = match current.phase {
                LocalPhase::Staged => Stage::Staged,
                LocalPhase::Trial => Stage::Trial,
                LocalPhase::Confirmed => Stage::Confirmed,
                LocalPhase::Reverted { reason } => Stage::Reverted(reason),
                LocalPhase::Finalized => Stage::Finalized,
            };
            StagedProgram { attempt_id: current.id, stage }
        });
        let preferred_format = *self.preferred_format.get_or_init(|| self.installation.preferred_format());
        let setback = self.notes.lock().setback.clone();
        Ok(NodeReport {
            version: version.to_owned(),
            architecture: local_architecture().to_owned(),
            preferred_format,
            allows_upgrades: self.is_allowed,
            program,
            runs_staged_program: self.installation.runs_staged_program(),
            packages: self.packages.list().map_err(|error| local_error(&error))?,
            setback,
        })
    }
}

/// One node's end of the exchanges. Cheap to clone.
#[derive(Clone)]
pub struct UpgradeService {
    pub(super) own: NodeId,
    version: &'static str,
    links: Arc<dyn PeerTransport>,
    pub(super) machine: Option<Arc<Machine>>,
    /// `None` on a worker.
    objects: Option<Arc<dyn ObjectStore>>,
}

impl UpgradeService {
    /// Creates the service of the node `own`, which runs `version`. A simulated node has no settings, and a
    /// worker has no store.
    #[must_use]
    pub fn new(
        own: NodeId,
        version: &'static str,
        links: Arc<dyn PeerTransport>,
        settings: Option<UpgradeSettings>,
        objects: Option<Arc<dyn ObjectStore>>,
    ) -> Self {
        let machine = settings.map(|UpgradeSettings { installation, is_allowed, store_format }| {
            let packages = PackageStore::new(installation.packages_dir());
            let (preferred_format, notes) = (OnceLock::new(), Mutex::default());
            Arc::new(Machine { installation, packages, store_format, is_allowed, preferred_format, notes })
        });
        Self { own, version, links, machine, objects }
    }

    /// Stores a chunk from an administrator. Returns the number of bytes that this node has.
    pub fn upload(&self, sha256: String, size: u64, offset: u64, chunk: Bytes) -> BoxFuture<'_, Result<u64, ApiError>> {
        Box::pin(async move {
            let stored = self.on_machine(move |machine| {
                super::packages::check(&sha256, size).map_err(|error| store_error(&error))?;
                machine.notes.lock().uploads.insert(sha256.clone(), Instant::now());
                machine.packages.append(&sha256, size, offset, &chunk).map_err(|error| store_error(&error))
            });
            stored.await.map_err(|error| ApiError { what: UPLOAD_FAILED.to_owned(), ..error })
        })
    }

    /// Adds the reports of the nodes that answer.
    pub fn survey(&self, nodes: Vec<NodeFacts>) -> BoxFuture<'_, Vec<NodeFacts>> {
        Box::pin(async move {
            let mut requests = Vec::new();
            for node in nodes {
                requests.push(self.add_report(node));
            }
            stream::iter(requests).buffered(SURVEY_CONCURRENCY).collect().await
        })
    }

    async fn add_report(&self, mut node: NodeFacts) -> NodeFacts {
        let report = if node.id == self.own {
            self.report().await
        } else if node.can_report() {
            let json = self.call(node.id, &PeerRequest::Report, REPORT_TIMEOUT, cap::CONTROL).await;
            json.and_then(|json| serde_json::from_slice(&json).map_err(|error| unavailable(error.to_string())))
        } else {
            return node;
        };
        match report {
            Ok(report) => node.report = Some(report),
            Err(error) => tracing::debug!(node = node.name, because = error.because, "node sent no upgrade report"),
        }
        node
    }

    /// Returns this node's report.
    pub(super) async fn report(&self) -> Result<NodeReport, ApiError> {
        let version = self.version;
        self.on_machine(move |machine| machine.report(version)).await
    }

    /// Reads the record as the quorum has it. A worker asks `member`.
    pub(super) async fn current_record(&self, member: Option<NodeId>) -> Result<CurrentRecord, ApiError> {
        if self.objects.is_some() {
            return self.read_record(self.own).await;
        }
        let member = member.ok_or_else(|| unavailable("this worker is not connected to any member".to_owned()))?;
        let json = self.call(member, &PeerRequest::Record, RECORD_TIMEOUT, cap::API).await?;
        serde_json::from_slice(&json).map_err(|error| unavailable(error.to_string()))
    }

    async fn read_record(&self, node: NodeId) -> Result<CurrentRecord, ApiError> {
        let objects = self.objects.as_ref().ok_or_else(|| unavailable("a worker has no store".to_owned()))?;
        let snapshot = objects.snapshot(ReadConsistency::Linearizable).await;
        let snapshot = snapshot.map_err(|error| unavailable(error.because))?;
        let ready = snapshot.node_by_id(node).filter(|stored| stored.object.as_node().is_ready());
        let ready_version = ready.and_then(|stored| node_role::version(&stored.object)).map(str::to_owned);
        Ok(CurrentRecord { upgrade: Upgrade::read(&snapshot)?, ready_version })
    }

    /// Requests a chunk of a package from a member.
    pub(super) async fn fetch_chunk(&self, member: NodeId, sha256: &str, offset: u64) -> Result<Bytes, ApiError> {
        let request = PeerRequest::Chunk { sha256: sha256.to_owned(), offset };
        self.call(member, &request, CHUNK_TIMEOUT, cap::API).await
    }

    /// Serves one request of another node.
    pub fn serve_peer(
        &self,
        from: NodeId,
        is_member: bool,
        mut writer: Writer,
        mut reader: Reader,
    ) -> BoxFuture<'_, Result<(), LinkError>> {
        Box::pin(async move {
            let response: Result<Bytes, ApiError> =
                match peer::receive::<PeerRequest>(&mut reader, cap::CONTROL).await? {
                    PeerRequest::Report if is_member => self.report().await.and_then(|report| to_json(&report)),
                    PeerRequest::Report => {
                        Err(ApiError::new(Reason::Forbidden, STEP_FAILED, "only members may ask for a node's report"))
                    }
                    PeerRequest::Record => self.read_record(from).await.and_then(|record| to_json(&record)),
                    PeerRequest::Chunk { sha256, offset } => {
                        let chunk = self.on_machine(move |machine| {
                            machine.packages.read(&sha256, offset).map_err(|error| store_error(&error))
                        });
                        chunk.await.map(Bytes::from)
                    }
                };
            peer::send(&mut writer, &response, cap::API).await?;
            writer.shutdown().await.map_err(LinkError::Broken)
        })
    }

    /// Sends a request. Every error is `Unavailable`, because none is a fault of this node.
    async fn call(
        &self,
        to: NodeId,
        request: &PeerRequest,
        limit: Duration,
        max_len: usize,
    ) -> Result<Bytes, ApiError> {
        let exchange = async {
            let (mut writer, mut reader) =
                peer::open(&*self.links, to, ConnectionClass::Data, StreamHeader::Upgrade).await?;
            peer::send(&mut writer, request, cap::CONTROL).await?;
            peer::receive::<Result<Bytes, ApiError>>(&mut reader, max_len).await
        };
        match timeout(limit, exchange).await {
            Ok(Ok(response)) => response.map_err(|error| unavailable(error.because)),
            Ok(Err(error)) => Err(unavailable(chain(&error))),
            Err(_) => Err(unavailable(format!("no response within {} s", limit.as_secs()))),
        }
    }

    /// Runs blocking work on the machine's files.
    pub(super) async fn on_machine<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Machine) -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let missing = || ApiError::new(Reason::Conflict, STEP_FAILED, "this node has no data directory");
        let machine = self.machine.clone().ok_or_else(missing)?;
        tokio::task::spawn_blocking(move || work(&machine)).await.map_err(|error| local_error(&error))?
    }
}

fn to_json(value: &impl Serialize) -> Result<Bytes, ApiError> {
    serde_json::to_vec(value).map(Bytes::from).map_err(|error| local_error(&error))
}

/// Returns the error for a cause outside this node, which passes by itself.
pub(super) fn unavailable(because: String) -> ApiError {
    ApiError::new(Reason::Unavailable, STEP_FAILED, because)
}

/// Returns the error for a cause on this node, which stops the upgrade.
pub(super) fn local_error(error: &dyn std::error::Error) -> ApiError {
    ApiError::new(Reason::Internal, STEP_FAILED, chain(error))
}

/// Converts an error of the package files. A damaged file is gone, so another transfer repairs it.
pub(super) fn store_error(error: &PackageStoreError) -> ApiError {
    match error {
        PackageStoreError::Io(_) => local_error(error).hint("check the node's disk and its free space"),
        PackageStoreError::Damaged(_) => ApiError::new(Reason::Conflict, STEP_FAILED, chain(error)).hint("try again"),
        _ => ApiError::new(Reason::Invalid, STEP_FAILED, chain(error)),
    }
}
