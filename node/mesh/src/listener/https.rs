//! Mutual TLS over TCP, for clients such as `kubectl` that do not support QUIC.
//!
//! The node presents the same certificate as on its QUIC port. A renewed certificate applies to new
//! connections.
//!
//! Invariant: only users of this cluster are accepted, as decided by
//! `node/mesh/src/listener.rs`.

use std::sync::Arc;

use arc_swap::ArcSwap;
use quorate_proto::{
    clock::{Clock, Timestamp},
    ids::NodeId,
};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, copy, sink};

use crate::{
    alpn::Alpn,
    error::HttpsError,
    listener::{ConnectionRole, TlsState, admit, wait_for_expiry},
    pki::certificate::{Subject, read_leaf},
};

/// Maximum number of bytes drained from a rejected client.
const MAX_DRAIN_BYTES: u64 = 64 << 10;

/// Accepts and authenticates user connections over TCP. Cheap to clone.
#[derive(Clone)]
pub struct Https {
    trust: Arc<ArcSwap<TlsState>>,
    clock: Arc<dyn Clock>,
}

/// An authenticated user.
pub struct HttpsUser {
    /// The user name.
    pub name: String,
    not_after: Timestamp,
    clock: Arc<dyn Clock>,
}

impl HttpsUser {
    /// Waits until the user's certificate expires. The caller must then close the connection, which
    /// would otherwise outlive it.
    pub async fn expired(&self) {
        wait_for_expiry(self.not_after, &*self.clock).await;
    }
}

impl Https {
    pub(crate) fn new(trust: Arc<ArcSwap<TlsState>>, clock: Arc<dyn Clock>) -> Self {
        Self { trust, clock }
    }

    /// Performs the TLS handshake and authenticates the client. The caller must apply a timeout.
    ///
    /// # Errors
    /// Fails if the client is not a user of this cluster or the connection breaks.
    pub async fn accept<S: AsyncRead + AsyncWrite + Send + Unpin>(
        self,
        stream: S,
    ) -> Result<(HttpsUser, impl AsyncRead + AsyncWrite + Send + Unpin), HttpsError> {
        let trust = self.trust.load_full();
        let stream = match trust.https.accept(stream).into_fallible().await {
            Ok(stream) => stream,
            Err((error, mut stream)) => {
                // Drain the socket. Closing it with unread data would reset it and discard the TLS
                // alert.
                if stream.shutdown().await.is_ok() {
                    drop(copy(&mut stream.take(MAX_DRAIN_BYTES), &mut sink()).await);
                }
                return Err(HttpsError::Handshake(error));
            }
        };
        let chain = stream.get_ref().1.peer_certificates();
        let leaf = chain.and_then(|chain| read_leaf(chain.first()?).ok());
        let any_node = |_: NodeId| true;
        let admitted = admit(Alpn::Client, leaf.as_ref(), &trust.identity, &any_node, self.clock.wall());
        match (admitted.map_err(|close| HttpsError::Rejected(close.reason()))?, leaf) {
            (ConnectionRole::Serve(Some(Subject::User(name))), Some(leaf)) => {
                Ok((HttpsUser { name, not_after: leaf.not_after, clock: self.clock }, stream))
            }
            _ => Err(HttpsError::Rejected("node certificates are not accepted over HTTPS")),
        }
    }
}

#[cfg(test)]
mod tests;
