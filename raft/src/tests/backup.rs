//! Tests for online backup and restore.

use std::{path::Path, time::Duration};

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use quorate_proto::{
    clock::Timestamp,
    ids::{ClusterId, NodeId, RequestId},
    kv::{
        key::Key,
        query::ReadConsistency,
        txn::{Document, Outcome, Revision, Txn},
    },
};
use tokio::time::timeout;

use super::fixture::{CLUSTER, document, key, open_alone, verified_key_count};
use crate::{
    OpenError, Status, Store, WatchError,
    recovery::{
        backup::{Backup, BackupOrigin, BackupSummary, MAX_CHUNK_SIZE, RestoreError, Rewrite, restore},
        force_new_cluster::revision_bump,
    },
};

const WRITES: u64 = 30;
const NEW_CLUSTER: ClusterId = ClusterId(8);

/// Opens a store and gives it a history of creates, updates and deletes.
async fn store_with_history(path: &Path) -> Store {
    let store = open_alone(path, CLUSTER, 1).await.unwrap();
    store.initialize().await.unwrap();
    for number in 1..=WRITES {
        let name = (number % 20).to_string();
        let txn = match number % 7 {
            0 => Txn::new().delete(key(&((number - 1) % 20).to_string())),
            _ => Txn::new().put(key(&name), document(&"x".repeat(1000 * number as usize))),
        };
        let outcome = store.propose(RequestId(u128::from(number)), txn).await.unwrap();
        assert_eq!(outcome, Outcome::Applied(Revision(number)));
    }
    store
}

async fn backup_bytes(store: &Store) -> Vec<u8> {
    let chunks = store
        .backup(ReadConsistency::Linearizable, Timestamp::from_second(1_800_000_000).unwrap(), None)
        .await
        .unwrap();
    let chunks: Vec<Bytes> = chunks.try_collect().await.unwrap();
    assert!(chunks.iter().all(|piece| piece.len() <= MAX_CHUNK_SIZE));
    chunks.concat()
}

/// Returns the status once it includes all writes.
async fn final_status(store: &Store) -> Status {
    let mut status = store.status();
    status.wait_for(|status| status.revision >= Revision(WRITES)).await.unwrap().clone()
}

/// Reads a backup and returns its objects in order, and its summary.
fn read_backup(file: &[u8]) -> (Vec<(Key, Document)>, BackupSummary) {
    let mut objects = Vec::new();
    let summary =
        Backup::open(file).unwrap().objects(|key, versioned| objects.push((key, versioned.document))).unwrap();
    (objects, summary)
}

#[tokio::test]
async fn backup_contains_one_revision_and_its_origin() {
    let directory = tempfile::tempdir().unwrap();
    let store = store_with_history(directory.path()).await;
    let file = backup_bytes(&store).await;
    let (objects, summary) = read_backup(&file);
    let rows = store.rows("/").unwrap().1;
    assert_eq!(objects, rows.into_iter().map(|(key, versioned)| (key, versioned.document)).collect::<Vec<_>>());
    let status = final_status(&store).await;
    let build = env!("CARGO_PKG_VERSION").to_owned();
    let origin =
        BackupOrigin { cluster: CLUSTER, revision: Revision(WRITES), hash: status.hash, taken: 1_800_000_000, build };
    assert_eq!(summary.origin, origin);
    assert_eq!((summary.objects, summary.bytes), (objects.len() as u64, file.len() as u64));
    assert_eq!(summary.resources, [("configmaps".to_owned(), objects.len() as u64)].into());
    assert_eq!(summary.sum, file[file.len() - 32..]);
    store.shutdown().await;
}

