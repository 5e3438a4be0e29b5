//! How much room the disks of a cluster have, and what that allows.
//!
//! A store that wrote until the last byte could not even delete. So it stops early: while its own disk, or one without which there is no
//! majority, has less than [`RESERVE`], the leader takes only what frees room or hardly needs any; below [`FLOOR`] only what frees room,
//! and below [`BOTTOM`] nothing. A follower takes what it is sent as long as it can. All of that ends as soon as there is room again.
//!
//! What was deleted goes only when what stays was written anew, which takes room, too. That is kept in a file while there is enough, and given
//! up when there is not: so a store that has filled its disk itself still opens, and can be emptied.
//!
//! Invariant: a full disk costs writes, never data: whoever is full stays a member, keeps voting, and catches up.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
    time::Duration,
};

use quorate_proto::ids::NodeId;
use serde::{Deserialize, Serialize};
use tokio::{sync::watch, time::sleep};
use tokio_util::sync::CancellationToken;

use crate::storage::{self, Engine};

pub(crate) mod ballast;

use ballast::Ballast;

/// What is kept free for deletes, compaction and what the log must still take, in bytes.
pub const RESERVE: u64 = 64 << 20;

/// What a store may keep from everybody until its disk is short of room, in bytes: see [`Config::ballast`](crate::Config::ballast).
pub const BALLAST: u64 = 64 << 20;

/// With less than this, in bytes, only what frees room is written, and no store is opened.
pub const FLOOR: u64 = 16 << 20;

/// With less than this, in bytes, a follower takes only entries that free room. A leader has heard long before that it must not write
/// others: one that nobody takes would be in the way of all that come after it.
pub(crate) const FULL: u64 = 8 << 20;

/// With less than this, in bytes, not even that is written.
pub(crate) const BOTTOM: u64 = 4 << 20;

/// How often the room is looked at. Nothing is written or read for that.
const LOOK: Duration = Duration::from_secs(1);

/// How much room there is. Nodes tell it each other, so variants are only ever added at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Room {
    /// Enough for everything.
    #[default]
    Enough,
    /// Less than [`RESERVE`]: nothing new is written.
    Low {
        /// Bytes that are free for that which is.
        free: u64,
    },
    /// Less than [`FLOOR`]: nothing is written but what frees room.
    None {
        /// Bytes that are free for that.
        free: u64,
    },
}

impl Room {
    /// What `free` bytes are, after `before`: an alarm ends only with a quarter more than began it, so that it does not come and go; and with
    /// what the ballast `lacks`, which is for making room.
    #[must_use]
    pub const fn judge(before: Self, free: u64, lacks: u64) -> Self {
        let (floor, reserve) = match before {
            Self::Enough => (FLOOR, RESERVE),
            Self::Low { .. } => (FLOOR, RESERVE / 4 * 5),
            Self::None { .. } => (FLOOR / 4 * 5, RESERVE / 4 * 5),
        };
        let spare = free.saturating_sub(lacks);
        if spare < floor {
            // Deletes and what is under way may take half of what was given up; the rest is for the state that is written anew.
            Self::None { free: free.saturating_sub(lacks / 2) }
        } else if spare < reserve {
            Self::Low { free: spare }
        } else {
            Self::Enough
        }
    }

    /// Bytes that are free, if they are too few.
    #[must_use]
    pub const fn short(self) -> Option<u64> {
        match self {
            Self::Enough => None,
            Self::Low { free } | Self::None { free } => Some(free),
        }
    }

    const fn level(self) -> u8 {
        match self {
            Self::Enough => 0,
            Self::Low { .. } => 1,
            Self::None { .. } => 2,
        }
    }

    /// For an order: the tighter, the greater.
    fn tightness(self) -> (u8, Reverse<u64>) {
        (self.level(), Reverse(self.short().unwrap_or(u64::MAX)))
    }
}

/// The disk that decides how much a leader may write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Tightest {
    /// Whose it is.
    pub(crate) node: NodeId,
    /// How much room it has.
    pub(crate) room: Room,
}

