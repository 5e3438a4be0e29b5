//! Tests for erasing compacted history from disk.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use openraft::async_runtime::watch::WatchReceiver as _;
use quorate_proto::{
    ids::RequestId,
    kv::{
        conditional_txn::{ConditionalTxn, Operation},
        txn::{Revision, Txn},
    },
};
use tokio::time::timeout;

use super::fixture::{Cluster, StorageKind, document, key, verified_key_count, wait_until};
use crate::{EraseError, LogLimits, Store};

/// No four bytes repeat, so LZ4 stores the first occurrence in each block literally.
const MARKER: &str = "q7Zx0Kp2Vw9Rj4Ty6Bn1Mc8Hd3Lf5Gs";

/// Returns the files below a directory that contain [`MARKER`].
fn files_with_marker(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files_with_marker(&path));
        } else if !path.ends_with("ballast")
            && fs::read(&path).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(MARKER))
        {
            found.push(path);
        }
    }
    found
}

async fn put_marker(cluster: &Cluster, node: u64, name: &str) {
    cluster.propose(node, Txn::new().put(key(name), document(MARKER))).await.unwrap();
}

async fn compact(store: &Store, revision: Revision) {
    store.compact(RequestId(1 << 100 | u128::from(revision.0)), revision).await.unwrap();
}

#[tokio::test]
async fn erased_value_is_in_no_file() {
    let mut cluster = Cluster::single_node(StorageKind::Disk, LogLimits::default()).await;
    for name in ["overwritten", "deleted", "returned"] {
        put_marker(&cluster, 1, name).await;
    }
    // The previous value is stored in the deduplication table.
    let put = Operation::Put { key: key("returned"), document: document("new"), lease: None, previous: true };
    let returning = ConditionalTxn { then: vec![put], ..ConditionalTxn::default() };
    let store = cluster.store(1);
    let first = store.branch(RequestId(1 << 64), returning.clone()).await.unwrap();
    store.inner.raft.trigger().snapshot().await.unwrap();
    wait_until("the state is persisted", || async { store.inner.metrics.borrow_watched().snapshot }).await;
    store.inner.snapshot_builder.current().unwrap().unwrap().snapshot.file().await.unwrap();
    cluster.propose(1, Txn::new().delete(key("deleted"))).await.unwrap();
    let before = cluster.put(1, "overwritten").await;
    compact(store, before).await;
    let found = files_with_marker(&cluster.path(1));
    for directory in ["db", "log", "snapshots"] {
        assert!(found.iter().any(|path| path.starts_with(cluster.path(1).join(directory))), "{directory}: {found:?}");
    }

    store.erase_history(before).await.unwrap();
    assert_eq!(files_with_marker(&cluster.path(1)), Vec::<PathBuf>::new());
    let retried = store.branch(RequestId(1 << 64), returning).await.unwrap();
    assert_eq!((retried.revision, retried.results), (first.revision, None));

    cluster.put(1, "later").await;
    cluster.stop(1).await;
    assert_eq!(files_with_marker(&cluster.path(1)), Vec::<PathBuf>::new());
    let store = cluster.start(1).await;
    let purged = || store.inner.metrics.borrow_watched().purged;
    let at_start = wait_until("the metrics are published", || async { purged() }).await;
    store.erase_history(before).await.unwrap();
    assert_eq!(purged(), Some(at_start), "a completed erasure is not repeated");
    assert_eq!(verified_key_count(store), Some(3));
    assert_eq!(cluster.names(1), ["later", "overwritten", "returned"]);
    cluster.stop(1).await;
}

#[tokio::test]
async fn erasure_covers_recycled_wal_segments() {
    let limits = LogLimits { bytes: 1 << 20, entries: 4, retained_entries: 1 };
    let mut cluster = Cluster::single_node(StorageKind::Disk, limits).await;
    let is_spare = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "spare");
    let large = document(&format!("{}{MARKER}", "x".repeat(500_000)));
    wait_until("a spare segment holds the marker", || async {
        cluster.propose(1, Txn::new().put(key("a"), large.clone())).await.unwrap();
        files_with_marker(&cluster.path(1).join("log")).iter().any(is_spare).then_some(())
    })
    .await;
    let before = cluster.put(1, "a").await;
    compact(cluster.store(1), before).await;
    cluster.store(1).erase_history(before).await.unwrap();
    assert_eq!(files_with_marker(&cluster.path(1)), Vec::<PathBuf>::new());
    cluster.stop(1).await;
}

#[tokio::test]
async fn erasure_completes_under_writes_with_offline_follower() {
    let mut cluster = Cluster::three_nodes(StorageKind::Disk).await;
    let (leader, offline) = (cluster.leader().await, cluster.follower().await);
    put_marker(&cluster, leader, "a").await;
    cluster.wait_for_revision(offline, Revision(1)).await;
    cluster.stop(offline).await;
    let before = cluster.put(leader, "a").await;
    compact(cluster.store(leader), before).await;
    for node in (1..=3).filter(|node| *node != offline) {
        let writes = async {
            loop {
                cluster.put(leader, "load").await;
            }
        };
        tokio::select! {
            erased = cluster.store(node).erase_history(before) => erased.unwrap(),
            () = writes => {}
        }
    }
    assert!(!files_with_marker(&cluster.path(offline)).is_empty());
    cluster.start(offline).await;
    cluster.wait_for_revision(offline, before).await;
    cluster.store(offline).erase_history(before).await.unwrap();
    for node in 1..=3 {
        assert_eq!(files_with_marker(&cluster.path(node)), Vec::<PathBuf>::new());
        cluster.stop(node).await;
    }
}

#[tokio::test(start_paused = true)]
async fn erasure_needs_compaction_and_survives_cancellation() {
    let mut cluster = Cluster::single_node(StorageKind::Memory, LogLimits::default()).await;
    put_marker(&cluster, 1, "a").await;
    let (before, store) = (cluster.put(1, "a").await, cluster.store(1).clone());
    assert!(matches!(store.erase_history(before).await, Err(EraseError::NotCompacted(_))));
    compact(&store, before).await;
    timeout(Duration::from_millis(50), store.erase_history(before)).await.unwrap_err();
    store.erase_history(before).await.unwrap();
    assert_eq!(cluster.names(1), ["a"]);
    cluster.stop(1).await;
    assert!(matches!(store.erase_history(before).await, Err(EraseError::Stopped)));
}