#[tokio::test]
async fn backup_is_consistent_under_concurrent_writes() {
    let directory = tempfile::tempdir().unwrap();
    let store = store_with_history(directory.path()).await;
    let taken = Timestamp::from_second(0).unwrap();
    let mut chunks = store.backup(ReadConsistency::Linearizable, taken, None).await.unwrap();
    let mut file = chunks.try_next().await.unwrap().unwrap().to_vec();
    for number in 0..50 {
        let txn = Txn::new().put(key("a"), document("later")).put(key("b"), document("later"));
        store.propose(RequestId(1000 + number), txn).await.unwrap();
    }
    while let Some(piece) = chunks.try_next().await.unwrap() {
        file.extend(piece);
    }
    let (objects, summary) = read_backup(&file);
    let later: Vec<_> = objects.iter().filter(|(_, document)| document.0.ends_with(b"later\"")).collect();
    assert_eq!((summary.origin.revision, later.len()), (Revision(WRITES), 0));
    store.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shutdown_does_not_wait_for_backup_reader() {
    let directory = tempfile::tempdir().unwrap();
    let store = open_alone(directory.path(), CLUSTER, 1).await.unwrap();
    store.initialize().await.unwrap();
    // Write more chunks than the backup buffers.
    for number in 0..4 {
        let txn = Txn::new().put(key(&number.to_string()), document(&"x".repeat(1 << 20)));
        store.propose(RequestId(number), txn).await.unwrap();
    }
    let mut chunks =
        store.backup(ReadConsistency::Linearizable, Timestamp::from_second(0).unwrap(), None).await.unwrap();
    chunks.try_next().await.unwrap().unwrap();
    timeout(Duration::from_secs(30), store.shutdown()).await.expect("shutdown waited for the backup reader");
    chunks.try_collect::<Vec<Bytes>>().await.expect_err("a truncated backup must end with an error");
}

#[tokio::test]
async fn restore_keeps_keys_with_new_cluster_id_and_revision() {
    let directory = tempfile::tempdir().unwrap();
    let (old, new) = (directory.path().join("old"), directory.path().join("new"));
    let store = store_with_history(&old).await;
    let (file, before) = (backup_bytes(&store).await, final_status(&store).await);
    let rows = store.rows("/").unwrap().1;
    store.shutdown().await;

    let summary = restore(Backup::open(file.as_slice()).unwrap(), &new, NEW_CLUSTER, NodeId(9)).unwrap();
    assert_eq!(summary, read_backup(&file).1);
    let store = open_alone(&new, NEW_CLUSTER, 9).await.unwrap();
    let mut status = store.status();
    let leading = status.wait_for(|status| status.leading).await.unwrap().clone();
    let later = |revision: u64| Revision(revision_bump(NodeId(9)) + revision);
    assert_eq!((leading.revision, leading.hash), (later(WRITES), before.hash));
    assert_eq!(leading.members.iter().map(|member| member.id).collect::<Vec<_>>(), [NodeId(9)]);
    assert_eq!(store.rows("/").unwrap(), (later(WRITES), rows));
    // A client that resumes from a revision written after the backup must relist.
    assert!(matches!(store.watch(Revision(WRITES + 5)), Err(WatchError::Compacted { .. })));
    // Requests in the backup are still deduplicated. A new request gets the next revision.
    let again = store.propose(RequestId(3), Txn::new().put(key("3"), document("again"))).await.unwrap();
    assert_eq!(again, Outcome::Applied(Revision(3)));
    let next = store.propose(RequestId(500), Txn::new().put(key("new"), document("new"))).await.unwrap();
    assert_eq!(next, Outcome::Applied(later(WRITES + 1)));
    assert_eq!(verified_key_count(&store), Some(store.rows("/").unwrap().1.len() as u64));
    store.shutdown().await;

    let store = open_alone(&new, NEW_CLUSTER, 9).await.unwrap();
    store.status().wait_for(|status| status.leading).await.unwrap();
    assert_eq!(store.read(ReadConsistency::Linearizable).await.unwrap(), later(WRITES + 1));
    store.shutdown().await;
    assert!(matches!(open_alone(&new, CLUSTER, 9).await, Err(OpenError::Foreign { .. })));
}

#[tokio::test]
async fn restored_store_without_database_reports_data_loss() {
    let directory = tempfile::tempdir().unwrap();
    let (old, new) = (directory.path().join("old"), directory.path().join("new"));
    let store = store_with_history(&old).await;
    let file = backup_bytes(&store).await;
    store.shutdown().await;
    restore(Backup::open(file.as_slice()).unwrap(), &new, NEW_CLUSTER, NodeId(9)).unwrap();
    std::fs::remove_dir_all(new.join("db")).unwrap();
    let opened = open_alone(&new, NEW_CLUSTER, 9).await.err();
    assert!(matches!(opened, Some(OpenError::DataLoss { .. })), "{opened:?}");
}

#[tokio::test]
async fn restore_rejects_non_empty_directory() {
    let directory = tempfile::tempdir().unwrap();
    let store = store_with_history(&directory.path().join("old")).await;
    let file = backup_bytes(&store).await;
    store.shutdown().await;
    let error = restore(Backup::open(file.as_slice()).unwrap(), &directory.path().join("old"), NEW_CLUSTER, NodeId(9));
    assert!(matches!(error, Err(RestoreError::NotEmpty(_))), "{error:?}");
}

#[tokio::test]
async fn rewrite_changes_the_backup_but_not_the_store() {
    let directory = tempfile::tempdir().unwrap();
    let store = store_with_history(&directory.path().join("old")).await;
    let (taken, before) = (Timestamp::from_second(0).unwrap(), store.rows("/").unwrap().1);
    let mut expected = before.clone();
    expected.iter_mut().find(|(name, _)| *name == key("3")).unwrap().1.document = document("rewritten");

    let rewrite = Rewrite::new(key("3"), |_| Ok(document("rewritten")));
    let chunks = store.backup(ReadConsistency::Stale, taken, Some(rewrite)).await.unwrap();
    let file = chunks.try_collect::<Vec<Bytes>>().await.unwrap().concat();
    assert!(read_backup(&file).0.contains(&(key("3"), document("rewritten"))));
    assert_eq!(store.rows("/").unwrap().1, before);

    let failing = Rewrite::new(key("3"), |_| Err(std::io::Error::other("no key")));
    let chunks = store.backup(ReadConsistency::Stale, taken, Some(failing)).await.unwrap();
    assert_eq!(chunks.try_collect::<Vec<Bytes>>().await.unwrap_err().to_string(), "no key");
    store.shutdown().await;

    let new = directory.path().join("new");
    restore(Backup::open(file.as_slice()).unwrap(), &new, NEW_CLUSTER, NodeId(9)).unwrap();
    let store = open_alone(&new, NEW_CLUSTER, 9).await.unwrap();
    assert_eq!(store.rows("/").unwrap().1, expected);
    // The key count is persisted with the first applied entry.
    store.status().wait_for(|status| status.leading).await.unwrap();
    store.propose(RequestId(500), Txn::new().put(key("3"), document("again"))).await.unwrap();
    assert_eq!(verified_key_count(&store), Some(expected.len() as u64));
    store.shutdown().await;
}
