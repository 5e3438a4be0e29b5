//! Stores of every format there ever was, as they were left on a disk: each opens here, has what was written, and goes on.
//!
//! `UPDATE=1` writes the one of the present format. One of an older format is never written again.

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
        conditional_txn::{Branch, Operation},
        lease::LeaseId,
        query::{Query, Read},
        range::KeyRange,
        txn::{Outcome, Revision, Txn},
    },
};

use super::fixture::{CLUSTER, Cluster, Kind, changes, copy_tree, counted, document, key, open_alone};
use crate::{
    Memory, Store, record,
    recovery::quorum_loss::survey,
    snapshot::{Header, Sink, Vault, Writer, receiver::Inbound},
    storage::format::{self, FORMAT},
    testing::fuzz::files::snapshot_file,
    transport::rpc::SnapshotId,
};

/// The newest revision of each of them.
const NEWEST: Revision = Revision(5);

/// The request of the first put, and what it is answered for ever.
const FIRST: (RequestId, Outcome) = (RequestId(1), Outcome::Applied(Revision(1)));

fn golden(format: u32) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/golden/store").join(format.to_string())
}

async fn open(path: &Path) -> Store {
    let store = open_alone(path, CLUSTER, 1).await.unwrap();
    store.initialize().await.unwrap();
    store.status().wait_for(|status| status.leading).await.unwrap();
    store.read(Read::Linearizable).await.unwrap();
    store
}

fn lease() -> LeaseId {
    LeaseId::new(7).unwrap()
}

fn everything() -> KeyRange {
    KeyRange::prefix("/").unwrap()
}

/// A transaction that writes a key of the lease, and is answered with what was read.
fn branch() -> Branch {
    let put = Operation::Put { key: key("leased"), document: document("x"), lease: Some(lease()), previous: true };
    Branch::new().then(put).then(Operation::Query(Query::new(everything())))
}

/// Writes what each of them holds.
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
            fs::remove_file(entry.path()).unwrap(); // RocksDB's LOCK and LOG, which hold nothing
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_of_any_format_opens_has_what_was_written_and_goes_on() {
    if env::var_os("UPDATE").is_some() && !golden(FORMAT).exists() {
        write(&golden(FORMAT)).await;
    }
    for format in 1..=FORMAT {
        let directory = tempfile::tempdir().unwrap();
        copy_tree(&golden(format), directory.path());
        // A second time, it is opened as it was left by this version.
        for opened in 0..2 {
            let store = open(directory.path()).await;
            let names: Vec<_> = store.rows("/").unwrap().1.into_iter().map(|(key, _)| key).collect();
            assert_eq!(&names[..3], ["a", "c", "leased"].map(key), "format {format}");
            let past = Query { at: Some(Revision(2)), ..Query::new(everything()) };
            let page = store.query(Read::Stale, &past).await.unwrap();
            assert_eq!(page.rows.len(), 2, "format {format}");
            let mut watch = store.watch(Revision(0)).unwrap();
            assert_eq!(changes(&mut watch, NEWEST).await.len(), 6, "format {format}");
            assert_eq!(store.lease(lease()).await.unwrap().keys, [key("leased")], "format {format}");

            // A request that was answered is not done again, and is answered as it was.
            let put = |name: &str| Txn::new().put(key(name), document("new"));
            assert_eq!(store.propose(FIRST.0, put("other")).await.unwrap(), FIRST.1, "format {format}");
            let again = store.branch(RequestId(11), branch()).await.unwrap();
            assert_eq!((again.revision, again.results.unwrap().len()), (NEWEST, 2), "format {format}");

            let next = Outcome::Applied(Revision(NEWEST.0 + 1 + opened));
            let request = RequestId(u128::from(20 + opened));
            assert_eq!(store.propose(request, put(&format!("new-{opened}"))).await.unwrap(), next, "format {format}");
            // What the first two say less of has to be let go of before keys can be counted.
            let keys = if format > 2 { Some(4 + opened) } else { None };
            assert_eq!(counted(&store), keys, "format {format}");
            store.shutdown().await;
        }
    }
}

/// All files of a store, and what is in them.
fn files(path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let places = [path.to_owned(), path.join("db"), path.join("log")];
    let entries = places.into_iter().filter(|place| place.exists()).flat_map(|place| fs::read_dir(place).unwrap());
    let found = entries.map(|entry| entry.unwrap().path());
    found.map(|path| (path.clone(), fs::read(path).unwrap_or_default())).collect()
}

#[test]
fn whoever_looks_at_a_stopped_store_leaves_it_to_the_version_that_wrote_it() {
    for format in 1..=FORMAT {
        let directory = tempfile::tempdir().unwrap();
        copy_tree(&golden(format), directory.path());
        let before = files(directory.path());
        let survivor = survey(directory.path(), CLUSTER, NodeId::from(1)).unwrap();
        assert!(survivor.last.is_some(), "format {format}: {survivor:?}");
        assert!(files(directory.path()) == before, "format {format} was changed");
    }
}

#[test]
fn a_raft_snapshot_is_written_as_by_the_first_release_and_read() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/golden/0.1/snapshot");
    if env::var_os("UPDATE").is_some() && !path.exists() {
        fs::write(&path, snapshot_file()).unwrap();
    }
    let golden = fs::read(path).unwrap();
    assert!(golden == snapshot_file(), "a node of that release that is sent the state would not understand it");
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("current"), golden).unwrap();
    let (header, rows) = Vault::disk(directory.path().to_owned()).current().unwrap().unwrap().read().unwrap();
    let rows = rows.collect::<io::Result<Vec<_>>>().unwrap();
    assert_eq!((header.last.map(|last| last.index), rows.len()), (Some(9), 3));
}

/// The only block of a snapshot, on its way.
#[derive(Default)]
struct Sent(Bytes);

impl Sink for Sent {
    fn push(&mut self, block: Bytes) -> io::Result<()> {
        self.0 = block;
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn a_raft_snapshot_says_its_format_and_is_refused_at_its_first_block_by_whoever_does_not_know_it() {
    let mut cluster = Cluster::empty(Kind::Memory);
    cluster.start(1).await;
    cluster.store(1).initialize().await.unwrap();
    cluster.put(1, "a").await;
    let snapshot = cluster.store(1).inner.images.clone().build_snapshot().await.unwrap();
    let (header, _) = snapshot.snapshot.file().await.unwrap().read().unwrap();
    // Nodes of release 0.1 read rows up to this format, and must be able to take the state from one of this version.
    assert!(header.meta.contains(&(format::ROW.to_vec(), record::encode(&3_u32).unwrap())));

    let taken = |said: Option<u32>| {
        let row = said.map(|number| (format::ROW.to_vec(), record::encode(&number).unwrap()));
        let header = Header { meta: row.into_iter().collect(), ..header.clone() };
        let Sent(block) = Writer::new(Sent::default(), &header).unwrap().finish().unwrap();
        let id = SnapshotId { last: header.last, digest: 0, blocks: 1 };
        let mut inbound = Inbound::new(Vault::memory(Memory::new()));
        inbound.announce(id.clone()).unwrap();
        inbound.block(&id, 0, crc32fast::hash(&block), block).map_err(|error| error.to_string())
    };
    // Those that say nothing were written before any did.
    assert_eq!([None, Some(1), Some(format::STATE)].map(taken), [Ok(1), Ok(1), Ok(1)]);
    let newer = format::STATE + 1;
    let because = format!("its format is {newer}, and this version of quorate reads formats up to {}", format::STATE);
    assert_eq!(taken(Some(newer)), Err(because));
}
