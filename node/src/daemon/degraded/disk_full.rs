//! What a node does whose disk has too little room for it: it waits, keeps its containers, and says so to whoever asks on this machine.
//!
//! Most often the disk shows when there is enough to open the store. It does not where a quota is used up, where there may be no more files, or where
//! a start has more to write than is free: then the node tries again, as soon as anything shows that there is more, and after a while.
//!
//! Invariant: once there is room, the local socket is free again for the node.

use std::time::Duration;

use quorate_proto::error::{Reason, Refusal};
use quorate_raft::{FLOOR, RESERVE, lacks_room};
use tokio::time::{sleep, timeout};

use crate::daemon::{Daemon, start::refuse};

/// How often the disk is looked at.
const LOOK: Duration = Duration::from_secs(1);

/// How soon a node tries again if nothing shows that there is room, and how seldom at most: each start reads and writes a lot.
const SOON: Duration = Duration::from_secs(2);
const SELDOM: Duration = Duration::from_secs(60);

/// How long a node waits at most before it tries again.
#[derive(Debug, Default)]
pub(crate) struct Patience(Duration);

impl Patience {
    /// After it went on for so long: not at all if that was long, and else longer than the time before.
    pub(crate) fn after(&mut self, lived: Duration) -> Duration {
        self.0 = if lived < SELDOM { (self.0 * 2).clamp(SOON, SELDOM) } else { Duration::ZERO };
        self.0
    }
}

/// Waits for as long as the disk `lacks` room: it has only so many bytes.
pub(crate) async fn wait(daemon: &Daemon, lacks: impl Fn() -> Option<u64>) {
    let Some(free) = lacks() else { return };
    let (free, needed) = (free >> 20, FLOOR >> 20);
    let because = format!("the disk of this node has {free} MiB left, and {needed} are needed to start it");
    let room = async {
        while lacks().is_some() {
            sleep(LOOK).await;
        }
    };
    answer_until(daemon, because, room).await;
}

/// Waits after there was no room for something: until there is, if that shows, and for so long at `most`.
pub(crate) async fn pause(daemon: &Daemon, because: &str, most: Duration) {
    let because = format!("{because}; {} MiB are enough to start again", RESERVE >> 20);
    let lacks = || lacks_room(&daemon.home.store(), RESERVE).is_some() || daemon.home.has_room().is_err();
    let room = async {
        if !lacks() {
            // Whatever there was too little of does not show.
            std::future::pending::<()>().await;
        }
        while lacks() {
            sleep(LOOK).await;
        }
    };
    answer_until(daemon, because, async { drop(timeout(most, room).await) }).await;
}

/// Says why the node waits, in the log and to whoever asks on this machine, until that is over.
async fn answer_until(daemon: &Daemon, because: String, over: impl Future<Output = ()>) {
    let refusal = Refusal::new(Reason::Unavailable, "the request was not done", because).hint(
        "make room on the disk of --data-dir, or in its quota: the node then starts by itself; its containers go on",
    );
    tracing::error!(because = refusal.because, hint = refusal.hint, "this node waits until its disk has room");
    let answer = async {
        refuse(daemon, refusal).await;
        std::future::pending::<()>().await;
    };
    tokio::select! {
        () = over => {}
        () = answer => {}
    }
}

#[cfg(test)]
mod tests {
    use std::{
        cell::Cell,
        fs::{self, File},
        path::{Path, PathBuf},
        thread,
    };

    use nix::{
        errno::Errno,
        mount::{MntFlags, MsFlags, mount, umount2},
    };
    use quorate_proto::{codec::cap, rpc::Answer};
    use quorate_raft::OpenError;
    use tokio::net::UnixStream;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::{
        daemon::{
            Settings,
            start::{NotStarted, bind},
            tests::{lived, settings},
            up,
        },
        peer,
        testing::{until, watch, within},
    };

    /// What whoever asks on this machine is told, once somebody answers.
    async fn told(socket: &Path) -> Refusal {
        loop {
            let asked = async {
                let mut stream = UnixStream::connect(socket).await.ok()?;
                peer::send(&mut stream, &watch(), cap::API).await.ok()?;
                peer::receive::<Answer>(&mut stream, cap::API).await.ok()
            };
            if let Some(Answer::Refused(refusal)) = asked.await {
                return refusal;
            }
            sleep(Duration::from_millis(5)).await;
        }
    }

