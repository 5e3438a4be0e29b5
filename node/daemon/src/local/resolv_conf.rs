//! Tracks the host's upstream DNS servers in `resolv.conf` and its entries in `hosts`, which also
//! serve the pods' external queries. Reports a fault while those servers are down.
//!
//! The network manager writes `resolv.conf` when the network comes up and whenever it changes.
//! Without polling, a daemon that started earlier would have no upstream servers, and one that moved
//! would query the old ones forever.
//!
//! Invariant: if `resolv.conf` lists no servers, the previous ones stay in use.

use std::{
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use quorate_dns::{Responder, UpstreamMonitor};
use quorate_fs::if_exists;
use quorate_membership::local_addresses;
use quorate_objects::node_fault::NodeFault;
use quorate_proto::{error::chain, limits::backoff::Backoff};
use quorate_state::faults::NodeFaults;
use quorate_task::{Next, Pass, PassResult, Task};
use thiserror::Error;

/// Path of resolv.conf(5).
pub(crate) const RESOLV_CONF: &str = "/etc/resolv.conf";

/// Interval between reads of the files.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// A file that exists but cannot be read.
#[derive(Debug, Error)]
#[error("failed to read {}", path.display())]
struct ReadError {
    path: PathBuf,
    source: io::Error,
}

/// Returns the contents of a file, which are empty if it does not exist. A comment in another
/// encoding does not hide the other lines.
fn read_text(file: &Path) -> Result<String, ReadError> {
    let contents = if_exists(std::fs::read(file)).map_err(|source| ReadError { path: file.to_owned(), source })?;
    Ok(String::from_utf8_lossy(&contents.unwrap_or_default()).into_owned())
}

/// Returns the nameservers to start with. There are none if the file cannot be read.
#[must_use]
pub(crate) fn read_nameservers(file: &Path) -> Vec<SocketAddr> {
    match read_text(file) {
        Ok(text) => local_addresses::resolvers(&text),
        Err(error) => {
            tracing::warn!(error = chain(&error), "starting without upstream DNS servers");
            Vec::new()
        }
    }
}

/// Passes the hosts file to the DNS server if its contents differ from `current`. The previous
/// entries stay in use if the file exists but cannot be read.
fn sync_hosts(file: &Path, current: &mut String, names: &Responder) -> Result<(), ReadError> {
    let contents = read_text(file)?;
    if contents != *current {
        names.set_hosts_file(&contents);
        *current = contents;
    }
    Ok(())
}

/// Passes the nameservers to the DNS server if they differ from `current`. Returns whether the file
/// lists any.
fn sync_nameservers(file: &Path, current: &mut Vec<SocketAddr>, names: &Responder) -> Result<bool, ReadError> {
    let listed = local_addresses::resolvers(&read_text(file)?);
    if listed.is_empty() {
        return Ok(false);
    }
    if listed != *current {
        names.set_upstreams(&listed);
        tracing::info!(resolvers = ?listed, "upstream DNS servers changed");
        *current = listed;
    }
    Ok(true)
}

fn outage_message(servers: &[SocketAddr]) -> String {
    let addresses: Vec<String> = servers.iter().map(|server| server.ip().to_string()).collect();
    format!("its pods cannot resolve names outside the cluster: no DNS server answers ({})", addresses.join(", "))
}

/// Polls `resolv.conf` and the `hosts` beside it, and updates the DNS forwarder.
pub(crate) struct ResolverFiles {
    file: PathBuf,
    nameservers: Vec<SocketAddr>,
    hosts: String,
    names: Responder,
    faults: NodeFaults,
    monitor: UpstreamMonitor,
}

impl ResolverFiles {
    /// `nameservers` are those that the forwarder has.
    pub(crate) fn new(file: &Path, nameservers: Vec<SocketAddr>, names: Responder, faults: NodeFaults) -> Self {
        Self {
            file: file.to_owned(),
            nameservers,
            hosts: String::new(),
            names,
            faults,
            monitor: UpstreamMonitor::default(),
        }
    }
}

impl Task for ResolverFiles {
    const RETRY: Backoff = Backoff::fixed(POLL_INTERVAL);

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let hosts_outcome = sync_hosts(&self.file.with_file_name("hosts"), &mut self.hosts, &self.names);
        let nameservers_outcome = sync_nameservers(&self.file, &mut self.nameservers, &self.names);
        // A machine without name servers is offline on purpose, even if the previous ones are still tried.
        if matches!(nameservers_outcome, Ok(false)) {
            self.monitor = UpstreamMonitor::default();
            self.faults.set(NodeFault::UpstreamDnsUnavailable, None);
        } else {
            let is_down = Box::pin(self.monitor.check(&self.names)).await;
            self.faults.set(NodeFault::UpstreamDnsUnavailable, is_down.then(|| outage_message(&self.nameservers)));
        }
        nameservers_outcome.and(hosts_outcome).map_err(|error| chain(&error))?;
        Ok(Next::After(POLL_INTERVAL))
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, sync::Arc};

    use quorate_dns::{Config, Limits, Settings, Transport};
    use quorate_host::clock::SystemRandom;
    use quorate_proto::testing::FakeClock;
    use quorate_task::{Runner, TaskRegistry};
    use tokio_util::{sync::CancellationToken, task::TaskTracker};

    use super::*;

    /// Returns whether an upstream server is configured, from the RA bit of a response (RFC 1035,
    /// 4.1.1).
    async fn forwards(names: &Responder) -> bool {
        let query = [&[0_u8, 0, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0, 7][..], b"cluster\x05local\0", &[0, 1, 0, 1]].concat();
        let response = names.handle_message(&query, Transport::Tcp, ([127, 0, 0, 1], 9).into()).await.unwrap();
        response[3] & 0x80 != 0
    }

    /// Returns whether the name `nas` resolves to 10.0.0.5.
    async fn resolves_nas(names: &Responder) -> bool {
        let query = [&[0_u8, 0, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0, 3][..], b"nas\0", &[0, 1, 0, 1]].concat();
        let response = names.handle_message(&query, Transport::Tcp, ([127, 0, 0, 1], 9).into()).await.unwrap();
        response.ends_with(&[10, 0, 0, 5])
    }

    #[tokio::test(start_paused = true)]
    async fn responder_follows_resolv_conf_and_hosts() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("resolv.conf");
        let range = |text: &str| text.parse().unwrap();
        let (services, pods) = (range("10.213.0.0/16"), range("10.214.0.0/16"));
        let settings = Settings::new("cluster.local", services, pods, [10, 213, 0, 10].into(), "n1").unwrap();
        let config = Config {
            settings: Arc::new(settings),
            listen: Vec::new(),
            published: None,
            upstreams: read_nameservers(&file),
            clients: Vec::new(),
            limits: Limits::default(),
            task_registry: TaskRegistry::default(),
        };
        let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());
        let names = quorate_dns::server::start(config, &SystemRandom, &tasks, &stop).unwrap();
        let registry = TaskRegistry::new(Arc::new(FakeClock::default()));
        let task = ResolverFiles::new(&file, Vec::new(), names.clone(), NodeFaults::default());
        Runner::new(&tasks, &registry, &stop).spawn("resolv_conf", task);
        let minute = Duration::from_secs(60);
        tokio::time::sleep(minute).await;
        assert!(!forwards(&names).await);
        assert!(!resolves_nas(&names).await);

        fs::write(directory.path().join("hosts"), b"# not UTF-8: \xff\n10.0.0.5 nas\n").unwrap();
        tokio::time::sleep(minute).await;
        assert!(resolves_nas(&names).await);

        assert_eq!(registry.list()[0].error_count, 0, "a missing file is no error");
        fs::create_dir(&file).unwrap();
        tokio::time::sleep(minute).await;
        let failing = registry.list().remove(0);
        assert!(failing.failing_for.is_some());
        assert!(failing.last_error.unwrap().message.contains("resolv.conf: Is a directory"));
        fs::remove_dir(&file).unwrap();

        fs::write(&file, b"# not UTF-8: \xff\nnameserver 192.168.1.1\n").unwrap();
        tokio::time::sleep(minute).await;
        assert!(forwards(&names).await);
        assert_eq!(registry.list()[0].failing_for, None);
        // The network goes down.
        fs::write(&file, "").unwrap();
        tokio::time::sleep(minute).await;
        assert!(forwards(&names).await);
        stop.cancel();
    }
}
