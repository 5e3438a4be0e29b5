use std::time::Duration;

use async_trait::async_trait;
use quorate_proto::{
    codec,
    error::Reason,
    ids::RequestId,
    kv::{
        conditional_txn::{ConditionalTxn, MAX_TOTAL_OPERATIONS},
        key::{Key, MAX_KEY},
        lease::MAX_LEASE_KEYS,
        query::{Page, Query, ReadConsistency},
        range::KeyRange,
        txn::{Command, Document, MAX_TXN, Revision, Txn},
        watch::{WatchFrom, WatchSpec},
    },
    rpc::kv::MAX_LEASE,
};

use super::*;
use crate::backend::DeliveryStream;

/// A store that returns canned responses.
struct StubStore {
    query: Result<Page, QueryError>,
    outcome: CommandOutcome,
    deliveries: Vec<Result<Bytes, WatchEnd>>,
    lease: Option<Lease>,
    leases: Vec<LeaseId>,
}

impl Default for StubStore {
    fn default() -> Self {
        let (query, outcome) = (Ok(Page::default()), CommandOutcome::Granted);
        Self { query, outcome, deliveries: Vec::new(), lease: None, leases: Vec::new() }
    }
}

#[async_trait]
impl KeyValue for StubStore {
    async fn query(&self, _read: ReadConsistency, _query: &Query) -> Result<Page, QueryError> {
        self.query.clone()
    }

    async fn execute(&self, _command: Command) -> Result<CommandOutcome, ApiError> {
        Ok(self.outcome.clone())
    }

    async fn watch(&self, spec: WatchSpec) -> Result<(Revision, DeliveryStream), WatchEnd> {
        match spec.from {
            WatchFrom::After(Revision(0)) => Err(WatchEnd::Compacted { oldest: Revision(5) }),
            _ => Ok((Revision(9), stream::iter(self.deliveries.clone()).boxed())),
        }
    }

    async fn keep_alive(&self, _lease: LeaseId) -> Result<Option<Duration>, ApiError> {
        Ok(Some(Duration::from_secs(7)))
    }

    async fn lease(&self, _lease: LeaseId) -> Result<Option<Lease>, ApiError> {
        Ok(self.lease.clone())
    }

    fn attached_keys(&self, _lease: LeaseId) -> Result<Vec<Key>, ApiError> {
        Ok(Vec::new())
    }

    fn usage(&self) -> Result<crate::StoreUsage, ApiError> {
        Ok(crate::StoreUsage::default())
    }

    async fn leases(&self) -> Result<Vec<LeaseId>, ApiError> {
        Ok(self.leases.clone())
    }
}

async fn call(store: &StubStore, request: KvRequest) -> Vec<Response> {
    match handle(store, request, store.leases()).await {
        Ok(responses) => responses.collect().await,
        Err(error) => vec![Response::Error(error)],
    }
}

fn query() -> KvRequest {
    KvRequest::Query { read: ReadConsistency::Stale, query: Query::new(KeyRange::prefix("/kv/").unwrap()) }
}

fn watch(after: u64) -> KvRequest {
    KvRequest::Watch(WatchSpec::new(KeyRange::prefix("/kv/").unwrap(), WatchFrom::After(Revision(after))))
}

#[tokio::test]
async fn query_errors_map_to_distinct_responses() {
    let response = async |query| call(&StubStore { query, ..StubStore::default() }, self::query()).await;
    let compacted = response(Err(QueryError::Compacted { oldest: Revision(5) })).await;
    assert_eq!(compacted, [Response::Store(KvResponse::Compacted { oldest: Revision(5) })]);
    let (requested, current) = (Revision(9), Revision(5));
    let future = response(Err(QueryError::FutureRevision { requested, current })).await;
    assert_eq!(future, [Response::Store(KvResponse::FutureRevision { requested, current })]);
    let error = ApiError::new(Reason::Unavailable, "failed to read objects", "no quorum");
    assert_eq!(response(Err(QueryError::Other(error.clone()))).await, [Response::Error(error)]);
}

#[tokio::test]
async fn oversized_txn_results_are_dropped_but_txn_succeeds() {
    let revision = Revision(7);
    let row =
        |key: Key, document| Row { key, created: revision, modified: revision, version: 1, lease: None, document };
    // The previous rows: one of maximum size, followed by keys only.
    let large = row(Key::new("kv", "b", None, "n").unwrap(), Some(Document(vec![b'x'; MAX_TXN - 100].into())));
    let longest = Key::new("kv", "b", None, &"n".repeat(MAX_KEY - 10)).unwrap();
    let found = async |others: usize| {
        let rows = std::iter::once(large.clone()).chain(std::iter::repeat_n(row(longest.clone(), None), others));
        let results = Some(rows.map(|row| OperationResult::Put(Some(row))).collect());
        let outcome = CommandOutcome::Conditional(ConditionalTxnResult { revision, succeeded: true, results });
        let command = Command::Conditional { request: RequestId(1), branch: ConditionalTxn::new() };
        let responses = call(&StubStore { outcome, ..StubStore::default() }, KvRequest::Execute(command)).await;
        assert!(codec::frame(&responses[0], cap::API).is_ok(), "the response must fit in a frame");
        match &responses[..] {
            [Response::Store(KvResponse::Outcome(CommandOutcome::Conditional(branched)))] => branched.results.is_some(),
            other => panic!("{} answers", other.len()),
        }
    };
    assert_eq!([found(0).await, found(MAX_TOTAL_OPERATIONS).await], [true, false]);
}