    /// A disk with room for a few files, however small they are.
    struct Disk(PathBuf);

    impl Disk {
        fn new(path: PathBuf) -> Self {
            fs::create_dir(&path).unwrap();
            let options = Some("size=256m,nr_inodes=64");
            mount(Some("tmpfs"), &path, Some("tmpfs"), MsFlags::empty(), options).expect("this needs root");
            Self(path)
        }

        /// Makes files until there may be no more.
        fn fill(&self) -> Vec<PathBuf> {
            let files = (0..).map(|number| self.0.join(format!("file-{number}")));
            files.take_while(|file| File::create(file).is_ok()).collect()
        }
    }

    impl Drop for Disk {
        fn drop(&mut self) {
            let removed = umount2(&self.0, MntFlags::MNT_DETACH);
            if !thread::panicking() {
                removed.unwrap();
            }
        }
    }

    #[tokio::test]
    async fn whoever_asks_a_node_whose_disk_is_full_is_told_so_until_there_is_room() {
        let directory = tempfile::tempdir().unwrap();
        let daemon = Daemon::prepare(settings(directory.path())).unwrap();
        let lacks = Cell::new(Some(3 << 20));
        let asking = async {
            let refusal = told(&daemon.settings.socket).await;
            assert!(refusal.because.contains("has 3 MiB left, and 16 are needed"), "{refusal}");
            lacks.set(None);
        };
        within(async { tokio::join!(wait(&daemon, || lacks.get()), asking) }).await;
        assert!(bind(&daemon).is_ok(), "the node can be asked");
    }

    #[tokio::test]
    async fn a_node_that_cannot_write_its_files_waits_although_its_disk_seems_to_have_room_and_then_goes_on() {
        let directory = tempfile::tempdir().unwrap();
        let disk = Disk::new(directory.path().join("disk"));
        let data = disk.0.join("data");
        lived(&data).await;
        let files = disk.fill();
        let (socket, shutdown) = (directory.path().join("api.sock"), CancellationToken::new());
        let settings = Settings { socket: socket.clone(), ..settings(&data) };
        let story = async {
            let refusal = told(&socket).await;
            assert!(refusal.because.contains("node.json cannot be written: No space left on device"), "{refusal}");
            files.iter().for_each(|file| fs::remove_file(file).unwrap());
            // What is there of its store is damaged: that is found out, and written down, by a node that starts.
            until(|| data.join("fenced.json").exists()).await;
            shutdown.cancel();
        };
        let up = Box::pin(up(settings, |_| Ok(()), shutdown.clone()));
        let (ended, ()) = within(async { tokio::join!(up, story) }).await;
        assert_eq!(ended, Ok(()));
    }

    #[tokio::test]
    async fn a_node_that_waits_for_room_stops_when_it_is_told_to() {
        let directory = tempfile::tempdir().unwrap();
        let disk = Disk::new(directory.path().join("disk"));
        let data = disk.0.join("data");
        lived(&data).await;
        disk.fill();
        let (socket, shutdown) = (directory.path().join("api.sock"), CancellationToken::new());
        let settings = Settings { socket: socket.clone(), ..settings(&data) };
        let story = async {
            told(&socket).await;
            shutdown.cancel();
        };
        let up = Box::pin(up(settings, |_| Ok(()), shutdown.clone()));
        let (ended, ()) = within(async { tokio::join!(up, story) }).await;
        assert_eq!(ended, Ok(()));
    }

    #[test]
    fn a_store_that_finds_no_room_to_open_is_neither_damaged_nor_given_up() {
        for full in [Errno::ENOSPC, Errno::EDQUOT] {
            let error = OpenError::Io { path: "/data/store".into(), source: full.into() };
            let NotStarted::Refused(refusal) = NotStarted::from(error) else { panic!("it is not damaged") };
            assert_eq!(refusal.reason, Reason::StorageFull, "{refusal}");
        }
    }

    #[test]
    fn a_node_that_finds_no_room_again_and_again_tries_ever_more_seldom() {
        let mut patience = Patience::default();
        let mut after = |seconds| patience.after(Duration::from_secs(seconds)).as_secs();
        assert_eq!([1; 7].map(&mut after), [2, 4, 8, 16, 32, 60, 60]);
        assert_eq!([3600, 1, 1].map(after), [0, 2, 4], "a node that ran for long starts again at once");
    }
}
