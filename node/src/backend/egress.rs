//! Connections from the API server to webhooks, aggregated API servers and proxied pods.
//!
//! The host reaches cluster IPs and pod addresses like any pod does, so a plain socket suffices.

use std::{io, pin::Pin, sync::Arc};

use quorate_apiserver::{Connection, Destination, Security};
use quorate_proto::clock::Clock;
use tokio::net::TcpStream;

/// Connects to a destination, and completes the TLS handshake if it requires one.
pub(super) async fn dial(destination: &Destination, clock: Arc<dyn Clock>) -> io::Result<Pin<Box<dyn Connection>>> {
    let stream = TcpStream::connect((destination.host.as_str(), destination.port)).await?;
    stream.set_nodelay(true)?;
    let name = destination.server_name.clone();
    Ok(match &destination.security {
        Security::None => Box::pin(stream),
        Security::Unverified => Box::pin(quorate_mesh::connect_insecure(stream, name, clock).await?),
        Security::Verified(bundle) => Box::pin(quorate_mesh::connect_verified(stream, name, bundle, clock).await?),
    })
}
