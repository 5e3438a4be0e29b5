//! TCP through a service, or to a pod of another node by its address: accepts, dials, carries.
//!
//! Invariant: a client that cannot be served is told at once, by a reset, and never left waiting on an open connection.

use std::{
    io,
    net::{SocketAddr, SocketAddrV4},
    sync::Arc,
    time::Duration,
};

use quorate_proto::{
    clock::Instant,
    limits::{fair_share::Places, log_throttle::Throttle},
};
use tokio::{
    net::TcpStream,
    time::{self, sleep},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::proxy::{
    copy::{carry, carry_to_pod, prepare, reset_when_dropped},
    dial::{Dialler, Far},
    listeners::port::{Connections, Port},
    service_table::Listen,
};

/// How long to leave a listener alone that failed, for instance because there are no file descriptors left.
const AFTER_FAILURE: Duration = Duration::from_millis(100);

/// Where a listener's connections go.
#[derive(Clone, Copy)]
pub(crate) enum Towards {
    /// To whoever is behind what is listened on.
    Endpoints,
    /// To the pod whose address the client has asked for, as this tells.
    Asked(fn(&TcpStream) -> io::Result<SocketAddrV4>),
}

/// Accepts connections until `stop`. Those that were accepted go on until `shutdown`: a service that goes takes no new connections, and
/// closes none.
pub(crate) async fn serve(
    dialler: Arc<Dialler>,
    listen: Listen,
    towards: Towards,
    port: Arc<Port>,
    tasks: TaskTracker,
    stop: CancellationToken,
    shutdown: CancellationToken,
) {
    let most = dialler.config.limits.connections_per_service;
    // Kernels and proxies limit connections in all, and by address only where a person says how many (nginx' `limit_conn`): behind one there may be
    // a proxy with thousands of clients. So there is no number for each here either. A client that never closes what it opens gets half of them,
    // and the others have the rest.
    let places = Places::new(most);
    let (throttle, began) = (Throttle::default(), time::Instant::now());
    let mut connections = Connections::of(port);
    while let Some(accepted) = stop.run_until_cancelled(connections.next()).await {
        let (stream, client) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::debug!(%listen, %error, "a connection could not be accepted");
                sleep(AFTER_FAILURE).await;
                continue;
            }
        };
        let Some(place) = places.take(client.ip()) else {
            if throttle.allows(Instant(began.elapsed())) {
                tracing::warn!(%listen, %client, limit = most, "connections are reset: beyond the limit of connections per service");
            }
            // A client that is already gone needs not be told.
            drop(reset_when_dropped(&stream));
            continue;
        };
        let (dialler, shutdown) = (Arc::clone(&dialler), shutdown.clone());
        tasks.spawn(async move {
            connection(&dialler, listen, towards, stream, client, &shutdown).await;
            drop(place);
        });
    }
}

async fn connection(
    dialler: &Dialler,
    listen: Listen,
    towards: Towards,
    mut near: TcpStream,
    client: SocketAddr,
    shutdown: &CancellationToken,
) {
    let idle = dialler.config.limits.idle;
    let carried = async {
        prepare(&near)?;
        let connected = match towards {
            Towards::Endpoints => dialler.connect(listen, client).await?,
            Towards::Asked(asked) => dialler.connect_pod(asked(&near)?, client).await?,
        };
        match connected.far {
            Far::Tcp(mut pod) => carry_to_pod(&mut near, &mut pod, idle).await?,
            Far::Stream(send, receive) => carry(&mut near, (receive, send), idle).await?,
            Far::Udp(_) => {}
        }
        Ok::<(), Box<dyn std::error::Error + Send + Sync>>(())
    };
    if let Some(Err(error)) = shutdown.run_until_cancelled(carried).await {
        tracing::debug!(%listen, %client, %error, "a connection was reset");
    }
}
