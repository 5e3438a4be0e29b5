//! Server side of a tunnel: connects a stream from another node to the requested local pod.
//!
//! Invariant: a tunnel reaches only pods of this node, never any other local address.

use std::{error::Error, io, net::SocketAddrV4, sync::Arc, time::Duration};

use quorate_objects::ports::Protocol;
use quorate_proto::limits::fair_share::FairShareLimiter;
use thiserror::Error;
use tokio::{io::AsyncWriteExt as _, sync::watch, time::timeout};

use crate::proxy::{
    config::Config,
    copy::copy_both_ways,
    dial::{Backend, connection, dial_pod},
    pod_table::PodAddresses,
    published_table::PublishedTable,
    tunnel::{
        Receiver, Sender,
        header::{self, Flow, Header, HeaderError, TunnelStatus},
    },
    udp::{Sink, Source, relay},
};

/// Maximum time by which this node's view of its pods may lag behind the caller's.
const MAX_STATE_LAG: Duration = Duration::from_millis(250);

/// Failure to serve a tunnel stream from another node.
#[derive(Debug, Error)]
pub enum TunnelServerError {
    /// The stream does not start with a valid header.
    #[error("invalid tunnel header from node {caller}")]
    Header {
        /// The node that opened the stream.
        caller: String,
        /// The underlying error.
        #[source]
        source: HeaderError,
    },
    /// The header did not arrive in time.
    #[error("timed out waiting for the tunnel header from node {0}")]
    HeaderTimeout(String),
    /// The request was rejected.
    #[error("failed to connect node {caller} to {endpoint}: {status}")]
    Refused {
        /// The node that opened the stream.
        caller: String,
        /// The requested pod.
        endpoint: SocketAddrV4,
        /// The status sent to the caller.
        status: TunnelStatus,
        /// The dial error, if dialling the pod failed.
        #[source]
        source: Option<io::Error>,
    },
    /// The connection failed after the header was read.
    #[error("tunnelled connection from node {caller} to {endpoint} failed")]
    Connection {
        /// The node that opened the stream.
        caller: String,
        /// The pod.
        endpoint: SocketAddrV4,
        /// The underlying error.
        #[source]
        source: Box<dyn Error + Send + Sync>,
    },
}

/// Serves a stream that another node opened. `caller` is the authenticated node name, not one taken
/// from the stream. `limiter` shares that node's streams among its clients.
pub(crate) async fn serve_tunnel(
    config: &Config,
    tables: &watch::Sender<Arc<PublishedTable>>,
    pods: &watch::Sender<Arc<PodAddresses>>,
    limiter: &FairShareLimiter,
    caller: &str,
    mut send: Sender,
    mut receive: Receiver,
) -> Result<(), TunnelServerError> {
    let (limits, caller) = (&config.limits, || caller.to_owned());
    let header = timeout(limits.dial, header::read(&mut receive))
        .await
        .map_err(|_| TunnelServerError::HeaderTimeout(caller()))?;
    let header = match header {
        Ok(header) => header,
        Err(source) => {
            // A newer node may send an unknown header. Write errors are ignored, because the caller
            // may have disconnected.
            write_status(&mut send, TunnelStatus::Unsupported).await.and(send.shutdown().await).unwrap_or_default();
            return Err(TunnelServerError::Header { caller: caller(), source });
        }
    };
    let (protocol, is_direct, flow) = match header {
        Header::Connection(flow) => (Protocol::Tcp, false, flow),
        Header::Session(flow) => (Protocol::Udp, false, flow),
        Header::Direct(flow) => (Protocol::Tcp, true, flow),
    };
    let Flow { id, source, namespace, service, endpoint, .. } = flow;
    let broken =
        |source: Box<dyn Error + Send + Sync>| TunnelServerError::Connection { caller: caller(), endpoint, source };
    let permit = limiter.try_acquire(source.ip());
    let is_local = async {
        if is_direct {
            holds_within_lag(pods, |pods| pods.is_local_pod(&config.services.node, *endpoint.ip())).await
        } else {
            holds_within_lag(tables, |table| table.is_local_endpoint(protocol, endpoint)).await
        }
    };
    let dialled = if permit.is_none() {
        Err((TunnelStatus::TooMany, None))
    } else if !is_local.await {
        Err((TunnelStatus::NotHere, None))
    } else if !pods.borrow().allows(connection(source, protocol, endpoint), config) {
        Err((TunnelStatus::Refused, Some(io::ErrorKind::PermissionDenied.into())))
    } else {
        match timeout(limits.dial, dial_pod(protocol, endpoint, source)).await {
            Ok(Ok(far)) => Ok(far),
            Ok(Err(error)) => Err((TunnelStatus::Refused, Some(error))),
            Err(_) => Err((TunnelStatus::Refused, Some(io::ErrorKind::TimedOut.into()))),
        }
    };
    let status = dialled.as_ref().map_or_else(|(status, _)| *status, |_| TunnelStatus::Connected);
    write_status(&mut send, status).await.map_err(|error| broken(error.into()))?;
    tracing::trace!(flow = id, %source, %namespace, %service, %endpoint, %status, "responded to tunnel request");
    match dialled {
        Ok(Backend::Tcp(mut pod)) => {
            copy_both_ways(&mut pod, (receive, send), limits.idle).await.map_err(|error| broken(error.into()))
        }
        Ok(Backend::Udp(pod)) => {
            let pod = Arc::new(pod);
            let near = (Source::Socket(Arc::clone(&pod)), Sink::Socket(pod));
            let far = (Source::Stream(receive), Sink::Stream(send));
            relay(near, far, limits.session_idle).await.map_err(|error| broken(error.into()))
        }
        Ok(Backend::Stream(..)) => Ok(()),
        Err((status, source)) => {
            // Finish the stream instead of dropping it, because a reset could discard the status.
            send.shutdown().await.map_err(|error| broken(error.into()))?;
            Err(TunnelServerError::Refused { caller: caller(), endpoint, status, source })
        }
    }
}

async fn write_status(send: &mut Sender, status: TunnelStatus) -> io::Result<()> {
    send.write_u8(status.byte()).await?;
    send.flush().await
}

/// Returns `true` if `predicate` holds now, or within the time that this node may need to catch up
/// with the caller.
async fn holds_within_lag<T>(updates: &watch::Sender<Arc<T>>, mut predicate: impl FnMut(&T) -> bool) -> bool {
    let mut updates = updates.subscribe();
    timeout(MAX_STATE_LAG, updates.wait_for(|newest| predicate(newest))).await.is_ok_and(|result| result.is_ok())
}
