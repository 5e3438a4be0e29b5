//! Memory usage of large writes while they wait for a leader or a slow disk, and afterwards.

use std::{pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use openraft::{
    async_runtime::watch::WatchReceiver as _,
    storage::{IOFlushed, RaftLogStorage as _},
};
use quorate_proto::{
    ids::{NodeId, RequestId},
    kv::txn::{Command, Document, Txn},
};
use tokio::time::{sleep, timeout};

use super::fixture::{Cluster, StorageKind, changes, document, key};
use crate::{
    DiskFault, LogLimits, MemoryEngine,
    consensus::log_store::LogStore,
    record::{Body, Entry, LogId},
};

#[tokio::test(start_paused = true)]
async fn waiting_command_releases_its_values() {
    let mut cluster = Cluster::empty(StorageKind::Memory);
    let store = cluster.start(1).await;
    let document = Document(Bytes::from(vec![b'x'; 1 << 20]));
    let txn = Txn::new().put(key("large"), document.clone());
    let mut waiting = pin!(store.execute(Command::Apply { request: RequestId(1), txn }));
    assert!(timeout(Duration::from_millis(100), waiting.as_mut()).await.is_err(), "there is no leader");
    assert!(document.0.is_unique());
}

#[tokio::test(start_paused = true)]
async fn follower_with_hung_disk_accepts_few_large_entries() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    cluster.memory(follower).set_fault(DiskFault { delay: Duration::from_secs(3600), ..DiskFault::default() });
    let text = "x".repeat(1 << 20);
    for _ in 0..20 {
        cluster.propose(leader, Txn::new().put(key("large"), document(&text))).await.unwrap();
    }
    sleep(Duration::from_secs(1)).await;
    let [all, taken] =
        [leader, follower].map(|node| cluster.store(node).inner.metrics.borrow_watched().last_log_index.unwrap());
    assert!((taken + 15..taken + 20).contains(&all), "{taken} of {all}");
}

#[tokio::test(start_paused = true)]
async fn log_backlog_is_written_in_bounded_batches() {
    let disk = MemoryEngine::new();
    let (mut log, writer) = LogStore::open(Arc::new(disk.clone()), None).unwrap();
    for index in 0..20 {
        let id = LogId { term: 1, node: NodeId(1), index };
        let entry = Entry { id, body: Body::Command(Bytes::from(vec![b'x'; 1 << 20])) };
        log.append([entry.into_openraft().unwrap()], IOFlushed::noop()).await.unwrap();
    }
    let mut synced = log.sync_waiter();
    tokio::select! {
        () = writer => panic!("the writer exited"),
        written = synced.wait(19) => written.unwrap(),
    }
    assert_eq!(disk.syncs(), 5);
}

#[tokio::test(start_paused = true)]
async fn store_that_is_never_calm_forgets_unused_keys() {
    let cluster = Cluster::single_node(StorageKind::Memory, LogLimits::default()).await;
    let is_cached = || cluster.store(1).inner.key_cache.get(&key("once")).is_some();
    cluster.put(1, "once").await;
    assert!(is_cached());
    for _ in 0..6 {
        cluster.propose(1, Txn::new().put(key("busy"), document(&"x".repeat(300 << 10)))).await.unwrap();
        sleep(Duration::from_secs(20)).await;
    }
    assert!(!is_cached());
}

#[tokio::test(start_paused = true)]
async fn calm_store_releases_a_burst_and_a_slow_watch_misses_nothing() {
    let cluster = Cluster::single_node(StorageKind::Memory, LogLimits::default()).await;
    let store = cluster.store(1);
    let start = cluster.put(1, "start").await;
    let (mut prompt, mut slow) = (store.watch(start).unwrap(), store.watch(start).unwrap());
    for name in ["a", "b", "c", "d"] {
        cluster.propose(1, Txn::new().put(key(name), document(&"x".repeat(400 << 10)))).await.unwrap();
    }
    let last = cluster.put(1, "last").await;
    let first_revision = Arc::downgrade(&prompt.next().await.unwrap());
    drop(prompt);
    let is_flushed = || store.inner.metrics.borrow_watched().snapshot.is_some();
    assert!(first_revision.upgrade().is_some() && !is_flushed());

    sleep(Duration::from_secs(180)).await;
    assert!(first_revision.upgrade().is_none(), "the revision is still buffered");
    assert!(is_flushed());
    assert_eq!(changes(&mut slow, last).await.len(), 5);
}
