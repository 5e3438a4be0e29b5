//! Tests for queries, range watches and compaction on a three-node cluster.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use quorate_proto::{
    codec::{self, cap},
    ids::{NodeId, RequestId},
    kv::{
        conditional_txn::{ConditionalTxn, Operation, OperationResult, Operator, Target},
        key::Key,
        query::{Query, ReadConsistency, Select},
        range::KeyRange,
        txn::{MAX_TXN, Revision, Txn},
        watch::{Delivery, Update, WatchFrom, WatchSpec},
    },
};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::fixture::{CLUSTER, Cluster, StorageKind, document, key, open_with, wait_until};
use crate::{
    Config, DiskFault, MemoryEngine, RangeWatch, RangeWatchEvent, ReadError, Retention, SharedUpdate, Storage, Timing,
    WatchError,
    mvcc::MIN_REVISION_BUMP,
    storage::{columns::Column, with_view},
    watch::{Feed, Leases, Progress},
};

async fn next_update(watch: &mut RangeWatch) -> Arc<SharedUpdate> {
    match timeout(Duration::from_secs(60), watch.next()).await.unwrap().unwrap() {
        RangeWatchEvent::Update(update) => update,
        mark @ RangeWatchEvent::Progress(_) => panic!("{mark:?}"),
    }
}

/// Summarises each event as (key, is a put, has a previous value).
fn summary(update: &Update) -> Vec<(&str, bool, bool)> {
    update.events.iter().map(|event| (event.key.name(), event.now.is_some(), event.before.is_some())).collect()
}

async fn delete(cluster: &Cluster, request: u128, name: &str) -> Revision {
    cluster.store(1).propose(RequestId(request), Txn::new().delete(key(name))).await.unwrap();
    cluster.store(1).read(ReadConsistency::Linearizable).await.unwrap()
}

fn key_watch(name: &str, from: WatchFrom) -> WatchSpec {
    WatchSpec::new(KeyRange::key(&key(name)), from)
}

#[tokio::test(start_paused = true)]
async fn range_watch_delivers_only_matching_events() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    for name in ["a", "b", "a"] {
        cluster.put(1, name).await;
    }
    let last = delete(&cluster, 900, "a").await;
    cluster.wait_for_revision(2, last).await;
    let store = cluster.store(2);
    let past = WatchFrom::After(Revision(0));
    let mut all = store.watch_range(key_watch("a", past)).unwrap();
    let mut puts = store.watch_range(WatchSpec { no_deletes: true, ..key_watch("a", past) }).unwrap();
    let mut deletes = store.watch_range(WatchSpec { no_puts: true, previous: true, ..key_watch("a", past) }).unwrap();
    for (revision, expected) in [(1, ("a", true, false)), (3, ("a", true, false)), (4, ("a", false, false))] {
        let received = next_update(&mut all).await;
        assert_eq!((received.update().revision.0, summary(received.update())), (revision, vec![expected]));
    }
    assert_eq!(
        [next_update(&mut puts).await, next_update(&mut puts).await].map(|received| received.update().revision.0),
        [1, 3]
    );
    let received = next_update(&mut deletes).await;
    assert_eq!(summary(received.update()), [("a", false, true)]);
    assert_eq!(received.update().events[0].before.as_ref().unwrap().version, 2);
    assert!(timeout(Duration::from_secs(5), puts.next()).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn watch_returns_large_previous_value_live_and_from_history() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let large = |letter: &str| document(&letter.repeat(5000));
    for letter in ["a", "b"] {
        cluster.propose(1, Txn::new().put(key("web"), large(letter))).await.unwrap();
    }
    cluster.wait_for_revision(1, Revision(2)).await;
    let store = cluster.store(1);
    let page = store.query(ReadConsistency::Stale, &Query::new(KeyRange::key(&key("web")))).await.unwrap();
    assert_eq!(page.rows[0].document, Some(large("b")));
    let after = |revision| WatchSpec { previous: true, ..key_watch("web", WatchFrom::After(Revision(revision))) };
    let [mut past, mut live] = [1, 2].map(|revision| store.watch_range(after(revision)).unwrap());
    let before = |received: Arc<SharedUpdate>| received.update().events[0].before.clone().and_then(|row| row.document);
    assert_eq!(before(next_update(&mut past).await), Some(large("a")));
    cluster.propose(1, Txn::new().put(key("web"), large("c"))).await.unwrap();
    cluster.wait_for_revision(1, Revision(3)).await;
    // A watch that was open at the time gets the previous value even after compaction.
    store.compact(RequestId(900), Revision(3)).await.unwrap();
    wait_until("the compaction is applied", || async { store.get_at(&key("web"), Revision(2)).is_err().then_some(()) })
        .await;
    for watch in [&mut past, &mut live] {
        assert_eq!(before(next_update(watch).await), Some(large("b")));
    }
}

