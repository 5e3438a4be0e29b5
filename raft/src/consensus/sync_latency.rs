//! How long members take, of late, until entries are on their disks.
//!
//! Measured where entries are sent anyway, so that measuring costs nothing; an idle cluster measures nothing and keeps what it knew.
//!
//! Invariant: one slow write among quick ones changes nothing: what counts is the middle one of the last three. Only one that takes longer
//! than any on a healthy disk counts by itself, as there may never be a next one.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Mutex, PoisonError},
    time::Duration,
};

use quorate_proto::ids::NodeId;
use tokio::{
    sync::Notify,
    time::{Instant, sleep_until},
};

/// Longer than a healthy disk ever takes.
pub(crate) const STALLED: Duration = Duration::from_secs(3);

/// How long each of the other members takes.
#[derive(Debug, Default)]
pub(crate) struct Delays(Mutex<BTreeMap<NodeId, Recent>>);

/// How long this node takes itself.
#[derive(Debug, Default)]
pub(crate) struct Delay(Mutex<Own>);

#[derive(Debug, Default)]
struct Own {
    recent: Recent,
    began: Option<Instant>,
    /// How many writes there were since their mean was taken, and how long they took together.
    writes: u32,
    together: Duration,
}

/// The last three times.
#[derive(Debug, Default, Clone)]
pub(crate) struct Recent(VecDeque<Duration>);

impl Delays {
    /// A member took so long.
    pub(crate) fn note(&self, node: NodeId, took: Duration) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).entry(node).or_default().note(took);
    }

    /// How long a member takes; `None` before it was measured three times.
    pub(crate) fn of(&self, node: NodeId) -> Option<Duration> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).get(&node)?.middle()
    }
}

impl Delay {
    /// Something is about to be written.
    pub(crate) fn begin(&self) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).began = Some(Instant::now());
    }

    /// It is written.
    pub(crate) fn end(&self) {
        let mut own = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(took) = own.began.take().map(|began| began.elapsed()) {
            own.recent.note(took);
            own.writes = own.writes.saturating_add(1);
            own.together += took;
        }
    }

    /// It is written, and says nothing about how long others take.
    pub(crate) fn forget(&self) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).began = None;
    }

    /// How long it takes; `None` before it was measured three times. What is still being written counts for the time it has taken, if
    /// that is longer than what it would push out.
    pub(crate) fn now(&self) -> Option<Duration> {
        let own = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let writing = own.began.map_or(Duration::ZERO, |began| began.elapsed());
        if writing >= STALLED {
            return Some(writing);
        }
        let known = own.recent.middle()?;
        let mut with_this = own.recent.clone();
        with_this.note(writing);
        with_this.middle().map(|middle| middle.max(known))
    }

    /// How long a write took on average since this was asked last; `None` if there was none.
    pub(crate) fn take_mean(&self) -> Option<Duration> {
        let mut own = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::take(&mut own.together).checked_div(std::mem::take(&mut own.writes))
    }
}

impl Recent {
    /// Takes the place of the oldest.
    pub(crate) fn note(&mut self, took: Duration) {
        self.0.truncate(2);
        self.0.push_front(took);
    }

    /// The least of them, so that neither a handshake nor a moment's trouble counts; `None` while there are fewer.
    pub(crate) fn least(&self) -> Option<Duration> {
        self.0.iter().min().copied().filter(|_| self.0.len() == 3)
    }

    fn middle(&self) -> Option<Duration> {
        let mut sorted: Vec<Duration> = self.0.iter().copied().collect();
        sorted.sort_unstable();
        sorted.get(1).copied().filter(|_| sorted.len() == 3)
    }
}

/// What was sent on a pipe and is not acknowledged.
#[derive(Debug)]
pub(crate) struct Outstanding {
    queue: Mutex<Queue>,
    filled: Notify,
    limit: Duration,
}

#[derive(Debug, Default)]
struct Queue {
    sent: VecDeque<Instant>,
    /// When there last was an acknowledgement, or none was due.
    moved: Option<Instant>,
}

impl Outstanding {
    /// Nothing yet. A pipe on which nothing is acknowledged for `limit` though something is due is [`Outstanding::overdue`].
    pub(crate) fn new(limit: Duration) -> Self {
        Self { queue: Mutex::default(), filled: Notify::new(), limit }
    }

    /// Something is about to be sent.
    pub(crate) fn send(&self) {
        let now = Instant::now();
        let mut queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
        if queue.sent.is_empty() {
            queue.moved = Some(now);
            self.filled.notify_one();
        }
        queue.sent.push_back(now);
    }

    /// The oldest was acknowledged; how long that took.
    pub(crate) fn acknowledge(&self) -> Option<Duration> {
        let now = Instant::now();
        let mut queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
        queue.moved = Some(now);
        queue.sent.pop_front().map(|sent| now.duration_since(sent))
    }

    /// Waits until nothing was acknowledged for too long.
    pub(crate) async fn overdue(&self) {
        loop {
            let due = {
                let queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
                queue.moved.filter(|_| !queue.sent.is_empty()).map(|moved| moved + self.limit)
            };
            match due {
                Some(due) if due <= Instant::now() => return,
                Some(due) => sleep_until(due).await,
                None => self.filled.notified().await,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_slow_write_among_quick_ones_is_no_slow_disk() {
        let delays = Delays::default();
        let took = |millis: u64| {
            delays.note(NodeId(1), Duration::from_millis(millis));
            delays.of(NodeId(1)).map(|delay| delay.as_millis())
        };
        let told = [2, 3, 2, 900, 2, 900, 900, 2, 2].map(took);
        assert_eq!(told, [None, None, Some(2), Some(3), Some(2), Some(900), Some(900), Some(900), Some(2)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_disk_that_became_slow_is_noticed_during_its_second_slow_write() {
        let delay = Delay::default();
        let write = async |millis: u64| {
            delay.begin();
            tokio::time::sleep(Duration::from_millis(millis)).await;
            let told = delay.now().map(|delay| delay.as_millis());
            delay.end();
            told
        };
        assert_eq!([write(2).await, write(2).await, write(2).await], [None; 3]);
        assert_eq!([write(2000).await, write(150).await], [Some(2), Some(150)]);
        assert_eq!([write(2).await, write(2).await, write(2).await], [Some(150), Some(150), Some(2)]);
        assert_eq!([delay.take_mean(), delay.take_mean()], [Some(Duration::from_millis(2162) / 8), None]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_disk_that_hangs_is_noticed_during_its_first_write() {
        let delay = Delay::default();
        delay.begin();
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert_eq!(delay.now(), None);
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert!(delay.now() >= Some(STALLED));
        delay.forget();
        assert_eq!(delay.now(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_pipe_that_moves_is_never_overdue_and_one_that_stands_still_is() {
        let pipe = Outstanding::new(Duration::from_secs(3));
        let idle = tokio::time::timeout(Duration::from_secs(60), pipe.overdue()).await;
        assert!(idle.is_err(), "nothing is due");
        for _ in 0..10 {
            pipe.send();
            pipe.send();
            let moving = tokio::time::timeout(Duration::from_secs(2), pipe.overdue()).await;
            assert!(moving.is_err(), "there is time left");
            pipe.acknowledge();
        }
        let began = Instant::now();
        pipe.overdue().await;
        assert_eq!(began.elapsed(), Duration::from_secs(3));
    }
}
