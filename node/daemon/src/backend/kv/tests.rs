use std::{num::NonZeroU64, sync::Arc};

use quorate_apiserver::{Caller, ObjectStore as _};
use quorate_host::clock::SystemRandom;
use quorate_objects::snapshot::Snapshot;
use quorate_proto::{
    kv::{
        conditional_txn::{ConditionalTxn, Operation},
        key::Key,
        range::KeyRange,
        txn::{Document, MAX_TXN, Txn},
        watch::WatchFrom,
    },
    random::Random as _,
    rpc::{
        Request, Response,
        kv::{KvRequest, KvResponse},
    },
};

use super::*;
use crate::testing::{SingleNode, namespace, wait_until, within};

fn key(name: &str) -> Key {
    Key::new("kv", "bench", None, name).unwrap()
}

fn all() -> KeyRange {
    KeyRange::prefix("/kv/").unwrap()
}

fn put(name: &str, value: &'static str) -> KvRequest {
    let txn = Txn::new().put(key(name), Document(bytes::Bytes::from_static(value.as_bytes())));
    KvRequest::Execute(Command::Apply { request: SystemRandom.request_id(), txn })
}

async fn call_streaming(alone: &SingleNode, request: KvRequest) -> futures_util::stream::BoxStream<'static, Response> {
    alone.node.services.api.handle(Caller::local("ada"), Request::Store(request))
}

