//! Produces this node's reports, fetches those of other nodes, and samples the usage history.

use std::{collections::BTreeMap, error::Error, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_agent::{Agent, PodStats};
use quorate_apiserver::NodeReport;
use quorate_membership::registration;
use quorate_objects::node_role;
use quorate_offload::offload;
use quorate_peer::{self as peer, ConnectionClass, LinkError, Reader, StreamHeader, Writer};
use quorate_proto::{
    clock::Clock,
    codec::cap,
    error::{ApiError, Reason, chain},
    ids::NodeId,
};
use quorate_raft::Store;
use quorate_task::{Next, Pass, PassResult, Task, TaskRegistry};
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;

use super::MetricsReader;
use crate::{
    containers, daemon,
    exposition::Exposition,
    history::{self, History, Series},
    machine, standbys, summary,
    volume_meter::{self, VolumeMeter},
};

/// Timeout for another node's report, which is that of a Prometheus scrape.
const PEER_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum size of another node's report.
const MAX_REPORT_BYTES: usize = 32 << 20;

type Failure = Box<dyn Error + Send + Sync>;

/// The source of node reports. Cheap to clone.
#[derive(Clone)]
pub struct NodeReports {
    /// Reads the counters of this node and its containers.
    pub reader: MetricsReader,
    /// The usage of the local volumes, which the task `volume_space` measures.
    pub volume_meter: VolumeMeter,
    /// `None` on a worker.
    store: Option<Store>,
    task_registry: TaskRegistry,
    clock: Arc<dyn Clock>,
    history: Arc<Mutex<History>>,
}

/// Samples the usage history.
pub struct HistorySampler(pub NodeReports);

impl Task for HistorySampler {
    const STALL_TIMEOUT: Duration = Duration::from_mins(5);
    const FAILS_ROUTINELY: bool = true;

    async fn run_once(&mut self, pass: &Pass) -> PassResult {
        // The first sample usually precedes the agent's start.
        let has_agent = self.0.reader.agent.initialized();
        match self.0.sample().await {
            Ok(()) => {}
            Err(error) if has_agent => pass.failed(chain(&*error)),
            Err(error) => tracing::debug!(error = %chain(&*error), "sampled no pods"),
        }
        // All nodes sample in the same second of each step, so that their points add up.
        let elapsed = self.0.clock.wall().as_second().rem_euclid(history::STEP.into()).unsigned_abs();
        Ok(Next::After(Duration::from_secs(u64::from(history::STEP) + 1 - elapsed)))
    }
}

impl NodeReports {
    /// Creates the reports of one node.
    pub fn new(
        reader: MetricsReader,
        store: Option<Store>,
        task_registry: TaskRegistry,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self { reader, volume_meter: VolumeMeter::default(), store, task_registry, clock, history: Arc::default() }
    }

    /// Returns the body of a report by `node`, or by this node.
    pub async fn get(&self, node: Option<&str>, report: &NodeReport) -> Result<Bytes, ApiError> {
        let MetricsReader { local, snapshots, .. } = &self.reader;
        let name = node.unwrap_or(&local.name);
        let failed =
            |reason, because| ApiError::new(reason, format!("failed to read the metrics of node {name}"), because);
        if name == local.name {
            return self.produce(report).await.map_err(|error| failed(Reason::Unavailable, chain(&*error)));
        }
        let id = registration::id_of(&snapshots.borrow(), name);
        let id = id.ok_or_else(|| failed(Reason::NotFound, "the cluster has no such node".to_owned()))?;
        let because = match tokio::time::timeout(PEER_TIMEOUT, self.fetch(id, report)).await {
            Ok(Ok(result)) => return result,
            Ok(Err(error)) => chain(&error),
            Err(_) => format!("it did not respond within {} s", PEER_TIMEOUT.as_secs()),
        };
        Err(failed(Reason::Unavailable, because).hint("check that `quorate nodes` shows it as Ready"))
    }

    async fn fetch(&self, node: NodeId, report: &NodeReport) -> Result<Result<Bytes, ApiError>, LinkError> {
        let links = &*self.reader.links;
        let (mut writer, mut reader) = peer::open(links, node, ConnectionClass::Data, StreamHeader::Report).await?;
        peer::send(&mut writer, report, cap::CONTROL).await?;
        Ok(match peer::receive::<Option<ApiError>>(&mut reader, cap::CONTROL).await? {
            Some(error) => Err(error),
            None => Ok(peer::receive_bytes(&mut reader, MAX_REPORT_BYTES).await?),
        })
    }

    /// Answers another node, which has authorized its user: an optional error, and then the body.
    pub async fn serve_peer(&self, mut writer: Writer, mut reader: Reader) -> Result<(), LinkError> {
        let result = self.get(None, &peer::receive(&mut reader, cap::CONTROL).await?).await;
        peer::send(&mut writer, &result.as_ref().err(), cap::CONTROL).await?;
        if let Ok(body) = result {
            peer::send_bytes(&mut writer, &body, MAX_REPORT_BYTES).await?;
        }
        writer.shutdown().await.map_err(LinkError::Broken)
    }

    async fn produce(&self, report: &NodeReport) -> Result<Bytes, Failure> {
        let pods = match report {
            NodeReport::Cadvisor | NodeReport::Resource | NodeReport::Summary => self.pods().await?,
            NodeReport::Metrics
            | NodeReport::Probes
            | NodeReport::History { .. }
            | NodeReport::VolumeUsage { .. }
            | NodeReport::Traffic { .. }
            | NodeReport::Standbys => Vec::new(),
        };
        let used_bytes = match report {
            NodeReport::VolumeUsage { namespace } if !self.reader.simulated => {
                let snapshot = Arc::clone(&self.reader.snapshots.borrow());
                let volumes = volume_meter::volumes_on(&snapshot, self.reader.local.node, namespace.as_deref());
                self.volume_meter.request(&volumes, self.clock.now()).await
            }
            _ => BTreeMap::new(),
        };
        // A witness and a node that is starting have no agent, but still have the daemon's metrics.
        let volumes = match (report, self.reader.agent.get()) {
            (NodeReport::Metrics | NodeReport::Summary, Some(agent)) => Box::pin(agent.volume_stats()).await,
            _ => Vec::new(),
        };
        let (local, snapshot, now) =
            (&self.reader.local, Arc::clone(&self.reader.snapshots.borrow()), self.clock.wall());
        offload(|| {
            let text = match report {
                NodeReport::Metrics => {
                    let mut metrics =
                        daemon::collect(local, self.store.as_ref(), &snapshot, &self.task_registry, &volumes, now)?;
                    standbys::add(&mut metrics, &snapshot, &self.reader.standbys.copies(now));
                    metrics.encode()?
                }
                NodeReport::Cadvisor => {
                    containers::cadvisor(&machine::read()?, &machine::block_devices(), &pods, now.as_second())
                        .encode()?
                }
                NodeReport::Resource => containers::resource(&machine::read()?, &pods).encode()?,
                NodeReport::Probes => {
                    let mut metrics = Exposition::default();
                    quorate_agent::register_probe_metrics(&mut metrics.0);
                    metrics.encode()?
                }
                NodeReport::Summary => {
                    let available = self.reader.agent.get().map(Agent::available_resources).unwrap_or_default();
                    let machine = machine::read()?;
                    summary::build(&local.name, &machine, &available, &pods, &volumes, &self.history.lock(), now)
                        .to_string()
                }
                NodeReport::History { pod } => {
                    let history = self.history.lock();
                    let series = pod.as_ref().map_or(Some(history.machine()), |uid| history.pod(uid));
                    let points = series.map(Series::points).unwrap_or_default();
                    let mut report = json!({"kind": "UsageHistory", "apiVersion": "quorate.dev/v1", "points": points});
                    if pod.is_none() {
                        report["disks"] = self.disks();
                    }
                    report.to_string()
                }
                NodeReport::VolumeUsage { .. } => json!(used_bytes).to_string(),
                NodeReport::Traffic { namespace } => {
                    json!(quorate_ingress::traffic_history(namespace, now)).to_string()
                }
                NodeReport::Standbys => json!(self.reader.standbys.copies(now)).to_string(),
            };
            Ok(text.into())
        })
    }

    async fn pods(&self) -> Result<Vec<PodStats>, Failure> {
        match self.reader.agent.get() {
            Some(agent) => Ok(agent.pod_stats().await?),
            None if self.is_witness() => Ok(Vec::new()),
            None => Err("the node is still starting".into()),
        }
    }

    fn is_witness(&self) -> bool {
        let snapshot = Arc::clone(&self.reader.snapshots.borrow());
        snapshot.node_by_id(self.reader.local.node).is_some_and(|node| node_role::is_witness(&node.object))
    }

    /// Returns the current space of the disks that hold volumes, containers and images.
    fn disks(&self) -> Value {
        let available = self.reader.agent.get().map(Agent::available_resources).unwrap_or_default();
        let disks = available.disks.iter();
        disks
            .map(|(path, disk)| json!({"path": path, "capacityBytes": disk.size, "availableBytes": disk.free}))
            .collect()
    }

    async fn sample(&self) -> Result<(), Failure> {
        let pods = self.pods().await;
        let machine = machine::read()?;
        self.history.lock().record(self.clock.now(), self.clock.wall(), &machine, pods.as_deref().ok());
        pods.map(drop)
    }
}
