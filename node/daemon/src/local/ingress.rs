//! Supervises the Ingress proxy while the built-in class has an Ingress, and feeds it its objects.
//!
//! The proxy is another process, which this task leaves running when the node stops. The next run
//! adopts it, or starts a successor if the program or the node differs.
//!
//! Invariant: a daemon that is still catching up neither feeds nor stops a proxy with newer objects.

pub mod entry_point;
mod launch;
mod log;
mod tls;

use std::{
    collections::BTreeSet,
    fs, io, mem,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use quorate_backstop::resumed;
use quorate_fs::if_exists;
use quorate_ingress::process::{Connection, Directory, Greeting, Instance, ProxyStatus};
use quorate_objects::{
    backstop::{self, Component},
    kinds::INGRESSES,
    node_fault::NodeFault,
    snapshot::Snapshot,
    unserved,
};
use quorate_offload::offload;
use quorate_proto::{
    clock::{Clock, Instant},
    kv::txn::Revision,
    limits::duty_cycle::DutyCycle,
};
use quorate_routing::{ingress::is_builtin, network_settings::NetworkSettings};
use quorate_state::{faults::NodeFaults, snapshots::Snapshots};
use quorate_task::{Closed, Next, Pass, PassResult, Task, wait_until};
use quorate_worker_sync::proxy_view::ProxyView;
use thiserror::Error;
use tokio::{sync::watch, time::sleep};

use self::launch::ProxyProcess;

/// The proxy's directory in the data directory.
const DIRECTORY: &str = "ingress";
/// Interval at which the proxy is asked for its metrics, which also shows that both sides are alive.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which a daemon that is behind compares its revision with the proxy's.
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(200);
/// Time after which an older state is used anyway. A store that was rolled back may never catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(120);
/// Delay after a failure, in which the proxy's last lines reach the log.
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(100);
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// A failure within this time of the previous one counts as repeated.
const STABLE_PERIOD: Duration = Duration::from_secs(10);

/// The reason why the node has no working proxy.
#[derive(Debug, Error)]
enum ProxyError {
    #[error("failed to use the Ingress proxy's directory in the data directory: {0}")]
    Directory(io::Error),
    #[error("failed to start the Ingress proxy: {0}")]
    Start(io::Error),
    #[error("the Ingress proxy failed: {0}")]
    Lost(io::Error),
}

/// The task that keeps the proxy running.
pub(crate) struct Supervisor {
    pub data_dir: PathBuf,
    /// The arguments with which this program runs the proxy.
    pub arguments: Vec<String>,
    pub instance: Instance,
    pub snapshots: Snapshots,
    pub clock: Arc<dyn Clock>,
    /// Receives the ports that the proxy does not serve, although it should.
    pub blocked_ports: watch::Sender<BTreeSet<u16>>,
    /// The nodes that this one cannot reach, while no leader judges them.
    pub disconnected: watch::Receiver<BTreeSet<String>>,
    /// Receives what the proxy leaves out because of its crashes.
    pub faults: NodeFaults,
    pub last_failure: Option<Instant>,
    /// Whether the last pass found neither an Ingress nor a proxy.
    pub is_idle: bool,
}

/// Stops the proxies of a node that will not start again soon. They stop listening within a second.
pub(crate) fn stop_proxies(data_dir: &Path) {
    if let Err(error) = if_exists(fs::remove_dir_all(data_dir.join(DIRECTORY))) {
        tracing::warn!(%error, "failed to stop the Ingress proxy; it stops by itself within minutes");
    }
}

/// Like [`stop_proxies`], but keeps the record of the ports that belong to the machine's own programs.
pub(crate) fn stop_until_boot(data_dir: &Path) {
    let path = data_dir.join(DIRECTORY);
    if Directory::has_socket(&path)
        && let Err(error) = Directory::open(&path).and_then(|directory| directory.stop_proxies())
    {
        tracing::warn!(%error, "failed to stop the Ingress proxy");
    }
}

impl Task for Supervisor {
    /// Longer than [`CATCH_UP_TIMEOUT`].
    const STALL_TIMEOUT: Duration = Duration::from_mins(3);

    async fn start(&mut self) -> Next {
        resumed(Component::Views).await;
        Next::Now
    }

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        wait_until(&mut self.snapshots, |snapshot| self.is_idle && has_ingress(snapshot)).await
    }

    async fn run_once(&mut self, pass: &Pass) -> PassResult {
        let path = self.data_dir.join(DIRECTORY);
        self.is_idle = !has_ingress(&self.snapshots.borrow()) && !Directory::has_socket(&path);
        if self.is_idle {
            // A failure to serve ends with the last Ingress.
            self.report(&ProxyStatus::default(), pass);
            return Ok(Next::OnWork);
        }
        let (log, directory) =
            match Directory::open(&path).and_then(|directory| Ok((log::open(&directory)?, directory))) {
                Ok(opened) => opened,
                Err(error) => {
                    pass.failed(ProxyError::Directory(error));
                    return Ok(Next::After(self.restart_delay()));
                }
            };
        // The log is still copied during the delay, since it has the last lines of a proxy that has crashed.
        let supervise = async {
            if let Err(error) = Box::pin(self.supervise(&directory, pass)).await {
                tracing::error!(%error, "restarting the Ingress proxy");
                pass.failed(error);
                tokio::time::sleep(self.restart_delay()).await;
            }
        };
        tokio::select! {
            () = supervise => Ok(Next::Now),
            never = log::copy_to_stderr(log) => match never {},
        }
    }
}

