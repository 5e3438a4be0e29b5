//! The transport interface, the stream headers and the framing.

use std::{fmt, net::SocketAddr};

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use quorate_proto::{
    codec::{self, WireError},
    ids::NodeId,
    rpc::Request,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, copy, sink};

/// The sending half of a stream.
pub type Writer = Box<dyn AsyncWrite + Send + Unpin>;
/// The receiving half of a stream.
pub type Reader = Box<dyn AsyncRead + Send + Unpin>;

/// Maximum number of bytes allocated for a frame ahead of the data received.
const ALLOC_STEP: usize = 64 << 10;

/// Selects which of the connections between two nodes carries a stream, so that bulk data never
/// delays consensus.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnectionClass {
    /// Consensus, API requests and heartbeats.
    Peer,
    /// Tunnelled connections and pod streams.
    Data,
}

/// Send priority of a stream when its connection is congested.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum StreamPriority {
    /// Uses only spare bandwidth: Raft snapshot blocks.
    Low,
    /// Log entries, requests and everything else.
    Normal,
    /// Heartbeats and votes, which cause an election if they are late.
    High,
}

/// The first frame of a peer stream, which states its purpose. This is a wire type, so append new
/// variants only.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum StreamHeader {
    /// One Raft RPC and its response.
    RaftCall,
    /// A pipelined stream of Raft messages.
    RaftPipe,
    /// An API request from a node, in the format that clients use.
    ApiRequest,
    /// A connection tunnelled to a pod on the accepting node.
    Tunnel,
    /// Queries whether the accepting node's routes have reached a revision.
    Withdrawal,
    /// Requests an image by ID and revision. The response is an offer, followed by the archive.
    Image,
    /// Queries the accepting node for the addresses of other nodes.
    AddressLookup,
    /// Requests the accepting node's metrics or usage history.
    Report,
    /// A worker's subscription to its view of the cluster.
    WorkerSync,
    /// The workers from which a member has had heartbeats, for the leader.
    WorkerHeartbeats,
    /// A worker's request for the service account token of one of its pods.
    PodToken,
    /// A client's QUIC connection, which a worker or witness passes through.
    QuicClient,
    /// A client's TLS connection over TCP, which a worker or witness passes through.
    HttpsClient,
    /// Asks a member or witness for the time.
    Clock,
    /// A request for the state or a package of an upgrade.
    Upgrade,
    /// A client's TLS connection to the kubelet API of a worker or witness.
    KubeletClient,
    /// A worker's call about its step of a volume operation.
    VolumeCall,
    /// The copy of a moving volume, which its new node requests.
    VolumeTransfer,
    /// Asks a member for its part in the opening node's self-test.
    SelfTest,
    /// A request of a primary to the node that keeps its standby copy.
    Standby,
    /// A primary's request for the lease under which its pods serve.
    Lease,
}

/// The node that this one follows: the leader for a replica, and its member for a worker. `None`
/// while this node is cut off.
pub type Upstream = tokio::sync::watch::Receiver<Option<NodeId>>;

/// Nodes and their addresses, most recently working address first.
pub type PeerAddresses = Vec<(NodeId, Vec<SocketAddr>)>;

/// Opens streams to other nodes.
#[async_trait]
pub trait PeerTransport: Send + Sync + 'static {
    /// Opens a stream to a node at its current address.
    ///
    /// # Errors
    /// Fails if the node is unreachable.
    async fn open(
        &self,
        to: NodeId,
        class: ConnectionClass,
        priority: StreamPriority,
    ) -> Result<(Writer, Reader), LinkError>;

    /// Returns the addresses of the given nodes that are currently connected, for peers that cannot
    /// find them. A transport without addresses returns none.
    fn peer_addresses(&self, _sought: &[NodeId]) -> PeerAddresses {
        Vec::new()
    }

    /// Returns the nodes that are connected only through a third.
    fn relayed_peers(&self) -> Vec<NodeId> {
        Vec::new()
    }

    /// Keeps this worker reachable through `member` for nodes that cannot dial it.
    fn stay_reachable_through(&self, _member: NodeId) {}

    /// Returns the members whose clock skew is so large that one side rejects the other. Each
    /// offset is in seconds, and is negative if the member is behind. A transport with a single
    /// clock returns none.
    fn clock_skews(&self) -> Vec<(NodeId, i64)> {
        Vec::new()
    }

    /// Returns the unreachable nodes at one of whose addresses another cluster answers.
    fn foreign_addresses(&self) -> Vec<(NodeId, std::net::SocketAddr)> {
        Vec::new()
    }

    /// Returns the nodes that were refused because of their release.
    fn refused_versions(&self) -> Vec<(NodeId, quorate_proto::version::StepTooLong)> {
        Vec::new()
    }
}

