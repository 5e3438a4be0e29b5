//! Corruption tests: a corrupt store either opens with all of its data or fails to open. It never
//! loses data silently.

use std::{
    fs,
    path::{Path, PathBuf},
};

use quorate_proto::{
    ids::{ClusterId, RequestId},
    kv::txn::{Outcome, Revision, Txn},
};

mod table;

use super::fixture::{CLUSTER, copy_tree, document, key, open_alone};
use crate::{OpenError, Store};

const WRITES: u64 = 20;

/// Returns a directory as a killed process leaves it, with acknowledged writes but nothing flushed
/// or closed.
async fn crashed_store(directory: &Path) -> PathBuf {
    let (live, copy) = (directory.join("live"), directory.join("killed"));
    let store = open_alone(&live, CLUSTER, 1).await.unwrap();
    store.initialize().await.unwrap();
    for number in 1..=WRITES {
        let txn = Txn::new().put(key(&number.to_string()), document("value"));
        let outcome = store.propose(RequestId(u128::from(number)), txn).await.unwrap();
        assert_eq!(outcome, Outcome::Applied(Revision(number)));
    }
    copy_tree(&live, &copy);
    store.shutdown().await;
    copy
}

/// Returns the active WAL file and the end offset of its data.
fn live_log(store: &Path) -> (PathBuf, usize) {
    let path = fs::read_dir(store.join("log")).unwrap().map(|entry| entry.unwrap().path()).max().unwrap();
    let end = fs::read(&path).unwrap().iter().rposition(|byte| *byte != 0).unwrap();
    (path, end)
}

/// Asserts that the store either has every acknowledged write or fails to open. Returns whether it
/// opened.
async fn opens_complete(path: &Path, what: &str) -> bool {
    let store = match open_alone(path, CLUSTER, 1).await {
        Ok(store) => store,
        Err(error) => {
            assert!(matches!(error, OpenError::Corrupt { .. } | OpenError::DataLoss { .. }), "{what}: {error:?}");
            return false;
        }
    };
    assert_complete(&store, what).await;
    store.shutdown().await;
    true
}

async fn assert_complete(store: &Store, what: &str) {
    store.initialize().await.unwrap();
    let mut status = store.status();
    status.wait_for(|status| status.leading).await.unwrap();
    let revision = store.read(quorate_proto::kv::query::ReadConsistency::Linearizable).await.unwrap();
    assert_eq!(revision, Revision(WRITES), "{what}: acknowledged writes were lost");
    assert_eq!(store.rows("/").unwrap().1.len() as u64, WRITES, "{what}");
}

#[tokio::test]
async fn killed_store_has_every_acknowledged_write() {
    let directory = tempfile::tempdir().unwrap();
    let copy = crashed_store(directory.path()).await;
    assert!(opens_complete(&copy, "untouched").await, "an intact store must open");
}

#[tokio::test]
async fn wal_corruption_never_loses_data_silently() {
    let directory = tempfile::tempdir().unwrap();
    let copy = crashed_store(directory.path()).await;
    let (log, end) = live_log(&copy);
    let intact = fs::read(&log).unwrap();
    let mut rejected = 0;
    for step in 1..8 {
        let at = end * step / 8;
        let mut flipped = intact.clone();
        flipped[at] ^= 0x10;
        let mut zeroed = intact.clone();
        zeroed[at..(at + 512).min(intact.len())].fill(0);
        for (what, bytes) in
            [("a flipped bit", flipped), ("a zeroed sector", zeroed), ("truncated", intact[..at].to_vec())]
        {
            let target = directory.path().join("damaged");
            copy_tree(&copy, &target);
            fs::write(live_log(&target).0, bytes).unwrap();
            rejected += u32::from(!opens_complete(&target, &format!("{what} at {at}")).await);
            fs::remove_dir_all(target).unwrap();
        }
    }
    assert_eq!(rejected, 21, "every case loses acknowledged data and must be rejected");
}

#[tokio::test]
async fn trailing_zeros_in_wal_are_not_corruption() {
    let directory = tempfile::tempdir().unwrap();
    let copy = crashed_store(directory.path()).await;
    let (log, _) = live_log(&copy);
    let mut longer = fs::read(&log).unwrap();
    longer.extend([0; 4096]);
    fs::write(&log, longer).unwrap();
    assert!(opens_complete(&copy, "trailing zeros").await);
}

#[tokio::test]
async fn store_with_missing_files_fails_to_open() {
    for missing in ["a file of its log", "log", "mark", "db"] {
        let directory = tempfile::tempdir().unwrap();
        let copy = crashed_store(directory.path()).await;
        match missing {
            "a file of its log" => fs::remove_file(live_log(&copy).0).unwrap(),
            "mark" => fs::remove_file(copy.join("mark")).unwrap(),
            _ => fs::remove_dir_all(copy.join(missing)).unwrap(),
        }
        assert!(!opens_complete(&copy, missing).await, "without its {missing}");
    }
}

#[tokio::test]
async fn old_copy_with_newer_mark_fails_to_open() {
    let directory = tempfile::tempdir().unwrap();
    let old = crashed_store(directory.path()).await;
    let newer = directory.path().join("live");
    let store = open_alone(&newer, CLUSTER, 1).await.unwrap();
    assert_complete(&store, "reopened").await;
    store.shutdown().await;
    fs::copy(newer.join("mark"), old.join("mark")).unwrap();
    let error = open_alone(&old, CLUSTER, 1).await.err().unwrap();
    assert!(matches!(error, OpenError::DataLoss { .. }), "{error:?}");
}

#[tokio::test]
async fn directory_of_other_node_or_cluster_fails_to_open() {
    let directory = tempfile::tempdir().unwrap();
    let copy = crashed_store(directory.path()).await;
    for (cluster, node, found) in [(CLUSTER, 2, "node "), (ClusterId(8), 1, "cluster ")] {
        let error = open_alone(&copy, cluster, node).await.err().unwrap();
        assert!(matches!(&error, OpenError::Foreign { found: is, .. } if is.starts_with(found)), "{error:?}");
    }
}
