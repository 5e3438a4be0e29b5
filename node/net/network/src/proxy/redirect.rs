//! Redirection of connections to remote pod IPs, from local pods and host processes.
//!
//! iptables rules (`node/net/network/src/kernel/iptables.rs`) redirect these connections, on any
//! port, to a single listener. The listener's address is in the service range, so it is local
//! regardless of the host's interfaces, and containers reach it as they reach services. The kernel
//! records each connection's original destination.
//!
//! Direct connections to the listener are not served. If redirection cannot be set up, the node
//! keeps running and reports the reason.

use std::{io, net::SocketAddrV4, sync::Arc, time::Duration};

use quorate_objects::ports::Protocol;
use quorate_proto::error::chain;
use quorate_task::{Closed, Next, Pass, PassResult, Task};
use socket2::SockRef;
use thiserror::Error;
use tokio::{net::TcpStream, sync::watch};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    error::{CommandError, NetworkError, RouteError},
    kernel::{
        events::NetworkChanges,
        firewalld,
        iptables::{self, IptablesRules},
        local_route,
    },
    pod_network::PodNetwork,
    proxy::{
        dial::Dialler,
        listeners::port::BoundPort,
        pod_table::PodAddresses,
        tcp::{self, ProxyTarget},
    },
    service_table::ListenAddr,
};

/// Interval for checking that the rules still exist, because legacy iptables sends no notifications.
const RULES_POLL_INTERVAL: Duration = Duration::from_secs(15);

/// Failure to set up redirection.
#[derive(Debug, Error)]
pub enum RedirectError {
    /// The listener could not be opened.
    #[error("failed to listen for redirected connections")]
    Listen(#[source] io::Error),
    /// A program that manages the rules failed.
    #[error(transparent)]
    Command(#[from] CommandError),
    /// The exceptions in a firewall could not be installed.
    #[error(transparent)]
    Firewall(NetworkError),
    /// The route from host processes to pods could not be set up.
    #[error(transparent)]
    Route(#[from] RouteError),
}

/// Maintains redirection from the time a second node exists, and reports failures. The rules stay in place on exit, and
/// the next start adopts them.
pub(crate) struct Redirection {
    network: PodNetwork,
    dialler: Arc<Dialler>,
    report: watch::Sender<Option<String>>,
    tasks: TaskTracker,
    shutdown: CancellationToken,
    rules: IptablesRules,
    changes: NetworkChanges,
    has_second_node: bool,
    /// The address of the listener, once it is bound.
    listening: Option<SocketAddrV4>,
}

impl Redirection {
    pub(crate) fn new(
        network: PodNetwork,
        dialler: Arc<Dialler>,
        report: watch::Sender<Option<String>>,
        tasks: TaskTracker,
        shutdown: CancellationToken,
    ) -> Self {
        let (rules, changes) = (IptablesRules::default(), NetworkChanges::subscribe());
        Self { network, dialler, report, tasks, shutdown, rules, changes, has_second_node: false, listening: None }
    }

    async fn sync_rules(&mut self) -> Result<(), RedirectError> {
        let to = match self.listening {
            Some(to) => to,
            None => listen(&self.network, &self.dialler, &self.tasks, &self.shutdown).map_err(RedirectError::Listen)?,
        };
        self.listening = Some(to);
        self.rules.sync_redirect(&self.network, to).await?;
        local_route::add_pod_route(self.network.range).await?;
        // This comes last because remote pods are reachable without it if the firewall accepts all traffic.
        allow_traffic(&mut self.rules, &self.network).await.map_err(RedirectError::Firewall)
    }
}

impl Task for Redirection {
    const STALL_TIMEOUT: Duration = Duration::from_mins(5);

    async fn start(&mut self) -> Next {
        // A previous node on this host may have left rules behind if it did not leave its cluster cleanly.
        if let Err(error) = iptables::remove_stale(self.network.node_range).await {
            tracing::debug!(error = %chain(&error), "failed to check for iptables rules of a previous node");
        }
        Next::Now
    }

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        tokio::select! {
            is_known = wait_for_second_node(self.dialler.pods.clone()), if !self.has_second_node => {
                self.has_second_node = is_known;
                is_known.then_some(()).ok_or(Closed)
            }
            () = self.changes.wait(RULES_POLL_INTERVAL) => Ok(()),
        }
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        if self.has_second_node {
            let result = self.sync_rules().await;
            report_status(&self.report, result.err().map(|error| chain(&error)));
        } else if let Err(error) = allow_traffic(&mut self.rules, &self.network).await {
            // A single node tunnels no connections, and may lack `iptables`.
            tracing::debug!(error = %chain(&error), "failed to update iptables rules, leaving them unchanged");
        }
        Ok(Next::OnWork)
    }
}

/// Installs the exceptions for pods in the machine's firewalls.
async fn allow_traffic(rules: &mut IptablesRules, network: &PodNetwork) -> Result<(), NetworkError> {
    let allowed = iptables::if_installed(rules.allow_relayed_traffic(network).await);
    firewalld::trust(network.pod_ranges()).await?;
    Ok(allowed?)
}

/// Waits until the cluster has more than one node. Returns `false` if the sender is dropped first.
async fn wait_for_second_node(mut pods: watch::Receiver<Arc<PodAddresses>>) -> bool {
    pods.wait_for(|pods| pods.nodes.len() > 1).await.is_ok()
}

fn report_status(report: &watch::Sender<Option<String>>, failure: Option<String>) {
    report.send_if_modified(|before| {
        let changed = *before != failure;
        match &failure {
            Some(because) if changed => {
                tracing::warn!(because, "pod IPs of other nodes are unreachable from this node");
            }
            None if changed => tracing::info!("pod IPs of other nodes are reachable again"),
            _ => {}
        }
        *before = failure;
        changed
    });
}

/// Opens the redirect listener on a free port.
pub(crate) fn listen(
    network: &PodNetwork,
    dialler: &Arc<Dialler>,
    tasks: &TaskTracker,
    shutdown: &CancellationToken,
) -> io::Result<SocketAddrV4> {
    let any = ListenAddr { protocol: Protocol::Tcp, address: (network.redirect_address, 0).into() };
    let port = BoundPort::bind(any, false)?;
    port.open()?;
    let address = port.address()?;
    let (listen, stop) = (ListenAddr { address: address.into(), ..any }, shutdown.clone());
    let (dialler, target) = (Arc::clone(dialler), ProxyTarget::OriginalDestination(original_destination));
    tasks.spawn(tcp::serve(dialler, listen, target, Arc::new(port), tasks.clone(), stop, shutdown.clone()));
    Ok(address)
}

/// Returns a connection's destination before redirection (`SO_ORIGINAL_DST`).
fn original_destination(stream: &TcpStream) -> io::Result<SocketAddrV4> {
    let destination = SockRef::from(stream).original_dst_v4()?;
    destination.as_socket_ipv4().ok_or_else(|| io::ErrorKind::AddrNotAvailable.into())
}

#[cfg(test)]
mod tests;
