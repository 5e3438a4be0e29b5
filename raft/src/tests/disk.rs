//! Disks that fail and disks that are full, in virtual time; and a real one that is.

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
        query::Read,
        txn::{Document, Outcome, Txn},
    },
    random::Random as _,
};
use tokio::time::{Instant, sleep, timeout};

use super::fixture::{CLUSTER, Cluster, Kind, Seeded, document, key, open_alone, open_with, until};
use crate::{
    BALLAST, Config, FLOOR, Fault, LogLimits, ProposeError, RESERVE, ReadError, Room, Storage, Store, Timing, Trouble,
    lacks_room,
    membership::Policy,
    storage::{Batch, Disk, Engine as _, columns::Column, disk_space::FULL},
};

mod opening;

async fn fault(store: &Store) -> Fault {
    store.status().wait_for(|status| status.fault.is_some()).await.unwrap().fault.clone().unwrap()
}

#[tokio::test]
async fn what_a_store_keeps_is_for_nobody_else_to_read_even_where_all_could_look() {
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
fn a_store_that_takes_long_to_open_holds_up_nobody_else() {
    let directory = tempfile::tempdir().unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(1).build().unwrap();
    runtime.block_on(async {
        // Whatever waits for a disk waits for this first.
        let (ends, busy) = std::sync::mpsc::channel();
        let slow = tokio::task::spawn_blocking(move || busy.recv());
        let other = async {
            assert!(!directory.path().join("mark").exists(), "it was opened first");
            ends.send(()).unwrap();
        };
        let (opened, ()) = tokio::join!(open_alone(directory.path(), CLUSTER, 1), other);
        slow.await.unwrap().unwrap();
        opened.unwrap().shutdown().await;
    });
}

#[tokio::test(start_paused = true)]
async fn a_key_that_was_written_lately_is_written_again_without_a_look_at_the_disk() {
    let cluster = Cluster::of_three(Kind::Memory).await;
    let leader = cluster.leader().await;
    let write = async |value| cluster.propose(leader, Txn::new().put(key("web"), document(value))).await.unwrap();
    write("first").await;
    cluster.memory(leader).set_trouble(Trouble { unreadable: true, ..Trouble::default() });
    assert!(matches!(write("second").await, Outcome::Applied(_)));
    assert!(cluster.store(leader).status().borrow().leading);
}

#[tokio::test(start_paused = true)]
async fn a_sync_that_failed_is_never_tried_again() {
    let cluster = Cluster::of_three(Kind::Memory).await;
    let broken = cluster.leader().await;
    cluster.memory(broken).break_syncs(io::ErrorKind::Other);
    let before = cluster.memory(broken).syncs();
    let written = cluster.propose(broken, Txn::new().put(key("web"), document("web"))).await;
    assert!(!matches!(written, Ok(Outcome::Stale(_))), "{written:?}");
    assert!(matches!(fault(cluster.store(broken)).await, Fault::Disk(_)));
    let refused = cluster.store(broken).read(Read::Stale).await;
    assert!(matches!(refused, Err(ReadError::Storage(_))), "{refused:?}");
    cluster.cut(broken);
    let other = cluster.leader().await;
    cluster.put(other, "after").await;
    sleep(Duration::from_secs(60)).await;
    assert_eq!(cluster.memory(broken).syncs(), before + 1, "once, and never again");
}

#[tokio::test(start_paused = true)]
async fn a_leader_without_room_takes_nothing_new_and_goes_on_by_itself() {
    let cluster = Cluster::of_three(Kind::Memory).await;
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    for name in ["a", "b"] {
        cluster.put(leader, name).await;
    }
    cluster.memory(leader).set_free(RESERVE - 1);
    let mut status = cluster.store(leader).status();
    status.wait_for(|status| status.room != Room::Enough).await.unwrap();
    for node in [leader, follower] {
        let refused = cluster.propose(node, Txn::new().put(key("c"), document("c"))).await.unwrap_err();
        let disk = format!("the disk of node {}", NodeId::from(leader));
        assert_eq!(refused.to_string(), format!("{disk} has only 63 MiB left, of 64 that are kept in reserve"));
    }
    cluster.propose(follower, Txn::new().delete(key("a"))).await.unwrap();
    cluster.propose(follower, Txn::new().put(key("b"), document("changed"))).await.unwrap();
    assert_eq!(cluster.names(leader), ["b"]);
    cluster.memory(leader).set_free(2 * RESERVE);
    status.wait_for(|status| status.room == Room::Enough).await.unwrap();
    cluster.put(leader, "c").await;
    assert_eq!(cluster.store(leader).status().borrow().fault, None);
}

#[tokio::test(start_paused = true)]
async fn a_leader_without_room_hands_over_to_one_that_has_some() {
    let cluster = Cluster::of_three(Kind::Memory).await;
    let first = cluster.leader().await;
    cluster.memory(first).set_free(RESERVE - 1);
    until("another one leads", || async {
        cluster.settle(3).await;
        (cluster.leader().await != first).then_some(())
    })
    .await;
    cluster.put(first, "new").await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_disk_is_slow_hands_over_to_one_whose_disk_is_not() {
    let cluster = Cluster::of_three(Kind::Memory).await;
    let first = cluster.leader().await;
    cluster.memory(first).set_trouble(Trouble { delay: Duration::from_secs(2), ..Trouble::default() });
    until("another one leads", || async {
        cluster.put(first, "a").await;
        cluster.settle(3).await;
        (cluster.leader().await != first).then_some(())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_disk_hangs_hands_over_though_it_was_quick_before() {
    let cluster = Cluster::of_three(Kind::Memory).await;
    let (first, follower) = (cluster.leader().await, cluster.follower().await);
    for name in ["a", "b", "c", "d"] {
        cluster.put(first, name).await;
    }
    cluster.memory(first).set_trouble(Trouble { delay: Duration::from_secs(3600), ..Trouble::default() });
    let handed_over = until("another one leads", || async {
        cluster.settle(3).await;
        (cluster.leader().await != first).then_some(())
    });
    tokio::join!(cluster.put(follower, "e"), handed_over);
    cluster.put(follower, "f").await;
}

#[tokio::test(start_paused = true)]
async fn what_a_majority_has_no_room_for_is_refused_at_once_and_deletes_go_on() {
    let cluster = Cluster::of_three(Kind::Memory).await;
    let leader = cluster.leader().await;
    let others: Vec<u64> = (1..=3).filter(|node| *node != leader).collect();
    for name in ["a", "b"] {
        cluster.put(leader, name).await;
    }
    cluster.memory(others[0]).set_free(FULL - 1);
    sleep(Duration::from_secs(5)).await;
    cluster.put(leader, "c").await;

    // Without this one there is no majority that could take more.
    cluster.memory(others[1]).set_free(RESERVE / 2);
    let put = |name: &str, text: &str| cluster.propose(others[0], Txn::new().put(key(name), document(text)));
    let mut number = 0;
    let refused = until("nothing new is taken", || {
        number += 1;
        let tried = put(&number.to_string(), "x");
        async move { tried.await.err() }
    })
    .await;
    assert!(
        matches!(refused, ProposeError::Full { node, free } if node == NodeId::from(others[1]) && free == RESERVE / 2),
        "{refused:?}"
    );
    put("b", "changed").await.unwrap();

    cluster.memory(others[1]).set_free(FLOOR - 1);
    until("nothing is changed", || async { put("b", "again").await.err() }).await;
    let began = Instant::now();
    cluster.propose(others[0], Txn::new().delete(key("a"))).await.unwrap();
    assert!(began.elapsed() < Duration::from_secs(1), "{:?}", began.elapsed());
    assert!(!cluster.names(leader).contains(&"a".to_owned()));

    for node in &others {
        cluster.memory(*node).set_free(2 * RESERVE);
    }
    until("all is taken again", || async { put("d", "d").await.ok() }).await;
}

#[tokio::test(start_paused = true)]
async fn what_waits_for_a_slow_disk_is_refused_when_that_has_no_room_any_more() {
    let cluster = Cluster::of_one(Kind::Memory, LogLimits::default()).await;
    cluster.memory(1).set_trouble(Trouble { delay: Duration::from_secs(1), ..Trouble::default() });
    let text = "x".repeat(1 << 20);
    let puts = (0..40).map(|number| cluster.propose(1, Txn::new().put(key(&number.to_string()), document(&text))));
    let fills = async {
        sleep(Duration::from_millis(300)).await;
        cluster.memory(1).set_free(FLOOR - 1);
    };
    let (puts, ()) = tokio::join!(join_all(puts), fills);
    let refused = puts.iter().filter(|put| matches!(put, Err(ProposeError::Full { .. }))).count();
    assert!((10..40).contains(&refused), "{refused} were refused");
    assert_eq!(cluster.names(1).len(), 40 - refused, "whoever was refused wrote nothing");
}

#[tokio::test(start_paused = true)]
async fn a_store_that_is_nearly_full_still_lets_go_of_its_log() {
    let cluster = Cluster::of_one(Kind::Memory, LogLimits { entries: 20, keep: 5, ..LogLimits::default() }).await;
    cluster.memory(1).set_free(RESERVE - 1);
    cluster.store(1).status().wait_for(|status| status.room != Room::Enough).await.unwrap();
    let purged = || cluster.store(1).inner.metrics.borrow_watched().purged.map_or(0, |purged| purged.index);
    let before = purged();
    until("the log is cut", || async {
        cluster.propose(1, Txn::new().delete(key("none"))).await.unwrap();
        (purged() > before + 20).then_some(())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_store_that_is_full_lets_go_of_what_its_state_has_of_the_log() {
    let limits = LogLimits { bytes: 1 << 20, entries: u64::MAX, keep: u64::MAX };
    let cluster = Cluster::of_one(Kind::Memory, limits).await;
    let text = "x".repeat(100_000);
    for _ in 0..60 {
        cluster.propose(1, Txn::new().put(key("large"), document(&text))).await.unwrap();
        sleep(Duration::from_millis(200)).await;
    }
    let purged = || cluster.store(1).inner.metrics.borrow_watched().purged.map_or(0, |purged| purged.index);
    assert_eq!(purged(), 0, "it is for nodes that were away");
    cluster.memory(1).set_free(FLOOR - 1);
    until("the log is cut", || async { (purged() > 30).then_some(()) }).await;
}

#[tokio::test(start_paused = true)]
async fn disks_that_are_short_of_room_do_not_keep_what_was_deleted_for_those_who_look_back() {
    let cluster = Cluster::of_three(Kind::Memory).await;
    let leader = cluster.leader().await;
    cluster.put(leader, "a").await;
    for node in (1..=3).filter(|node| *node != leader) {
        cluster.memory(node).set_free(RESERVE - 1);
    }
    let Outcome::Applied(last) = cluster.propose(leader, Txn::new().delete(key("a"))).await.unwrap() else {
        panic!("it is stale");
    };
    let progress = || *cluster.store(leader).inner.feed.progress().borrow();
    until("the past is let go of", || async { (progress().compacted == last).then_some(()) }).await;
    let applied = progress().applied;
    sleep(Duration::from_secs(100)).await;
    assert_eq!(progress().applied, applied, "then nothing more is written");
}

#[tokio::test(start_paused = true)]
async fn a_node_that_needs_the_whole_state_waits_until_both_disks_have_room_for_it() {
    for full in [1, 2] {
        let mut cluster = Cluster::of_one(Kind::Memory, LogLimits { bytes: u64::MAX, entries: 20, keep: 2 }).await;
        cluster.cut_the_log().await;
        cluster.start(2).await;
        cluster.memory(full).set_free(RESERVE + (1 << 20));
        cluster.settle(1).await;
        sleep(Duration::from_secs(30)).await;
        let last = cluster.put(1, "small").await;
        sleep(Duration::from_secs(30)).await;
        assert_eq!(cluster.names(2), <[String; 0]>::default(), "the disk of {full} has no room for it");
        assert_eq!([1, 2].map(|node| cluster.store(node).fault()), [None, None]);
        cluster.memory(full).set_free(u64::MAX);
        cluster.reaches(2, last).await;
        assert_eq!(cluster.names(2), ["large", "small"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_without_room_stays_a_member_and_catches_up() {
    let cluster = Cluster::of_three(Kind::Memory).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let term = cluster.store(leader).status().borrow().term;
    cluster.memory(follower).set_free(FULL - 1);
    let mut status = cluster.store(follower).status();
    status.wait_for(|status| matches!(status.room, Room::None { .. })).await.unwrap();
    let before = status.borrow().revision;
    let mut last = before;
    for name in ["a", "b", "c"] {
        last = cluster.put(leader, name).await;
    }
    sleep(Duration::from_secs(30)).await;
    {
        let status = status.borrow_and_update();
        assert!(status.revision < last, "it took entries although it has no room");
        assert_eq!(
            (status.term, status.leader.is_some(), status.fault.clone()),
            (term, true, None),
            "it still follows"
        );
        assert!(status.members.iter().all(|member| member.voter));
    }
    cluster.memory(follower).set_free(2 * RESERVE);
    cluster.reaches(follower, last).await;
    assert_eq!(cluster.names(follower), ["a", "b", "c"]);
}

#[tokio::test(start_paused = true)]
async fn a_leader_knows_which_node_takes_in_nothing_though_it_is_heard() {
    let cluster = Cluster::of_three(Kind::Memory).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let stuck = || cluster.store(leader).stuck(Duration::from_secs(60));
    cluster.memory(follower).set_free(FULL - 1);
    let mut status = cluster.store(follower).status();
    status.wait_for(|status| matches!(status.room, Room::None { .. })).await.unwrap();
    cluster.put(leader, "a").await;
    sleep(Duration::from_secs(30)).await;
    assert_eq!(stuck(), [], "it may have been away");
    sleep(Duration::from_secs(40)).await;
    assert_eq!(stuck(), [NodeId::from(follower)]);
    cluster.memory(follower).set_free(2 * RESERVE);
    until("it has caught up", || async { stuck().is_empty().then_some(()) }).await;
}

#[tokio::test(start_paused = true)]
async fn the_vote_of_a_node_that_stays_without_room_goes_to_one_that_has_some() {
    let mut cluster = Cluster::of_three(Kind::Memory).await;
    cluster.start(4).await;
    cluster.settle(3).await;
    let leader = cluster.leader().await;
    let votes = |node| {
        let status = cluster.store(leader).status();
        status.borrow().members.iter().any(|member| member.id == NodeId::from(node) && member.voter)
    };
    let full = (1..=4).find(|node| *node != leader && votes(*node)).unwrap();
    cluster.memory(full).set_free(FULL - 1);
    let mut status = cluster.store(full).status();
    status.wait_for(|status| matches!(status.room, Room::None { .. })).await.unwrap();
    // A healthy node is never so far behind.
    for _ in 0..300 {
        cluster.put(leader, "a").await;
    }
    cluster.settle(3).await;
    assert!(votes(full), "it may have room again in a moment");
    sleep(Policy::default().silent + Duration::from_secs(10)).await;
    cluster.settle(3).await;
    assert!(!votes(full), "if one more is lost, nothing can be written, though there is another node");
}

/// A file system of its own on a loop device, gone with the test.
struct Mounted {
    directory: tempfile::TempDir,
}

impl Mounted {
    fn new(mebibytes: u64) -> Self {
        // Not below `/tmp`, which may be memory.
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

    /// Fills the disk but for so many bytes.
    fn leave(&self, bytes: u64) {
        let filler = self.disk().join("filler");
        let _gone = std::fs::remove_file(&filler);
        let disk = nix::sys::statvfs::statvfs(&self.disk()).unwrap();
        let free = disk.blocks_available() * disk.fragment_size();
        let Some(length) = free.checked_sub(bytes) else { return };
        let file = std::fs::File::create(&filler).unwrap();
        // The file system needs some of it to note the rest.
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

impl Drop for Mounted {
    fn drop(&mut self) {
        let unmounted = Command::new("umount").arg("-l").arg(self.disk()).status();
        assert!(unmounted.is_ok_and(|status| status.success()), "{} is still mounted", self.disk().display());
    }
}

/// Writes a mebibyte of noise, of which compression makes no less, under a name.
async fn put_noise(store: &Store, name: &str, number: u128) -> Result<Outcome, ProposeError> {
    let mut noise = vec![0; 1 << 20];
    Seeded::new(u64::try_from(number).unwrap()).fill(&mut noise);
    store.propose(RequestId(number), Txn::new().put(key(name), Document(noise.into()))).await
}

/// Waits until nothing is left to be written: what a disk has then, it has for as long as nobody asks for anything.
async fn settle(store: &Store) {
    until("the state is settled", || async {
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
async fn a_real_disk_that_is_short_of_room_gets_back_by_itself_what_the_log_held() {
    let mounted = Mounted::new(512);
    let store = open_alone(&mounted.disk().join("store"), CLUSTER, 1).await.unwrap();
    store.initialize().await.unwrap();
    // Nothing but the log gives back as much as ends the alarm.
    for number in 1..=60 {
        put_noise(&store, "large", number).await.unwrap();
    }
    settle(&store).await;
    mounted.leave(RESERVE - (4 << 20));
    until("the alarm would end", || async { (store.inner.engine.free().unwrap() > RESERVE / 4 * 5).then_some(()) })
        .await;
    store.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_real_disk_with_hardly_any_room_gets_back_the_files_that_the_log_would_use_again() {
    let mounted = Mounted::new(256);
    let path = mounted.disk().join("store");
    let store = open_alone(&path, CLUSTER, 1).await.unwrap();
    store.initialize().await.unwrap();
    for number in 1..=24 {
        put_noise(&store, "large", number).await.unwrap();
    }
    settle(&store).await;
    let kept = || fs::read_dir(path.join("log")).unwrap().count();
    assert!(kept() > 4);
    // What stays of the log could not be written beside itself.
    mounted.leave(FLOOR);
    until("only what stays of the log is kept", || async { (kept() <= 3).then_some(()) }).await;
    store.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_real_disk_that_the_store_itself_has_filled_has_room_again_when_that_is_deleted_and_compacted() {
    let mounted = Mounted::new(512);
    let store = open_alone(&mounted.disk().join("store"), CLUSTER, 1).await.unwrap();
    store.initialize().await.unwrap();
    let put = async |number: u128| put_noise(&store, &number.to_string(), number).await;
    for number in 1..=30 {
        put(number).await.unwrap();
    }
    settle(&store).await;
    // So little that what the log gives back is not enough.
    mounted.leave(40 << 20);
    store.status().wait_for(|status| status.room != Room::Enough).await.unwrap();
    let refused = put(31).await;
    assert!(matches!(refused, Err(ProposeError::Full { .. })), "{refused:?}");

    let all = (1..=30).fold(Txn::new(), |txn, number| txn.delete(key(&number.to_string())));
    let Outcome::Applied(last) = store.propose(RequestId(100), all).await.unwrap() else { panic!("it is stale") };
    store.compact(RequestId(101), last).await.unwrap();
    until("it is written again", || async { put(31).await.ok() }).await;
    store.shutdown().await;
}

#[test]
fn a_real_disk_with_little_room_has_what_was_kept_for_that_when_its_store_is_opened() {
    let mounted = Mounted::new(256);
    let store = mounted.disk().join("store");
    fs::create_dir(&store).unwrap();
    let ballast = fs::File::create(store.join("ballast")).unwrap();
    let size = i64::try_from(BALLAST).unwrap();
    nix::fcntl::fallocate(&ballast, nix::fcntl::FallocateFlags::empty(), 0, size).unwrap();
    drop(ballast);
    mounted.leave(FLOOR);
    assert_eq!(lacks_room(&store, FLOOR), None);
    let disk = nix::sys::statvfs::statvfs(&store).unwrap();
    assert!(disk.blocks_available() * disk.fragment_size() > BALLAST, "what is opened writes more than a little");
}

/// A store that is opened again whenever its disk was full, as the daemon does it.
struct Reopened {
    path: PathBuf,
    store: Store,
}

impl Reopened {
    async fn open(path: &Path) -> Store {
        until("there is room to open it", || async { lacks_room(path, FLOOR).is_none().then_some(()) }).await;
        let config = Config { ballast: BALLAST, ..Config::new(CLUSTER, NodeId(1), Timing::CAREFUL) };
        let store = open_with(config, Storage::Disk(path.to_owned())).await.unwrap();
        store.initialize().await.unwrap();
        store
    }

    /// Proposes until it is done.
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
async fn a_real_disk_that_a_store_has_filled_itself_has_room_again_by_deletes_alone() {
    let mounted = Mounted::new(512);
    let path = mounted.disk().join("store");
    let mut reopened = Reopened { store: Reopened::open(&path).await, path };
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
async fn a_real_disk_that_once_had_no_room_for_a_merge_has_room_again_by_deletes_alone() {
    let mounted = Mounted::new(512);
    let path = mounted.disk().join("store");
    let mut reopened = Reopened { store: Reopened::open(&path).await, path };
    for number in 1..=60 {
        put_noise(&reopened.store, &number.to_string(), number).await.unwrap();
    }
    settle(&reopened.store).await;
    reopened.propose(100, Txn::new().delete(key("1")).delete(key("9"))).await;
    mounted.leave(10 << 20);
    // All that is between the two is written anew for that.
    reopened.store.inner.engine.reclaim(Column::History).unwrap();
    reopened.store.status().wait_for(|status| status.room != Room::Enough).await.unwrap();
    let all = (1..=60).fold(Txn::new(), |txn, number| txn.delete(key(&number.to_string())));
    reopened.propose(101, all).await;
    reopened.propose(102, Txn::new().put(key("new"), document("new"))).await;
    reopened.store.shutdown().await;
}

#[test]
fn who_waits_for_a_real_disk_to_take_what_was_written_before_is_told_when_that_is_full() {
    let mounted = Mounted::new(256);
    // More than is kept in memory before it is flushed.
    let noise = |columns: &[Column]| {
        let mut batch = Batch::default();
        for (column, number) in columns.iter().flat_map(|column| (0..18_u64).map(move |number| (*column, number))) {
            let mut noise = vec![0; 1 << 20];
            Seeded::new(number).fill(&mut noise);
            batch.put(column, number.to_be_bytes().to_vec(), noise.into());
        }
        batch
    };
    let disk = Arc::new(Disk::open(&mounted.disk()).unwrap());
    mounted.leave(30 << 20);
    // The first is flushed while the others come, until one of them waits for that.
    let columns = [&[Column::Lease, Column::History][..]].into_iter().chain([&[Column::Lease][..]; 5]);
    let batches: Vec<_> = columns.map(noise).collect();
    let (writes, (tells, told)) = (Arc::clone(&disk), mpsc::channel());
    thread::spawn(move || tells.send(batches.into_iter().find_map(|batch| writes.apply(batch).err())));
    let failed = told.recv_timeout(Duration::from_secs(60)).expect("it waits for ever");
    assert_eq!(failed.map(|error| error.kind()), Some(io::ErrorKind::StorageFull));

    disk.close();
    mounted.leave(u64::MAX);
    let again = Disk::open(&mounted.disk()).unwrap();
    again.apply(noise(&[Column::Lease])).unwrap();
    again.settle().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_real_disk_that_is_full_loses_nothing_and_is_written_again_when_it_has_room() {
    let mounted = Mounted::new(256);
    let path = mounted.disk().join("store");
    let open = async || {
        let store = open_alone(&path, CLUSTER, 1).await.unwrap();
        store.initialize().await.unwrap();
        store.status().wait_for(|status| status.leading).await.unwrap();
        store.read(Read::Linearizable).await.unwrap();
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

    // Nearly full: read-only, deletes work, and it resumes by itself.
    mounted.leave(RESERVE / 2);
    let mut status = store.status();
    status.wait_for(|status| status.room != Room::Enough).await.unwrap();
    assert!(matches!(put(&store, 11, 1000).await, Err(ProposeError::Full { .. })));
    store.propose(RequestId(100), Txn::new().delete(key("1"))).await.unwrap();
    mounted.leave(u64::MAX);
    status.wait_for(|status| status.room == Room::Enough).await.unwrap();
    put(&store, 12, 1000).await.unwrap();

    // Full at once, before anybody looked: whatever was acknowledged is there afterwards.
    mounted.leave(0);
    let mut acknowledged = Vec::new();
    for number in 1000..1400 {
        match put(&store, number, 100_000).await {
            Ok(_) => acknowledged.push(number.to_string()),
            Err(_) => break,
        }
    }
    store.shutdown().await;
    mounted.leave(u64::MAX);
    let store = open().await;
    let (_, rows) = store.rows("/").unwrap();
    let names: Vec<_> = rows.iter().map(|(key, _)| key.name()).collect();
    for name in (2..=10).chain([12]).map(|number| number.to_string()).chain(acknowledged) {
        assert!(names.contains(&name.as_str()), "{name} was acknowledged and is gone");
    }
    until("it is written again", || async { put(&store, 2000, 1000).await.ok() }).await;
    store.shutdown().await;
}
