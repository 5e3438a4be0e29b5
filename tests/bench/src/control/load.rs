//! The loads and measurements of the control plane benchmark. All requests go to the leader.

use std::{pin::pin, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quorate_bench::{
    manifests::{self, REPLICAS},
    measure::machine,
};
use quorate_proto::kv::txn::{Document, Revision};
use quorate_tests::{
    error::BoxError,
    stores::{cluster::StoreCluster, quic::Connection, session::Session},
};
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

/// The ConfigMap that is read and written to measure latency and cost.
const PROBE: &str = "probe";

const WRITERS: usize = 8;
const READ_INTERVAL: Duration = Duration::from_millis(5);
const LIST_DURATION: Duration = Duration::from_secs(3);
const UNRELATED_WRITES: u32 = 3000;

/// Number of pods per stage whose binding is timed. The nodes have room for 30 in all.
const TIMED_PODS: usize = 5;

/// Time without a write after which the controllers count as done.
const QUIET_PERIOD: Duration = Duration::from_secs(1);
const GROWTH_TIMEOUT: Duration = Duration::from_secs(900);

/// The objects that one stage adds.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Growth {
    /// Pods that become ready.
    Running(usize),
    /// Pods that fit on no node.
    Pending(usize),
    /// ConfigMaps that nothing uses.
    ConfigMaps(usize),
}

/// Connections to the leader.
pub(crate) struct Leader {
    pid: u32,
    /// The leader's term at the time of connecting.
    pub(crate) term: u64,
    writer: Arc<Connection>,
    reader: Arc<Connection>,
}

impl Leader {
    /// Connects to the current leader.
    pub(crate) async fn connect(cluster: &StoreCluster) -> Result<Self, BoxError> {
        let node = cluster.wait_until_ready().await?;
        let (Session::Quorate(writer), Session::Quorate(reader)) =
            (cluster.session(node).await?, cluster.session(node).await?)
        else {
            return Err("the cluster does not run Quorate".into());
        };
        writer.apply(manifests::config_map(PROBE, 0)).await?;
        let term = writer.leader_term().await?.ok_or("the leader changed while connecting")?;
        Ok(Self { pid: cluster.pids()[node], term, writer, reader })
    }

    /// Adds objects to a cluster that has `pods` pods. Returns the time until the controllers' last
    /// write, and the p99 latency of reads until then.
    pub(crate) async fn grow(&self, growth: Growth, pods: usize) -> Result<(Duration, Duration), BoxError> {
        let deployments = |count: usize, fits| {
            (pods / REPLICAS..(pods + count) / REPLICAS)
                .map(move |number| manifests::deployment(&format!("d{number}"), fits))
        };
        let (objects, expected): (Vec<Document>, _) = match growth {
            Growth::Running(count) => (deployments(count, true).collect(), ("readyReplicas", pods + count)),
            Growth::Pending(count) => (deployments(count, false).collect(), ("replicas", pods + count)),
            Growth::ConfigMaps(count) => (
                (0..count).map(|number| manifests::config_map(&format!("c{number}"), number)).collect(),
                ("replicas", pods),
            ),
        };
        let started = Instant::now();
        let growing = async {
            let writes = stream::iter(objects).map(Ok);
            writes.try_for_each_concurrent(WRITERS, |object| self.writer.apply(object)).await?;
            let last_write = self.wait_until_quiet().await?;
            match self.count_replicas(expected.0).await? {
                count if count == expected.1 => Ok(last_write),
                count => Err(format!("the controllers stopped at {count} of {} {}", expected.1, expected.0).into()),
            }
        };
        let (last_write, reads) = timeout(GROWTH_TIMEOUT, self.read_during(growing)).await??;
        let during_growth = reads.iter().enumerate().take_while(|(index, (at, _))| *index == 0 || *at <= last_write);
        Ok((last_write - started, p99(during_growth.map(|(_, (_, latency))| *latency))))
    }

