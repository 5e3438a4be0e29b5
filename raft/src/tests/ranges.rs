//! Queries, watches of ranges and compaction, on any of three stores.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use quorate_proto::{
    codec::{self, cap},
    ids::{NodeId, RequestId},
    kv::{
        conditional_txn::{Branch, Operation, OperationResult, Operator, Target},
        key::Key,
        query::{Query, Read, Select},
        range::KeyRange,
        txn::{MAX_TXN, Revision, Txn},
        watch::{Delivery, Update, WatchFrom, WatchSpec},
    },
};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::fixture::{CLUSTER, Cluster, Kind, document, key, open_with, until};
use crate::{
    Config, Delivered, Memory, RangeWatch, ReadError, Retention, SharedUpdate, Storage, Timing, Trouble, WatchError,
    recovery::force_new_cluster::LEAP,
    storage::{columns::Column, look},
    watch::{Feed, Leases, Progress},
};

async fn update(watch: &mut RangeWatch) -> Arc<SharedUpdate> {
    match timeout(Duration::from_secs(60), watch.next()).await.unwrap().unwrap() {
        Delivered::Update(update) => update,
        mark @ Delivered::Progress(_) => panic!("{mark:?}"),
    }
}

/// What an update says: key, whether it was put, and whether it says what was before.
fn said(update: &Update) -> Vec<(&str, bool, bool)> {
    update.events.iter().map(|event| (event.key.name(), event.now.is_some(), event.before.is_some())).collect()
}

async fn delete(cluster: &Cluster, request: u128, name: &str) -> Revision {
    cluster.store(1).propose(RequestId(request), Txn::new().delete(key(name))).await.unwrap();
    cluster.store(1).read(Read::Linearizable).await.unwrap()
}

fn of(name: &str, from: WatchFrom) -> WatchSpec {
    WatchSpec::new(KeyRange::key(&key(name)), from)
}

