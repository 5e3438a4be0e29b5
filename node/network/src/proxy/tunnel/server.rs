//! The far end of a carried connection: dials the pod of this node that another node asks for.
//!
//! Invariant: another node reaches pods of this node, and nothing else here.

use std::{error::Error, io, net::SocketAddrV4, sync::Arc, time::Duration};

use quorate_objects::endpoints::Protocol;
use quorate_proto::limits::fair_share::Places;
use thiserror::Error;
use tokio::{io::AsyncWriteExt as _, sync::watch, time::timeout};

use crate::proxy::{
    config::Config,
    copy::carry,
    dial::{Far, dial_pod},
    pod_table::PodAddresses,
    service_table::Table,
    tunnel::{
        Receiver, Sender,
        header::{self, Flow, Header, HeaderError, Status},
    },
    udp::{Sink, Source, relay},
};

/// How much later than its caller this node may learn of one of its pods.
const LAG: Duration = Duration::from_millis(250);

/// Why a stream of another node was not carried to its end.
#[derive(Debug, Error)]
pub enum DeliverError {
    /// What it begins with is no header.
    #[error("a stream of node {caller} begins with no header")]
    Header {
        /// The node that opened the stream.
        caller: String,
        /// Why.
        #[source]
        source: HeaderError,
    },
    /// It did not begin in time.
    #[error("a stream of node {0} did not begin within the dial limit")]
    Deadline(String),
    /// It was told no.
    #[error("node {caller} was not connected to {endpoint}: {status}")]
    Refused {
        /// The node that opened the stream.
        caller: String,
        /// The pod it asked for.
        endpoint: SocketAddrV4,
        /// What it was told.
        status: Status,
        /// Why the pod could not be dialled, if that was it.
        #[source]
        source: Option<io::Error>,
    },
    /// It broke.
    #[error("a connection of node {caller} to {endpoint} broke")]
    Broken {
        /// The node that opened the stream.
        caller: String,
        /// The pod.
        endpoint: SocketAddrV4,
        /// How.
        #[source]
        source: Box<dyn Error + Send + Sync>,
    },
}

/// Carries a stream that a node opened. The caller's name is the authenticated one, not one the stream claims; `places` are those of its clients.
pub(crate) async fn deliver(
    config: &Config,
    tables: &watch::Sender<Arc<Table>>,
    pods: &watch::Sender<Arc<PodAddresses>>,
    places: &Places,
    caller: &str,
    mut send: Sender,
    mut receive: Receiver,
) -> Result<(), DeliverError> {
    let (limits, caller) = (&config.limits, || caller.to_owned());
    let header =
        timeout(limits.dial, header::read(&mut receive)).await.map_err(|_| DeliverError::Deadline(caller()))?;
    let header = match header {
        Ok(header) => header,
        Err(source) => {
            // A newer node may ask for what this one does not know. Whoever has hung up need not be told.
            answer(&mut send, Status::Unsupported).await.and(send.shutdown().await).unwrap_or_default();
            return Err(DeliverError::Header { caller: caller(), source });
        }
    };
    let (protocol, is_direct, flow) = match header {
        Header::Connection(flow) => (Protocol::Tcp, false, flow),
        Header::Session(flow) => (Protocol::Udp, false, flow),
        Header::Direct(flow) => (Protocol::Tcp, true, flow),
    };
    let Flow { id, source, namespace, service, endpoint, .. } = flow;
    let broken = |source: Box<dyn Error + Send + Sync>| DeliverError::Broken { caller: caller(), endpoint, source };
    let place = places.take(source.ip());
    let is_ours = async {
        if is_direct {
            hears(pods, |pods| pods.has(&config.node, *endpoint.ip())).await
        } else {
            hears(tables, |table| table.is_ours(protocol, endpoint)).await
        }
    };
    let dialled = if place.is_none() {
        Err((Status::TooMany, None))
    } else if !is_ours.await {
        Err((Status::NotHere, None))
    } else {
        match timeout(limits.dial, dial_pod(protocol, endpoint)).await {
            Ok(Ok(far)) => Ok(far),
            Ok(Err(error)) => Err((Status::Refused, Some(error))),
            Err(_) => Err((Status::Refused, Some(io::ErrorKind::TimedOut.into()))),
        }
    };
    let status = dialled.as_ref().map_or_else(|(status, _)| *status, |_| Status::Connected);
    answer(&mut send, status).await.map_err(|error| broken(error.into()))?;
    tracing::trace!(flow = id, %source, %namespace, %service, %endpoint, %status, "a stream was answered");
    match dialled {
        Ok(Far::Tcp(mut pod)) => {
            carry(&mut pod, (receive, send), limits.idle).await.map_err(|error| broken(error.into()))
        }
        Ok(Far::Udp(pod)) => {
            let pod = Arc::new(pod);
            let near = (Source::Socket(Arc::clone(&pod)), Sink::Socket(pod));
            let far = (Source::Stream(receive), Sink::Stream(send));
            relay(near, far, limits.session_idle).await.map_err(|error| broken(error.into()))
        }
        Ok(Far::Stream(..)) => Ok(()),
        Err((status, source)) => {
            // Ended and not dropped, or the status could be lost with the reset.
            send.shutdown().await.map_err(|error| broken(error.into()))?;
            Err(DeliverError::Refused { caller: caller(), endpoint, status, source })
        }
    }
}

async fn answer(send: &mut Sender, status: Status) -> io::Result<()> {
    send.write_u8(status.byte()).await?;
    send.flush().await
}

/// Whether it is so, or will be as soon as this node hears what its caller has heard.
async fn hears<T>(news: &watch::Sender<Arc<T>>, mut is_so: impl FnMut(&T) -> bool) -> bool {
    let mut news = news.subscribe();
    timeout(LAG, news.wait_for(|newest| is_so(newest))).await.is_ok_and(|heard| heard.is_ok())
}
