//! TLS connections from the dashboard's gateway to nodes, with the user's client certificate.

use std::{io, sync::Arc, time::Duration};

use async_trait::async_trait;
use quorate_dashboard::{Connector, NodeStream};
use quorate_mesh::{ANY_NODE, UserIdentity, connect_outbound};
use quorate_node::clock::SystemClock;
use quorate_proto::clock::Clock;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

/// TCP keepalive idle time and probe interval.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);

/// Time without an acknowledgement after which a connection fails. A powered-off host sends no
/// reset, and the page would otherwise wait for its watches indefinitely.
const USER_TIMEOUT: Duration = Duration::from_secs(6);

/// Connects as one user, and accepts any node of that user's cluster.
pub(super) struct TlsConnector {
    user: UserIdentity,
    clock: Arc<dyn Clock>,
}

impl TlsConnector {
    pub(super) fn new(user: UserIdentity) -> Self {
        Self { user, clock: Arc::new(SystemClock::start()) }
    }
}

#[async_trait]
impl Connector for TlsConnector {
    async fn connect(&self, node: &str) -> io::Result<Box<dyn NodeStream>> {
        let stream = TcpStream::connect(node).await?;
        stream.set_nodelay(true)?;
        let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_INTERVAL).with_interval(KEEPALIVE_INTERVAL);
        SockRef::from(&stream).set_tcp_keepalive(&keepalive)?;
        SockRef::from(&stream).set_tcp_user_timeout(Some(USER_TIMEOUT))?;
        let [_, _, authorities] = self.user.to_pem_parts();
        let (credentials, clock) = (Some(self.user.credentials.clone()), Arc::clone(&self.clock));
        let stream = connect_outbound(stream, ANY_NODE.to_owned(), Some(authorities.as_bytes()), credentials, clock);
        Ok(Box::new(stream.await?))
    }
}
