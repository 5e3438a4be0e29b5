//! etcd v3 client. It implements gRPC directly on `h2` to minimise client overhead.
//!
//! Invariant: an operation succeeds only if its call ends with `grpc-status` 0.

use std::{fmt, sync::Arc};

use bytes::{Buf as _, Bytes, BytesMut};
use h2::{
    RecvStream, SendStream,
    client::{self, SendRequest},
};
use http::Request;
use quorate_proto::kv::{
    key::Key,
    txn::{Change, Document, Outcome, Revision, Txn, Versioned, Write},
};
use tokio::net::TcpStream;
use tokio_util::task::TaskTracker;

use super::{
    protobuf,
    session::{Compacted, Rows},
};
use crate::error::BoxError;

const PUT: &str = "/etcdserverpb.KV/Put";
const RANGE: &str = "/etcdserverpb.KV/Range";
const TXN: &str = "/etcdserverpb.KV/Txn";
const COMPACT: &str = "/etcdserverpb.KV/Compact";
const WATCH: &str = "/etcdserverpb.Watch/Watch";
const STATUS: &str = "/etcdserverpb.Maintenance/Status";

/// Flow control windows, large enough that no request waits for them.
const STREAM_WINDOW: u32 = 1 << 20;
const CONNECTION_WINDOW: u32 = 1 << 22;

/// Length of the gRPC message header: the compression flag and the message length.
const HEADER_BYTES: usize = 5;

/// An HTTP/2 connection to a member.
#[derive(Clone)]
pub struct Connection {
    endpoint: String,
    requests: SendRequest<Bytes>,
}

/// A watch stream.
pub struct Watch {
    body: RecvStream,
    buffer: BytesMut,
    /// Revisions from the last message that have not been returned yet, newest first.
    pending: Vec<Arc<[Change]>>,
    _open: SendStream<Bytes>,
}

impl fmt::Debug for Connection {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Connection").field("endpoint", &self.endpoint).finish_non_exhaustive()
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Watch").finish_non_exhaustive()
    }
}

impl Connection {
    /// Connects to `host:port`.
    ///
    /// # Errors
    /// If the connection fails.
    pub async fn open(endpoint: &str) -> Result<Self, BoxError> {
        let socket = TcpStream::connect(endpoint).await?;
        socket.set_nodelay(true)?;
        let mut builder = client::Builder::new();
        builder.initial_window_size(STREAM_WINDOW).initial_connection_window_size(CONNECTION_WINDOW);
        let (requests, driver) = builder.handshake(socket).await?;
        // The driver ends with the connection, and later requests report the cause.
        TaskTracker::new().spawn(driver);
        Ok(Self { endpoint: endpoint.to_owned(), requests })
    }

    /// Puts a value and waits for the acknowledgement.
    ///
    /// # Errors
    /// If the write is not acknowledged.
    pub async fn put(&self, key: &str, value: &[u8]) -> Result<(), BoxError> {
        let mut message = BytesMut::with_capacity(key.len() + value.len() + 16);
        protobuf::put_bytes(&mut message, 1, key.as_bytes());
        protobuf::put_bytes(&mut message, 2, value);
        self.call(PUT, &message).await.map(drop)
    }

    /// Executes a transaction with at most one compare.
    ///
    /// # Errors
    /// If no definite outcome is received.
    pub async fn transact(&self, txn: &Txn) -> Result<Outcome, BoxError> {
        let mut message = BytesMut::new();
        for compare in &txn.compares {
            let mut field = BytesMut::new();
            // Compare the key's `mod_revision` with the observed one. 0 means that the key does not
            // exist.
            protobuf::put_number(&mut field, 2, 2);
            protobuf::put_bytes(&mut field, 3, compare.key.as_str().as_bytes());
            protobuf::put_number(&mut field, 6, compare.seen.map_or(0, |seen| seen.0));
            protobuf::put_bytes(&mut message, 1, &field);
        }
        for write in &txn.writes {
            let (mut operation, mut field) = (BytesMut::new(), BytesMut::new());
            protobuf::put_bytes(&mut field, 1, write.key().as_str().as_bytes());
            let number = match write {
                Write::Put(_, document) => {
                    protobuf::put_bytes(&mut field, 2, &document.0);
                    2
                }
                Write::Delete(_) => 3,
            };
            protobuf::put_bytes(&mut operation, number, &field);
            protobuf::put_bytes(&mut message, 2, &operation);
        }
        let response = self.call(TXN, &message).await?;
        match (protobuf::number(&response, 2), txn.compares.first()) {
            (0, Some(compare)) => Ok(Outcome::Stale(compare.key.clone())),
            _ => Ok(Outcome::Applied(revision(&response))),
        }
    }

