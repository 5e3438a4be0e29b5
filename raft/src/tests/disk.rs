//! Tests for failing and full disks, both simulated in virtual time and on a real file system.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::{FileExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    process::Command,
    sync::{Arc, mpsc},
    thread,
    time::Duration,
};

use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver as _;
use quorate_proto::{
    ids::{NodeId, RequestId},
    kv::{
        query::ReadConsistency,
        txn::{Document, Outcome, Txn},
    },
    random::Random as _,
    testing::SeededRandom,
};
use tokio::time::{Instant, sleep, timeout};

use super::fixture::{CLUSTER, Cluster, StorageKind, document, key, open_alone, open_with, wait_until};
use crate::{
    BALLAST, Config, DiskFault, DiskSpace, FLOOR, Fault, LogLimits, ProposeError, RESERVE, ReadError, Storage, Store,
    Timing, check_free_space,
    membership::Policy,
    storage::{Batch, DiskEngine, Engine as _, columns::Column, disk_space::FOLLOWER_LIMIT},
};

mod opening;

async fn wait_for_fault(store: &Store) -> Fault {
    store.status().wait_for(|status| status.fault.is_some()).await.unwrap().fault.clone().unwrap()
}

#[tokio::test]
async fn store_directory_is_private_to_its_owner() {
    let disk = tempfile::tempdir().unwrap();
    let path = disk.path().join("store");
    fs::create_dir(&path).unwrap();
    for open_to_all in [disk.path(), &path] {
        fs::set_permissions(open_to_all, Permissions::from_mode(0o755)).unwrap();
    }
    let store = open_alone(&path, CLUSTER, 1).await.unwrap();
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o700);
    store.shutdown().await;
}

#[test]
fn slow_open_does_not_block_other_tasks() {
    let directory = tempfile::tempdir().unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(1).build().unwrap();
    runtime.block_on(async {
        // Occupy the only blocking thread, so that all disk work queues behind this task.
        let (ends, busy) = std::sync::mpsc::channel();
        let slow = tokio::task::spawn_blocking(move || busy.recv());
        let other = async {
            assert!(!directory.path().join("mark").exists(), "the store was opened on the async thread");
            ends.send(()).unwrap();
        };
        let (opened, ()) = tokio::join!(open_alone(directory.path(), CLUSTER, 1), other);
        slow.await.unwrap().unwrap();
        opened.unwrap().shutdown().await;
    });
}

#[tokio::test(start_paused = true)]
async fn rewriting_a_cached_key_does_not_read_the_disk() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let leader = cluster.leader().await;
    let write = async |value| cluster.propose(leader, Txn::new().put(key("web"), document(value))).await.unwrap();
    write("first").await;
    cluster.memory(leader).set_fault(DiskFault { unreadable: true, ..DiskFault::default() });
    assert!(matches!(write("second").await, Outcome::Applied(_)));
    assert!(cluster.store(leader).status().borrow().leading);
}

#[tokio::test(start_paused = true)]
async fn failed_sync_is_never_retried() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let broken = cluster.leader().await;
    cluster.memory(broken).break_syncs(io::ErrorKind::Other);
    let before = cluster.memory(broken).syncs();
    let written = cluster.propose(broken, Txn::new().put(key("web"), document("web"))).await;
    assert!(!matches!(written, Ok(Outcome::Stale(_))), "{written:?}");
    assert!(matches!(wait_for_fault(cluster.store(broken)).await, Fault::Disk(_)));
    let rejected = cluster.store(broken).read(ReadConsistency::Stale).await;
    assert!(matches!(rejected, Err(ReadError::Storage(_))), "{rejected:?}");
    cluster.isolate(broken);
    let other = cluster.leader().await;
    cluster.put(other, "after").await;
    sleep(Duration::from_secs(60)).await;
    assert_eq!(cluster.memory(broken).syncs(), before + 1, "the failed sync must not be retried");
}