async fn call(alone: &SingleNode, request: KvRequest) -> KvResponse {
    match within(call_streaming(alone, request).await.next()).await {
        Some(Response::Store(response)) => response,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn keys_are_written_read_watched_and_deleted_with_lease() {
    let alone = SingleNode::start().await;
    let mut watch = call_streaming(&alone, KvRequest::Watch(WatchSpec::new(all(), WatchFrom::Now))).await;
    let Some(Response::Store(KvResponse::WatchCreated(begun))) = within(watch.next()).await else { panic!() };
    let KvResponse::Outcome(CommandOutcome::Applied(first)) = call(&alone, put("a", "1")).await else { panic!() };
    assert!(first > begun);
    let lease = LeaseId(NonZeroU64::MIN);
    let grant = Command::Grant { request: SystemRandom.request_id(), lease, ttl_seconds: 60 };
    assert_eq!(call(&alone, KvRequest::Execute(grant)).await, KvResponse::Outcome(CommandOutcome::Granted));
    assert_eq!(call(&alone, KvRequest::KeepAlive(lease)).await, KvResponse::Renewed(Some(60)));
    let leases = KvResponse::Leases { leases: vec![lease], more: false };
    assert_eq!(call(&alone, KvRequest::Leases).await, leases);
    let document = Document(bytes::Bytes::from_static(b"2"));
    let branch =
        ConditionalTxn::new().then(Operation::Put { key: key("b"), document, lease: Some(lease), previous: false });
    call(&alone, KvRequest::Execute(Command::Conditional { request: SystemRandom.request_id(), branch })).await;
    match call(&alone, KvRequest::TimeToLive(lease)).await {
        KvResponse::Lease { lease: Some(lease), more: false } => assert_eq!(lease.keys, [key("b")]),
        other => panic!("{other:?}"),
    }
    let query = KvRequest::Query { read: ReadConsistency::Linearizable, query: Query::new(all()) };
    let keys = async || match call(&alone, query.clone()).await {
        KvResponse::Page(page) => page.rows.into_iter().map(|row| row.key).collect::<Vec<_>>(),
        other => panic!("{other:?}"),
    };
    assert_eq!(keys().await, [key("a"), key("b")]);
    let revoke = Command::Revoke { request: SystemRandom.request_id(), lease, granted: None };
    call(&alone, KvRequest::Execute(revoke)).await;
    assert_eq!(keys().await, [key("a")]);
    assert_eq!(call(&alone, KvRequest::KeepAlive(lease)).await, KvResponse::Renewed(None));

    let mut seen = Vec::new();
    while seen.len() < 3 {
        let Some(Response::Store(KvResponse::WatchChunk { bytes, more: false })) = within(watch.next()).await else {
            panic!()
        };
        let Delivery::Update(update) = codec::decode(&bytes, cap::APPEND).unwrap() else { panic!() };
        seen.extend(update.events.into_iter().map(|event| (event.key, event.now.is_some())));
    }
    assert_eq!(seen, [(key("a"), true), (key("b"), true), (key("b"), false)]);
}

#[tokio::test]
async fn compacted_and_future_revisions_are_distinguished() {
    let alone = SingleNode::start().await;
    for value in ["1", "2", "3"] {
        call(&alone, put("a", value)).await;
    }
    let KvResponse::Outcome(CommandOutcome::Applied(last)) = call(&alone, put("a", "4")).await else { panic!() };
    let compact = Command::Compact { request: SystemRandom.request_id(), revision: last };
    let compacted = call(&alone, KvRequest::Execute(compact.clone())).await;
    assert_eq!(compacted, KvResponse::Outcome(CommandOutcome::Compacted(last)));
    let (old, future) = (Revision(last.0 - 1), Revision(last.0 + 100));
    let query = |at| KvRequest::Query { read: ReadConsistency::Linearizable, query: Query::new(all()).at(at) };
    assert_eq!(call(&alone, query(old)).await, KvResponse::Compacted { oldest: last });
    match call(&alone, query(future)).await {
        KvResponse::FutureRevision { requested, .. } => assert_eq!(requested, future),
        other => panic!("{other:?}"),
    }
    let watch = KvRequest::Watch(WatchSpec::new(all(), WatchFrom::After(Revision(old.0 - 1))));
    assert_eq!(call(&alone, watch).await, KvResponse::Compacted { oldest: last });
    let again = Command::Compact { request: SystemRandom.request_id(), revision: last };
    let refused = CommandOutcome::Rejected(CommandRejection::Compacted { oldest: last });
    assert_eq!(call(&alone, KvRequest::Execute(again)).await, KvResponse::Outcome(refused));
}

#[tokio::test]
async fn oversized_txn_and_branch_are_rejected_as_too_large() {
    let alone = SingleNode::start().await;
    let (request, document) = (SystemRandom.request_id(), Document(vec![b'x'; MAX_TXN].into()));
    let txn = Txn::new().put(key("a"), document.clone());
    let branch = ConditionalTxn::new().then(Operation::put(key("a"), document));
    for command in [Command::Apply { request, txn }, Command::Conditional { request, branch }] {
        let Some(Response::Error(error)) =
            within(call_streaming(&alone, KvRequest::Execute(command)).await.next()).await
        else {
            panic!("the write was accepted")
        };
        let because = "transaction has 1572877 bytes, exceeding the limit of 1572864";
        assert_eq!((error.reason, error.because.as_str()), (Reason::TooLarge, because));
        assert_eq!(error.hint.as_deref(), Some("reduce its size or split it"));
    }
}

#[tokio::test]
async fn watch_reports_resume_revision_on_shutdown() {
    let alone = SingleNode::start().await;
    let spec = WatchSpec::new(KeyRange::key(&key("a")), WatchFrom::Now);
    let mut watch = call_streaming(&alone, KvRequest::Watch(spec)).await;
    within(watch.next()).await.unwrap();
    call(&alone, put("a", "1")).await;
    within(watch.next()).await.unwrap();
    // Revisions that the watch skipped may be compacted before it resumes.
    let KvResponse::Outcome(CommandOutcome::Applied(last)) = call(&alone, put("b", "1")).await else { panic!() };
    assert!(tokio::time::timeout(Duration::from_millis(100), watch.next()).await.is_err());
    alone.shutdown.cancel();
    match within(watch.next()).await {
        Some(Response::Store(KvResponse::Cancelled { after, .. })) => assert_eq!(after, last),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn oversized_watch_event_reports_revision_to_resume_from() {
    let alone = SingleNode::start().await;
    let large = bytes::Bytes::from(vec![b'x'; 1 << 20]);
    for name in ["a", "b", "c", "d"] {
        let txn = Txn::new().put(key(name), Document(large.clone()));
        call(&alone, KvRequest::Execute(Command::Apply { request: SystemRandom.request_id(), txn })).await;
    }
    let spec = WatchSpec { previous: true, ..WatchSpec::new(all(), WatchFrom::Now) };
    let mut watch = call_streaming(&alone, KvRequest::Watch(spec)).await;
    within(watch.next()).await.unwrap();
    let branch = ConditionalTxn::new().then(Operation::delete(all()));
    let command = Command::Conditional { request: SystemRandom.request_id(), branch };
    let KvResponse::Outcome(CommandOutcome::Conditional(deleted)) = call(&alone, KvRequest::Execute(command)).await
    else {
        panic!()
    };
    let Some(Response::Error(error)) = within(watch.next()).await else { panic!() };
    let hint =
        format!("restart the watch from revision {}, without previous rows or with smaller ranges", deleted.revision);
    assert_eq!((error.reason, error.hint), (Reason::TooLarge, Some(hint)));

    let before = WatchFrom::After(Revision(deleted.revision.0 - 1));
    let mut again = call_streaming(&alone, KvRequest::Watch(WatchSpec::new(all(), before))).await;
    within(again.next()).await.unwrap();
    let Some(Response::Store(KvResponse::WatchChunk { bytes, .. })) = within(again.next()).await else { panic!() };
    let Delivery::Update(update) = codec::decode(&bytes, cap::APPEND).unwrap() else { panic!() };
    assert_eq!((update.revision, update.events.len()), (deleted.revision, 4));
}

#[tokio::test]
async fn user_keys_bypass_snapshots_and_wake_no_controller() {
    let alone = SingleNode::start().await;
    alone.put(namespace("shop")).await;
    let mut snapshots = alone.node.snapshots.clone();
    let before: Arc<Snapshot> = Arc::clone(&snapshots.borrow_and_update());
    let KvResponse::Outcome(CommandOutcome::Applied(last)) = call(&alone, put("a", "no JSON")).await else { panic!() };
    // A read waits until the snapshot reaches the written revision. The objects are unchanged.
    let read = within(alone.node.objects.snapshot(ReadConsistency::Linearizable)).await.unwrap();
    assert!(read.revision() >= last);
    assert_eq!(read.all().collect::<Vec<_>>(), before.all().collect::<Vec<_>>());
    assert!(!snapshots.has_changed().unwrap());
    wait_until(|| snapshots.borrow().revision() >= last).await;
    // An object watch that saw none of these writes still advances its resume revision past them.
    let mut changes =
        alone.node.objects.changes("/core/pods/".to_owned(), before.revision(), ReadConsistency::Linearizable);
    for _ in 0..150 {
        call(&alone, put("a", "x")).await;
    }
    let seen = within(changes.next()).await.unwrap().unwrap();
    assert!(seen[0].revision.0 >= before.revision().0 + 100);
}
