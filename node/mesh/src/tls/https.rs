//! Users over TCP: TLS for programs that speak no QUIC, such as `kubectl`.
//!
//! The node shows the certificate that it has on its port, and a renewed one from the next connection on.
//!
//! Invariant: only users of this cluster are let in, and `port.rs` says who is one.

use std::sync::Arc;

use arc_swap::ArcSwap;
use quorate_proto::{
    clock::{Clock, Timestamp},
    ids::NodeId,
};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, copy, sink};

use crate::{
    error::HttpsError,
    pki::certificate::{Subject, read_leaf},
    quic::{
        alpn::Alpn,
        listener::{Admitted, Trust, admit, ended},
    },
};

/// Bytes that are still read from somebody who was refused.
const IN_VAIN: u64 = 64 << 10;

/// Lets users in over TCP. Cheap to clone.
#[derive(Clone)]
pub struct Https {
    trust: Arc<ArcSwap<Trust>>,
    clock: Arc<dyn Clock>,
}

/// A user who has proved who they are.
pub struct HttpsUser {
    /// Their name.
    pub name: String,
    not_after: Timestamp,
    clock: Arc<dyn Clock>,
}

impl HttpsUser {
    /// Waits until their certificate ends. Their connection is to end then: it would outlive the certificate otherwise.
    pub async fn expired(&self) {
        ended(self.not_after, &*self.clock).await;
    }
}

impl Https {
    pub(crate) fn new(trust: Arc<ArcSwap<Trust>>, clock: Arc<dyn Clock>) -> Self {
        Self { trust, clock }
    }

    /// Finds out who is at the other end of a connection. May take as long as they like: a deadline is the caller's matter.
    ///
    /// # Errors
    /// If it is no user of this cluster, or the connection broke.
    pub async fn accept<S: AsyncRead + AsyncWrite + Send + Unpin>(
        self,
        stream: S,
    ) -> Result<(HttpsUser, impl AsyncRead + AsyncWrite + Send + Unpin), HttpsError> {
        let trust = self.trust.load_full();
        let stream = match trust.https.accept(stream).into_fallible().await {
            Ok(stream) => stream,
            Err((error, mut stream)) => {
                // Why they were refused is on its way to them, and would be lost if the connection were closed with something unread.
                if stream.shutdown().await.is_ok() {
                    drop(copy(&mut stream.take(IN_VAIN), &mut sink()).await);
                }
                return Err(HttpsError::Handshake(error));
            }
        };
        let chain = stream.get_ref().1.peer_certificates();
        let leaf = chain.and_then(|chain| read_leaf(chain.first()?).ok());
        let anybody = |_: NodeId| true;
        let admitted = admit(Alpn::Client, leaf.as_ref(), &trust.identity, &anybody, self.clock.wall());
        match (admitted.map_err(|close| HttpsError::Refused(close.reason()))?, leaf) {
            (Admitted::Serve(Some(Subject::User(name))), Some(leaf)) => {
                Ok((HttpsUser { name, not_after: leaf.not_after, clock: self.clock }, stream))
            }
            _ => Err(HttpsError::Refused("nodes do not ask over HTTPS")),
        }
    }
}

#[cfg(test)]
mod tests;
