//! Serves one stream that somebody opened: says what it is for, and hands it to the part that answers.
//!
//! Whoever is asked stops when nobody waits for the answer any more: a watch that is quiet would otherwise never notice.
//!
//! Invariant: a stream that is malformed or not allowed gets one clear answer where its caller can read one, and ends; it never harms
//! another stream.

pub(crate) mod https;
pub(crate) mod memory_limit;
pub(crate) mod pod_streams;
pub(crate) mod unix_socket;
pub(crate) mod watch_limit;

use std::{net::SocketAddr, sync::Arc};

use futures_util::StreamExt as _;
use quorate_apiserver::{Api, Caller};
use quorate_network::proxy::Traffic;
use quorate_proto::{
    clock::Clock,
    codec::cap,
    error::{Refusal, chain},
    ids::NodeId,
    rpc::{Answer, Request},
};
use quorate_raft::Store;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use self::{memory_limit::Receiving, pod_streams::Pods, watch_limit::Watching};
use crate::{
    backend::{images::Images, kv::frame_cache::Frames},
    leader::heartbeats::Heard,
    local::endpoint_drain::{self, Routed},
    membership::registration,
    peer::{self, Lane, LinkError, Links, Opening, Reader, Writer, raft_transport},
    reconcile_loop::Snapshots,
};

/// The parts that answer streams.
#[derive(Clone)]
pub struct Services {
    /// Requests.
    pub api: Api,
    /// The Raft group's messages.
    pub store: Store,
    /// Where other nodes are.
    pub(crate) links: Arc<dyn Links>,
    /// Connections with pods.
    pub(crate) pods: Pods,
    /// Carried connections; a simulated node has none.
    pub traffic: Option<Traffic>,
    /// Who is who.
    pub snapshots: Snapshots,
    /// How far this node's routes have come.
    pub(crate) routed: Routed,
    /// This node's images, as others get them.
    pub(crate) images: Images,
    /// Who lives.
    pub(crate) heard: Arc<Heard>,
    /// Since when.
    pub(crate) clock: Arc<dyn Clock>,
    /// How much of large requests it has at a time.
    pub(crate) receiving: Receiving,
    /// How much clients watch.
    pub(crate) watching: Watching,
    /// What watches are told, encoded.
    pub(crate) frames: Frames,
}

impl Services {
    fn name_of(&self, node: NodeId) -> Option<String> {
        registration::name_of(&self.snapshots.borrow(), node)
    }

    /// Serves a stream that another node opened. `gone` ends when that node wants no answer any more, whatever it still has to say.
    ///
    /// # Errors
    /// If the stream broke, or its first frame made no sense.
    pub async fn node(
        &self,
        from: NodeId,
        lane: Lane,
        mut writer: Writer,
        mut reader: Reader,
        gone: impl Future<Output = ()> + Send,
    ) -> Result<(), LinkError> {
        let opening = peer::receive::<Opening>(&mut reader, cap::CONTROL).await?;
        // Whoever speaks lives. What it says next may be that it is well: that must not be answered with "not heard". But who looks for
        // others hears no leader: it does nothing of what is agreed on, and its pods are to run elsewhere before long.
        if lane == Lane::Peer
            && opening != Opening::Whereabouts
            && let Some(name) = self.name_of(from)
        {
            self.heard.hear(&name, self.clock.now());
        }
        match (lane, opening) {
            (Lane::Peer, Opening::RaftCall) => {
                let request = peer::receive_bytes(&mut reader, cap::APPEND).await?;
                let answer = self.store.answer(from, request).await;
                peer::send_bytes(&mut writer, &answer, cap::APPEND).await?;
                writer.shutdown().await.map_err(LinkError::Broken)
            }
            (Lane::Peer, Opening::RaftPipe) => {
                self.store.accept(from, raft_transport::pipe(writer, reader)).await;
                Ok(())
            }
            (_, Opening::Ask) => {
                let name = self.name_of(from);
                while_wanted(self.request(Caller::Node { id: from, name }, None, writer, reader), gone).await
            }
            (Lane::Peer, Opening::Withdrawal) => {
                endpoint_drain::answer(&self.routed, &mut writer, &mut reader).await?;
                writer.shutdown().await.map_err(LinkError::Broken)
            }
            (Lane::Peer, Opening::Whereabouts) => {
                let sought = peer::receive::<Vec<NodeId>>(&mut reader, cap::API).await?;
                peer::send(&mut writer, &self.links.whereabouts(&sought), cap::API).await?;
                writer.shutdown().await.map_err(LinkError::Broken)
            }
            (Lane::Data, Opening::Carry) => {
                let caller = self.name_of(from).unwrap_or_else(|| from.to_string());
                if let Some(traffic) = &self.traffic
                    && let Err(error) = traffic.accept(&caller, writer, reader).await
                {
                    tracing::debug!(error = %chain(&error), "a connection was not carried to its end");
                }
                Ok(())
            }
            (Lane::Data, Opening::Image) => self.images.give(from, writer, reader).await,
            (lane, opening) => {
                tracing::warn!(%from, %lane, ?opening, "a stream on the wrong lane was refused");
                Ok(())
            }
        }
    }

    /// Serves a stream that carries one request, and what follows one for a connection with a pod. `connection` is where a client's
    /// connection comes from.
    ///
    /// # Errors
    /// If the stream broke.
    pub async fn request(
        &self,
        caller: Caller,
        connection: Option<SocketAddr>,
        mut writer: Writer,
        mut reader: Reader,
    ) -> Result<(), LinkError> {
        let (request, mut room) = match self.receiving.receive(&mut reader).await? {
            Ok(received) => received,
            Err(refusal) => return refuse(writer, refusal).await,
        };
        if let Request::Connect(connect) = request {
            drop(room);
            // Boxed: the future of every request need not be as large.
            return Box::pin(self.pods.serve(&caller, connect, writer, reader)).await;
        }
        let _counted = match self.watching.begin(connection, &request) {
            Ok(counted) => counted,
            Err(refusal) => return refuse(writer, refusal).await,
        };
        let mut answers = self.api.handle(caller, request);
        let (mut listening, mut byte) = (true, [0; 1]);
        loop {
            let answer = tokio::select! {
                biased;
                // Whoever asks sends nothing more. Its end is polite, a reset means that it wants no answer any more. The end is nearly always here when
                // the answer is not: looked at first, it is found before that is waited for.
                read = reader.read(&mut byte), if listening => match read {
                    Ok(0) => { listening = false; continue }
                    _ => return Ok(()),
                },
                answer = answers.next() => answer,
            };
            match answer {
                Some(answer) => {
                    // What goes on after its first answer has no more use for what was asked.
                    drop(room.take());
                    let frame = self.frames.of(&answer).map_err(LinkError::Malformed)?;
                    peer::send_frame(&mut writer, &frame).await?;
                }
                None => return writer.shutdown().await.map_err(LinkError::Broken),
            }
        }
    }
}

/// Answers that something is not done.
async fn refuse(mut writer: Writer, refusal: Refusal) -> Result<(), LinkError> {
    peer::send(&mut writer, &Answer::Refused(refusal), cap::API).await?;
    writer.shutdown().await.map_err(LinkError::Broken)
}

/// Serves as long as somebody waits for the answer; `gone` ends when nobody does.
///
/// # Errors
/// If the stream broke.
pub(crate) async fn while_wanted(
    served: impl Future<Output = Result<(), LinkError>>,
    gone: impl Future<Output = ()>,
) -> Result<(), LinkError> {
    tokio::select! {
        served = served => served,
        () = gone => Ok(()),
    }
}

#[cfg(test)]
pub(crate) mod tests;
