//! Compatibility tests with the golden store of the released format: it must open, contain its data
//! and accept writes.
//!
//! `UPDATE=1` writes the golden store of a new format. That of a released format is never rewritten.

use std::{
    collections::BTreeMap,
    env, fs, io,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use openraft::RaftSnapshotBuilder as _;
use quorate_proto::{
    ids::{NodeId, RequestId},
    kv::{
        conditional_txn::{ConditionalTxn, Operation},
        lease::LeaseId,
        query::{Query, ReadConsistency},
        range::KeyRange,
        txn::{Outcome, Revision, Txn},
    },
};

use super::fixture::{
    CLUSTER, Cluster, StorageKind, changes, copy_tree, document, key, open_alone, verified_key_count,
};
use crate::{
    MemoryEngine, Store, record,
    recovery::quorum_loss::inspect_store,
    snapshot::{BlockSink, Header, SnapshotStore, SnapshotWriter},
    storage::{
        self,
        format::{self, FORMAT},
    },
    testing::fuzz::files::snapshot_file,
    transport::{rpc::SnapshotId, snapshot_receiver::SnapshotReceiver},
};

/// The latest revision of every golden store.
const NEWEST: Revision = Revision(5);

/// The ID of the first put, and the outcome that a retry must always return.
const FIRST: (RequestId, Outcome) = (RequestId(1), Outcome::Applied(Revision(1)));

fn golden(format: u32) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/golden/store").join(format.to_string())
}

async fn open(path: &Path) -> Store {
    let store = open_alone(path, CLUSTER, 1).await.unwrap();
    store.initialize().await.unwrap();
    store.status().wait_for(|status| status.leading).await.unwrap();
    store.read(ReadConsistency::Linearizable).await.unwrap();
    store
}

fn lease() -> LeaseId {
    LeaseId::new(7).unwrap()
}

fn everything() -> KeyRange {
    KeyRange::prefix("/").unwrap()
}

/// A transaction that writes a leased key and returns the result of a query.
fn branch() -> ConditionalTxn {
    let put = Operation::Put { key: key("leased"), document: document("x"), lease: Some(lease()), previous: true };
    ConditionalTxn::new().then(put).then(Operation::Query(Query::new(everything())))
}

