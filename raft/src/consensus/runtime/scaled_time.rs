//! Time as openraft reckons with it: at the pace of its store.
//!
//! openraft takes its timing once, when it starts. So it is given the quickest, and every duration that it adds to an instant, or waits for an answer,
//! is stretched by the pace of that moment: heartbeats, leases and elections slow down together, and nothing is started anew for it. One process may
//! have many stores, so each task knows whose it is; where none is known, nothing is stretched.
//!
//! Invariant: instants are the real ones. Whatever openraft concludes from their order, as that a majority has answered after a read was asked for,
//! holds at every pace and across a change of it.

use std::{
    ops::{Add, AddAssign, Sub, SubAssign},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use crate::{config::Timing, consensus::timing_profile::Pace};

tokio::task_local! {
    static PACER: Option<Arc<Pacer>>;
}

/// Holds the pace of a store, for all that go by it.
#[derive(Debug)]
pub(crate) struct Pacer {
    /// What openraft was told.
    pub(crate) quickest: Timing,
    pace: Mutex<Pace>,
}

impl Pacer {
    /// At the quickest pace.
    pub(crate) const fn new(quickest: Timing) -> Self {
        Self { quickest, pace: Mutex::new(Pace::Quick) }
    }

    pub(crate) fn pace(&self) -> Pace {
        *self.pace.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn set(&self, pace: Pace) {
        *self.pace.lock().unwrap_or_else(PoisonError::into_inner) = pace;
    }

    /// Heartbeats and elections as they are now.
    pub(crate) fn timing(&self) -> Timing {
        self.quickest.at(self.pace())
    }
}

/// Has a future go at a pace.
pub(super) fn paced<F: Future>(pacer: Option<Arc<Pacer>>, future: F) -> impl Future<Output = F::Output> {
    PACER.scope(pacer, future)
}

/// What this task goes by.
pub(super) fn pacer() -> Option<Arc<Pacer>> {
    PACER.try_with(Clone::clone).ok().flatten()
}

/// How long a duration of openraft's really is.
pub(super) fn stretched(duration: Duration) -> Duration {
    duration.saturating_mul(stretch())
}

fn stretch() -> u32 {
    PACER.try_with(|pacer| Some(pacer.as_ref()?.pace().stretch())).ok().flatten().unwrap_or(1)
}

/// An instant for openraft.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Instant(tokio::time::Instant);

impl Instant {
    /// The same, for those who reckon with real durations.
    pub(crate) const fn real(self) -> tokio::time::Instant {
        self.0
    }

    /// How long it really is until then.
    pub(super) fn left(self) -> Duration {
        self.0.saturating_duration_since(tokio::time::Instant::now())
    }
}

impl openraft_rt::Instant for Instant {
    fn now() -> Self {
        Self(tokio::time::Instant::now())
    }
}

impl Add<Duration> for Instant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0 + stretched(duration))
    }
}

impl Sub<Duration> for Instant {
    type Output = Self;

    fn sub(self, duration: Duration) -> Self {
        Self(self.0 - stretched(duration))
    }
}

impl Sub for Instant {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        (self.0 - earlier.0) / stretch()
    }
}

impl AddAssign<Duration> for Instant {
    fn add_assign(&mut self, duration: Duration) {
        *self = *self + duration;
    }
}

impl SubAssign<Duration> for Instant {
    fn sub_assign(&mut self, duration: Duration) {
        *self = *self - duration;
    }
}

#[cfg(test)]
mod tests {
    use openraft_rt::{AsyncRuntime as _, Instant as _};

    use super::*;
    use crate::consensus::runtime::Runtime;

    const WAIT: Duration = Duration::from_millis(100);

    #[tokio::test(start_paused = true)]
    async fn what_openraft_waits_for_takes_as_long_as_the_pace_of_its_store_says_also_in_what_it_spawns() {
        let waits = || async {
            let began = Instant::now();
            Runtime::sleep_until(began + WAIT).await;
            Runtime::timeout(WAIT, std::future::pending::<()>()).await.unwrap_err();
            Runtime::timeout_at(Instant::now() + WAIT, std::future::pending::<()>()).await.unwrap_err();
            (began.real().elapsed().as_millis(), began.elapsed().as_millis())
        };
        let (one, other) = (Arc::new(Pacer::new(Timing::QUICK)), Arc::new(Pacer::new(Timing::QUICK)));
        let of =
            |pacer: &Arc<Pacer>| Runtime::scope(1, Arc::clone(pacer), async { Runtime::spawn(waits()).await.unwrap() });
        one.set(Pace::Careful);
        assert_eq!(tokio::join!(of(&one), of(&other)), ((1200, 300), (300, 300)));
        assert_eq!(waits().await, (300, 300), "it is no store's");
    }

    #[tokio::test(start_paused = true)]
    async fn a_lease_that_has_begun_lasts_longer_from_the_moment_in_which_the_pace_is_slower() {
        let pacer = Arc::new(Pacer::new(Timing::QUICK));
        let story = async {
            let heard = Instant::now();
            tokio::time::advance(WAIT * 3).await;
            let before = Instant::now();
            assert!(heard + WAIT < before);
            pacer.set(Pace::Edge);
            assert_eq!(Instant::now(), before);
            assert!(heard + WAIT > before);
        };
        paced(Some(Arc::clone(&pacer)), story).await;
    }
}