#[tokio::test(start_paused = true)]
async fn watch_events_match_from_memory_disk_and_after_resume() {
    let mut cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let spec = |from| WatchSpec { previous: true, ..WatchSpec::new(KeyRange::all(), from) };
    let mut live = cluster.store(1).watch_range(spec(WatchFrom::Now)).unwrap();
    let both = ConditionalTxn::new()
        .then(Operation::put(key("a"), document("a")))
        .then(Operation::put(key("b"), document("b")));
    cluster.store(1).branch(RequestId(900), both).await.unwrap();
    cluster.put(1, "a").await;
    let last = delete(&cluster, 901, "b").await;
    let mut received = Vec::new();
    for _ in 0..last.0 {
        received.push(next_update(&mut live).await.update().clone());
    }
    drop(live);
    cluster.wait_for_revision(2, last).await;
    cluster.stop(2).await;
    cluster.start(2).await;
    cluster.wait_for_revision(2, last).await;
    let mut again = cluster.store(2).watch_range(spec(WatchFrom::After(Revision(0)))).unwrap();
    assert_eq!(*next_update(&mut again).await.update(), received[0], "a transaction must arrive as one update");
    let mut resumed = cluster.store(3).watch_range(spec(WatchFrom::After(again.delivered()))).unwrap();
    for expected in &received[1..] {
        assert_eq!(next_update(&mut resumed).await.update(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn watch_returns_previous_values_of_oversized_deletion() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let large = document(&"x".repeat(MAX_TXN / 2));
    for number in 0..8 {
        cluster.propose(1, Txn::new().put(key(&number.to_string()), large.clone())).await.unwrap();
    }
    let last = cluster.store(1).read(ReadConsistency::Linearizable).await.unwrap();
    let spec = WatchSpec { previous: true, ..key_watch("3", WatchFrom::After(last)) };
    let mut watch = cluster.store(1).watch_range(spec).unwrap();
    let all = ConditionalTxn::new().then(Operation::delete(KeyRange::all()));
    cluster.store(1).branch(RequestId(900), all).await.unwrap();
    cluster.put(1, "3").await;
    assert_eq!(summary(next_update(&mut watch).await.update()), [("3", false, true)]);
    assert_eq!(summary(next_update(&mut watch).await.update()), [("3", true, false)]);
}

#[tokio::test(start_paused = true)]
async fn progress_stays_between_watch_start_and_delivered_events() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    cluster.put(1, "a").await;
    let marks = |from| WatchSpec { progress_millis: Some(1000), ..key_watch("a", from) };
    let mut watch = cluster.store(1).watch_range(marks(WatchFrom::Now)).unwrap();
    let mut future = cluster.store(1).watch_range(marks(WatchFrom::After(Revision(4)))).unwrap();
    assert!(
        timeout(Duration::from_secs(5), future.next()).await.is_err(),
        "no progress is due before the start revision"
    );
    for name in ["b", "c"] {
        cluster.put(1, name).await;
    }
    let mark = async |watch: &mut RangeWatch| match watch.next().await.unwrap() {
        RangeWatchEvent::Progress(revision) => revision,
        RangeWatchEvent::Update(update) => panic!("{update:?}"),
    };
    wait_until("the watch reaches the latest revision", || async { Some(()) }).await;
    let first = mark(&mut watch).await;
    assert!(first <= Revision(3));
    assert_eq!(mark(&mut watch).await, Revision(3), "progress must cover revisions outside the range");
    let last = cluster.put(1, "a").await;
    assert_eq!(next_update(&mut watch).await.update().revision, last);
    assert_eq!(mark(&mut watch).await, last);
    assert_eq!(mark(&mut future).await, last);
    let next = cluster.put(1, "a").await;
    assert_eq!(next_update(&mut future).await.update().revision, next);
}

#[tokio::test(start_paused = true)]
async fn watch_reports_progress_while_catching_up() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let mut last = Revision(0);
    for _ in 0..100 {
        last = cluster.put(1, "b").await;
    }
    cluster.wait_for_revision(1, last).await;
    let spec = WatchSpec { progress_millis: Some(1000), ..key_watch("a", WatchFrom::After(Revision(0))) };
    let mut watch = cluster.store(1).watch_range(spec).unwrap();
    // Simulate the time that it takes to scan many non-matching events.
    sleep(Duration::from_secs(1)).await;
    for expected in [Revision(1), last] {
        let received = watch.next().await.unwrap();
        assert!(
            matches!(received, RangeWatchEvent::Progress(upto) if upto == expected),
            "expected progress at {expected}, got {received:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn ten_thousand_watches_share_one_encoded_event() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let spec = || WatchSpec::new(KeyRange::prefix("/core/").unwrap(), WatchFrom::Now);
    let mut watches: Vec<_> = (0..10_000).map(|_| cluster.store(1).watch_range(spec()).unwrap()).collect();
    let alone = Txn::new().put(key("a"), document("a"));
    let with_others = alone.clone().put(Key::new("kv", "bench", None, "b").unwrap(), document("b"));
    for txn in [alone, with_others] {
        cluster.propose(1, txn).await.unwrap();
        let first = next_update(&mut watches[0]).await;
        assert_eq!(summary(first.update()), [("a", true, false)]);
        let frame = first.frame().unwrap();
        for watch in &mut watches[1..] {
            let received = next_update(watch).await;
            assert!(Arc::ptr_eq(&received, &first));
            assert_eq!(received.frame().unwrap().as_ptr(), frame.as_ptr(), "the encoded frame must be shared");
        }
        let sent: Delivery = codec::decode(&frame, cap::APPEND).unwrap();
        assert_eq!(sent, Delivery::Update(first.update().clone()));
    }
}

#[tokio::test(start_paused = true)]
async fn compacted_and_future_revisions_have_distinct_errors() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    for name in ["a", "b", "a", "c"] {
        cluster.put(1, name).await;
    }
    cluster.store(2).compact(RequestId(900), Revision(3)).await.unwrap();
    let store = cluster.store(3);
    let at = |revision| Query::new(KeyRange::all()).at(Revision(revision));
    let page = store.query(ReadConsistency::Linearizable, &at(3)).await.unwrap();
    assert_eq!(page.rows.iter().map(|row| (row.key.name(), row.version)).collect::<Vec<_>>(), [("a", 2), ("b", 1)]);
    let past = store.query(ReadConsistency::Linearizable, &at(2)).await.unwrap_err();
    assert_eq!(past.to_string(), "revisions before 3 are compacted");
    let future = store.query(ReadConsistency::Linearizable, &at(5)).await.unwrap_err();
    assert_eq!(future.to_string(), "revision 5 is a future revision: the store is at 4");
    let watch = store.watch_range(WatchSpec::new(KeyRange::all(), WatchFrom::After(Revision(2))));
    assert!(matches!(watch, Err(WatchError::Compacted { oldest: Revision(3) })));
    let mut rest = store.watch_range(WatchSpec::new(KeyRange::all(), WatchFrom::After(Revision(3)))).unwrap();
    assert_eq!(next_update(&mut rest).await.update().revision, Revision(4));
    let again = store.compact(RequestId(901), Revision(3)).await.unwrap_err();
    assert_eq!(again.to_string(), "revisions before 3 are compacted");
    let beyond = store.compact(RequestId(902), Revision(9)).await.unwrap_err();
    assert_eq!(beyond.to_string(), "revision 9 is a future revision: the store is at 4");
    let behind = store.query(ReadConsistency::AtLeast(Revision(9)), &at(3)).await.unwrap_err();
    assert!(matches!(behind, ReadError::Behind { at: Revision(4), wanted: Some(Revision(9)) }), "{behind}");
}

#[tokio::test(start_paused = true)]
async fn unreachable_future_revision_is_rejected_by_every_call() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let at = cluster.put(1, "a").await;
    let (store, asked) = (cluster.store(1), Revision(u64::MAX));
    let query = Query::new(KeyRange::all()).at(asked);
    let branch = ConditionalTxn::new().then(Operation::Query(query.clone()));
    let messages = [
        store.query(ReadConsistency::Linearizable, &query).await.unwrap_err().to_string(),
        store.branch(RequestId(900), branch).await.unwrap_err().to_string(),
        store.compact(RequestId(901), asked).await.unwrap_err().to_string(),
    ];
    assert_eq!(messages, [(); 3].map(|()| format!("revision {asked} is a future revision: the store is at {at}")));
    let waited = store.read(ReadConsistency::AtLeast(asked)).await.unwrap_err().to_string();
    assert_eq!(waited, format!("this node is at revision {at} and did not reach {asked} in time"));

    let watch = |after| store.watch_range(WatchSpec::new(KeyRange::all(), WatchFrom::After(after)));
    let refused = watch(asked).err().map(|error| error.to_string());
    let because = format!("revision {asked} is too far in the future: the store is at {at}");
    assert_eq!(refused, Some(because));
    assert!(watch(Revision(at.0 + MIN_REVISION_BUMP)).is_ok(), "a watch may wait for a nearby future revision");
}

#[tokio::test(start_paused = true)]
async fn single_key_query_matches_range_query_cached_or_not() {
    let mut cluster = Cluster::three_nodes(StorageKind::Memory).await;
    cluster.put(1, "a").await;
    let last = cluster.put(1, "a").await;
    cluster.wait_for_revision(2, last).await;
    // A restart clears the cache.
    cluster.stop(2).await;
    let store = cluster.start(2).await;
    for name in ["a", "b"] {
        let one = KeyRange::key(&key(name));
        let range = KeyRange::between(one.from(), &format!("{}\0\0", one.from())).unwrap();
        assert_eq!(range.single(), None);
        let rows = Query::new(one);
        let [keys, count] = [Select::Keys, Select::Count].map(|select| rows.clone().select(select));
        for asked in [rows.clone(), keys, count, rows.at(Revision(1))] {
            let of_range = Query { range: range.clone(), ..asked.clone() };
            let expected = store.query(ReadConsistency::AtLeast(last), &of_range).await.unwrap();
            for _ in 0..2 {
                assert_eq!(store.query(ReadConsistency::AtLeast(last), &asked).await.unwrap(), expected, "{asked:?}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn slow_watch_ends_with_oldest_available_revision() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let store = cluster.store(1);
    let after = |revision| WatchSpec::new(KeyRange::all(), WatchFrom::After(revision));
    let first = cluster.put(1, "a").await;
    let mut watch = store.watch_range(after(Revision(0))).unwrap();
    assert_eq!(next_update(&mut watch).await.update().revision, first);
    // Write more than the in-memory buffer retains for lagging watches.
    let large = document(&"x".repeat(MAX_TXN / 2));
    for _ in 0..8 {
        cluster.propose(1, Txn::new().put(key("b"), large.clone())).await.unwrap();
    }
    let last = store.read(ReadConsistency::Linearizable).await.unwrap();
    store.compact(RequestId(900), last).await.unwrap();
    store.read(ReadConsistency::Linearizable).await.unwrap();
    let Err(WatchError::Compacted { oldest }) = watch.next().await else {
        panic!("the watch continued after missing events")
    };
    assert_eq!(oldest, last);
    let mut another = cluster.store(2).watch_range(after(oldest)).unwrap();
    let next = cluster.put(1, "a").await;
    assert_eq!(next_update(&mut another).await.update().revision, next);
}

#[tokio::test(start_paused = true)]
async fn watch_from_now_starts_right_after_full_compaction() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let last = cluster.put(1, "a").await;
    cluster.store(1).compact(RequestId(900), last).await.unwrap();
    cluster.store(1).read(ReadConsistency::Linearizable).await.unwrap();
    // Progress is published slightly after it is applied, so a new watch can find the state ahead
    // of the feed.
    let (feed, engine) = (Arc::new(Feed::new(Progress::default(), Leases::new())), &cluster.store(1).inner.engine);
    let spec = WatchSpec::new(KeyRange::all(), WatchFrom::Now);
    let watch =
        RangeWatch::new(feed, Arc::clone(engine), CancellationToken::new(), spec).map_err(|end| end.to_string());
    assert_eq!(watch.map(|watch| watch.delivered()), Ok(last));
}

#[tokio::test(start_paused = true)]
async fn auto_compaction_applies_retention_then_stays_idle() {
    let retention = Retention { time: Duration::from_secs(60), revisions: 20, ..Retention::default() };
    let config = Config { retention, ..Config::new(CLUSTER, NodeId(1), Timing::SIMULATED) };
    let store = open_with(config, Storage::Memory(MemoryEngine::new())).await.unwrap();
    store.initialize().await.unwrap();
    for number in 1..=100 {
        store.propose(RequestId(number), Txn::new().put(key("a"), document("a"))).await.unwrap();
    }
    let progress = || *store.inner.feed.progress().borrow();
    sleep(Duration::from_secs(40)).await;
    assert_eq!(progress().compacted, Revision(0), "the history is not old enough");
    wait_until("the history is compacted", || async { (progress().compacted == Revision(80)).then_some(()) }).await;
    let applied = progress().applied;
    sleep(Duration::from_secs(1000)).await;
    assert_eq!(progress().applied, applied);
    store.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn auto_compaction_enforces_history_size_limit() {
    let retention = Retention { bytes: 100_000, ..Retention::default() };
    let config = Config { retention, ..Config::new(CLUSTER, NodeId(1), Timing::SIMULATED) };
    let store = open_with(config, Storage::Memory(MemoryEngine::new())).await.unwrap();
    store.initialize().await.unwrap();
    let large = "x".repeat(1000);
    for number in 1..=1000 {
        store.propose(RequestId(number), Txn::new().put(key("a"), document(&large))).await.unwrap();
        sleep(Duration::from_millis(10)).await;
    }
    let retained = || {
        let progress = *store.inner.feed.progress().borrow();
        progress.revision.0 - progress.compacted.0
    };
    wait_until("most of the history is compacted", || async { (retained() < 150).then_some(()) }).await;
    assert!(retained() > 90, "{} revisions retained", retained());
    store.shutdown().await;
}

async fn assert_physical_compaction(kind: StorageKind) {
    let mut cluster = Cluster::three_nodes(kind).await;
    for _ in 0..300 {
        cluster.put(1, "a").await;
    }
    let last = delete(&cluster, 900, "a").await;
    cluster.store(1).compact(RequestId(901), last).await.unwrap();
    cluster.stop(2).await;
    cluster.start(2).await;
    for node in 1..=3 {
        // A follower may lag behind the acknowledged revision, and still has the rows until it
        // catches up.
        cluster.wait_for_revision(node, last).await;
        wait_until("all compacted rows are removed", || async {
            let store = cluster.store(node);
            let left = with_view(&*store.inner.engine, |view| {
                let mut rows = 0;
                for column in [Column::History, Column::Revisions] {
                    view.scan(column, &[], None, &mut |_, _| {
                        rows += 1;
                        Ok(std::ops::ControlFlow::Continue(()))
                    })?;
                }
                Ok(rows)
            });
            assert!(store.rows("/").unwrap().1.is_empty(), "a deleted key must not reappear");
            (left.unwrap() == 0).then_some(())
        })
        .await;
    }
    let revision = cluster.put(2, "a").await;
    cluster.wait_for_revision(3, revision).await;
    let page = cluster.store(3).query(ReadConsistency::AtLeast(revision), &Query::new(KeyRange::all())).await.unwrap();
    assert_eq!((page.rows[0].created, page.rows[0].version), (revision, 1));
    for node in 1..=3 {
        cluster.stop(node).await;
        cluster.start(node).await;
    }
}

#[tokio::test(start_paused = true)]
async fn watch_of_user_keys_starts_at_the_compacted_revision() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let user_key = |name| quorate_proto::kv::key::Key::new("kv", "shop", None, name).unwrap();
    cluster.propose(1, Txn::new().put(user_key("a"), document("1"))).await.unwrap();
    cluster.propose(1, Txn::new().delete(user_key("a")).put(user_key("b"), document("2"))).await.unwrap();
    cluster.propose(1, Txn::new().put(user_key("b"), document("3"))).await.unwrap();
    let store = cluster.store(1);
    store.compact(RequestId(900), Revision(2)).await.unwrap();
    let is_removed =
        || with_view(&*store.inner.engine, |view| crate::mvcc::compaction_step(view, &[], 1)).unwrap().is_none();
    store.read(ReadConsistency::Linearizable).await.unwrap();
    wait_until("the compacted rows are removed", || async { is_removed().then_some(()) }).await;
    let after = |revision| WatchSpec::new(KeyRange::prefix("/kv/").unwrap(), WatchFrom::After(Revision(revision)));
    assert!(matches!(store.watch_range(after(0)), Err(WatchError::Compacted { oldest: Revision(2) })));
    let mut watch = store.watch_range(after(1)).unwrap();
    let oldest = next_update(&mut watch).await;
    let events = oldest.update().events.iter();
    let values: Vec<_> =
        events.map(|event| (event.key.name(), event.now.clone().and_then(|row| row.document))).collect();
    assert_eq!(values, [("a", None), ("b", Some(document("2")))]);
    assert_eq!(next_update(&mut watch).await.update().revision, Revision(3));
}

#[tokio::test(start_paused = true)]
async fn compacted_rows_are_removed_on_every_node_in_memory() {
    assert_physical_compaction(StorageKind::Memory).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compacted_rows_are_removed_on_every_node_on_disk() {
    assert_physical_compaction(StorageKind::Disk).await;
}

#[tokio::test(start_paused = true)]
async fn physical_compaction_resumes_after_read_error() {
    let mut cluster = Cluster::empty(StorageKind::Memory);
    cluster.start(1).await;
    cluster.store(1).initialize().await.unwrap();
    let mut last = Revision(0);
    // Write more than one step can remove.
    for _ in 0..600 {
        last = cluster.put(1, "a").await;
    }
    let disk = cluster.disk(1);
    let left = || {
        let mut rows = 0;
        let read = with_view(&disk, |view| {
            view.scan(Column::Revisions, &[], None, &mut |_, _| {
                rows += 1;
                Ok(std::ops::ControlFlow::Continue(()))
            })
        });
        read.map(|()| rows).unwrap()
    };
    cluster.store(1).compact(RequestId(900), last).await.unwrap();
    assert!(left() > 0, "compaction finished before the fault was injected");
    disk.set_fault(DiskFault { unreadable: true, ..DiskFault::default() });
    sleep(Duration::from_secs(1)).await;
    disk.set_fault(DiskFault::default());
    assert!(left() > 0);
    wait_until("all compacted rows are removed", || async { (left() == 0).then_some(()) }).await;
}

#[tokio::test(start_paused = true)]
async fn conditional_transaction_is_atomic_on_every_node() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let once = || {
        ConditionalTxn::new()
            .when(&key("lock"), Operator::Equal, Target::Created(Revision(0)))
            .then(Operation::put(key("lock"), document("mine")))
            .otherwise(Operation::Query(Query::new(KeyRange::key(&key("lock")))))
    };
    let first = cluster.store(1).branch(RequestId(900), once()).await.unwrap();
    assert!(first.succeeded);
    assert_eq!(cluster.store(2).branch(RequestId(900), once()).await.unwrap(), first, "a retry");
    let second = cluster.store(3).branch(RequestId(901), once()).await.unwrap();
    assert_eq!((second.succeeded, second.revision), (false, first.revision));
    let twice =
        ConditionalTxn::new().then(Operation::put(key("a"), document("a"))).then(Operation::delete(KeyRange::all()));
    let refused = cluster.store(1).branch(RequestId(902), twice).await.unwrap_err();
    assert_eq!(refused.to_string(), "/core/configmaps/default/a is written twice in one transaction");
}

#[tokio::test(start_paused = true)]
async fn batched_transactions_with_large_reads_return_full_results() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let follower = cluster.follower().await;
    cluster.propose(follower, Txn::new().put(key("large"), document(&"x".repeat(MAX_TXN / 2)))).await.unwrap();
    let read = || ConditionalTxn::new().then(Operation::Query(Query::new(KeyRange::key(&key("large")))));
    let store = cluster.store(follower);
    let responses = join_all((0..20).map(|number| store.branch(RequestId(900 + number), read()))).await;
    for response in responses {
        let results = response.unwrap().results.expect("the response must include the query results");
        assert!(matches!(results.as_slice(), [OperationResult::Found(page)] if page.rows.len() == 1), "{results:?}");
    }
}
