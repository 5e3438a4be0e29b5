//! Test doubles for commands: a scripted transport, a session that captures its output, and
//! builders of responses. Other crates enable the `testing` feature in their dev-dependencies.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

pub mod fake_signer;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use quorate_mesh::quic::frame;
use quorate_objects::object::Object;
use quorate_proto::{
    codec::cap,
    error::{ApiError, Reason},
    ids::{ClusterId, NodeId},
    kv::txn::{Document, Revision},
    rpc::{
        ChangeKind, ClusterStatus, Request, Response, Table, TableColumn, TableRow, streaming::Input,
        write::WriteOperation,
    },
    testing::{CountingRandom, FakeClock},
};
use serde_json::Value;
use tokio::{io::DuplexStream, sync::mpsc};

use crate::{
    client::{Client, InputSender, ResponseStream, Transport},
    error::CliError,
    output::{Console, Escaping},
    session::Session,
};

struct Connections(mpsc::UnboundedSender<DuplexStream>, tokio::sync::Mutex<mpsc::UnboundedReceiver<DuplexStream>>);

impl Default for Connections {
    fn default() -> Self {
        let (sender, receiver) = mpsc::unbounded_channel();
        Self(sender, tokio::sync::Mutex::new(receiver))
    }
}

/// A transport that replays scripted responses and records requests. It generates its own
/// response to the status request with which commands check for simulated pods.
#[derive(Default)]
pub struct MockTransport {
    simulated: AtomicBool,
    /// The requests that were received so far.
    pub received: Mutex<Vec<Request>>,
    responses: Mutex<Vec<Result<Vec<Response>, ApiError>>>,
    /// The server ends of pod connections.
    connections: Connections,
}

impl MockTransport {
    /// Creates a transport that answers each request with the next entry of `responses`.
    pub fn new(responses: impl IntoIterator<Item = Result<Vec<Response>, ApiError>>) -> Arc<Self> {
        let mut responses: Vec<_> = responses.into_iter().collect();
        responses.reverse();
        Arc::new(Self { responses: Mutex::new(responses), ..Self::default() })
    }

    /// Makes the status response report simulated pods.
    pub fn simulated(self: Arc<Self>) -> Arc<Self> {
        self.simulated.store(true, Ordering::Relaxed);
        self
    }

    /// Returns a client that uses this transport.
    pub fn client(self: &Arc<Self>) -> Client {
        Client::new(Arc::clone(self) as Arc<dyn Transport>, Arc::new(CountingRandom::new(1)), Duration::from_secs(5))
    }

    /// Returns the requests that were received so far.
    pub fn requests(&self) -> Vec<Request> {
        self.received.lock().clone()
    }

    /// Returns the operations of the writes that were received so far, without those of dry runs.
    pub fn writes(&self) -> Vec<WriteOperation> {
        let operations = self.requests().into_iter().filter_map(|request| match request {
            Request::Write(write) if !write.dry_run => Some(write.operation),
            _ => None,
        });
        operations.collect()
    }
}

#[async_trait]
impl Transport for MockTransport {
    async fn send(&self, request: &Request) -> Result<ResponseStream, ApiError> {
        let is_status =
            |responses: &Result<Vec<Response>, _>| matches!(responses.as_deref(), Ok([Response::Status(_), ..]));
        if request == &Request::Status && !self.responses.lock().last().is_some_and(is_status) {
            let status = Response::Status(ClusterStatus {
                cluster: ClusterId::from(7),
                node: NodeId::from(1),
                node_name: "n1".to_owned(),
                leader: None,
                revision: Revision(42),
                simulated: self.simulated.load(Ordering::Relaxed),
                members: Vec::new(),
            });
            return Ok(stream::iter([Ok(status)]).boxed());
        }
        self.received.lock().push(request.clone());
        self.next_response(request)
    }

    async fn connect(&self, request: &Request) -> Result<(InputSender, ResponseStream), ApiError> {
        self.received.lock().push(request.clone());
        let (near, far) = tokio::io::duplex(1 << 20);
        self.connections.0.send(far).unwrap();
        let silent = self.responses.lock().is_empty();
        let responses = if silent { stream::pending().boxed() } else { self.next_response(request)? };
        Ok((InputSender::new(near), responses))
    }

    fn add_endpoints(&self, _endpoints: &[String]) -> Option<String> {
        Some("n1:7443".to_owned())
    }
}

impl MockTransport {
    fn next_response(&self, request: &Request) -> Result<ResponseStream, ApiError> {
        let next = self.responses.lock().pop();
        assert!(next.is_some(), "no scripted response for {request:?}");
        match next.unwrap() {
            Ok(responses) => Ok(stream::iter(responses.into_iter().map(Ok)).boxed()),
            Err(error) if error.reason == Reason::Timeout => Ok(stream::iter([Err(error)]).boxed()),
            Err(error) => Err(error),
        }
    }

    /// Waits for `count` input frames on the latest pod connection and returns them.
    pub async fn received_input(&self, count: usize) -> Vec<Input> {
        let mut connection = self.connections.1.lock().await.recv().await.unwrap();
        let mut inputs = Vec::new();
        while inputs.len() < count {
            inputs.push(frame::expect(&mut connection, cap::CONTROL).await.unwrap());
        }
        inputs
    }
}

/// Runs a command and returns its stdout, then its stderr, then its error and exit code.
pub async fn run(
    transport: &Arc<MockTransport>,
    command: impl AsyncFnOnce(&mut Session<'_>) -> Result<(), CliError>,
) -> String {
    let (mut out, mut err) = (Vec::new(), Vec::new());
    let mut session = Session {
        client: transport.client(),
        named_namespace: None,
        default_namespace: "default".to_owned(),
        clock: Arc::new(FakeClock::new("2027-01-01T12:00:00Z".parse().unwrap())),
        console: Console { out: &mut Escaping::new(&mut out), err: &mut Escaping::new(&mut err) },
    };
    let result = command(&mut session).await;
    let mut printed = String::from_utf8(out).unwrap();
    for line in String::from_utf8(err).unwrap().lines() {
        printed.push_str(&format!("[stderr] {line}\n"));
    }
    if let Err(failure) = result {
        printed.push_str(&format!("{failure}\n[exit code {}]\n", failure.exit_code()));
    }
    printed
}

/// Encodes an object as the server does.
pub fn document(value: &Value) -> Document {
    Object::from_value(value.clone()).unwrap().to_document()
}

/// Builds the response to a get or list request.
pub fn objects(values: &[Value]) -> Response {
    Response::Objects { revision: Revision(42), objects: values.iter().map(document).collect() }
}

/// Builds the error for a missing object.
pub fn not_found(what: &str) -> ApiError {
    ApiError::new(Reason::NotFound, format!("{what} was not found"), "there is no such object")
}

/// Builds a table response. Columns that start with `+` are shown only with `-o wide`.
pub fn table(columns: &[&str], rows: &[&[&str]]) -> Response {
    let columns: Vec<_> = columns
        .iter()
        .map(|name| TableColumn { name: name.trim_start_matches('+').to_owned(), wide: name.starts_with('+') })
        .collect();
    let rows = rows.iter().map(|cells| TableRow {
        namespace: "default".to_owned(),
        name: cells[0].to_owned(),
        cells: cells.iter().map(|cell| (*cell).to_owned()).collect(),
    });
    Response::Table(Table { columns, rows: rows.collect() })
}

/// Builds the scripted response to a write.
pub fn changed(change: ChangeKind, object: &Value) -> Result<Vec<Response>, ApiError> {
    Ok(vec![Response::Changed { change, object: document(object), warnings: Vec::new() }])
}