#[tokio::test(start_paused = true)]
async fn low_space_leader_rejects_new_keys_and_recovers() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    for name in ["a", "b"] {
        cluster.put(leader, name).await;
    }
    cluster.memory(leader).set_free(RESERVE - 1);
    let mut status = cluster.store(leader).status();
    status.wait_for(|status| status.disk_space != DiskSpace::Enough).await.unwrap();
    for node in [leader, follower] {
        let rejected = cluster.propose(node, Txn::new().put(key("c"), document("c"))).await.unwrap_err();
        let disk = format!("the disk of node {}", NodeId::from(leader));
        assert_eq!(rejected.to_string(), format!("{disk} has only 63 MiB free, below the reserve of 64 MiB"));
    }
    cluster.propose(follower, Txn::new().delete(key("a"))).await.unwrap();
    cluster.propose(follower, Txn::new().put(key("b"), document("changed"))).await.unwrap();
    assert_eq!(cluster.names(leader), ["b"]);
    cluster.memory(leader).set_free(2 * RESERVE);
    status.wait_for(|status| status.disk_space == DiskSpace::Enough).await.unwrap();
    cluster.put(leader, "c").await;
    assert_eq!(cluster.store(leader).status().borrow().fault, None);
}

#[tokio::test(start_paused = true)]
async fn low_space_leader_transfers_leadership() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let first = cluster.leader().await;
    cluster.memory(first).set_free(RESERVE - 1);
    wait_until("another node is the leader", || async {
        cluster.converge_voters(3).await;
        (cluster.leader().await != first).then_some(())
    })
    .await;
    cluster.put(first, "new").await;
}

#[tokio::test(start_paused = true)]
async fn leader_with_slow_disk_transfers_leadership() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let first = cluster.leader().await;
    cluster.memory(first).set_fault(DiskFault { delay: Duration::from_secs(2), ..DiskFault::default() });
    wait_until("another node is the leader", || async {
        cluster.put(first, "a").await;
        cluster.converge_voters(3).await;
        (cluster.leader().await != first).then_some(())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn leader_with_hung_disk_transfers_leadership() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let (first, follower) = (cluster.leader().await, cluster.follower().await);
    for name in ["a", "b", "c", "d"] {
        cluster.put(first, name).await;
    }
    cluster.memory(first).set_fault(DiskFault { delay: Duration::from_secs(3600), ..DiskFault::default() });
    let handed_over = wait_until("another node is the leader", || async {
        cluster.converge_voters(3).await;
        (cluster.leader().await != first).then_some(())
    });
    tokio::join!(cluster.put(follower, "e"), handed_over);
    cluster.put(follower, "f").await;
}

#[tokio::test(start_paused = true)]
async fn low_space_on_quorum_rejects_puts_but_allows_deletes() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let leader = cluster.leader().await;
    let others: Vec<u64> = (1..=3).filter(|node| *node != leader).collect();
    for name in ["a", "b"] {
        cluster.put(leader, name).await;
    }
    cluster.memory(others[0]).set_free(FOLLOWER_LIMIT - 1);
    sleep(Duration::from_secs(5)).await;
    cluster.put(leader, "c").await;

    // Without this node, no quorum has space for new data.
    cluster.memory(others[1]).set_free(RESERVE / 2);
    let put = |name: &str, text: &str| cluster.propose(others[0], Txn::new().put(key(name), document(text)));
    let mut number = 0;
    let rejected = wait_until("new keys are rejected", || {
        number += 1;
        let attempt = put(&number.to_string(), "x");
        async move { attempt.await.err() }
    })
    .await;
    assert!(
        matches!(rejected, ProposeError::DiskFull { node, free } if node == NodeId::from(others[1]) && free == RESERVE / 2),
        "{rejected:?}"
    );
    put("b", "changed").await.unwrap();

    cluster.memory(others[1]).set_free(FLOOR - 1);
    wait_until("updates are rejected", || async { put("b", "again").await.err() }).await;
    let began = Instant::now();
    cluster.propose(others[0], Txn::new().delete(key("a"))).await.unwrap();
    assert!(began.elapsed() < Duration::from_secs(1), "{:?}", began.elapsed());
    assert!(!cluster.names(leader).contains(&"a".to_owned()));

    for node in &others {
        cluster.memory(*node).set_free(2 * RESERVE);
    }
    wait_until("all writes are accepted again", || async { put("d", "d").await.ok() }).await;
}