impl Tightest {
    /// Of the leader's own disk, and of those without which there is no majority of each set of voters, the one with the least room.
    ///
    /// `heard` tells the room of a voter; `None`: it is not heard, and so is no help. Where too few are heard, room makes no difference.
    pub(crate) fn of(voters: &[BTreeSet<NodeId>], leader: Self, heard: impl Fn(NodeId) -> Option<Room>) -> Self {
        let needed = voters.iter().filter_map(|set| {
            let mut rooms: Vec<_> =
                set.iter().filter_map(|node| Some(Self { node: *node, room: heard(*node)? })).collect();
            rooms.sort_by_key(|disk| disk.room.tightness());
            rooms.get(set.len() / 2).copied()
        });
        needed.fold(leader, |most, disk| if disk.room.tightness() > most.room.tightness() { disk } else { most })
    }
}

/// How much room the disks of other nodes have, as they said last.
#[derive(Debug, Default)]
pub(crate) struct Rooms(watch::Sender<BTreeMap<NodeId, Room>>);

impl Rooms {
    /// A node says how much room it has. Whoever waits is told only if that allows something else than before.
    pub(crate) fn note(&self, node: NodeId, room: Room) {
        self.0.send_if_modified(|rooms| rooms.insert(node, room).unwrap_or_default().level() != room.level());
    }

    /// Forgets what was said: nobody says it any more to a node that does not lead.
    pub(crate) fn forget(&self) {
        self.0.send_if_modified(|rooms| {
            rooms.clear();
            false
        });
    }

    /// How much room a node has; enough, unless it says something else.
    pub(crate) fn of(&self, node: NodeId) -> Room {
        self.0.borrow().get(&node).copied().unwrap_or_default()
    }

    /// Tells when any of them is another.
    pub(crate) fn told(&self) -> watch::Receiver<BTreeMap<NodeId, Room>> {
        self.0.subscribe()
    }
}

/// How many bytes are free where a store is, if those are fewer than are `needed` to open it: [`FLOOR`] for most, and [`RESERVE`] for any. Where
/// there is little, what it had kept for that is given up first: to apply once more what the log has takes room, too.
#[must_use]
pub fn lacks_room(directory: &Path, needed: u64) -> Option<u64> {
    // Before the first start there is no directory. A disk that cannot be asked is asked for more when it is used.
    let places = [Some(directory), directory.parent()];
    let free = || places.into_iter().flatten().find_map(|place| storage::free(place).ok());
    if free()? >= RESERVE {
        return None;
    }
    ballast::empty(&directory.join(ballast::FILE));
    free().filter(|free| *free < needed)
}

/// Looks at the room until the store stops, and tells whenever it is another. The ballast is there for as long as there is enough.
pub(crate) async fn keep(
    engine: Arc<dyn Engine>,
    mut ballast: Ballast,
    room: watch::Sender<Room>,
    shutdown: CancellationToken,
) {
    loop {
        match engine.free() {
            Ok(free) => {
                tell(&room, free, ballast.lacks());
                let short = room.borrow().short().is_some();
                if short { ballast.give_up() } else { ballast.take(free) }
            }
            Err(error) => tracing::warn!(%error, "how much room the disk has is not known"),
        }
        if shutdown.run_until_cancelled(sleep(LOOK)).await.is_none() {
            return;
        }
    }
}

