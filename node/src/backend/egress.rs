//! Connections from the API server to webhooks, aggregated API servers and proxied pods.
//!
//! The host reaches cluster IPs and pod addresses like any pod does, so a plain socket suffices.

use std::{io, pin::Pin, sync::Arc};

use quorate_apiserver::{Connection, Destination, Security};
use quorate_mesh::{Credentials, connect_outbound};
use quorate_objects::identity::FRONT_PROXY_NAME;
use tokio::net::TcpStream;

use super::cluster::NodeClusterBackend;

impl NodeClusterBackend {
    /// Connects to a destination, and completes the TLS handshake if it requires one.
    pub(super) async fn connect(&self, destination: &Destination) -> io::Result<Pin<Box<dyn Connection>>> {
        let stream = TcpStream::connect((destination.host.as_str(), destination.port)).await?;
        stream.set_nodelay(true)?;
        let (bundle, client) = match &destination.security {
            Security::None => return Ok(Box::pin(stream)),
            Security::Unverified => (None, None),
            Security::Verified(bundle) => (Some(&bundle[..]), None),
            Security::FrontProxy(bundle) => (bundle.as_deref(), Some(self.front_proxy_credentials()?)),
        };
        let (name, clock) = (destination.server_name.clone(), Arc::clone(&self.clock));
        Ok(Box::pin(connect_outbound(stream, name, bundle, client, clock).await?))
    }

    fn front_proxy_credentials(&self) -> io::Result<Credentials> {
        let authority = self.sealer.authority(&self.snapshots.borrow()).map_err(io::Error::other)?;
        authority.issue_front_proxy(FRONT_PROXY_NAME, self.clock.wall(), &*self.random).map_err(io::Error::other)
    }
}