/// Describes an error for people, who know a node by its name and not by its ID.
#[must_use]
pub fn describe_error(error: &(dyn std::error::Error + 'static), node: NodeId, name: &str) -> String {
    quorate_proto::error::chain(error).replace(&node.to_string(), name)
}

/// A peer stream error.
#[derive(Debug, Error)]
pub enum LinkError {
    /// The node could not be reached.
    #[error("node {to} is unreachable: {because}")]
    Unreachable {
        /// The node.
        to: NodeId,
        /// The connection attempts and their errors.
        because: String,
    },
    /// An I/O error occurred on the stream.
    #[error("stream I/O failed")]
    Broken(#[source] std::io::Error),
    /// A received frame is invalid, or an outgoing value does not fit in a frame.
    #[error("malformed frame")]
    Malformed(#[source] WireError),
    /// The peer closed the stream at a frame boundary.
    #[error("stream closed by peer")]
    Ended,
}

/// Opens a stream and sends its header.
///
/// # Errors
/// Fails if the node is unreachable or the header cannot be sent.
pub async fn open(
    links: &dyn PeerTransport,
    to: NodeId,
    class: ConnectionClass,
    stream_header: StreamHeader,
) -> Result<(Writer, Reader), LinkError> {
    let (mut writer, reader) = links.open(to, class, StreamPriority::Normal).await?;
    send(&mut writer, &stream_header, codec::cap::CONTROL).await?;
    Ok((writer, reader))
}

/// Sends an API request on a new stream, which stays open in both directions.
///
/// # Errors
/// Fails like [`open`], or if the request is too large.
pub async fn open_request(
    links: &dyn PeerTransport,
    to: NodeId,
    class: ConnectionClass,
    request: &Request,
) -> Result<(Writer, Reader), LinkError> {
    let (mut writer, reader) = open(links, to, class, StreamHeader::ApiRequest).await?;
    send(&mut writer, request, codec::cap::API).await?;
    Ok((writer, reader))
}

/// Sends one request on a new stream and waits for the response.
///
/// # Errors
/// Fails if the node is unreachable, the stream breaks, or either message exceeds `cap`.
pub async fn call<Q: Serialize + Sync, A: DeserializeOwned>(
    links: &dyn PeerTransport,
    to: NodeId,
    stream_header: StreamHeader,
    request: &Q,
    cap: usize,
) -> Result<A, LinkError> {
    let frame = codec::frame(request, cap).map_err(LinkError::Malformed)?;
    let (writer, mut reader) = links.open(to, ConnectionClass::Peer, StreamPriority::Normal).await?;
    write_request(writer, stream_header, &[&frame]).await?;
    receive(&mut reader, cap).await
}

/// Like [`call`], but with opaque bytes and an explicit priority.
///
/// # Errors
/// Fails like [`call`].
pub async fn call_bytes(
    links: &dyn PeerTransport,
    to: NodeId,
    (stream_header, priority): (StreamHeader, StreamPriority),
    request: &[u8],
    cap: usize,
) -> Result<Bytes, LinkError> {
    let length = length_prefix(request, cap)?;
    let (writer, mut reader) = links.open(to, ConnectionClass::Peer, priority).await?;
    write_request(writer, stream_header, &[&length, request]).await?;
    receive_bytes(&mut reader, cap).await
}

/// Writes the header and the request and finishes the stream without a flush in between, so that
/// they fit in one packet.
async fn write_request(mut writer: Writer, stream_header: StreamHeader, request: &[&[u8]]) -> Result<(), LinkError> {
    let stream_header = codec::frame(&stream_header, codec::cap::CONTROL).map_err(LinkError::Malformed)?;
    writer.write_all(&stream_header).await.map_err(LinkError::Broken)?;
    for part in request {
        writer.write_all(part).await.map_err(LinkError::Broken)?;
    }
    writer.shutdown().await.map_err(LinkError::Broken)
}

/// Sends a value as a frame.
///
/// # Errors
/// Fails if the value exceeds `cap` or the stream breaks.
pub async fn send<T: Serialize>(
    writer: &mut (impl AsyncWrite + Unpin + ?Sized),
    value: &T,
    cap: usize,
) -> Result<(), LinkError> {
    send_frame(writer, &codec::frame(value, cap).map_err(LinkError::Malformed)?).await
}

/// Sends an already encoded frame.
///
/// # Errors
/// Fails if the stream breaks.
pub async fn send_frame(writer: &mut (impl AsyncWrite + Unpin + ?Sized), frame: &[u8]) -> Result<(), LinkError> {
    writer.write_all(frame).await.map_err(LinkError::Broken)?;
    writer.flush().await.map_err(LinkError::Broken)
}

/// Sends opaque bytes as a length-prefixed frame.
///
/// # Errors
/// Fails if the bytes exceed `cap` or the stream breaks.
pub async fn send_bytes(
    writer: &mut (impl AsyncWrite + Unpin + ?Sized),
    bytes: &[u8],
    cap: usize,
) -> Result<(), LinkError> {
    writer.write_all(&length_prefix(bytes, cap)?).await.map_err(LinkError::Broken)?;
    writer.write_all(bytes).await.map_err(LinkError::Broken)?;
    writer.flush().await.map_err(LinkError::Broken)
}

/// Returns the length prefix for `bytes`.
fn length_prefix(bytes: &[u8], cap: usize) -> Result<[u8; codec::HEADER], LinkError> {
    let too_large = || LinkError::Malformed(WireError::TooLarge { length: bytes.len(), cap });
    let length = u32::try_from(bytes.len()).ok().filter(|_| bytes.len() <= cap).ok_or_else(too_large)?;
    Ok(length.to_be_bytes())
}

/// Receives and decodes one frame.
///
/// # Errors
/// Returns [`LinkError::Ended`] if the stream ends before a frame starts. Also fails if the stream
/// breaks, or if the frame is malformed or exceeds `cap`.
pub async fn receive<T: DeserializeOwned>(
    reader: &mut (impl AsyncRead + Unpin + ?Sized),
    cap: usize,
) -> Result<T, LinkError> {
    codec::decode(&receive_bytes(reader, cap).await?, cap).map_err(LinkError::Malformed)
}

/// Receives the bytes of a frame. Unlike an encoded value, they may be empty.
///
/// # Errors
/// As [`receive`].
pub async fn receive_bytes(reader: &mut (impl AsyncRead + Unpin + ?Sized), cap: usize) -> Result<Bytes, LinkError> {
    match receive_length(reader, cap).await {
        Ok(length) => receive_body(reader, length).await,
        Err(LinkError::Malformed(WireError::Empty)) => Ok(Bytes::new()),
        Err(error) => Err(error),
    }
}

/// Receives a frame's length prefix.
///
/// # Errors
/// Fails like [`receive`].
pub async fn receive_length(reader: &mut (impl AsyncRead + Unpin + ?Sized), cap: usize) -> Result<usize, LinkError> {
    let mut header = [0; codec::HEADER];
    match reader.read(&mut header).await.map_err(LinkError::Broken)? {
        0 => return Err(LinkError::Ended),
        read => reader.read_exact(&mut header[read..]).await.map_err(LinkError::Broken)?,
    };
    codec::length(header, cap).map_err(LinkError::Malformed)
}

/// Receives a frame body of known length.
///
/// # Errors
/// Fails if the stream breaks.
pub async fn receive_body(reader: &mut (impl AsyncRead + Unpin + ?Sized), length: usize) -> Result<Bytes, LinkError> {
    let mut bytes = BytesMut::new();
    while bytes.len() < length {
        let start = bytes.len();
        bytes.resize(length.min(start + ALLOC_STEP), 0);
        reader.read_exact(&mut bytes[start..]).await.map_err(LinkError::Broken)?;
    }
    Ok(bytes.freeze())
}

/// Discards a frame body of known length.
///
/// # Errors
/// Fails if the stream breaks.
pub async fn skip_body(reader: &mut (impl AsyncRead + Unpin + ?Sized), length: usize) -> Result<(), LinkError> {
    let mut body = reader.take(length as u64);
    copy(&mut body, &mut sink()).await.map(drop).map_err(LinkError::Broken)
}

impl fmt::Display for ConnectionClass {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Peer => "peer",
            Self::Data => "data",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn values_and_bytes_round_trip() {
        let (mut near, mut far) = tokio::io::duplex(64);
        let bytes = vec![7; 3 * ALLOC_STEP];
        let sent = bytes.clone();
        let sender = async move {
            send(&mut near, &StreamHeader::Tunnel, codec::cap::CONTROL).await.unwrap();
            send_bytes(&mut near, &sent, codec::cap::API).await.unwrap();
        };
        let receiver = async {
            assert_eq!(receive::<StreamHeader>(&mut far, codec::cap::CONTROL).await.unwrap(), StreamHeader::Tunnel);
            assert_eq!(receive_bytes(&mut far, codec::cap::API).await.unwrap(), bytes);
            assert!(matches!(receive_bytes(&mut far, codec::cap::API).await, Err(LinkError::Ended)));
        };
        tokio::join!(sender, receiver);
    }

    #[tokio::test]
    async fn empty_frame_is_valid_as_bytes_but_not_as_a_value() {
        let (mut near, mut far) = tokio::io::duplex(64);
        for _ in 0..2 {
            send_bytes(&mut near, b"", codec::cap::API).await.unwrap();
        }
        assert_eq!(receive_bytes(&mut far, codec::cap::API).await.unwrap(), "");
        let error = receive::<StreamHeader>(&mut far, codec::cap::API).await.unwrap_err();
        assert!(matches!(error, LinkError::Malformed(WireError::Empty)), "{error}");
    }

    /// A transport that hands the remote end of each stream to the test.
    struct DuplexTransport(tokio::sync::mpsc::UnboundedSender<tokio::io::DuplexStream>);

    #[async_trait]
    impl PeerTransport for DuplexTransport {
        async fn open(&self, _: NodeId, _: ConnectionClass, _: StreamPriority) -> Result<(Writer, Reader), LinkError> {
            let (near, far) = tokio::io::duplex(256);
            self.0.send(far).unwrap();
            let (reader, writer) = tokio::io::split(near);
            Ok((Box::new(writer), Box::new(reader)))
        }
    }

    #[tokio::test]
    async fn request_is_finished_before_awaiting_response() {
        let (sender, mut opened) = tokio::sync::mpsc::unbounded_channel::<tokio::io::DuplexStream>();
        let server = async {
            let mut far = opened.recv().await.unwrap();
            let mut received = Vec::new();
            far.read_to_end(&mut received).await.unwrap();
            assert_eq!(received, [&[0, 0, 0, 2, 1, 0], &[0, 0, 0, 3][..], b"who"].concat());
            send_bytes(&mut far, b"me", codec::cap::API).await.unwrap();
        };
        let transport = DuplexTransport(sender);
        let outcome = call_bytes(
            &transport,
            NodeId(1),
            (StreamHeader::RaftCall, StreamPriority::Normal),
            b"who",
            codec::cap::API,
        );
        let (response, ()) = tokio::join!(outcome, server);
        assert_eq!(response.unwrap(), "me");
    }

    #[tokio::test]
    async fn oversized_request_opens_no_stream() {
        let (sender, mut opened) = tokio::sync::mpsc::unbounded_channel();
        let outcome = call_bytes(
            &DuplexTransport(sender),
            NodeId(1),
            (StreamHeader::RaftCall, StreamPriority::Normal),
            b"long",
            3,
        )
        .await;
        assert!(matches!(outcome, Err(LinkError::Malformed(WireError::TooLarge { length: 4, cap: 3 }))));
        assert!(opened.recv().await.is_none());
    }

    #[tokio::test]
    async fn oversized_frame_is_rejected_by_length_prefix() {
        let (mut near, mut far) = tokio::io::duplex(64);
        near.write_all(&u32::MAX.to_be_bytes()).await.unwrap();
        let error = receive_bytes(&mut far, codec::cap::CONTROL).await.unwrap_err();
        assert!(matches!(error, LinkError::Malformed(WireError::TooLarge { .. })), "{error}");
    }

    #[tokio::test]
    async fn truncated_frame_is_broken_not_ended() {
        let (mut near, mut far) = tokio::io::duplex(64);
        near.write_all(&[0, 0]).await.unwrap();
        drop(near);
        assert!(matches!(receive_bytes(&mut far, codec::cap::CONTROL).await, Err(LinkError::Broken(_))));
    }
}