#[tokio::test(start_paused = true)]
async fn queued_writes_are_rejected_when_disk_fills() {
    let cluster = Cluster::single_node(StorageKind::Memory, LogLimits::default()).await;
    cluster.memory(1).set_fault(DiskFault { delay: Duration::from_secs(1), ..DiskFault::default() });
    let text = "x".repeat(1 << 20);
    let puts = (0..40).map(|number| cluster.propose(1, Txn::new().put(key(&number.to_string()), document(&text))));
    let fills = async {
        sleep(Duration::from_millis(300)).await;
        cluster.memory(1).set_free(FLOOR - 1);
    };
    let (puts, ()) = tokio::join!(join_all(puts), fills);
    let rejected = puts.iter().filter(|put| matches!(put, Err(ProposeError::DiskFull { .. }))).count();
    assert!((10..40).contains(&rejected), "{rejected} writes were rejected");
    assert_eq!(cluster.names(1).len(), 40 - rejected, "rejected writes must have no effect");
}

#[tokio::test(start_paused = true)]
async fn nearly_full_store_still_purges_its_log() {
    let cluster = Cluster::single_node(
        StorageKind::Memory,
        LogLimits { entries: 20, retained_entries: 5, ..LogLimits::default() },
    )
    .await;
    cluster.memory(1).set_free(RESERVE - 1);
    cluster.store(1).status().wait_for(|status| status.disk_space != DiskSpace::Enough).await.unwrap();
    let purged = || cluster.store(1).inner.metrics.borrow_watched().purged.map_or(0, |purged| purged.index);
    let before = purged();
    wait_until("the log is purged", || async {
        cluster.propose(1, Txn::new().delete(key("none"))).await.unwrap();
        (purged() > before + 20).then_some(())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn full_store_purges_applied_log_entries() {
    let limits = LogLimits { bytes: 1 << 20, entries: u64::MAX, retained_entries: u64::MAX };
    let cluster = Cluster::single_node(StorageKind::Memory, limits).await;
    let text = "x".repeat(100_000);
    for _ in 0..60 {
        cluster.propose(1, Txn::new().put(key("large"), document(&text))).await.unwrap();
        sleep(Duration::from_millis(200)).await;
    }
    let purged = || cluster.store(1).inner.metrics.borrow_watched().purged.map_or(0, |purged| purged.index);
    assert_eq!(purged(), 0, "the log is retained for absent followers");
    cluster.memory(1).set_free(FLOOR - 1);
    wait_until("the log is purged", || async { (purged() > 30).then_some(()) }).await;
}

#[tokio::test(start_paused = true)]
async fn low_space_compacts_history_early() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let leader = cluster.leader().await;
    cluster.put(leader, "a").await;
    for node in (1..=3).filter(|node| *node != leader) {
        cluster.memory(node).set_free(RESERVE - 1);
    }
    let Outcome::Applied(last) = cluster.propose(leader, Txn::new().delete(key("a"))).await.unwrap() else {
        panic!("the transaction is stale");
    };
    let progress = || *cluster.store(leader).inner.feed.progress().borrow();
    wait_until("the history is compacted", || async { (progress().compacted == last).then_some(()) }).await;
    let applied = progress().applied;
    sleep(Duration::from_secs(100)).await;
    assert_eq!(progress().applied, applied, "nothing is written after the compaction");
}

#[tokio::test(start_paused = true)]
async fn snapshot_transfer_waits_for_space_on_both_nodes() {
    for full in [1, 2] {
        let mut cluster =
            Cluster::single_node(StorageKind::Memory, LogLimits { bytes: u64::MAX, entries: 20, retained_entries: 2 })
                .await;
        cluster.write_until_purged().await;
        cluster.start(2).await;
        cluster.memory(full).set_free(RESERVE + (1 << 20));
        cluster.converge_voters(1).await;
        sleep(Duration::from_secs(30)).await;
        let last = cluster.put(1, "small").await;
        sleep(Duration::from_secs(30)).await;
        assert_eq!(cluster.names(2), <[String; 0]>::default(), "the disk of node {full} has no space for the snapshot");
        assert_eq!([1, 2].map(|node| cluster.store(node).fault()), [None, None]);
        cluster.memory(full).set_free(u64::MAX);
        cluster.wait_for_revision(2, last).await;
        assert_eq!(cluster.names(2), ["large", "small"]);
    }
}

#[tokio::test(start_paused = true)]
async fn full_follower_remains_member_and_catches_up() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let term = cluster.store(leader).status().borrow().term;
    cluster.memory(follower).set_free(FOLLOWER_LIMIT - 1);
    let mut status = cluster.store(follower).status();
    status.wait_for(|status| matches!(status.disk_space, DiskSpace::None { .. })).await.unwrap();
    let before = status.borrow().revision;
    let mut last = before;
    for name in ["a", "b", "c"] {
        last = cluster.put(leader, name).await;
    }
    sleep(Duration::from_secs(30)).await;
    {
        let status = status.borrow_and_update();
        assert!(status.revision < last, "the follower accepted entries on a full disk");
        assert_eq!(
            (status.term, status.leader.is_some(), status.fault.clone()),
            (term, true, None),
            "the node must remain a follower"
        );
        assert!(status.members.iter().all(|member| member.voter));
    }
    cluster.memory(follower).set_free(2 * RESERVE);
    cluster.wait_for_revision(follower, last).await;
    assert_eq!(cluster.names(follower), ["a", "b", "c"]);
}

#[tokio::test(start_paused = true)]
async fn leader_reports_full_disk_follower_as_stuck() {
    let cluster = Cluster::three_nodes(StorageKind::Memory).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let stuck = || cluster.store(leader).stuck(Duration::from_secs(60));
    cluster.memory(follower).set_free(FOLLOWER_LIMIT - 1);
    let mut status = cluster.store(follower).status();
    status.wait_for(|status| matches!(status.disk_space, DiskSpace::None { .. })).await.unwrap();
    cluster.put(leader, "a").await;
    sleep(Duration::from_secs(30)).await;
    assert_eq!(stuck(), [], "the follower may just be briefly absent");
    sleep(Duration::from_secs(40)).await;
    assert_eq!(stuck(), [NodeId::from(follower)]);
    cluster.memory(follower).set_free(2 * RESERVE);
    wait_until("the follower has caught up", || async { stuck().is_empty().then_some(()) }).await;
}

#[tokio::test(start_paused = true)]
async fn persistently_full_voter_is_replaced() {
    let mut cluster = Cluster::three_nodes(StorageKind::Memory).await;
    cluster.start(4).await;
    cluster.converge_voters(3).await;
    let leader = cluster.leader().await;
    let votes = |node| {
        let status = cluster.store(leader).status();
        status.borrow().members.iter().any(|member| member.id == NodeId::from(node) && member.voter)
    };
    let full = (1..=4).find(|node| *node != leader && votes(*node)).unwrap();
    cluster.memory(full).set_free(FOLLOWER_LIMIT - 1);
    let mut status = cluster.store(full).status();
    status.wait_for(|status| matches!(status.disk_space, DiskSpace::None { .. })).await.unwrap();
    // Exceed the lag that a healthy follower may have.
    for _ in 0..300 {
        cluster.put(leader, "a").await;
    }
    cluster.converge_voters(3).await;
    assert!(votes(full), "a brief shortage must not cost the vote");
    sleep(Policy::default().replace_after + Duration::from_secs(10)).await;
    cluster.converge_voters(3).await;
    assert!(!votes(full), "the full voter must be replaced, or one more failure would block writes");
}

/// A temporary file system on a loop device, unmounted on drop.
struct LoopMount {
    directory: tempfile::TempDir,
}

impl LoopMount {
    #[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
    fn new(mebibytes: u64) -> Self {
        // Avoid `/tmp`, which may be a tmpfs.
        let directory = tempfile::Builder::new().prefix("store-disk-").tempdir_in("/var/tmp").unwrap();
        let (image, disk) = (directory.path().join("image"), directory.path().join("disk"));
        std::fs::File::create(&image).unwrap().set_len(mebibytes << 20).unwrap();
        std::fs::create_dir(&disk).unwrap();
        let run = |program: &str, arguments: &[&Path]| {
            let output = Command::new(program).args(arguments).output().unwrap();
            assert!(output.status.success(), "{program} (needs root and e2fsprogs): {output:?}");
        };
        run("mkfs.ext4", &[Path::new("-q"), Path::new("-m"), Path::new("0"), &image]);
        run("mount", &[Path::new("-o"), Path::new("loop"), &image, &disk]);
        Self { directory }
    }

    fn disk(&self) -> PathBuf {
        self.directory.path().join("disk")
    }

    /// Fills the disk until only `bytes` are free.
    fn set_free_space(&self, bytes: u64) {
        let filler = self.disk().join("filler");
        let _gone = std::fs::remove_file(&filler);
        let disk = nix::sys::statvfs::statvfs(&self.disk()).unwrap();
        let free = disk.blocks_available() * disk.fragment_size();
        let Some(length) = free.checked_sub(bytes) else { return };
        let file = std::fs::File::create(&filler).unwrap();
        // Leave some space for the file system's metadata.
        let most = i64::try_from(length.saturating_sub(1 << 20)).unwrap();
        nix::fcntl::fallocate(&file, nix::fcntl::FallocateFlags::empty(), 0, most).unwrap();
        if bytes == 0 {
            let mut at = most as u64;
            while let Ok(written) = file.write_at(&[1; 4096], at) {
                at += written as u64;
            }
        }
    }
}

impl Drop for LoopMount {
    #[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
    fn drop(&mut self) {
        let unmounted = Command::new("umount").arg("-l").arg(self.disk()).status();
        assert!(unmounted.is_ok_and(|status| status.success()), "{} is still mounted", self.disk().display());
    }
}

/// Writes 1 MiB of incompressible data to a key.
async fn put_noise(store: &Store, name: &str, number: u128) -> Result<Outcome, ProposeError> {
    let mut noise = vec![0; 1 << 20];
    SeededRandom::new(u64::try_from(number).unwrap()).fill(&mut noise);
    store.propose(RequestId(number), Txn::new().put(key(name), Document(noise.into()))).await
}

/// Flushes and defragments the store, so that its disk usage stays constant until the next write.
async fn flush_and_reclaim(store: &Store) {
    wait_until("the state is flushed", || async {
        store.inner.raft.trigger().snapshot().await.unwrap();
        let metrics = store.inner.metrics.borrow_watched();
        (metrics.snapshot == metrics.last_applied).then_some(())
    })
    .await;
    for column in Column::ALL {
        store.inner.engine.reclaim(column).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn root_real_disk_reclaims_log_space_when_low() {
    let mounted = LoopMount::new(512);
    let store = open_alone(&mounted.disk().join("store"), CLUSTER, 1).await.unwrap();
    store.initialize().await.unwrap();
    // Only the log can free enough space to clear the alarm.
    for number in 1..=60 {
        put_noise(&store, "large", number).await.unwrap();
    }
    flush_and_reclaim(&store).await;
    // RocksDB may still be rewriting a table of up to 12 MiB. The space that this frees must not end the
    // shortage before the store has noticed it, because a store with enough space keeps its log.
    mounted.set_free_space(RESERVE - (20 << 20));
    wait_until("enough space is free to clear the alarm", || async {
        (store.inner.engine.free_space().unwrap() > RESERVE / 4 * 5).then_some(())
    })
    .await;
    store.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn root_real_disk_reclaims_recycled_wal_files_when_nearly_full() {
    let mounted = LoopMount::new(256);
    let path = mounted.disk().join("store");
    let store = open_alone(&path, CLUSTER, 1).await.unwrap();
    store.initialize().await.unwrap();
    for number in 1..=24 {
        put_noise(&store, "large", number).await.unwrap();
    }
    flush_and_reclaim(&store).await;
    let wal_files = || fs::read_dir(path.join("log")).unwrap().count();
    assert!(wal_files() > 4);
    // There is too little space to rewrite the retained log.
    mounted.set_free_space(FLOOR);
    wait_until("only the live WAL files remain", || async { (wal_files() <= 3).then_some(()) }).await;
    store.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn root_real_disk_recovers_after_delete_and_compaction() {
    let mounted = LoopMount::new(512);
    let store = open_alone(&mounted.disk().join("store"), CLUSTER, 1).await.unwrap();
    store.initialize().await.unwrap();
    let put = async |number: u128| put_noise(&store, &number.to_string(), number).await;
    for number in 1..=30 {
        put(number).await.unwrap();
    }
    flush_and_reclaim(&store).await;
    // Leave so little that purging the log is not enough.
    mounted.set_free_space(40 << 20);
    store.status().wait_for(|status| status.disk_space != DiskSpace::Enough).await.unwrap();
    let rejected = put(31).await;
    assert!(matches!(rejected, Err(ProposeError::DiskFull { .. })), "{rejected:?}");

    let all = (1..=30).fold(Txn::new(), |txn, number| txn.delete(key(&number.to_string())));
    let Outcome::Applied(last) = store.propose(RequestId(100), all).await.unwrap() else {
        panic!("the transaction is stale")
    };
    store.compact(RequestId(101), last).await.unwrap();
    wait_until("writes succeed again", || async { put(31).await.ok() }).await;
    store.shutdown().await;
}

#[test]
fn root_real_disk_releases_ballast_before_open() {
    let mounted = LoopMount::new(256);
    let store = mounted.disk().join("store");
    fs::create_dir(&store).unwrap();
    let ballast = fs::File::create(store.join("ballast")).unwrap();
    let size = i64::try_from(BALLAST).unwrap();
    nix::fcntl::fallocate(&ballast, nix::fcntl::FallocateFlags::empty(), 0, size).unwrap();
    drop(ballast);
    mounted.set_free_space(FLOOR);
    assert_eq!(check_free_space(&store, FLOOR), None);
    let disk = nix::sys::statvfs::statvfs(&store).unwrap();
    assert!(disk.blocks_available() * disk.fragment_size() > BALLAST, "opening a store needs the space of the ballast");
}

/// A store that is reopened after each disk-full fault, as the daemon does.
struct ReopeningStore {
    path: PathBuf,
    store: Store,
}

impl ReopeningStore {
    async fn open(path: &Path) -> Store {
        wait_until("there is space to open the store", || async {
            check_free_space(path, FLOOR).is_none().then_some(())
        })
        .await;
        let config = Config { ballast: BALLAST, ..Config::new(CLUSTER, NodeId(1), Timing::CAREFUL) };
        let store = open_with(config, Storage::Disk(path.to_owned())).await.unwrap();
        store.initialize().await.unwrap();
        store
    }

    /// Retries a proposal until it succeeds.
    async fn propose(&mut self, request: u128, txn: Txn) {
        let done = async {
            while self.store.propose(RequestId(request), txn.clone()).await.is_err() {
                if self.store.status().borrow().fault.is_some() {
                    self.store.shutdown().await;
                    self.store = Self::open(&self.path).await;
                }
                sleep(Duration::from_millis(100)).await;
            }
        };
        timeout(Duration::from_secs(120), done).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn root_real_disk_filled_by_store_recovers_through_deletes() {
    let mounted = LoopMount::new(512);
    let path = mounted.disk().join("store");
    let mut reopened = ReopeningStore { store: ReopeningStore::open(&path).await, path };
    let name = |number: u128| format!("{number:04}");
    let mut written = 1;
    while put_noise(&reopened.store, &name(written), written).await.is_ok() {
        written += 1;
    }
    assert!(written > 60, "only {written} were written");
    for number in 1..=written {
        reopened.propose(1000 + number, Txn::new().delete(key(&name(number)))).await;
    }
    reopened.propose(2000, Txn::new().put(key("new"), document("new"))).await;
    reopened.store.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn root_real_disk_recovers_after_rocksdb_compaction_failed() {
    let mounted = LoopMount::new(512);
    let path = mounted.disk().join("store");
    let mut reopened = ReopeningStore { store: ReopeningStore::open(&path).await, path };
    for number in 1..=60 {
        put_noise(&reopened.store, &number.to_string(), number).await.unwrap();
    }
    flush_and_reclaim(&reopened.store).await;
    reopened.propose(100, Txn::new().delete(key("1")).delete(key("9"))).await;
    mounted.set_free_space(10 << 20);
    // This rewrites everything between the two deleted keys.
    reopened.store.inner.engine.reclaim(Column::History).unwrap();
    reopened.store.status().wait_for(|status| status.disk_space != DiskSpace::Enough).await.unwrap();
    let all = (1..=60).fold(Txn::new(), |txn, number| txn.delete(key(&number.to_string())));
    reopened.propose(101, all).await;
    reopened.propose(102, Txn::new().put(key("new"), document("new"))).await;
    reopened.store.shutdown().await;
}

#[test]
fn root_stalled_write_fails_when_real_disk_is_full() {
    let mounted = LoopMount::new(256);
    // Each column gets more data than a memtable holds.
    let noise = |columns: &[Column]| {
        let mut batch = Batch::default();
        for (column, number) in columns.iter().flat_map(|column| (0..18_u64).map(move |number| (*column, number))) {
            let mut noise = vec![0; 1 << 20];
            SeededRandom::new(number).fill(&mut noise);
            batch.put(column, number.to_be_bytes().to_vec(), noise.into());
        }
        batch
    };
    let disk = Arc::new(DiskEngine::open(&mounted.disk()).unwrap());
    mounted.set_free_space(30 << 20);
    // The first batch is flushed while the others arrive, until one of them stalls on the flush.
    let columns = [&[Column::Lease, Column::History][..]].into_iter().chain([&[Column::Lease][..]; 5]);
    let batches: Vec<_> = columns.map(noise).collect();
    let (writes, (sender, receiver)) = (Arc::clone(&disk), mpsc::channel());
    thread::spawn(move || sender.send(batches.into_iter().find_map(|batch| writes.apply(batch).err())));
    let failed = receiver.recv_timeout(Duration::from_secs(60)).expect("the stalled write never returned");
    assert_eq!(failed.map(|error| error.kind()), Some(io::ErrorKind::StorageFull));

    disk.close();
    mounted.set_free_space(u64::MAX);
    let again = DiskEngine::open(&mounted.disk()).unwrap();
    again.apply(noise(&[Column::Lease])).unwrap();
    again.persist_state().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn root_full_real_disk_loses_no_data_and_recovers() {
    let mounted = LoopMount::new(256);
    let path = mounted.disk().join("store");
    let open = async || {
        let store = open_alone(&path, CLUSTER, 1).await.unwrap();
        store.initialize().await.unwrap();
        store.status().wait_for(|status| status.leading).await.unwrap();
        store.read(ReadConsistency::Linearizable).await.unwrap();
        store
    };
    let store = open().await;
    let put = async |store: &Store, number: u128, bytes: usize| {
        let txn = Txn::new().put(key(&number.to_string()), document(&"x".repeat(bytes)));
        store.propose(RequestId(number), txn).await
    };
    for number in 1..=10 {
        put(&store, number, 1000).await.unwrap();
    }

    // Nearly full: new keys are rejected, deletes work, and writes resume automatically.
    mounted.set_free_space(RESERVE / 2);
    let mut status = store.status();
    status.wait_for(|status| status.disk_space != DiskSpace::Enough).await.unwrap();
    assert!(matches!(put(&store, 11, 1000).await, Err(ProposeError::DiskFull { .. })));
    store.propose(RequestId(100), Txn::new().delete(key("1"))).await.unwrap();
    mounted.set_free_space(u64::MAX);
    status.wait_for(|status| status.disk_space == DiskSpace::Enough).await.unwrap();
    put(&store, 12, 1000).await.unwrap();

    // Completely full before the next space check: every acknowledged write must survive.
    mounted.set_free_space(0);
    let mut acknowledged = Vec::new();
    for number in 1000..1400 {
        match put(&store, number, 100_000).await {
            Ok(_) => acknowledged.push(number.to_string()),
            Err(_) => break,
        }
    }
    store.shutdown().await;
    mounted.set_free_space(u64::MAX);
    let store = open().await;
    let (_, rows) = store.rows("/").unwrap();
    let names: Vec<_> = rows.iter().map(|(key, _)| key.name()).collect();
    for name in (2..=10).chain([12]).map(|number| number.to_string()).chain(acknowledged) {
        assert!(names.contains(&name.as_str()), "{name} was acknowledged but is missing");
    }
    wait_until("writes succeed again", || async { put(&store, 2000, 1000).await.ok() }).await;
    store.shutdown().await;
}
