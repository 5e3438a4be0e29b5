//! An endpoint of a backend, with its pool of idle connections.

use std::{io, sync::Arc, time::Duration};

use parking_lot::Mutex;
use quorate_proto::clock::{Clock, Instant};
use quorate_routing::ingress::BackendProtocol;
use tokio::time::timeout;

use super::{
    connection::Connection,
    dialer::{Address, Dialer},
    keep_alive::Reuse,
    presence::Presence,
};
use crate::{affinity, body::Upload};

/// Allows for one retransmitted SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(2500);
/// Time for which load balancing skips an endpoint after a failed connect.
const EJECTION: Duration = Duration::from_secs(5);
/// Maximum number of idle connections per endpoint.
const MAX_IDLE: usize = 256;

/// A pod or an external host that serves a backend.
pub(super) struct Endpoint {
    pub address: Address,
    /// The value of the affinity cookies that lead here.
    pub affinity_key: String,
    protocol: BackendProtocol,
    verified_name: Option<String>,
    presence: Arc<Presence>,
    pool: Mutex<Pool>,
}

#[derive(Default)]
struct Pool {
    /// Idle connections, the most recently used last.
    idle: Vec<(Connection, Reuse)>,
    /// The number of leading entries of `idle` that no request has used since the last sweep.
    unused: usize,
    ejected_until: Option<Instant>,
    /// Whether the endpoint gets no more requests, and therefore keeps no idle connection.
    is_retired: bool,
}

impl Endpoint {
    pub(super) fn new(
        address: Address,
        protocol: BackendProtocol,
        verified_name: Option<String>,
        presence: Arc<Presence>,
    ) -> Self {
        let affinity_key = affinity::key(&address.to_string());
        Self { address, affinity_key, protocol, verified_name, presence, pool: Mutex::default() }
    }

    /// Returns whether a connect has failed recently.
    pub(super) fn is_ejected(&self, clock: &dyn Clock) -> bool {
        let mut pool = self.pool.lock();
        pool.ejected_until.take_if(|until| *until <= clock.now());
        pool.ejected_until.is_some()
    }

    /// Takes the most recently used connection that is ready for a request, and that its server is not about to
    /// close.
    pub(super) fn checkout(&self, can_retry: bool, now: Instant) -> Option<Connection> {
        let mut pool = self.pool.lock();
        loop {
            let index =
                pool.idle.iter().rposition(|(connection, _)| connection.is_ready() || connection.is_closed())?;
            let (connection, reuse) = pool.idle.remove(index);
            if index < pool.unused {
                pool.unused -= 1;
            }
            if !connection.is_closed() && reuse.allows(can_retry, now) {
                return Some(connection);
            }
        }
    }

    /// Opens a new connection. A failure ejects the endpoint, and a success ends its ejection.
    pub(super) async fn connect(&self, dialer: &Dialer) -> io::Result<Connection> {
        let connecting = async {
            let stream = dialer.open(&self.address, self.protocol, self.verified_name.as_deref()).await?;
            Connection::handshake(stream, self.protocol, &self.presence, &dialer.tasks).await
        };
        let result = timeout(CONNECT_TIMEOUT, connecting).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
        self.pool.lock().ejected_until = result.is_err().then(|| dialer.clock.now() + EJECTION);
        result
    }

    /// Closes the connections that have been idle since the previous call.
    pub(super) fn close_idle(&self) {
        let pool = &mut *self.pool.lock();
        pool.idle.drain(..pool.unused);
        pool.unused = pool.idle.len();
    }

    /// Closes the idle connections now, and the others when their requests end.
    pub(super) fn retire(&self) {
        *self.pool.lock() = Pool { is_retired: true, ..Pool::default() };
    }
}

/// A connection in use, which returns to its pool on drop.
pub(crate) struct Lease {
    connection: Option<Connection>,
    reuse: Reuse,
    endpoint: Arc<Endpoint>,
    upload: Option<Arc<Upload>>,
}

impl Lease {
    pub(super) fn new(
        connection: Connection,
        reuse: Reuse,
        endpoint: Arc<Endpoint>,
        upload: Option<Arc<Upload>>,
    ) -> Self {
        Self { connection: Some(connection), reuse, endpoint, upload }
    }

    /// Returns the cookie value that leads to the endpoint that has responded.
    pub(crate) fn affinity_key(&self) -> &str {
        &self.endpoint.affinity_key
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let Some(connection) = self.connection.take() else { return };
        // An upload can outlast its response. HTTP/2 would start the next request beside it.
        let is_uploading =
            self.endpoint.protocol.http2 && self.upload.as_ref().is_some_and(|upload| !upload.has_ended());
        if is_uploading || connection.is_closed() {
            return;
        }
        let mut pool = self.endpoint.pool.lock();
        if !pool.is_retired && pool.idle.len() < MAX_IDLE {
            pool.idle.push((connection, self.reuse));
        }
    }
}
