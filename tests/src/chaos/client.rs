//! Workload clients for the chaos test.
//!
//! Each client sends one request at a time to any node and records the response in the history.
//!
//! Invariant: every document is written by exactly one request, and a retried request keeps its ID.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use quorate_proto::{
    error::{ApiError, Reason},
    ids::{NodeId, RequestId},
    kv::{
        key::Key,
        txn::{Document, Outcome, Revision, Txn},
    },
};
use rand::{RngExt as _, rngs::StdRng};
use tokio::time::{sleep, timeout};

use super::{
    availability::AvailabilityTracker,
    history::HistoryRecorder,
    nodes::{ConnectionPool, NodeConnection},
};
use crate::{
    error::BoxError,
    store_sim::history::{ClientAction, Freshness, Operation, Page, WriteResult},
};

/// Number of keys that the clients contend for.
const KEYS: usize = 12;

/// Timeout for a write. After it expires, the outcome of the write is unknown.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout for a read. It is long so that a paused node can respond after it resumes, and that
/// response must not be stale.
const READ_TIMEOUT: Duration = Duration::from_secs(12);

/// Think time between two operations of a client, in milliseconds. Leaves CPU time for other work
/// on the machine.
const THINK_TIME_MILLIS: std::ops::Range<u64> = 1..40;

/// State shared by all clients.
pub(super) struct WorkloadContext {
    pub(super) nodes: Arc<ConnectionPool>,
    pub(super) recorder: Arc<HistoryRecorder>,
    pub(super) availability: Arc<AvailabilityTracker>,
    /// Whether the store applies a retried request at most once.
    pub(super) deduplicated: bool,
    pub(super) stop: AtomicBool,
}

/// A sequential workload client.
pub(super) struct Client {
    index: usize,
    random: StdRng,
    count: u64,
    /// A request whose outcome is unknown.
    unresolved: Option<(RequestId, Txn)>,
    /// The last modification revision that this client observed for each key.
    seen: BTreeMap<Key, Revision>,
}

impl Client {
    pub(super) const fn new(index: usize, random: StdRng) -> Self {
        Self { index, random, count: 0, unresolved: None, seen: BTreeMap::new() }
    }

    /// Sends requests until `WorkloadContext::stop` is set.
    pub(super) async fn run(mut self, shared: Arc<WorkloadContext>) -> Result<(), BoxError> {
        while !shared.stop.load(Ordering::Relaxed) {
            // Clients mostly stick to one node, so that a hung node does not block all of them.
            let node =
                if self.random.random_range(0..8) == 0 { self.random.random_range(0..3) } else { self.index % 3 };
            if let Some(link) = shared.nodes.connection(node).await {
                let action = self.next_operation(&shared)?;
                let action = execute(&shared, self.index, node, &link, action).await;
                self.observe(action);
            }
            sleep(Duration::from_millis(self.random.random_range(THINK_TIME_MILLIS))).await;
        }
        Ok(())
    }

    fn observe(&mut self, action: ClientAction) {
        match action {
            ClientAction::Write { response: WriteResult::Decided(Outcome::Applied(revision)), txn, .. } => {
                self.seen.extend(txn.writes.iter().map(|write| (write.key().clone(), revision)));
            }
            ClientAction::Write { response: WriteResult::Decided(Outcome::Stale(key)), .. } => {
                self.seen.remove(&key);
            }
            ClientAction::Write { response: WriteResult::Unknown, request, txn } => {
                self.unresolved = Some((request, txn));
            }
            ClientAction::Read { page: Some(page), .. } => {
                self.seen.extend(page.rows.iter().map(|(key, now)| (key.clone(), now.modified)));
            }
            _ => {}
        }
    }

