//! Relayed connections, for a peer that this node cannot dial, as behind NAT.
//!
//! Every member keeps a `quorate-packet/1` connection to each member that either side can reach, and
//! every worker keeps one to its member. A
//! stream on such a connection leads to the peer itself, or through it to a third node. The two ends
//! run an ordinary QUIC connection inside the stream, with its own handshake and authorisation.
//!
//! A client of a worker reaches a member in the same way.
//!
//! Invariant: the node in the middle sees only ciphertext, and a relayed connection never carries
//! another one.

use std::{
    error::Error,
    io,
    net::SocketAddr,
    sync::{Arc, Weak},
    time::Duration,
};

use futures_util::future::{BoxFuture, select_ok};
use quinn::Endpoint;
use quorate_proto::{codec::cap, ids::NodeId, rpc::cluster::NodeRole};
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, copy},
    time::{sleep, timeout},
};

use super::{Inner, Mesh, Slot, connection::Link};
use crate::{
    alpn::Alpn,
    close_reason::CloseReason,
    listener::allow_list::Membership as _,
    quic::{
        frame::{self, FrameError},
        stream::Stream,
        stream_socket::{RELAYED, StreamSocket},
        transport_config::{HANDSHAKE_TIMEOUT, HELLO_TIMEOUT},
    },
};

/// The head start of direct dials.
const RELAY_DELAY: Duration = Duration::from_secs(1);

/// Time that a worker gives its new connections to the members before it asks them to relay.
const RELAY_CONNECT_DELAY: Duration = Duration::from_millis(500);

/// The byte with which the target accepts a stream.
const ACCEPTED: u8 = 0;

/// The first frame of a stream. This is a wire type, so append new variants only.
#[derive(Debug, Serialize, Deserialize)]
enum Request {
    /// Requests a stream to a node, which may be the receiver.
    Connect(NodeId),
}

impl Mesh {
    /// Serves a client whose connection the node at `via` passes through in a stream, until it ends.
    ///
    /// # Errors
    /// Fails if the stream breaks.
    pub fn serve_tunnelled_client(
        &self,
        stream: (Box<dyn AsyncWrite + Send + Unpin>, Box<dyn AsyncRead + Send + Unpin>),
        via: SocketAddr,
    ) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            let Some(dispatcher) = self.0.dispatcher.get().and_then(Weak::upgrade) else { return Ok(()) };
            let (socket, pump) = StreamSocket::new(stream);
            let endpoint = self.0.port.endpoint_on(socket)?;
            let serve = async {
                if let Some(incoming) = timeout(HANDSHAKE_TIMEOUT, endpoint.accept()).await? {
                    self.0.port.serve_tunnelled(&dispatcher, incoming, via).await;
                }
                // Deliver the close reason.
                Ok(timeout(HANDSHAKE_TIMEOUT, endpoint.wait_idle()).await?)
            };
            let ended = tokio::select! {
                ended = pump => ended,
                ended = Box::pin(serve) => ended,
            };
            endpoint.close(CloseReason::Done.code(), CloseReason::Done.reason().as_bytes());
            ended
        })
    }
}

impl Inner {
    /// Connects to a peer through the first node that has a connection to it. Returns `None` if there
    /// is no such node. Takes no longer than a direct dial.
    pub(super) async fn dial_relayed(self: &Arc<Self>, to: NodeId, alpn: Alpn) -> Option<quinn::Connection> {
        if self.carriers(to).is_empty() {
            return None;
        }
        let dial = async {
            sleep(RELAY_DELAY).await;
            if self.role == NodeRole::Worker && self.members.is_worker(to) && self.connect_to_relays() {
                sleep(RELAY_CONNECT_DELAY).await;
            }
            let carriers = self.carriers(to);
            let requests: Vec<_> = carriers.iter().map(|carrier| Box::pin(request(carrier, to))).collect();
            let (stream, _) = select_ok(Some(requests).filter(|requests| !requests.is_empty())?).await.ok()?;
            let endpoint =
                self.nested_endpoint(stream).inspect_err(|error| tracing::debug!(%error, "failed to relay")).ok()?;
            self.port.dial_from(&endpoint, to, (alpn, self.link_class(to)), RELAYED).await.ok()
        };
        timeout(HANDSHAKE_TIMEOUT, dial).await.ok().flatten()
    }