#[tokio::test]
async fn watch_reports_start_revision_and_end_reason() {
    let after = Revision(11);
    let end = WatchEnd::Cancelled { after, because: "the node is stopping".to_owned() };
    let store = StubStore { deliveries: vec![Ok(Bytes::from_static(b"x")), Err(end)], ..StubStore::default() };
    let expected = [
        KvResponse::WatchCreated(Revision(9)),
        KvResponse::WatchChunk { bytes: Bytes::from_static(b"x"), more: false },
        KvResponse::Cancelled { after, because: "the node is stopping".to_owned() },
    ];
    assert_eq!(call(&store, watch(9)).await, expected.map(Response::Store));
    assert_eq!(call(&store, watch(0)).await, [Response::Store(KvResponse::Compacted { oldest: Revision(5) })]);
}

#[tokio::test]
async fn large_delivery_is_split_into_frames() {
    let payload: Bytes = (0..cap::APPEND).map(|at| (at % 251) as u8).collect();
    let store =
        StubStore { deliveries: vec![Ok(payload.clone()), Ok(Bytes::from_static(b"next"))], ..StubStore::default() };
    let (mut joined, mut deliveries) = (Vec::new(), Vec::new());
    for response in call(&store, watch(9)).await {
        assert!(codec::frame(&response, cap::API).is_ok());
        if let Response::Store(KvResponse::WatchChunk { bytes, more }) = response {
            joined.extend_from_slice(&bytes);
            if !more {
                deliveries.push(std::mem::take(&mut joined));
            }
        }
    }
    assert_eq!(deliveries, [payload.to_vec(), b"next".to_vec()]);
}

#[tokio::test]
async fn lease_hides_internal_keys_and_reports_truncation() {
    let id = LeaseId::new(7).unwrap();
    let lease = |keys| Some(Lease { id, ttl_seconds: 9, remaining_millis: 100, keys });
    let asked = async |keys| {
        let responses =
            call(&StubStore { lease: lease(keys), ..StubStore::default() }, KvRequest::TimeToLive(id)).await;
        match responses.as_slice() {
            [response @ Response::Store(KvResponse::Lease { lease: Some(lease), more })] => {
                assert!(codec::frame(response, cap::API).is_ok());
                (lease.keys.len(), *more)
            }
            other => panic!("{other:?}"),
        }
    };
    let own = |number: u32| Key::new("kv", &"b".repeat(240), Some(&"n".repeat(240)), &format!("{number}")).unwrap();
    let event = Key::new("", "events", Some("default"), "e").unwrap();
    assert_eq!(asked(vec![event, own(1)]).await, (1, false));
    let (count, more) = asked((0..MAX_LEASE_KEYS).map(own).collect()).await;
    assert!(more && count > 1000, "{count}");
    let none = call(&StubStore::default(), KvRequest::TimeToLive(id)).await;
    assert_eq!(none, [Response::Store(KvResponse::Lease { lease: None, more: false })]);
    let kept = call(&StubStore::default(), KvRequest::KeepAlive(id)).await;
    assert_eq!(kept, [Response::Store(KvResponse::Renewed(Some(7)))]);
}

#[tokio::test]
async fn lease_list_hides_internal_leases_and_is_truncated() {
    let asked = async |leases| {
        let responses = call(&StubStore { leases, ..StubStore::default() }, KvRequest::Leases).await;
        match responses.as_slice() {
            [response @ Response::Store(KvResponse::Leases { leases, more })] => {
                assert!(codec::frame(response, cap::API).is_ok());
                (leases.len(), *more)
            }
            other => panic!("{other:?}"),
        }
    };
    let [own, clusters] = [MAX_LEASE, MAX_LEASE + 1].map(|number| LeaseId::new(number).unwrap());
    assert_eq!(asked(vec![own, clusters]).await, (1, false));
    let (count, more) = asked(vec![own; 1 << 18]).await;
    assert!(more && count > 100_000, "{count}");
}

#[test]
fn further_levels_are_refused_until_the_release_is_stored() {
    let put = |key| {
        let txn = Txn::new().put(Key::parse(key).unwrap(), Document(Bytes::new()));
        check_levels(&KvRequest::Execute(Command::Apply { request: RequestId(1), txn }), &Snapshot::default())
    };
    assert_eq!(put("/kv/config/shop/web"), Ok(()));
    let refusal = put("/kv/config/shop/web/host").unwrap_err();
    assert!(refusal.because.contains("`/kv/config/shop/web/host` has further levels"), "{refusal:?}");
}