#[tokio::test(start_paused = true)]
async fn a_watch_of_a_range_is_told_of_what_it_asked_for_and_of_nothing_else() {
    let cluster = Cluster::of_three(Kind::Memory).await;
    for name in ["a", "b", "a"] {
        cluster.put(1, name).await;
    }
    let last = delete(&cluster, 900, "a").await;
    cluster.reaches(2, last).await;
    let store = cluster.store(2);
    let past = WatchFrom::After(Revision(0));
    let mut all = store.watch_range(of("a", past)).unwrap();
    let mut puts = store.watch_range(WatchSpec { no_deletes: true, ..of("a", past) }).unwrap();
    let mut deletes = store.watch_range(WatchSpec { no_puts: true, previous: true, ..of("a", past) }).unwrap();
    for (revision, expected) in [(1, ("a", true, false)), (3, ("a", true, false)), (4, ("a", false, false))] {
        let told = update(&mut all).await;
        assert_eq!((told.update().revision.0, said(told.update())), (revision, vec![expected]));
    }
    assert_eq!([update(&mut puts).await, update(&mut puts).await].map(|told| told.update().revision.0), [1, 3]);
    let told = update(&mut deletes).await;
    assert_eq!(said(told.update()), [("a", false, true)]);
    assert_eq!(told.update().events[0].before.as_ref().unwrap().version, 2);
    assert!(timeout(Duration::from_secs(5), puts.next()).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_watch_is_told_which_large_document_was_there_before_live_and_from_the_past() {
    let cluster = Cluster::of_three(Kind::Memory).await;
    let large = |letter: &str| document(&letter.repeat(5000));
    for letter in ["a", "b"] {
        cluster.propose(1, Txn::new().put(key("web"), large(letter))).await.unwrap();
    }
    cluster.reaches(1, Revision(2)).await;
    let store = cluster.store(1);
    let page = store.query(Read::Stale, &Query::new(KeyRange::key(&key("web")))).await.unwrap();
    assert_eq!(page.rows[0].document, Some(large("b")));
    let after = |revision| WatchSpec { previous: true, ..of("web", WatchFrom::After(Revision(revision))) };
    let [mut past, mut live] = [1, 2].map(|revision| store.watch_range(after(revision)).unwrap());
    let before = |told: Arc<SharedUpdate>| told.update().events[0].before.clone().and_then(|row| row.document);
    assert_eq!(before(update(&mut past).await), Some(large("a")));
    cluster.propose(1, Txn::new().put(key("web"), large("c"))).await.unwrap();
    cluster.reaches(1, Revision(3)).await;
    // Whoever was there when it happened is told although it is compacted by now.
    store.compact(RequestId(900), Revision(3)).await.unwrap();
    until("the compaction", || async { store.at(&key("web"), Revision(2)).is_err().then_some(()) }).await;
    for watch in [&mut past, &mut live] {
        assert_eq!(before(update(watch).await), Some(large("b")));
    }
}

#[tokio::test(start_paused = true)]
async fn a_watch_says_the_same_from_memory_and_from_the_store_and_after_it_was_resumed() {
    let mut cluster = Cluster::of_three(Kind::Memory).await;
    let spec = |from| WatchSpec { previous: true, ..WatchSpec::new(KeyRange::all(), from) };
    let mut live = cluster.store(1).watch_range(spec(WatchFrom::Now)).unwrap();
    let both =
        Branch::new().then(Operation::put(key("a"), document("a"))).then(Operation::put(key("b"), document("b")));
    cluster.store(1).branch(RequestId(900), both).await.unwrap();
    cluster.put(1, "a").await;
    let last = delete(&cluster, 901, "b").await;
    let mut told = Vec::new();
    for _ in 0..last.0 {
        told.push(update(&mut live).await.update().clone());
    }
    drop(live);
    cluster.reaches(2, last).await;
    cluster.stop(2).await;
    cluster.start(2).await;
    cluster.reaches(2, last).await;
    let mut again = cluster.store(2).watch_range(spec(WatchFrom::After(Revision(0)))).unwrap();
    assert_eq!(*update(&mut again).await.update(), told[0], "of one transaction at once");
    let mut resumed = cluster.store(3).watch_range(spec(WatchFrom::After(again.delivered()))).unwrap();
    for expected in &told[1..] {
        assert_eq!(update(&mut resumed).await.update(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_watch_is_told_what_was_there_before_also_by_a_deletion_that_is_too_large_for_memory() {
    let cluster = Cluster::of_three(Kind::Memory).await;
    let large = document(&"x".repeat(MAX_TXN / 2));
    for number in 0..8 {
        cluster.propose(1, Txn::new().put(key(&number.to_string()), large.clone())).await.unwrap();
    }
    let last = cluster.store(1).read(Read::Linearizable).await.unwrap();
    let spec = WatchSpec { previous: true, ..of("3", WatchFrom::After(last)) };
    let mut watch = cluster.store(1).watch_range(spec).unwrap();
    let all = Branch::new().then(Operation::delete(KeyRange::all()));
    cluster.store(1).branch(RequestId(900), all).await.unwrap();
    cluster.put(1, "3").await;
    assert_eq!(said(update(&mut watch).await.update()), [("3", false, true)]);
    assert_eq!(said(update(&mut watch).await.update()), [("3", true, false)]);
}

#[tokio::test(start_paused = true)]
async fn a_mark_of_progress_is_never_ahead_of_what_was_told_and_never_behind_where_the_watch_began() {
    let cluster = Cluster::of_three(Kind::Memory).await;
    cluster.put(1, "a").await;
    let marks = |from| WatchSpec { progress_millis: Some(1000), ..of("a", from) };
    let mut watch = cluster.store(1).watch_range(marks(WatchFrom::Now)).unwrap();
    let mut future = cluster.store(1).watch_range(marks(WatchFrom::After(Revision(4)))).unwrap();
    assert!(timeout(Duration::from_secs(5), future.next()).await.is_err(), "there is nothing to say yet");
    for name in ["b", "c"] {
        cluster.put(1, name).await;
    }
    let mark = async |watch: &mut RangeWatch| match watch.next().await.unwrap() {
        Delivered::Progress(revision) => revision,
        Delivered::Update(update) => panic!("{update:?}"),
    };
    until("it has come to the newest revision", || async { Some(()) }).await;
    let first = mark(&mut watch).await;
    assert!(first <= Revision(3));
    assert_eq!(mark(&mut watch).await, Revision(3), "nothing of its range, and all of it seen");
    let last = cluster.put(1, "a").await;
    assert_eq!(update(&mut watch).await.update().revision, last);
    assert_eq!(mark(&mut watch).await, last);
    assert_eq!(mark(&mut future).await, last);
    let next = cluster.put(1, "a").await;
    assert_eq!(update(&mut future).await.update().revision, next);
}

#[tokio::test(start_paused = true)]
async fn a_watch_that_catches_up_says_on_its_way_how_far_it_has_come() {
    let cluster = Cluster::of_three(Kind::Memory).await;
    let mut last = Revision(0);
    for _ in 0..100 {
        last = cluster.put(1, "b").await;
    }
    cluster.reaches(1, last).await;
    let spec = WatchSpec { progress_millis: Some(1000), ..of("a", WatchFrom::After(Revision(0))) };
    let mut watch = cluster.store(1).watch_range(spec).unwrap();
    // As long as it takes to look at much that is not for it.
    sleep(Duration::from_secs(1)).await;
    for expected in [Revision(1), last] {
        let told = watch.next().await.unwrap();
        assert!(matches!(told, Delivered::Progress(upto) if upto == expected), "{told:?}, not {expected}");
    }
}

#[tokio::test(start_paused = true)]
async fn ten_thousand_watches_share_one_encoded_event() {
    let cluster = Cluster::of_three(Kind::Memory).await;
    let spec = || WatchSpec::new(KeyRange::prefix("/core/").unwrap(), WatchFrom::Now);
    let mut watches: Vec<_> = (0..10_000).map(|_| cluster.store(1).watch_range(spec()).unwrap()).collect();
    let alone = Txn::new().put(key("a"), document("a"));
    let with_others = alone.clone().put(Key::new("kv", "bench", None, "b").unwrap(), document("b"));
    for txn in [alone, with_others] {
        cluster.propose(1, txn).await.unwrap();
        let first = update(&mut watches[0]).await;
        assert_eq!(said(first.update()), [("a", true, false)]);
        let frame = first.frame().unwrap();
        for watch in &mut watches[1..] {
            let told = update(watch).await;
            assert!(Arc::ptr_eq(&told, &first));
            assert_eq!(told.frame().unwrap().as_ptr(), frame.as_ptr(), "the same bytes");
        }
        let sent: Delivery = codec::decode(&frame, cap::APPEND).unwrap();
        assert_eq!(sent, Delivery::Update(first.update().clone()));
    }
}

#[tokio::test(start_paused = true)]
async fn what_is_compacted_and_what_is_yet_to_come_are_told_apart() {
    let cluster = Cluster::of_three(Kind::Memory).await;
    for name in ["a", "b", "a", "c"] {
        cluster.put(1, name).await;
    }
    cluster.store(2).compact(RequestId(900), Revision(3)).await.unwrap();
    let store = cluster.store(3);
    let at = |revision| Query::new(KeyRange::all()).at(Revision(revision));
    let page = store.query(Read::Linearizable, &at(3)).await.unwrap();
    assert_eq!(page.rows.iter().map(|row| (row.key.name(), row.version)).collect::<Vec<_>>(), [("a", 2), ("b", 1)]);
    let past = store.query(Read::Linearizable, &at(2)).await.unwrap_err();
    assert_eq!(past.to_string(), "revisions before 3 are compacted");
    let future = store.query(Read::Linearizable, &at(5)).await.unwrap_err();
    assert_eq!(future.to_string(), "revision 5 is yet to come: the store is at 4");
    let watch = store.watch_range(WatchSpec::new(KeyRange::all(), WatchFrom::After(Revision(2))));
    assert!(matches!(watch, Err(WatchError::Compacted { oldest: Revision(3) })));
    let mut rest = store.watch_range(WatchSpec::new(KeyRange::all(), WatchFrom::After(Revision(3)))).unwrap();
    assert_eq!(update(&mut rest).await.update().revision, Revision(4));
    let again = store.compact(RequestId(901), Revision(3)).await.unwrap_err();
    assert_eq!(again.to_string(), "revisions before 3 are compacted");
    let beyond = store.compact(RequestId(902), Revision(9)).await.unwrap_err();
    assert_eq!(beyond.to_string(), "revision 9 is yet to come: the store is at 4");
    let behind = store.query(Read::AtLeast(Revision(9)), &at(3)).await.unwrap_err();
    assert!(matches!(behind, ReadError::Behind { at: Revision(4), wanted: Some(Revision(9)) }), "{behind}");
}

#[tokio::test(start_paused = true)]
async fn a_revision_that_nobody_can_have_seen_is_refused_whatever_names_it() {
    let cluster = Cluster::of_three(Kind::Memory).await;
    let at = cluster.put(1, "a").await;
    let (store, asked) = (cluster.store(1), Revision(u64::MAX));
    let query = Query::new(KeyRange::all()).at(asked);
    let branch = Branch::new().then(Operation::Query(query.clone()));
    let said = [
        store.query(Read::Linearizable, &query).await.unwrap_err().to_string(),
        store.branch(RequestId(900), branch).await.unwrap_err().to_string(),
        store.compact(RequestId(901), asked).await.unwrap_err().to_string(),
    ];
    assert_eq!(said, [(); 3].map(|()| format!("revision {asked} is yet to come: the store is at {at}")));
    let waited = store.read(Read::AtLeast(asked)).await.unwrap_err().to_string();
    assert_eq!(waited, format!("this node is at revision {at}, and did not reach {asked} in time"));

    let watch = |after| store.watch_range(WatchSpec::new(KeyRange::all(), WatchFrom::After(after)));
    let refused = watch(asked).err().map(|error| error.to_string());
    let because = format!("revision {asked} is yet to come, and too far ahead: the store is at {at}");
    assert_eq!(refused, Some(because));
    assert!(watch(Revision(at.0 + LEAP)).is_ok(), "it waits until that has come");
}

#[tokio::test(start_paused = true)]
async fn one_key_is_answered_as_a_range_is_before_and_after_it_is_in_memory() {
    let mut cluster = Cluster::of_three(Kind::Memory).await;
    cluster.put(1, "a").await;
    let last = cluster.put(1, "a").await;
    cluster.reaches(2, last).await;
    // What is in memory goes with its process.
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
            let expected = store.query(Read::AtLeast(last), &of_range).await.unwrap();
            for _ in 0..2 {
                assert_eq!(store.query(Read::AtLeast(last), &asked).await.unwrap(), expected, "{asked:?}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_watch_that_is_read_too_slowly_ends_and_says_after_which_revision_another_can_begin() {
    let cluster = Cluster::of_three(Kind::Memory).await;
    let store = cluster.store(1);
    let after = |revision| WatchSpec::new(KeyRange::all(), WatchFrom::After(revision));
    let first = cluster.put(1, "a").await;
    let mut watch = store.watch_range(after(Revision(0))).unwrap();
    assert_eq!(update(&mut watch).await.update().revision, first);
    // More than stays in memory for those who are behind.
    let large = document(&"x".repeat(MAX_TXN / 2));
    for _ in 0..8 {
        cluster.propose(1, Txn::new().put(key("b"), large.clone())).await.unwrap();
    }
    let last = store.read(Read::Linearizable).await.unwrap();
    store.compact(RequestId(900), last).await.unwrap();
    store.read(Read::Linearizable).await.unwrap();
    let Err(WatchError::Compacted { oldest }) = watch.next().await else {
        panic!("it goes on, and has missed something")
    };
    assert_eq!(oldest, last);
    let mut another = cluster.store(2).watch_range(after(oldest)).unwrap();
    let next = cluster.put(1, "a").await;
    assert_eq!(update(&mut another).await.update().revision, next);
}

#[tokio::test(start_paused = true)]
async fn a_watch_from_now_on_begins_although_all_was_compacted_a_moment_ago() {
    let cluster = Cluster::of_three(Kind::Memory).await;
    let last = cluster.put(1, "a").await;
    cluster.store(1).compact(RequestId(900), last).await.unwrap();
    cluster.store(1).read(Read::Linearizable).await.unwrap();
    // What was applied is told a moment later: whoever asks in between finds a state that is ahead of that.
    let (feed, engine) = (Arc::new(Feed::new(Progress::default(), Leases::new())), &cluster.store(1).inner.engine);
    let spec = WatchSpec::new(KeyRange::all(), WatchFrom::Now);
    let watch =
        RangeWatch::new(feed, Arc::clone(engine), CancellationToken::new(), spec).map_err(|end| end.to_string());
    assert_eq!(watch.map(|watch| watch.delivered()), Ok(last));
}

#[tokio::test(start_paused = true)]
async fn what_is_both_old_and_far_back_is_let_go_of_by_itself_and_then_nothing_is_written() {
    let retention = Retention { time: Duration::from_secs(60), revisions: 20, ..Retention::default() };
    let config = Config { retention, ..Config::new(CLUSTER, NodeId(1), Timing::SIMULATED) };
    let store = open_with(config, Storage::Memory(Memory::new())).await.unwrap();
    store.initialize().await.unwrap();
    for number in 1..=100 {
        store.propose(RequestId(number), Txn::new().put(key("a"), document("a"))).await.unwrap();
    }
    let progress = || *store.inner.feed.progress().borrow();
    sleep(Duration::from_secs(40)).await;
    assert_eq!(progress().compacted, Revision(0), "it is not old enough");
    until("the past is let go of", || async { (progress().compacted == Revision(80)).then_some(()) }).await;
    let applied = progress().applied;
    sleep(Duration::from_secs(1000)).await;
    assert_eq!(progress().applied, applied);
    store.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn the_past_of_a_large_key_is_let_go_of_although_it_is_neither_old_nor_far_back() {
    let retention = Retention { bytes: 100_000, ..Retention::default() };
    let config = Config { retention, ..Config::new(CLUSTER, NodeId(1), Timing::SIMULATED) };
    let store = open_with(config, Storage::Memory(Memory::new())).await.unwrap();
    store.initialize().await.unwrap();
    let large = "x".repeat(1000);
    for number in 1..=1000 {
        store.propose(RequestId(number), Txn::new().put(key("a"), document(&large))).await.unwrap();
        sleep(Duration::from_millis(10)).await;
    }
    let stays = || {
        let progress = *store.inner.feed.progress().borrow();
        progress.revision.0 - progress.compacted.0
    };
    until("most of its past is let go of", || async { (stays() < 150).then_some(()) }).await;
    assert!(stays() > 90, "{} revisions stay", stays());
    store.shutdown().await;
}

async fn what_is_compacted_goes(kind: Kind) {
    let mut cluster = Cluster::of_three(kind).await;
    for _ in 0..300 {
        cluster.put(1, "a").await;
    }
    let last = delete(&cluster, 900, "a").await;
    cluster.store(1).compact(RequestId(901), last).await.unwrap();
    cluster.stop(2).await;
    cluster.start(2).await;
    for node in 1..=3 {
        // A follower may be behind what was acknowledged: until then it still has what is to go.
        cluster.reaches(node, last).await;
        until("nothing of it is left", || async {
            let store = cluster.store(node);
            let left = look(&*store.inner.engine, |view| {
                let mut rows = 0;
                for column in [Column::History, Column::Revisions] {
                    view.scan(column, &[], None, &mut |_, _| {
                        rows += 1;
                        Ok(std::ops::ControlFlow::Continue(()))
                    })?;
                }
                Ok(rows)
            });
            assert!(store.rows("/").unwrap().1.is_empty(), "it never comes back");
            (left.unwrap() == 0).then_some(())
        })
        .await;
    }
    let revision = cluster.put(2, "a").await;
    cluster.reaches(3, revision).await;
    let page = cluster.store(3).query(Read::AtLeast(revision), &Query::new(KeyRange::all())).await.unwrap();
    assert_eq!((page.rows[0].created, page.rows[0].version), (revision, 1));
    for node in 1..=3 {
        cluster.stop(node).await;
        cluster.start(node).await;
    }
}

#[tokio::test(start_paused = true)]
async fn what_is_compacted_goes_from_every_node_in_memory() {
    what_is_compacted_goes(Kind::Memory).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_compacted_goes_from_every_node_on_disk() {
    what_is_compacted_goes(Kind::Disk).await;
}

#[tokio::test(start_paused = true)]
async fn a_sweep_that_cannot_read_goes_on_as_soon_as_it_can() {
    let mut cluster = Cluster::empty(Kind::Memory);
    cluster.start(1).await;
    cluster.store(1).initialize().await.unwrap();
    let mut last = Revision(0);
    // More than is swept at once.
    for _ in 0..600 {
        last = cluster.put(1, "a").await;
    }
    let disk = cluster.disk(1);
    let left = || {
        let mut rows = 0;
        let read = look(&disk, |view| {
            view.scan(Column::Revisions, &[], None, &mut |_, _| {
                rows += 1;
                Ok(std::ops::ControlFlow::Continue(()))
            })
        });
        read.map(|()| rows).unwrap()
    };
    cluster.store(1).compact(RequestId(900), last).await.unwrap();
    assert!(left() > 0, "it was over before anything could fail");
    disk.set_trouble(Trouble { unreadable: true, ..Trouble::default() });
    sleep(Duration::from_secs(1)).await;
    disk.set_trouble(Trouble::default());
    assert!(left() > 0);
    until("all is swept away", || async { (left() == 0).then_some(()) }).await;
}

#[tokio::test(start_paused = true)]
async fn a_transaction_that_chooses_is_one_revision_on_every_node() {
    let cluster = Cluster::of_three(Kind::Memory).await;
    let once = || {
        Branch::new()
            .when(&key("lock"), Operator::Equal, Target::Created(Revision(0)))
            .then(Operation::put(key("lock"), document("mine")))
            .otherwise(Operation::Query(Query::new(KeyRange::key(&key("lock")))))
    };
    let first = cluster.store(1).branch(RequestId(900), once()).await.unwrap();
    assert!(first.succeeded);
    assert_eq!(cluster.store(2).branch(RequestId(900), once()).await.unwrap(), first, "a retry");
    let second = cluster.store(3).branch(RequestId(901), once()).await.unwrap();
    assert_eq!((second.succeeded, second.revision), (false, first.revision));
    let twice = Branch::new().then(Operation::put(key("a"), document("a"))).then(Operation::delete(KeyRange::all()));
    let refused = cluster.store(1).branch(RequestId(902), twice).await.unwrap_err();
    assert_eq!(refused.to_string(), "/core/configmaps/default/a is written twice in one transaction");
}

#[tokio::test(start_paused = true)]
async fn transactions_that_read_much_are_answered_whole_however_many_go_to_the_leader_at_once() {
    let cluster = Cluster::of_three(Kind::Memory).await;
    let follower = cluster.follower().await;
    cluster.propose(follower, Txn::new().put(key("large"), document(&"x".repeat(MAX_TXN / 2)))).await.unwrap();
    let read = || Branch::new().then(Operation::Query(Query::new(KeyRange::key(&key("large")))));
    let store = cluster.store(follower);
    let answers = join_all((0..20).map(|number| store.branch(RequestId(900 + number), read()))).await;
    for answer in answers {
        let results = answer.unwrap().results.expect("what it read is there");
        assert!(matches!(results.as_slice(), [OperationResult::Found(page)] if page.rows.len() == 1), "{results:?}");
    }
}