    /// Serves a stream of a packet connection in its own task.
    pub(super) fn spawn_relay(self: &Arc<Self>, stream: Stream) {
        let inner = Arc::clone(self);
        self.tasks.spawn(self.shutdown.clone().run_until_cancelled_owned(async move {
            if let Err(error) = inner.serve_relay(stream).await {
                tracing::debug!(%error, "failed to relay a connection");
            }
        }));
    }

    async fn serve_relay(self: &Arc<Self>, mut stream: Stream) -> Result<(), Box<dyn Error + Send + Sync>> {
        let Request::Connect(to) = timeout(HELLO_TIMEOUT, frame::expect(&mut stream.receive, cap::CONTROL)).await??;
        if to == self.node {
            stream.send.write_u8(ACCEPTED).await?;
            let endpoint = self.nested_endpoint(stream)?;
            let incoming = timeout(HANDSHAKE_TIMEOUT, endpoint.accept()).await?.ok_or("the stream ended")?;
            let relayed = self.port.accept_relayed(incoming, &*self.members).await?;
            self.accept_peer(relayed.connection, relayed.node, relayed.alpn).await;
            return Ok(());
        }
        let carrier =
            self.carriers(to).into_iter().find(|link| link.peer == to).ok_or("no connection to the target")?;
        let mut onward = carrier.open().await?;
        onward.write_frame(&Request::Connect(to), cap::CONTROL).await?;
        let splice = async move {
            tokio::select! {
                ended = copy(&mut stream.receive, &mut onward.send) => ended,
                ended = copy(&mut onward.receive, &mut stream.send) => ended,
            }
        };
        self.spawn_on_packet_runtime(async move {
            if let Err(error) = splice.await {
                tracing::debug!(%to, %error, "relayed stream ended");
            }
        });
        Ok(())
    }

    /// Returns the direct packet connections that may lead to `to`. Workers do not relay.
    fn carriers(&self, to: NodeId) -> Vec<Arc<Link>> {
        let mut links: Vec<_> = {
            let table = self.table.lock();
            let slots = table.slots.iter().filter(|((_, alpn), _)| *alpn == Alpn::Packet);
            slots.map(|(_, slot)| slot).filter_map(Slot::link).collect()
        };
        links.retain(|link| !link.is_relayed() && (link.peer == to || !self.members.is_worker(link.peer)));
        links
    }

    /// Creates an endpoint on a stream. It lives until the stream or its one connection ends.
    fn nested_endpoint(&self, stream: Stream) -> io::Result<Endpoint> {
        let (socket, pump) = StreamSocket::new(stream.into_split());
        let endpoint = self.port.endpoint_on(socket)?;
        let owned = endpoint.clone();
        self.spawn_on_packet_runtime(async move {
            let unused = async {
                sleep(HANDSHAKE_TIMEOUT).await;
                owned.wait_idle().await;
            };
            tokio::select! {
                ended = pump => tracing::debug!(error = ended.err().map(tracing::field::display), "relayed stream ended"),
                () = unused => {}
            }
            owned.close(CloseReason::Done.code(), CloseReason::Done.reason().as_bytes());
        });
        Ok(endpoint)
    }
}

/// Opens a stream to `to` through a carrier, and waits until `to` has accepted it.
async fn request(carrier: &Link, to: NodeId) -> Result<Stream, FrameError> {
    let mut stream = carrier.open().await.map_err(|error| FrameError::Stream(error.into()))?;
    stream.write_frame(&Request::Connect(to), cap::CONTROL).await?;
    match stream.receive.read_u8().await? {
        ACCEPTED => Ok(stream),
        _ => Err(FrameError::UnexpectedEnd),
    }
}