impl Supervisor {
    /// Adopts or starts a proxy, and feeds it until the last Ingress is gone.
    async fn supervise(&mut self, directory: &Directory, pass: &Pass) -> Result<(), ProxyError> {
        let running = self.catch_up(directory).await?;
        if !has_ingress(&self.snapshots.borrow()) {
            return directory.stop_proxies().map_err(ProxyError::Directory);
        }
        let adopted = running.filter(|(_, connection)| connection.greeting.instance == self.instance);
        let (process, connection) = match adopted {
            Some(adopted) => adopted,
            None => launch::start(directory, &self.arguments).await.map_err(ProxyError::Start)?,
        };
        self.feed(connection, directory, pass).await.map_err(|error| ProxyError::Lost(process.kill_if_hung(error)))
    }

    /// Returns the running proxy, if any, once this node's objects are at least as new as the proxy's.
    async fn catch_up(&self, directory: &Directory) -> Result<Option<(ProxyProcess, Connection)>, ProxyError> {
        let deadline = self.clock.now() + CATCH_UP_TIMEOUT;
        loop {
            // Each new connection also keeps the proxy from concluding that it has no daemon.
            let Some(stream) = directory.connect().await.map_err(ProxyError::Directory)? else { return Ok(None) };
            let process = ProxyProcess::of_peer(&stream);
            let connection = match Connection::open(stream).await {
                Ok(connection) => connection,
                Err(error) => {
                    let error = process.kill_if_hung(error);
                    tracing::warn!(%error, "failed to adopt the running Ingress proxy; replacing it");
                    return Ok(None);
                }
            };
            let revision = self.snapshots.borrow().revision();
            if !is_behind(&self.instance, revision, &connection.greeting) || self.clock.now() >= deadline {
                return Ok(Some((process, connection)));
            }
            sleep(CATCH_UP_INTERVAL).await;
        }
    }

    async fn feed(&mut self, connection: Connection, directory: &Directory, pass: &Pass) -> io::Result<()> {
        let mut feed = connection.into_feed(self.instance.clone()).await?;
        let mut view = ProxyView::default();
        let mut duty = DutyCycle::default();
        let mut next_poll = self.clock.now();
        // An adopted proxy still has the nodes that the previous daemon has named.
        let mut disconnected = None;
        loop {
            let started = self.clock.now();
            let snapshot = Arc::clone(&self.snapshots.borrow_and_update());
            if !has_ingress(&snapshot) {
                return directory.stop_proxies();
            }
            let changes =
                offload(|| backstop::run_pass(Component::Views, || view.advance(&snapshot))).unwrap_or_default();
            // Most writes of a busy cluster change nothing that the proxy sees.
            if !changes.is_empty() || started >= next_poll {
                let current = self.disconnected.borrow().clone();
                if disconnected.replace(current.clone()).as_ref() != Some(&current) {
                    feed.set_disconnected(current).await?;
                }
                let status = feed.commit(changes, snapshot.revision(), self.clock.wall()).await?;
                self.report(&status, pass);
                next_poll = started + POLL_INTERVAL;
            }
            sleep(duty.record_work(started, self.clock.now()).since(self.clock.now())).await;
            tokio::select! {
                Ok(()) = self.snapshots.changed() => {}
                () = sleep(next_poll.since(self.clock.now())) => {}
                error = feed.closed() => return Err(error),
            }
        }
    }

    fn report(&self, ProxyStatus { blocked_ports: blocked, notices, failing_hosts }: &ProxyStatus, pass: &Pass) {
        self.faults.set(NodeFault::IngressDegraded, notices.safe_mode.clone().or_else(|| notices.skipped.clone()));
        self.faults.set(NodeFault::IngressesFailing, unserved::encode(failing_hosts));
        self.set_blocked_ports(blocked.iter().map(|port| port.number).collect());
        match blocked.first() {
            Some(port) => pass.failed(format!("failed to bind port {}: {}", port.number, port.cause)),
            None => pass.succeeded(),
        }
    }

    fn set_blocked_ports(&self, blocked: BTreeSet<u16>) {
        self.blocked_ports.send_if_modified(|current| mem::replace(current, blocked) != *current);
    }

    /// Records a failure, and returns the delay until the next attempt.
    fn restart_delay(&mut self) -> Duration {
        let now = self.clock.now();
        let is_repeated = self.last_failure.replace(now).is_some_and(|last| now.since(last) < STABLE_PERIOD);
        if !is_repeated {
            return FIRST_RETRY_DELAY;
        }
        // This moves the `cluster-address` to a node whose proxy works.
        let ports = NetworkSettings::read(&self.snapshots.borrow()).ingress_ports();
        self.set_blocked_ports(ports.into());
        RETRY_DELAY
    }
}

fn has_ingress(snapshot: &Arc<Snapshot>) -> bool {
    snapshot.list(&INGRESSES).any(|ingress| is_builtin(&ingress.object, snapshot))
}

/// Returns whether a proxy has newer objects than a daemon at `revision`. A member replays its log
/// after a start, and a worker starts from an older copy or from nothing.
fn is_behind(own: &Instance, revision: Revision, proxy: &Greeting) -> bool {
    own.history == proxy.instance.history && revision < proxy.revision
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn daemon_waits_only_for_revisions_of_its_own_history() {
        let instance = |program: &str, history: &str| Instance {
            program: program.to_owned(),
            node: "n1".to_owned(),
            history: history.to_owned(),
        };
        let proxy = Greeting { instance: instance("old", "first"), revision: Revision(7) };
        for (program, history, revision, expected) in [
            ("old", "first", 0, true),
            ("new", "first", 6, true),
            ("old", "first", 7, false),
            ("old", "recovered", 3, false),
        ] {
            let own = instance(program, history);
            assert_eq!(is_behind(&own, Revision(revision), &proxy), expected, "{own:?} at {revision}");
        }
    }
}
