//! Connections with pods: answered by this node's agent, or passed on once to the node that runs the pod.
//!
//! Whoever serves a stream hands in what its caller says and takes what the pod answers, both frame by frame; the two directions never
//! wait for each other, and neither is read faster than it is taken. Streams of the port and of the socket are served here; another way
//! in does the same with frames of its own.
//!
//! Invariant: nothing is kept but the frame that is being carried; a caller that goes away ends all that it had begun on the way.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream};
use quorate_agent::{Agent, Inputs, gone};
use quorate_apiserver::{Api, Caller};
use quorate_proto::{
    codec::cap,
    error::{Reason, Refusal, chain},
    rpc::{Answer, Request, streaming::Connect},
};
use tokio::{
    io::AsyncWriteExt as _,
    sync::{OnceCell, mpsc},
};

use crate::{
    membership::registration,
    peer::{self, Lane, LinkError, Links, Reader, Writer},
    reconcile_loop::Snapshots,
};

/// How long it may take to reach the node that runs a pod.
const REACH: Duration = Duration::from_secs(10);

/// The way to the pods of all nodes.
#[derive(Clone)]
pub(crate) struct Pods {
    /// Who may, and where pods are.
    pub(crate) api: Api,
    /// This node's name.
    pub(crate) name: String,
    /// This node's agent, once it is there.
    pub(crate) agent: Arc<OnceCell<Agent>>,
    /// The way to other nodes.
    pub(crate) links: Arc<dyn Links>,
    /// Who is who.
    pub(crate) snapshots: Snapshots,
}

impl Pods {
    /// Serves the rest of a stream on which a connection was asked for.
    ///
    /// # Errors
    /// If the stream broke.
    pub(crate) async fn serve(
        &self,
        caller: &Caller,
        connect: Connect,
        mut writer: Writer,
        reader: Reader,
    ) -> Result<(), LinkError> {
        let (output, mut answers) = mpsc::channel(1);
        let carried = Box::pin(async {
            self.carry(caller, connect, inputs(reader), output).await;
            Ok(())
        });
        let written = async {
            while let Some(answer) = answers.recv().await {
                peer::send(&mut writer, &answer, cap::API).await?;
            }
            writer.shutdown().await.map_err(LinkError::Broken)
        };
        // When the writer fails, nobody listens: the rest need not be carried.
        tokio::try_join!(carried, written).map(drop)
    }

    /// Carries a connection to its end. The last answer says how it ended.
    pub(crate) async fn carry(&self, caller: &Caller, connect: Connect, input: Inputs, output: mpsc::Sender<Answer>) {
        let carried = async {
            let (node, connect) = self.api.connect(caller, connect).await?;
            if node == self.name {
                self.here(&connect, input, &output).await
            } else {
                self.pass_on(caller, &node, connect, input, &output).await
            }
        };
        if let Err(refusal) = carried.await {
            // If nobody listens any more, nobody needs to be told.
            let _ = output.send(Answer::Refused(refusal)).await;
        }
    }

    async fn here(&self, connect: &Connect, input: Inputs, output: &mpsc::Sender<Answer>) -> Result<(), Refusal> {
        let starting = || {
            Refusal::new(Reason::Unavailable, connect.undone(), "the pod's node is still starting").hint("try again")
        };
        self.agent.get().ok_or_else(starting)?.connect(connect, input, output).await
    }

    async fn pass_on(
        &self,
        caller: &Caller,
        node: &str,
        connect: Connect,
        mut input: Inputs,
        output: &mpsc::Sender<Answer>,
    ) -> Result<(), Refusal> {
        let undone = connect.undone();
        let refuse = |reason, because: String| {
            Refusal::new(reason, undone.clone(), because)
                .hint(format!("pod {} runs on node {node}: see `quorate get nodes`", connect.pod))
        };
        if matches!(caller, Caller::Node { .. }) {
            return Err(refuse(Reason::NotFound, format!("the pod is not on node {}", self.name)));
        }
        let id = registration::id_of(&self.snapshots.borrow(), node);
        let id = id.ok_or_else(|| refuse(Reason::NotFound, format!("node {node} is no member any more")))?;
        let request = Request::Connect(connect.clone());
        // What goes through may be much: it is not to stand before agreement.
        let ask = peer::begin(&*self.links, id, Lane::Data, &request);
        let (mut writer, mut reader) = tokio::time::timeout(REACH, ask)
            .await
            .map_err(|_| refuse(Reason::Unavailable, format!("it did not answer within {} s", REACH.as_secs())))?
            .map_err(|error| refuse(Reason::Unavailable, chain(&error)))?;

        let there = async {
            while let Some(said) = input.next().await {
                if peer::send(&mut writer, &said?, cap::CONTROL).await.is_err() {
                    // Nobody listens there any more: what there is still to say comes back, and then the end.
                    return std::future::pending().await;
                }
            }
            Err(gone())
        };
        let back = async {
            loop {
                match peer::receive::<Answer>(&mut reader, cap::API).await {
                    Ok(answer) => output.send(answer).await.map_err(|_| gone())?,
                    Err(LinkError::Ended) => return Ok(()),
                    Err(error) => {
                        let because = format!("the connection to node {node} was lost: {}", chain(&error));
                        return Err(Refusal::new(Reason::Unavailable, "the pod is not heard any more", because));
                    }
                }
            }
        };
        tokio::select! {
            ended = back => ended,
            ended = there => ended,
        }
    }
}

/// What the caller says on a stream. It ends with a refusal: whoever has said all it had to say goes on listening with its side open.
fn inputs(reader: Reader) -> Inputs {
    let frames = stream::unfold(Some(reader), |reader| async {
        let mut reader = reader?;
        match peer::receive(&mut reader, cap::CONTROL).await {
            Ok(input) => Some((Ok(input), Some(reader))),
            Err(LinkError::Malformed(error)) => {
                let because = format!("what the caller sent was not understood: {error}");
                Some((Err(Refusal::new(Reason::BadRequest, "the connection was ended", because)), None))
            }
            Err(_) => None,
        }
    });
    frames.boxed()
}

#[cfg(test)]
mod tests;
