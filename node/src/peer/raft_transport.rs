//! Carries the Raft group's messages over links.
//!
//! A call is a short stream of its own; the append pipe is one long stream of frames.
//!
//! Invariant: answers on a pipe keep the order of their requests, because a stream does.

use std::{io, sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use futures_util::{SinkExt, StreamExt as _};
use quorate_proto::{codec::cap, error::chain, ids::NodeId};
use quorate_raft::{Network, NetworkError, Pipe, Urgency};
use tokio_util::codec::{FramedRead, FramedWrite, LengthDelimitedCodec};

use crate::peer::{self, Lane, LinkError, Links, Opening, Reader, Turn, Writer};

/// The Raft group's way to other nodes.
pub struct RaftNetwork {
    links: Arc<dyn Links>,
}

impl RaftNetwork {
    /// Over these links.
    #[must_use]
    pub const fn new(links: Arc<dyn Links>) -> Self {
        Self { links }
    }
}

#[async_trait]
impl Network for RaftNetwork {
    async fn call(
        &self,
        to: NodeId,
        request: Bytes,
        urgency: Urgency,
        deadline: Duration,
    ) -> Result<Bytes, NetworkError> {
        let turn = match urgency {
            Urgency::Bulk => Turn::Last,
            Urgency::Normal => Turn::Usual,
            Urgency::Urgent => Turn::First,
        };
        let exchange = peer::ask_bytes(&*self.links, to, (Opening::RaftCall, turn), &request, cap::APPEND);
        match tokio::time::timeout(deadline, exchange).await {
            Ok(answer) => answer.map_err(failed),
            Err(_) => Err(NetworkError::TimedOut),
        }
    }

    async fn open(&self, to: NodeId) -> Result<Pipe, NetworkError> {
        let (writer, reader) = peer::open(&*self.links, to, Lane::Peer, Opening::RaftPipe).await.map_err(failed)?;
        Ok(pipe(writer, reader))
    }
}

/// A stream as a pipe of frames. Closing its sending half ends the peer's receiving one.
#[must_use]
pub fn pipe(writer: Writer, reader: Reader) -> Pipe {
    let codec = || LengthDelimitedCodec::builder().length_field_type::<u32>().max_frame_length(cap::APPEND).new_codec();
    let broken = |error: io::Error| match error.kind() {
        // The codec does not name its limit.
        io::ErrorKind::InvalidData | io::ErrorKind::InvalidInput => {
            NetworkError::Failed(format!("a frame is beyond the limit of {} bytes", cap::APPEND))
        }
        _ => failed(LinkError::Broken(error)),
    };
    Pipe {
        send: Box::pin(SinkExt::<Bytes>::sink_map_err(FramedWrite::new(writer, codec()), broken)),
        receive: Box::pin(
            FramedRead::new(reader, codec()).map(move |frame| frame.map(BytesMut::freeze).map_err(broken)),
        ),
    }
}

#[expect(clippy::needless_pass_by_value, reason = "it is what `map_err` hands over")]
fn failed(error: LinkError) -> NetworkError {
    match error {
        LinkError::Unreachable { .. } => NetworkError::Unreachable(error.to_string()),
        _ => NetworkError::Failed(chain(&error)),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use tokio::io::AsyncWriteExt as _;

    use super::*;

    /// Reaches nobody, and remembers whose turn it was.
    #[derive(Default)]
    struct Turns(Mutex<Vec<Turn>>);

    #[async_trait]
    impl Links for Turns {
        async fn open(&self, to: NodeId, _: Lane, turn: Turn) -> Result<(Writer, Reader), LinkError> {
            self.0.lock().unwrap().push(turn);
            Err(LinkError::Unreachable { to, because: "it is off".to_owned() })
        }
    }

    #[tokio::test]
    async fn heartbeats_and_votes_go_before_entries_and_these_before_a_snapshot() {
        let turns = Arc::new(Turns::default());
        let network = RaftNetwork::new(Arc::clone(&turns) as _);
        let call =
            async |urgency| network.call(NodeId(2), Bytes::new(), urgency, Duration::from_secs(1)).await.is_err();
        assert!(call(Urgency::Urgent).await && network.open(NodeId(2)).await.is_err() && call(Urgency::Bulk).await);
        let turns = turns.0.lock().unwrap();
        assert!(turns.len() == 3 && turns.is_sorted_by(|before, after| before > after), "{turns:?}");
    }

    #[tokio::test]
    async fn a_frame_that_is_too_large_for_a_pipe_is_refused_with_the_limit_by_its_length_alone() {
        let (mut near, far) = tokio::io::duplex(64);
        let (reader, writer) = tokio::io::split(far);
        near.write_all(&u32::MAX.to_be_bytes()).await.unwrap();
        let received = pipe(Box::new(writer), Box::new(reader)).receive.next().await.unwrap();
        let refused = NetworkError::Failed("a frame is beyond the limit of 4194304 bytes".to_owned());
        assert_eq!(received, Err(refused));
    }

    #[tokio::test]
    async fn a_pipe_that_is_closed_one_way_ends_there_and_goes_on_the_other_way() {
        let (near, far) = tokio::io::duplex(64);
        let ends = [near, far].map(tokio::io::split);
        let [mut near, mut far] = ends.map(|(reader, writer)| pipe(Box::new(writer), Box::new(reader)));
        near.send.send(Bytes::from_static(b"entries")).await.unwrap();
        near.send.close().await.unwrap();
        assert_eq!(far.receive.next().await.unwrap().unwrap(), "entries");
        assert!(far.receive.next().await.is_none());
        far.send.send(Bytes::from_static(b"acknowledged")).await.unwrap();
        assert_eq!(near.receive.next().await.unwrap().unwrap(), "acknowledged");
    }
}