    /// Reads all keys with a prefix.
    ///
    /// # Errors
    /// If the read fails.
    pub async fn rows(&self, prefix: &str, stale: bool, at: Option<Revision>) -> Result<Rows, BoxError> {
        let mut message = encode_prefix_range(prefix);
        protobuf::put_number(&mut message, 4, at.map_or(0, |at| at.0));
        protobuf::put_number(&mut message, 7, u64::from(stale));
        let response = self.call(RANGE, &message).await?;
        let rows = protobuf::repeated_bytes(&response, 2).into_iter().map(decode_row).collect::<Result<_, _>>()?;
        Ok(Rows { revision: revision(&response), rows })
    }

    /// Reads the value of a key.
    ///
    /// # Errors
    /// If the read fails.
    pub async fn get(&self, key: &str, stale: bool) -> Result<Option<Vec<u8>>, BoxError> {
        let mut message = BytesMut::new();
        protobuf::put_bytes(&mut message, 1, key.as_bytes());
        if stale {
            protobuf::put_number(&mut message, 7, 1);
        }
        let response = self.call(RANGE, &message).await?;
        Ok(protobuf::bytes(&response, 2).and_then(|row| protobuf::bytes(row, 5)).map(<[u8]>::to_vec))
    }

    /// Compacts the history before `revision`.
    ///
    /// # Errors
    /// If the compaction is not acknowledged, or the revision is already compacted.
    pub async fn compact(&self, revision: Revision) -> Result<(), BoxError> {
        let mut message = BytesMut::new();
        protobuf::put_number(&mut message, 1, revision.0);
        self.call(COMPACT, &message).await.map(drop)
    }

    /// Returns the current term if the member reports itself as the leader.
    ///
    /// # Errors
    /// If the status request fails.
    pub async fn leader_term(&self) -> Result<Option<u64>, BoxError> {
        let response = self.call(STATUS, &[]).await?;
        let own = protobuf::bytes(&response, 1).map_or(0, |header| protobuf::number(header, 2));
        let is_leader = own != 0 && protobuf::number(&response, 4) == own;
        Ok(is_leader.then(|| protobuf::number(&response, 6)))
    }

    /// Watches a key from the current revision.
    ///
    /// # Errors
    /// If the watch cannot be created.
    pub async fn watch(&self, key: &str) -> Result<Watch, BoxError> {
        let mut create = BytesMut::new();
        protobuf::put_bytes(&mut create, 1, key.as_bytes());
        self.create_watch(&create).await
    }

    /// Watches all keys with a prefix, starting after a revision.
    ///
    /// # Errors
    /// If the watch cannot be created.
    pub async fn watch_prefix(&self, prefix: &str, after: Revision) -> Result<Watch, BoxError> {
        let mut create = encode_prefix_range(prefix);
        protobuf::put_number(&mut create, 3, after.0 + 1);
        self.create_watch(&create).await
    }

    async fn create_watch(&self, create: &[u8]) -> Result<Watch, BoxError> {
        let mut requests = self.requests.clone().ready().await?;
        let (response, mut stream) = requests.send_request(request(&self.endpoint, WATCH)?, false)?;
        let mut message = BytesMut::new();
        protobuf::put_bytes(&mut message, 1, create);
        stream.send_data(protobuf::frame(&message), false)?;
        let body = response.await?.into_body();
        let mut watch = Watch { body, buffer: BytesMut::new(), pending: Vec::new(), _open: stream };
        watch.next().await?; // Consume the `created` response.
        Ok(watch)
    }

