//! The messages on the proxy's control socket, each behind a 4-byte length.
//!
//! The proxy sends a [`Greeting`], and its peer responds with a [`Request`]. Both are JSON and pass
//! between versions, so they may only be extended. The messages of a feed follow only between
//! identical programs, and may change freely.

use std::{
    collections::BTreeSet,
    io::{self, ErrorKind},
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use futures_util::{SinkExt as _, StreamExt as _};
use quorate_objects::{backstop::Notices, unserved::FailingHost};
use quorate_proto::{
    codec::{self, cap},
    kv::{
        key::Key,
        txn::{Revision, Versioned},
    },
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::{net::UnixStream, time::timeout};
use tokio_util::codec::{Framed, LengthDelimitedCodec};

use crate::metrics::Counts;

/// Time after which a peer that does not read or respond counts as hung.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Whom a proxy serves. A daemon replaces a proxy that differs in any field.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Instance {
    /// The build of the program, and its arguments.
    pub program: String,
    /// The node's name.
    pub node: String,
    /// The cluster and its epoch. Revisions are comparable only within one history.
    pub history: String,
}

/// The first message of the proxy on each connection.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Greeting {
    /// Empty until the proxy is first fed.
    pub instance: Instance,
    /// The revision at which its objects last changed.
    pub revision: Revision,
}

/// The purpose of a connection.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Request {
    /// A daemon sends [`FeedMessage`]s, starting from an empty state.
    Feed(Instance),
    /// A successor asks for the listening sockets. Response: one byte that carries their descriptors.
    Handover,
}

/// An object that was written or deleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectChange {
    /// The object's key.
    pub key: Key,
    /// `None` if the object was deleted.
    pub value: Option<Versioned>,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum FeedMessage {
    /// Has no effect until the next commit.
    Change(ObjectChange),
    /// The nodes that the daemon cannot reach. Has no effect until the next commit.
    Disconnected(BTreeSet<String>),
    /// Completes a state. Response: [`Report`], once the state is in use.
    Commit { revision: Revision, wall_millis: i64 },
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Report {
    pub status: ProxyStatus,
    /// The requests since the previous report.
    pub counts: Counts,
}

/// What a proxy does not serve, although it should.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ProxyStatus {
    /// The ports that it cannot bind.
    pub blocked_ports: Vec<BlockedPort>,
    /// What it leaves out because of its crashes.
    pub notices: Notices,
    /// The hosts whose requests fail.
    pub failing_hosts: Vec<FailingHost>,
}

/// A port that the proxy cannot bind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockedPort {
    /// The port's number.
    pub number: u16,
    /// The error of the last attempt.
    pub cause: String,
}

/// One end of a connection to the control socket.
pub(crate) struct Channel(Framed<UnixStream, LengthDelimitedCodec>);

impl Channel {
    pub(crate) fn new(stream: UnixStream) -> Self {
        Self(Framed::new(stream, LengthDelimitedCodec::builder().max_frame_length(cap::APPEND).new_codec()))
    }

    pub(crate) fn stream(&self) -> &UnixStream {
        self.0.get_ref()
    }

    pub(crate) async fn send(&mut self, frame: Bytes) -> io::Result<()> {
        timeout(RESPONSE_TIMEOUT, self.0.send(frame)).await.map_err(|_| hung())?
    }

    /// Waits for the next frame without a deadline. Cancel safe.
    pub(crate) async fn next_frame(&mut self) -> io::Result<BytesMut> {
        let closed = || Err(io::Error::new(ErrorKind::UnexpectedEof, "it closed the connection"));
        self.0.next().await.unwrap_or_else(closed)
    }

    pub(crate) async fn response(&mut self) -> io::Result<BytesMut> {
        timeout(RESPONSE_TIMEOUT, self.next_frame()).await.map_err(|_| hung())?
    }
}

fn hung() -> io::Error {
    io::Error::new(ErrorKind::TimedOut, format!("it did not respond within {} s", RESPONSE_TIMEOUT.as_secs()))
}

pub(crate) fn to_json(message: &impl Serialize) -> io::Result<Bytes> {
    Ok(Bytes::from(serde_json::to_vec(message)?))
}

pub(crate) fn encode(message: &impl Serialize) -> io::Result<Bytes> {
    codec::encode(message, cap::APPEND).map_err(io::Error::other)
}

pub(crate) fn decode<T: DeserializeOwned>(frame: &[u8]) -> io::Result<T> {
    codec::decode(frame, cap::APPEND).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_between_versions_keep_their_form() {
        assert_eq!(to_json(&Request::Handover).unwrap(), r#""handover""#);
        let later = r#"{"instance":{"program":"p","node":"n1","history":"h","new":1},"revision":7,"new":[]}"#;
        let instance = Instance { program: "p".to_owned(), node: "n1".to_owned(), history: "h".to_owned() };
        assert_eq!(serde_json::from_str::<Greeting>(later).unwrap(), Greeting { instance, revision: Revision(7) });
        assert_eq!(serde_json::from_str::<Greeting>("{}").unwrap(), Greeting::default());
    }
}