/// Writes the contents that every golden store has.
async fn write(path: &Path) {
    let store = open(path).await;
    let txns = [
        Txn::new().put(key("a"), document("1")),
        Txn::new().put(key("a"), document("2")).put(key("b"), document("1")),
        Txn::new().delete(key("b")),
        Txn::new().put(key("c"), document("1")),
    ];
    for (number, txn) in (1..).zip(txns) {
        store.propose(RequestId(number), txn).await.unwrap();
    }
    store.grant(RequestId(10), lease(), 1_000_000).await.unwrap();
    store.branch(RequestId(11), branch()).await.unwrap();
    store.shutdown().await;
    for entry in fs::read_dir(path.join("db")).unwrap() {
        let entry = entry.unwrap();
        if entry.file_name().to_string_lossy().starts_with("LO") {
            fs::remove_file(entry.path()).unwrap(); // RocksDB's LOCK and LOG contain no data
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn golden_store_opens_and_accepts_writes() {
    if env::var_os("UPDATE").is_some() && !golden(FORMAT).exists() {
        write(&golden(FORMAT)).await;
    }
    let directory = tempfile::tempdir().unwrap();
    copy_tree(&golden(FORMAT), directory.path());
    // The second iteration opens the store as this version left it.
    for opened in 0..2 {
        let store = open(directory.path()).await;
        let names: Vec<_> = store.rows("/").unwrap().1.into_iter().map(|(key, _)| key).collect();
        assert_eq!(&names[..3], ["a", "c", "leased"].map(key));
        let past = Query { at: Some(Revision(2)), ..Query::new(everything()) };
        let page = store.query(ReadConsistency::Stale, &past).await.unwrap();
        assert_eq!(page.rows.len(), 2);
        let mut watch = store.watch(Revision(0)).unwrap();
        assert_eq!(changes(&mut watch, NEWEST).await.len(), 6);
        assert_eq!(store.lease(lease()).await.unwrap().keys, [key("leased")]);

        // A completed request is deduplicated and returns its original outcome.
        let put = |name: &str| Txn::new().put(key(name), document("new"));
        assert_eq!(store.propose(FIRST.0, put("other")).await.unwrap(), FIRST.1);
        let again = store.branch(RequestId(11), branch()).await.unwrap();
        assert_eq!((again.revision, again.results.unwrap().len()), (NEWEST, 2));

        let next = Outcome::Applied(Revision(NEWEST.0 + 1 + opened));
        let request = RequestId(u128::from(20 + opened));
        assert_eq!(store.propose(request, put(&format!("new-{opened}"))).await.unwrap(), next);
        assert_eq!(verified_key_count(&store), Some(4 + opened));
        store.shutdown().await;
    }
}

/// Returns all files of a store with their contents.
fn files(path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let dirs = [path.to_owned(), path.join("db"), path.join("log")];
    let entries = dirs.into_iter().filter(|dir| dir.exists()).flat_map(|dir| fs::read_dir(dir).unwrap());
    let found = entries.map(|entry| entry.unwrap().path());
    found.map(|path| (path.clone(), fs::read(path).unwrap_or_default())).collect()
}

#[test]
fn inspecting_a_store_does_not_change_it() {
    let directory = tempfile::tempdir().unwrap();
    copy_tree(&golden(FORMAT), directory.path());
    let before = files(directory.path());
    let survivor = inspect_store(directory.path(), CLUSTER, NodeId::from(1)).unwrap();
    assert!(survivor.last.is_some(), "{survivor:?}");
    assert!(files(directory.path()) == before);
}

#[tokio::test]
async fn store_of_an_unreleased_format_is_refused_by_name() {
    for format in 1..FORMAT {
        let directory = tempfile::tempdir().unwrap();
        copy_tree(&golden(FORMAT), directory.path());
        // The first formats kept their log in the database.
        fs::remove_dir_all(storage::log(directory.path())).unwrap();
        let (options, path) = (rocksdb::Options::default(), storage::database(directory.path()));
        let db = rocksdb::DB::open_cf(&options, &path, rocksdb::DB::list_cf(&options, &path).unwrap()).unwrap();
        let meta = db.cf_handle("raft_meta").unwrap();
        match format {
            1 => db.delete_cf(&meta, format::ROW).unwrap(),
            _ => db.put_cf(&meta, format::ROW, record::encode(&format).unwrap()).unwrap(),
        }
        drop(meta);
        drop(db);

        let error = open_alone(directory.path(), CLUSTER, 1).await.map(drop).unwrap_err();
        assert!(error.to_string().contains(&format!("has store format {format}, which no release")), "{error}");
        assert!(!error.is_corruption(), "the node would set the store aside");
        assert!(!storage::log(directory.path()).exists());
    }
}

#[test]
fn snapshot_format_matches_release_0_1() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/golden/0.1/snapshot");
    if env::var_os("UPDATE").is_some() && !path.exists() {
        fs::write(&path, snapshot_file()).unwrap();
    }
    let golden = fs::read(path).unwrap();
    assert!(golden == snapshot_file(), "the stored snapshot of a release could not be read");
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("current"), golden).unwrap();
    let (header, rows) = SnapshotStore::disk(directory.path().to_owned()).current().unwrap().unwrap().read().unwrap();
    let rows = rows.collect::<io::Result<Vec<_>>>().unwrap();
    assert_eq!((header.last.map(|last| last.index), rows.len()), (Some(9), 3));
}

/// Captures the only block of a snapshot.
#[derive(Default)]
struct SingleBlock(Bytes);

impl BlockSink for SingleBlock {
    fn push(&mut self, block: Bytes) -> io::Result<()> {
        self.0 = block;
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn snapshot_of_another_format_is_rejected_at_first_block() {
    let mut cluster = Cluster::empty(StorageKind::Memory);
    cluster.start(1).await;
    cluster.store(1).initialize().await.unwrap();
    cluster.put(1, "a").await;
    let snapshot = cluster.store(1).inner.snapshot_builder.clone().build_snapshot().await.unwrap();
    let (header, _) = snapshot.snapshot.file().await.unwrap().read().unwrap();
    // The last release reads rows of this format, and must be able to install this snapshot.
    assert!(header.meta.contains(&(format::ROW.to_vec(), record::encode(&3_u32).unwrap())));

    let receive = |version: Option<u32>| {
        let row = version.map(|number| (format::ROW.to_vec(), record::encode(&number).unwrap()));
        let header = Header { meta: row.into_iter().collect(), ..header.clone() };
        let SingleBlock(block) = SnapshotWriter::new(SingleBlock::default(), &header).unwrap().finish().unwrap();
        let id = SnapshotId { last: header.last, digest: 0, blocks: 1 };
        let mut receiver = SnapshotReceiver::new(SnapshotStore::memory(MemoryEngine::new()));
        receiver.announce(id.clone()).unwrap();
        receiver.receive_block(&id, 0, crc32fast::hash(&block), block).map_err(|error| error.to_string())
    };
    assert_eq!([None, Some(format::STATE)].map(receive), [Ok(1), Ok(1)]);
    assert_eq!(receive(Some(2)), Err("data format 2 predates release 0.1.0".to_owned()));
    let newer = format::STATE + 1;
    let because =
        format!("data format {newer} is not supported: this version of quorate reads formats up to {}", format::STATE);
    assert_eq!(receive(Some(newer)), Err(because));
}
