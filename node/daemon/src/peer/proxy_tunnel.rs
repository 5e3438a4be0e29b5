//! Tunnel for the service proxy: opens data streams to other nodes by node name.

use std::sync::Arc;

use async_trait::async_trait;
use quorate_membership::registration;
use quorate_network::proxy::{Receiver, Sender, Tunnel, TunnelError};
use quorate_peer::{self as peer, ConnectionClass, PeerTransport, StreamHeader};
use quorate_state::snapshots::Snapshots;

/// Opens data streams over mesh links.
pub(crate) struct LinkTunnel {
    links: Arc<dyn PeerTransport>,
    snapshots: Snapshots,
}

impl LinkTunnel {
    /// Creates a tunnel that resolves node names through `snapshots`.
    #[must_use]
    pub(crate) const fn new(links: Arc<dyn PeerTransport>, snapshots: Snapshots) -> Self {
        Self { links, snapshots }
    }
}

#[async_trait]
impl Tunnel for LinkTunnel {
    async fn open(&self, node: &str) -> Result<(Sender, Receiver), TunnelError> {
        let failed = |source: Box<dyn std::error::Error + Send + Sync>| TunnelError { node: node.to_owned(), source };
        let id = registration::id_of(&self.snapshots.borrow(), node);
        let id = id.ok_or_else(|| failed("node not found".into()))?;
        peer::open(&*self.links, id, ConnectionClass::Data, StreamHeader::Tunnel)
            .await
            .map_err(|error| failed(error.into()))
    }
}
