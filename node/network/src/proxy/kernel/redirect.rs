//! Has the kernel hand over connections to pods of other nodes: those of this node's pods, and of whatever else runs on the machine.
//!
//! Rules of the firewall (`rules.rs`) lead them, whatever their port, to one listener. Its address is of the service range: that is local to
//! this machine whichever interfaces it has, and containers reach it as they reach services. The kernel remembers what each client asked for.
//!
//! Invariant: whoever connects to the listener itself gets nothing; and where nothing can be captured the node goes on, and says why.

use std::{
    io,
    net::{Ipv4Addr, SocketAddrV4},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use ipnet::Ipv4Net;
use quorate_objects::endpoints::Protocol;
use quorate_proto::error::chain;
use socket2::SockRef;
use thiserror::Error;
use tokio::{
    net::TcpStream,
    sync::watch,
    time::{sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::proxy::{
    dial::Dialler,
    kernel::{
        iptables::{self, Rules},
        local_route::{self, RouteError},
    },
    listeners::port::Port,
    pod_table::PodAddresses,
    service_table::Listen,
    tcp::{self, Towards},
};

/// How often it is looked whether the rules are still there: a firewall that reads its configuration anew may remove those of others.
const LOOK: Duration = Duration::from_secs(15);

/// Where pods are, as far as this machine's network is concerned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodNetwork {
    /// Where the addresses of all pods come from.
    pub range: Ipv4Net,
    /// This node's part of it.
    pub own: Ipv4Net,
    /// Where the addresses of services come from.
    pub services: Ipv4Net,
    /// The bridge that this node's pods are on.
    pub bridge: String,
    /// An address of the service range that no service has: captured connections are taken there.
    pub through: Ipv4Addr,
}

/// Why nothing is captured.
#[derive(Debug, Error)]
pub enum CaptureError {
    /// Nobody could take it.
    #[error("captured connections cannot be listened for")]
    Listen(#[source] io::Error),
    /// A program that the rules are made with was not run to its end.
    #[error("`{program}` was not run")]
    Program {
        /// Its name.
        program: &'static str,
        /// Why not.
        #[source]
        source: io::Error,
    },
    /// It did not do what it was asked to.
    #[error("`{program}` failed: {said}")]
    Refused {
        /// Its name.
        program: &'static str,
        /// What it said.
        said: String,
    },
    /// The machine's own processes have no way to pods.
    #[error(transparent)]
    Route(#[from] RouteError),
}

/// Keeps connections captured from when there is another node until the token stops it, and reports what is in the way. The rules stay: the next
/// start takes them over.
pub(crate) async fn keep(
    network: PodNetwork,
    dialler: Arc<Dialler>,
    report: watch::Sender<Option<String>>,
    tasks: TaskTracker,
    shutdown: CancellationToken,
) {
    // What this machine was before may have left some, if it did not leave its cluster.
    if let Some(Err(error)) = shutdown.run_until_cancelled(iptables::remove_strange(network.own)).await {
        tracing::debug!(error = %chain(&error), "it is not known whether the firewall has rules of an earlier node");
    }
    let (mut rules, mut listening) = (Rules::default(), None);
    let company = admit_until(has_company(dialler.pods.clone()), &mut rules, &network);
    if shutdown.run_until_cancelled(company).await != Some(true) {
        return;
    }
    loop {
        let look = async {
            let to = match listening {
                Some(to) => to,
                None => *listening.insert(listen(&network, &dialler, &tasks, &shutdown).map_err(CaptureError::Listen)?),
            };
            rules.keep(&network, to).await?;
            local_route::reach(network.range).await?;
            // Last, since pods of other nodes are reached without it wherever the firewall lets everybody in.
            rules.admit(&network).await
        };
        let Some(looked) = shutdown.run_until_cancelled(look).await else { return };
        tell(&report, looked.err().map(|error| chain(&error)));
        if shutdown.run_until_cancelled(sleep(LOOK)).await.is_none() {
            return;
        }
    }
}

/// Lets pods reach services while their node is alone. It has nobody to carry connections to, and may do without `iptables`.
async fn admit_until(company: impl Future<Output = bool>, rules: &mut Rules, network: &PodNetwork) -> bool {
    let mut company = pin!(company);
    loop {
        if let Err(error) = rules.admit(network).await {
            tracing::debug!(error = %chain(&error), "the firewall is left as it is");
        }
        if let Ok(known) = timeout(LOOK, company.as_mut()).await {
            return known;
        }
    }
}

/// Waits until there is more than one node; `false` if nobody will say so any more.
async fn has_company(mut pods: watch::Receiver<Arc<PodAddresses>>) -> bool {
    pods.wait_for(|pods| pods.nodes.len() > 1).await.is_ok()
}

fn tell(report: &watch::Sender<Option<String>>, trouble: Option<String>) {
    report.send_if_modified(|before| {
        let changed = *before != trouble;
        match &trouble {
            Some(because) if changed => {
                tracing::warn!(because, "pods of other nodes are not reached by their own addresses from here");
            }
            None if changed => tracing::info!("pods of other nodes are reached by their own addresses again"),
            _ => {}
        }
        *before = trouble;
        changed
    });
}

/// Opens the one listener, at a port that is free.
fn listen(
    network: &PodNetwork,
    dialler: &Arc<Dialler>,
    tasks: &TaskTracker,
    shutdown: &CancellationToken,
) -> io::Result<SocketAddrV4> {
    let any = Listen { protocol: Protocol::Tcp, address: SocketAddrV4::new(network.through, 0) };
    let port = Port::bind(any, false)?;
    port.open()?;
    let address = port.address()?;
    let (listen, stop) = (Listen { address, ..any }, shutdown.clone());
    let (dialler, towards) = (Arc::clone(dialler), Towards::Asked(asked));
    tasks.spawn(tcp::serve(dialler, listen, towards, Arc::new(port), tasks.clone(), stop, shutdown.clone()));
    Ok(address)
}

/// Where a client wanted to go before the kernel led it here.
fn asked(stream: &TcpStream) -> io::Result<SocketAddrV4> {
    let asked = SockRef::from(stream).original_dst_v4()?;
    asked.as_socket_ipv4().ok_or_else(|| io::ErrorKind::AddrNotAvailable.into())
}

/// Has the kernel hand over nothing any more: this machine is no node now.
///
/// # Errors
/// If the rules, or the way to the range of all pods' addresses, cannot be removed.
pub async fn release(range: Ipv4Net) -> Result<(), CaptureError> {
    iptables::remove().await?;
    local_route::forget(range).await.map_err(CaptureError::Route)
}

#[cfg(test)]
mod tests;