    fn next_operation(&mut self, shared: &WorkloadContext) -> Result<ClientAction, BoxError> {
        let retry = shared.deduplicated && self.random.random_range(0..100) < 80;
        if let Some((request, txn)) = self.unresolved.take()
            && retry
        {
            return Ok(ClientAction::Write { request, txn, response: WriteResult::Unknown });
        }
        self.count += 1;
        let record = &shared.recorder;
        let contended = record.key(&format!("k{:02}", self.random.random_range(0..KEYS)))?;
        let prefix = || contended.as_str().to_owned();
        let read = |freshness, prefix| Ok(ClientAction::Read { freshness, prefix, page: None });
        let txn = match self.random.random_range(0..100) {
            0..20 => return read(Freshness::Linearizable, prefix()),
            20..23 => return read(Freshness::Linearizable, format!("{}k", record.prefix)),
            23..30 => return read(Freshness::Stale, prefix()),
            30..55 => Txn::new().put(contended, self.document(0)),
            55..70 => {
                let seen = self.seen.get(&contended).copied();
                Txn::new().expect(contended.clone(), seen).put(contended, self.document(0))
            }
            70..80 => {
                let other = record.key(&format!("m{:02}", self.random.random_range(0..KEYS)))?;
                Txn::new().put(contended, self.document(0)).put(other, self.document(1))
            }
            // This key is never written again, so it must exist for the rest of the run.
            80..92 => Txn::new().put(record.key(&format!("own-{}-{}", self.index, self.count))?, self.document(0)),
            _ => Txn::new().delete(contended),
        };
        let request = RequestId(u128::from(self.random.random::<u64>()) << 64 | u128::from(self.count));
        Ok(ClientAction::Write { request, txn, response: WriteResult::Unknown })
    }

    fn document(&self, slot: usize) -> Document {
        Document(Bytes::from(format!("\"{}-{}-{slot}\"", self.index, self.count)))
    }
}

/// Sends an operation to a node and records the call and its response in the history.
pub(super) async fn execute(
    shared: &WorkloadContext,
    client: usize,
    node: usize,
    link: &NodeConnection,
    mut action: ClientAction,
) -> ClientAction {
    let called = shared.recorder.now();
    let operation = Operation {
        client,
        node: NodeId(node as u128),
        incarnation: link.incarnation,
        called,
        returned: None,
        action: action.clone(),
    };
    let number = shared.recorder.record_call(operation);
    let completion =
        link.exited.run_until_cancelled(send_request(link, &mut action)).await.unwrap_or(Completion::NoResponse);
    match completion {
        Completion::Responded => {
            shared.recorder.record_return(number, action.clone());
            if matches!(action, ClientAction::Write { response: WriteResult::Decided(Outcome::Applied(_)), .. }) {
                shared.availability.record_ack(called, shared.recorder.now());
            }
        }
        Completion::NoResponse => {}
        Completion::Disconnected => shared.nodes.discard(node, link).await,
    }
    action
}

/// How a request ended.
enum Completion {
    Responded,
    NoResponse,
    /// No response arrived, and the connection is unusable.
    Disconnected,
}

async fn send_request(link: &NodeConnection, action: &mut ClientAction) -> Completion {
    match action {
        ClientAction::Write { request, txn, response } => {
            let Ok(result) = timeout(WRITE_TIMEOUT, link.session.transact(*request, txn.clone())).await else {
                return Completion::NoResponse;
            };
            match result {
                Ok(outcome) => *response = WriteResult::Decided(outcome),
                Err(failure) => match failure.downcast_ref::<ApiError>().map(|error| error.reason) {
                    Some(Reason::Timeout | Reason::Internal) => {}
                    Some(_) => *response = WriteResult::NotApplied,
                    None => return Completion::Disconnected,
                },
            }
            Completion::Responded
        }
        ClientAction::Read { freshness, prefix, page } => {
            let stale = *freshness == Freshness::Stale;
            match timeout(READ_TIMEOUT, link.session.rows(prefix, stale, None)).await {
                Ok(Ok(rows)) => {
                    *page = Some(Page { revision: rows.revision, rows: rows.rows });
                    Completion::Responded
                }
                Ok(Err(failure)) if failure.is::<ApiError>() => Completion::Responded,
                Ok(Err(_)) => Completion::Disconnected,
                Err(_) => Completion::NoResponse,
            }
        }
    }
}