fn tell(room: &watch::Sender<Room>, free: u64, lacks: u64) {
    room.send_if_modified(|before| {
        let now = Room::judge(*before, free, lacks);
        let other = now.level() != before.level();
        if other {
            let mebibytes = free >> 20;
            match now {
                Room::Enough => tracing::info!(mebibytes, "the disk has room again"),
                Room::Low { .. } => tracing::error!(mebibytes, "the disk is nearly full: nothing new is written"),
                Room::None { .. } => tracing::error!(mebibytes, "the disk is full: only what frees room is written"),
            }
        }
        *before = now;
        other
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Memory;

    #[test]
    fn an_alarm_begins_at_its_limit_and_ends_with_a_quarter_more() {
        let mut room = Room::Enough;
        let mut levels = |mebibytes: &[u64]| {
            mebibytes
                .iter()
                .map(|free| {
                    room = Room::judge(room, free << 20, 0);
                    room.level()
                })
                .collect::<Vec<_>>()
        };
        assert_eq!(levels(&[65, 64, 63, 65, 79, 80]), [0, 0, 1, 1, 1, 0]);
        assert_eq!(levels(&[15, 17, 20, 60, 81]), [2, 2, 1, 1, 0]);
    }

    #[test]
    fn an_alarm_ends_when_there_is_room_for_the_ballast_too() {
        let judge = |mebibytes: u64| Room::judge(Room::None { free: 0 }, mebibytes << 20, BALLAST);
        assert_eq!(judge(66), Room::None { free: 34 << 20 }, "deletes are taken");
        assert_eq!([83, 84, 143, 144].map(|mebibytes| judge(mebibytes).level()), [2, 1, 1, 0]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_ballast_is_given_up_when_the_disk_is_short_and_taken_again_when_it_has_room_for_that() {
        let (directory, memory) = (tempfile::tempdir().unwrap(), Memory::new());
        let (size, file) = (1 << 20, directory.path().join(ballast::FILE));
        let (told, room) = watch::channel(Room::Enough);
        let (disk, shutdown) = (Arc::new(memory.clone()), CancellationToken::new());
        let keeping = keep(disk, Ballast::new(Some(directory.path()), size), told, shutdown.clone());
        let looking = async {
            let enough = RESERVE / 4 * 5 + size;
            for (free, is_kept) in [(u64::MAX, true), (FLOOR - 1, false), (enough - 1, false), (enough, true)] {
                memory.set_free(free);
                sleep(LOOK * 2).await;
                let kept = std::fs::metadata(&file).is_ok_and(|file| file.len() == size);
                assert_eq!((kept, room.borrow().short().is_none()), (is_kept, is_kept), "{free} are free");
            }
            shutdown.cancel();
        };
        tokio::join!(keeping, looking);
    }

    #[tokio::test(start_paused = true)]
    async fn a_disk_that_never_had_room_for_the_ballast_is_not_short_of_room_for_want_of_it() {
        let (directory, memory) = (tempfile::tempdir().unwrap(), Memory::new());
        memory.set_free(RESERVE);
        let (told, room) = watch::channel(Room::Enough);
        let (disk, shutdown) = (Arc::new(memory.clone()), CancellationToken::new());
        let keeping = keep(disk, Ballast::new(Some(directory.path()), BALLAST), told, shutdown.clone());
        let looking = async {
            for (free, short) in [(RESERVE, false), (RESERVE - 1, true), (RESERVE / 4 * 5, false)] {
                memory.set_free(free);
                sleep(LOOK * 2).await;
                assert_eq!(room.borrow().short().is_some(), short, "{free} are free");
            }
            assert!(!directory.path().join(ballast::FILE).exists());
            shutdown.cancel();
        };
        tokio::join!(keeping, looking);
    }

    #[test]
    fn a_leader_writes_what_its_own_disk_and_those_of_a_majority_have_room_for() {
        let low = |mebibytes: u64| Some(Room::Low { free: mebibytes << 20 });
        let none = |mebibytes: u64| Some(Room::None { free: mebibytes << 20 });
        let (enough, silent) = (Some(Room::Enough), None);
        // The rooms of the voters, of which the first leads, and the one whose disk decides.
        let cases = [
            (vec![enough], 1),
            (vec![enough, enough, none(2)], 1),
            (vec![enough, low(50), low(20)], 2),
            (vec![enough, low(20), low(50)], 3),
            (vec![enough, none(9), low(20)], 3),
            (vec![enough, low(20), silent], 2),
            (vec![enough, enough, silent], 1),
            (vec![enough, silent, silent], 1),
            (vec![low(50), enough, enough], 1),
            (vec![low(50), low(20), none(9)], 2),
            (vec![enough, enough, none(9), none(2), enough], 1),
            (vec![enough, enough, none(9), none(2), silent], 3),
        ];
        for (rooms, decides) in cases {
            let voters: BTreeSet<_> = (1..=rooms.len() as u64).map(NodeId::from).collect();
            let heard = |node: NodeId| rooms[usize::try_from(node.0).unwrap() - 1];
            let leader = Tightest { node: NodeId(1), room: rooms[0].unwrap() };
            let tightest = Tightest::of(&[voters, [NodeId(1)].into()], leader, heard);
            assert_eq!(
                (tightest.node, Some(tightest.room)),
                (NodeId(decides), rooms[decides as usize - 1]),
                "{rooms:?}"
            );
        }
    }
}
