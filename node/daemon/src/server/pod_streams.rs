//! Streaming connections to pods, served by the local agent or forwarded once to the pod's node.
//!
//! The stream's server passes in the caller's input and receives the pod's output, frame by frame.
//! The two directions are independent, and each applies backpressure. This module serves QUIC and
//! Unix socket streams. Other transports call `PodStreams::relay` with their own framing.
//!
//! Invariant: only the frame in transit is buffered, and a caller's disconnect ends the connection
//! on every node.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream};
use quorate_agent::{Agent, InputStream, client_disconnected};
use quorate_apiserver::{Api, BudgetExceeded, BudgetPermit, Caller, Resource, Tenant};
use quorate_membership::registration;
use quorate_peer::{self as peer, ConnectionClass, LinkError, PeerTransport, Reader, Writer};
use quorate_proto::{
    codec::cap,
    error::{ApiError, Reason, chain},
    rpc::{Request, Response, streaming::Connect},
};
use quorate_state::snapshots::Snapshots;
use tokio::{
    io::AsyncWriteExt as _,
    sync::{OnceCell, mpsc},
};

/// Timeout for reaching the node that runs a pod.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Connects callers to pods on any node.
#[derive(Clone)]
pub(crate) struct PodStreams {
    /// Authorizes the caller and locates the pod.
    pub(crate) api: Api,
    /// This node's name.
    pub(crate) name: String,
    /// The local agent, set once it has started.
    pub(crate) agent: Arc<OnceCell<Agent>>,
    /// Transport to other nodes.
    pub(crate) links: Arc<dyn PeerTransport>,
    /// Resolves node names to IDs.
    pub(crate) snapshots: Snapshots,
}

impl PodStreams {
    /// Serves the rest of a stream after its `Connect` request.
    ///
    /// # Errors
    /// Fails if the stream breaks.
    pub(crate) async fn serve(
        &self,
        caller: &Caller,
        connect: Connect,
        writer: Writer,
        reader: Reader,
    ) -> Result<(), LinkError> {
        let relay = |input, output| async move {
            self.relay(caller, connect, input, output).await;
            Ok(())
        };
        serve_with(relay, writer, reader).await
    }

    /// Relays a connection until it ends. The last response reports the outcome.
    pub(crate) async fn relay(
        &self,
        caller: &Caller,
        connect: Connect,
        input: InputStream,
        output: mpsc::Sender<Response>,
    ) {
        let relayed = async {
            let _counted = self.count_stream(caller).map_err(ApiError::from)?;
            let (node, connect) = self.api.connect(caller, connect).await?;
            if node == self.name {
                self.connect_local(&connect, input, &output).await
            } else {
                self.forward(caller, &node, connect, input, &output).await
            }
        };
        let result = tokio::select! {
            error = self.api.access().revoked(caller) => Err(error),
            result = relayed => result,
        };
        if let Err(error) = result {
            // The send fails only if the caller has disconnected.
            let _ = output.send(Response::Error(error)).await;
        }
    }

    /// Counts a connection towards its user's budget, unless the node that forwards it has done so.
    fn count_stream(&self, caller: &Caller) -> Result<Option<BudgetPermit>, BudgetExceeded> {
        if matches!(caller, Caller::Node { .. }) {
            return Ok(None);
        }
        let budgets = self.api.access().budgets().for_tenant(Tenant::from_caller(caller));
        budgets.try_acquire(Resource::Streams, 1).map(Some)
    }

    async fn connect_local(
        &self,
        connect: &Connect,
        input: InputStream,
        output: &mpsc::Sender<Response>,
    ) -> Result<(), ApiError> {
        let starting = || {
            ApiError::new(Reason::Unavailable, connect.failure_summary(), "the pod's node is still starting")
                .hint("try again")
        };
        self.agent.get().ok_or_else(starting)?.connect(connect, input, output).await
    }

