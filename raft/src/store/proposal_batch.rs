//! Proposals on the node that leads: what gathers while others are being agreed on goes into the log in one piece.
//!
//! Most of what a write costs is for the piece that it is in: for its way into the log, onto the disks, to the others and into the state. So
//! few pieces are under way at a time, and under load each has many writes. One that comes alone goes at once, without a change of tasks.
//!
//! Invariant: whoever proposed is told what became of it, or learns that nobody knows.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use tokio::{
    sync::{Semaphore, SemaphorePermit, mpsc, oneshot},
    time::timeout,
};
use tokio_util::task::TaskTracker;

use super::{Inner, Tried};

/// What the log of a daemon leaves out. openraft warns there, once the answer to a write is known, that whoever asked for it does not wait any more:
/// anybody may stop waiting.
pub const GIVEN_UP: &str = "openraft::raft::responder=error";

/// Groups that may wait; beyond that, whoever proposes waits too.
const QUEUE: usize = 1024;

/// Pieces that may be under way.
const UNDER_WAY: usize = 2;

/// A piece takes no more groups once it has so many bytes.
const BYTES: usize = 1 << 20;

/// Pieces on which no majority agrees hold up the next one no longer than this.
const PATIENCE: Duration = Duration::from_millis(100);

/// Commands that came together, and whom to tell what each came to.
pub(super) struct Group {
    commands: Vec<Bytes>,
    told: oneshot::Sender<Vec<Tried>>,
}

impl Group {
    fn bytes(&self) -> usize {
        self.commands.iter().map(Bytes::len).sum()
    }
}

/// Where those meet who propose here.
pub(super) struct Gathering {
    queue: mpsc::Sender<Group>,
    /// One for each piece that may be under way.
    turns: Arc<Semaphore>,
    /// Whether several groups were in the last piece that gathered: then the next ones come together, too.
    crowded: AtomicBool,
}

impl Gathering {
    /// With what [`run`] is to take from it.
    pub(super) fn new() -> (Self, mpsc::Receiver<Group>) {
        let (queue, groups) = mpsc::channel(QUEUE);
        (Self { queue, turns: Arc::new(Semaphore::new(UNDER_WAY)), crowded: AtomicBool::new(false) }, groups)
    }

    /// The turn of who need not wait for others, since none are about.
    fn alone(&self) -> Option<SemaphorePermit<'_>> {
        let quiet = !self.crowded.load(Ordering::Relaxed) && self.turns.available_permits() == UNDER_WAY;
        quiet.then(|| self.turns.try_acquire().ok()).flatten()
    }
}

impl Inner {
    /// Proposes a command here.
    pub(crate) async fn submit(&self, command: Bytes) -> Tried {
        if let Some(leader) = self.elsewhere() {
            return Tried::NotLeader(Some(leader));
        }
        if let Some((node, free)) = self.no_room_for(&command) {
            return Tried::Full { node, free };
        }
        self.queued(vec![command]).await.pop().unwrap_or(Tried::Unknown)
    }

    /// Proposes several commands here; what each came to, in their order.
    pub(crate) async fn submit_all(&self, commands: Vec<Bytes>) -> Vec<Tried> {
        if self.is_short() {
            // While there is hardly any room, each is looked at by itself.
            let mut tried = Vec::with_capacity(commands.len());
            for command in commands {
                tried.push(self.submit(command).await);
            }
            return tried;
        }
        self.queued(commands).await
    }

    async fn queued(&self, commands: Vec<Bytes>) -> Vec<Tried> {
        if !self.shutdown.is_cancelled()
            && let Some(_turn) = self.gathering.alone()
        {
            // Those who wait in the queue need no room for this.
            let written = Box::pin(self.write_fitting(commands));
            return self.shutdown.run_until_cancelled(written).await.unwrap_or_default();
        }
        let count = commands.len();
        let (told, answer) = oneshot::channel();
        if self.gathering.queue.send(Group { commands, told }).await.is_err() {
            return std::iter::repeat_with(|| Tried::Stopped).take(count).collect();
        }
        answer.await.unwrap_or_default()
    }
}

/// Proposes what gathers, until the store stops.
pub(super) async fn run(inner: Arc<Inner>, mut queue: mpsc::Receiver<Group>, tasks: TaskTracker) {
    let shutdown = inner.shutdown.clone();
    while let Some(Some(first)) = shutdown.run_until_cancelled(queue.recv()).await {
        let under_way = timeout(PATIENCE, Arc::clone(&inner.gathering.turns).acquire_owned()).await;
        let mut bytes = first.bytes();
        let mut groups = vec![first];
        while bytes < BYTES
            && let Ok(group) = queue.try_recv()
        {
            bytes += group.bytes();
            groups.push(group);
        }
        inner.gathering.crowded.store(groups.len() > 1, Ordering::Relaxed);
        let (inner, shutdown) = (Arc::clone(&inner), shutdown.clone());
        let piece = async move {
            let (mut commands, mut waiting) = (Vec::new(), Vec::with_capacity(groups.len()));
            for group in groups {
                waiting.push((group.commands.len(), group.told));
                commands.extend(group.commands);
            }
            let mut tried = inner.write_fitting(commands).await.into_iter();
            // The next piece is on its way while these are told.
            drop(under_way);
            for (count, told) in waiting {
                // Whoever proposed may have given up.
                drop(told.send(tried.by_ref().take(count).collect()));
            }
        };
        // What no majority agrees on is not answered by a store that has stopped, either.
        tasks.spawn(async move { shutdown.run_until_cancelled(piece).await });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_comes_alone_has_a_turn_at_once_unless_others_are_under_way_or_came_together_of_late() {
        let (gathering, _groups) = Gathering::new();
        let turn = gathering.alone();
        assert!(turn.is_some());
        assert!(gathering.alone().is_none(), "another is under way");
        drop(turn);
        gathering.crowded.store(true, Ordering::Relaxed);
        assert!(gathering.alone().is_none(), "several came together");
        gathering.crowded.store(false, Ordering::Relaxed);
        assert!(gathering.alone().is_some());
    }
}
