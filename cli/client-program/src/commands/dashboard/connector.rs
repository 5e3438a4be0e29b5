//! TLS connections from the dashboard's gateway to nodes, with the user's certificate or ID token.

use std::{io, sync::Arc, time::Duration};

use async_trait::async_trait;
use quorate_client::{config::Context, transport::Credential};
use quorate_dashboard::Connector;
use quorate_host::clock::SystemClock;
use quorate_http::Stream;
use quorate_mesh::{ANY_NODE, connect_outbound};
use quorate_proto::{clock::Clock, error::ApiError};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

/// TCP keepalive idle time and probe interval.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);

/// Time without an acknowledgement after which a connection fails. A powered-off host sends no
/// reset, and the page would otherwise wait for its watches indefinitely.
#[cfg(target_os = "linux")]
const USER_TIMEOUT: Duration = Duration::from_secs(6);

/// Connects as one user, and accepts any node of that user's cluster.
pub(super) struct TlsConnector {
    credential: Credential,
    /// The cluster's CA certificates in PEM.
    authorities: String,
    clock: Arc<dyn Clock>,
}

impl TlsConnector {
    /// Creates a connector for `context`, whose credential is `credential`.
    pub(super) fn new(credential: Credential, context: &Context) -> Self {
        let authorities = match &credential {
            Credential::Certificate(user) => {
                let [_, _, authorities] = user.to_pem_parts();
                authorities.to_string()
            }
            Credential::Login(_) => context.identity.clone(),
        };
        Self { credential, authorities, clock: Arc::new(SystemClock::start()) }
    }
}

#[async_trait]
impl Connector for TlsConnector {
    async fn connect(&self, node: &str) -> io::Result<Box<dyn Stream>> {
        let stream = TcpStream::connect(node).await?;
        stream.set_nodelay(true)?;
        let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_INTERVAL).with_interval(KEEPALIVE_INTERVAL);
        SockRef::from(&stream).set_tcp_keepalive(&keepalive)?;
        #[cfg(target_os = "linux")]
        SockRef::from(&stream).set_tcp_user_timeout(Some(USER_TIMEOUT))?;
        let certificate = match &self.credential {
            Credential::Certificate(user) => Some(user.credentials.clone()),
            Credential::Login(_) => None,
        };
        let (authorities, clock) = (self.authorities.as_bytes(), Arc::clone(&self.clock));
        let stream = connect_outbound(stream, ANY_NODE.to_owned(), Some(authorities), certificate, clock);
        Ok(Box::new(stream.await?))
    }

    async fn bearer_token(&self) -> Result<Option<String>, ApiError> {
        match &self.credential {
            Credential::Certificate(_) => Ok(None),
            Credential::Login(login) => Ok(Some(login.id_token().await?.0)),
        }
    }
}