    async fn forward(
        &self,
        caller: &Caller,
        node: &str,
        connect: Connect,
        mut input: InputStream,
        output: &mpsc::Sender<Response>,
    ) -> Result<(), ApiError> {
        let undone = connect.failure_summary();
        let refuse = |reason, because: String| {
            ApiError::new(reason, undone.clone(), because)
                .hint(format!("pod {} runs on node {node}: see `quorate get nodes`", connect.pod))
        };
        if matches!(caller, Caller::Node { .. }) {
            return Err(refuse(Reason::NotFound, format!("the pod is not on node {}", self.name)));
        }
        let id = registration::id_of(&self.snapshots.borrow(), node);
        let id = id.ok_or_else(|| refuse(Reason::NotFound, format!("node {node} is no longer a member")))?;
        let request = Request::Connect(connect.clone());
        // Use the data connection, so that bulk traffic does not delay consensus.
        let opening = peer::open_request(&*self.links, id, ConnectionClass::Data, &request);
        let (mut writer, mut reader) = tokio::time::timeout(CONNECT_TIMEOUT, opening)
            .await
            .map_err(|_| {
                refuse(Reason::Unavailable, format!("the node did not respond within {} s", CONNECT_TIMEOUT.as_secs()))
            })?
            .map_err(|error| refuse(Reason::Unavailable, peer::describe_error(&error, id, node)))?;

        let upstream = async {
            while let Some(frame) = input.next().await {
                if peer::send(&mut writer, &frame?, cap::CONTROL).await.is_err() {
                    // The remote side stopped reading. Keep relaying its remaining output until the
                    // stream ends.
                    return std::future::pending().await;
                }
            }
            Err(client_disconnected())
        };
        let back = async {
            loop {
                match peer::receive::<Response>(&mut reader, cap::API).await {
                    Ok(response) => output.send(response).await.map_err(|_| client_disconnected())?,
                    Err(LinkError::Ended) => return Ok(()),
                    Err(error) => {
                        let because = format!("the connection to node {node} was lost: {}", chain(&error));
                        return Err(ApiError::new(Reason::Unavailable, "lost connection to the pod", because));
                    }
                }
            }
        };
        tokio::select! {
            ended = back => ended,
            ended = upstream => ended,
        }
    }
}

/// Connects the frames of a stream to `relay`. Its error becomes the last response.
pub(super) async fn serve_with<F: Future<Output = Result<(), ApiError>>>(
    relay: impl FnOnce(InputStream, mpsc::Sender<Response>) -> F,
    mut writer: Writer,
    reader: Reader,
) -> Result<(), LinkError> {
    let (output, mut responses) = mpsc::channel(1);
    let relayed = Box::pin(relay(inputs(reader), output.clone()));
    let relayed = async move {
        if let Err(error) = relayed.await {
            // The send fails only if the caller has disconnected.
            let _ = output.send(Response::Error(error)).await;
        }
        Ok(())
    };
    let written = async {
        while let Some(response) = responses.recv().await {
            peer::send(&mut writer, &response, cap::API).await?;
        }
        writer.shutdown().await.map_err(LinkError::Broken)
    };
    // A write error means that the caller has disconnected, so stop relaying.
    tokio::try_join!(relayed, written).map(drop)
}

/// Decodes the caller's input frames. The end of this stream is treated as a disconnect: a caller
/// with no more input keeps its side open while it reads.
fn inputs(reader: Reader) -> InputStream {
    let frames = stream::unfold(Some(reader), |reader| async {
        let mut reader = reader?;
        match peer::receive(&mut reader, cap::CONTROL).await {
            Ok(input) => Some((Ok(input), Some(reader))),
            Err(LinkError::Malformed(error)) => {
                let because = format!("failed to decode client input: {error}");
                Some((Err(ApiError::new(Reason::BadRequest, "connection closed", because)), None))
            }
            Err(_) => None,
        }
    });
    frames.boxed()
}

#[cfg(test)]
mod tests;
