//! The Quorate and etcd clusters under test: three nodes each, on loopback and on the same disk.
//!
//! Invariant: no process outlives the benchmark, however it exits.

use std::path::Path;

use quorate_tests::{
    error::BoxError,
    launch,
    stores::{cluster::StoreCluster, etcd, quorate, session::key},
};

use crate::machine;

/// Size of the key space for writes.
pub(crate) const KEY_COUNT: u64 = 100_000;

/// Number of keys that are read. All of them are created beforehand.
pub(crate) const READ_KEY_COUNT: u64 = 1_000;

/// The bucket that the workloads use.
pub(crate) const BUCKET: &str = "bench";

/// The two clusters being compared.
pub(crate) struct ClusterPair {
    pub(crate) ours: StoreCluster,
    pub(crate) etcd: StoreCluster,
    /// The parent directory of both clusters' data.
    pub(crate) directory: std::path::PathBuf,
}

impl ClusterPair {
    /// Starts both clusters and writes the keys that are read.
    pub(crate) async fn start(directory: &Path) -> Result<Self, BoxError> {
        let ours = StoreCluster::Quorate(quorate::QuorateCluster::start(&directory.join("ours")).await?);
        let etcd = StoreCluster::Etcd(etcd::EtcdCluster::start(&directory.join("etcd"))?);
        for cluster in [&ours, &etcd] {
            cluster.wait_until_ready().await?;
            let session = cluster.session(0).await?;
            for number in 0..READ_KEY_COUNT {
                session.put(&key(BUCKET, number), &[b'x'; 256]).await?;
            }
        }
        Ok(Self { ours, etcd, directory: directory.to_owned() })
    }

    /// Returns both clusters, Quorate first.
    pub(crate) const fn sides(&self) -> [&StoreCluster; 2] {
        [&self.ours, &self.etcd]
    }

    /// Describes the versions under test and the machine.
    pub(crate) fn describe(&self) -> Result<String, BoxError> {
        let cpus = std::thread::available_parallelism().map_or(0, usize::from);
        let kernel = std::fs::read_to_string("/proc/sys/kernel/osrelease")?;
        Ok(format!(
            "{} against {}, {cpus} cores, Linux {}, data in {}, sync p50 {:?}, load {:.2}",
            launch::version()?,
            etcd::version()?,
            kernel.trim(),
            self.directory.display(),
            machine::fsync_latency(&self.directory)?,
            machine::load(),
        ))
    }

    pub(crate) async fn stop(mut self) -> Result<(), BoxError> {
        self.ours.stop().await?;
        self.etcd.stop().await
    }
}