    /// Returns the p99 latency of reads while another client lists all pods and ConfigMaps in a loop.
    pub(crate) async fn read_latency_during_lists(&self) -> Result<Duration, BoxError> {
        let until = Instant::now() + LIST_DURATION;
        let listing = async {
            while Instant::now() < until {
                self.writer.list_objects("pods").await?;
                self.writer.list_objects("configmaps").await?;
            }
            Ok(())
        };
        let ((), reads) = self.read_during(listing).await?;
        Ok(p99(reads.into_iter().map(|(_, latency)| latency)))
    }

    /// Returns the leader's CPU time for one update of a ConfigMap that nothing uses.
    pub(crate) async fn unrelated_write_cpu(&self) -> Result<Duration, BoxError> {
        let before = machine::process_usage(&[self.pid])?.cpu;
        for value in 1..=UNRELATED_WRITES {
            self.writer.apply(manifests::config_map(PROBE, value as usize)).await?;
        }
        Ok((machine::process_usage(&[self.pid])?.cpu - before) / UNRELATED_WRITES)
    }

    /// Returns the median and the longest time from sending a new pod until it is bound.
    pub(crate) async fn bind_latency(&self, stage: usize) -> Result<[Duration; 2], BoxError> {
        let mut latencies = Vec::new();
        for number in 0..TIMED_PODS {
            let (name, started) = (format!("timed-{stage}-{number}"), Instant::now());
            self.writer.apply(manifests::pod(&name)).await?;
            while parse(&self.reader.get_object("pods", &name).await?.1)?["spec"]["nodeName"].is_null() {
                if started.elapsed() > GROWTH_TIMEOUT {
                    return Err(format!("pod {name} was not bound").into());
                }
                sleep(Duration::from_millis(1)).await;
            }
            latencies.push(started.elapsed());
            self.wait_until_quiet().await?;
        }
        latencies.sort_unstable();
        Ok([latencies[TIMED_PODS / 2], latencies[TIMED_PODS - 1]])
    }

    /// Reads the probe repeatedly until `work` is done. Returns the start and latency of each read.
    async fn read_during<T>(
        &self,
        work: impl Future<Output = Result<T, BoxError>>,
    ) -> Result<(T, Vec<(Instant, Duration)>), BoxError> {
        let mut reads = Vec::new();
        let reading = async {
            loop {
                let started = Instant::now();
                if let Err(error) = self.reader.get_object("configmaps", PROBE).await {
                    break error;
                }
                reads.push((started, started.elapsed()));
                sleep(READ_INTERVAL).await;
            }
        };
        let mut work = pin!(work);
        let output = tokio::select! {
            output = &mut work => output?,
            error = reading => return Err(error),
        };
        Ok((output, reads))
    }

    /// Waits until nothing is written for [`QUIET_PERIOD`]. Returns the time of the last write.
    async fn wait_until_quiet(&self) -> Result<Instant, BoxError> {
        let (mut revision, mut changed_at) = (Revision(0), Instant::now());
        while changed_at.elapsed() < QUIET_PERIOD {
            let (latest, _) = self.writer.get_object("configmaps", PROBE).await?;
            if latest != revision {
                (revision, changed_at) = (latest, Instant::now());
            }
            sleep(4 * READ_INTERVAL).await;
        }
        Ok(changed_at)
    }

    /// Sums a status field of all Deployments.
    async fn count_replicas(&self, field: &str) -> Result<usize, BoxError> {
        let mut total = 0;
        for deployment in self.writer.list_objects("deployments").await? {
            total += parse(&deployment)?["status"][field].as_u64().unwrap_or_default();
        }
        Ok(usize::try_from(total)?)
    }
}

fn parse(document: &Document) -> Result<Value, BoxError> {
    Ok(serde_json::from_slice(&document.0)?)
}

fn p99(latencies: impl Iterator<Item = Duration>) -> Duration {
    let mut sorted: Vec<Duration> = latencies.collect();
    sorted.sort_unstable();
    sorted.get(sorted.len() * 99 / 100).copied().unwrap_or_default()
}