    /// Makes a unary call and returns the response message.
    async fn call(&self, method: &str, message: &[u8]) -> Result<Bytes, BoxError> {
        let mut requests = self.requests.clone().ready().await?;
        let (response, mut stream) = requests.send_request(request(&self.endpoint, method)?, false)?;
        stream.send_data(protobuf::frame(message), true)?;
        let response = response.await?;
        let early = response.headers().get("grpc-status").cloned(); // an error may come without a body
        let mut body = response.into_body();
        let mut answer = BytesMut::new();
        while let Some(data) = body.data().await {
            let data = data?;
            body.flow_control().release_capacity(data.len())?;
            answer.extend_from_slice(&data);
        }
        let late = body.trailers().await?.and_then(|trailers| trailers.get("grpc-status").cloned());
        match late.or(early) {
            Some(status) if status != "0" => Err(format!("etcd returned status {status:?} for {method}").into()),
            _ if answer.len() >= HEADER_BYTES => Ok(answer.split_off(HEADER_BYTES).freeze()),
            _ => Err(format!("etcd returned an empty response for {method}").into()),
        }
    }
}

impl Watch {
    /// Waits for the next message, which is an event or the `created` response.
    ///
    /// # Errors
    /// If the watch ends.
    pub async fn next(&mut self) -> Result<(), BoxError> {
        self.message().await.map(drop)
    }

    /// Waits for the changes of the next revision.
    ///
    /// # Errors
    /// If the watch ends.
    pub async fn changes(&mut self) -> Result<Arc<[Change]>, BoxError> {
        loop {
            if let Some(changes) = self.pending.pop() {
                return Ok(changes);
            }
            let message = self.message().await?;
            if protobuf::number(&message, 4) != 0 {
                return Err(match protobuf::number(&message, 5) {
                    0 => "etcd cancelled the watch".into(),
                    // In etcd, a watch may start at the compaction revision itself.
                    at => Compacted(Revision(at - 1)).into(),
                });
            }
            let changes: Vec<Change> =
                protobuf::repeated_bytes(&message, 11).into_iter().map(decode_change).collect::<Result<_, _>>()?;
            self.pending = changes.chunk_by(|one, next| one.revision == next.revision).map(Into::into).collect();
            self.pending.reverse();
        }
    }

    async fn message(&mut self) -> Result<Bytes, BoxError> {
        loop {
            if let Some((header, rest)) = self.buffer.split_at_checked(HEADER_BYTES) {
                let length = u32::from_be_bytes([header[1], header[2], header[3], header[4]]) as usize;
                if rest.len() >= length {
                    self.buffer.advance(HEADER_BYTES);
                    return Ok(self.buffer.split_to(length).freeze());
                }
            }
            let data = self.body.data().await.ok_or("etcd ended the watch")??;
            self.body.flow_control().release_capacity(data.len())?;
            self.buffer.extend_from_slice(&data);
        }
    }
}

/// Encodes the `key` and `range_end` fields for a prefix.
fn encode_prefix_range(prefix: &str) -> BytesMut {
    let mut end = prefix.as_bytes().to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    let mut message = BytesMut::new();
    protobuf::put_bytes(&mut message, 1, prefix.as_bytes());
    protobuf::put_bytes(&mut message, 2, &end);
    message
}

/// Reads the store's revision from a response header.
fn revision(response: &[u8]) -> Revision {
    Revision(protobuf::bytes(response, 1).map_or(0, |header| protobuf::number(header, 3)))
}

/// Decodes a `KeyValue` message.
fn decode_row(row: &[u8]) -> Result<(Key, Versioned), BoxError> {
    let key = Key::parse(std::str::from_utf8(protobuf::bytes(row, 1).unwrap_or_default())?)?;
    let document = Document(Bytes::copy_from_slice(protobuf::bytes(row, 5).unwrap_or_default()));
    let (created, modified) = (Revision(protobuf::number(row, 2)), Revision(protobuf::number(row, 3)));
    Ok((key, Versioned { document, created, modified }))
}

/// Decodes a watch event.
fn decode_change(event: &[u8]) -> Result<Change, BoxError> {
    let (key, now) = decode_row(protobuf::bytes(event, 2).unwrap_or_default())?;
    let deleted = protobuf::number(event, 1) == 1;
    Ok(Change { revision: now.modified, key, now: (!deleted).then_some(now) })
}

fn request(endpoint: &str, method: &str) -> Result<Request<()>, http::Error> {
    Request::post(format!("http://{endpoint}{method}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(())
}
