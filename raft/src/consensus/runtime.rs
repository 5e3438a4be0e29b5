//! The runtime openraft is told to use: tokio, with random numbers from one seed, at the pace of its store, and with fewer awakenings.
//!
//! openraft wakes five times between two heartbeats to look whether one is due, and so does every node that only listens: most of what an
//! idle node would do. That wait is made by [`AsyncRuntime::sleep_until`], as is one more, of a microsecond, which stays as it is.
//!
//! Invariant: a heartbeat is late by less than [`LEAST`], and no short wait ends before what it waits for: whoever looks again would find the
//! same time, and look forever where time passes only while nobody runs.

use std::{future::Future, io, sync::Arc, time::Duration};

use openraft_rt::{AsyncRuntime, OptionalSend, Select2, Select3, Select4, deterministic_rng::DeterministicRng};
use openraft_rt_tokio::TokioRuntime;

mod scaled_time;

pub(crate) use scaled_time::Pacer;

type Seeded = DeterministicRng<TokioRuntime>;

/// Between two looks at what is due. The shortest heartbeat, and a little more, so that the next look finds it due.
const LEAST: Duration = Duration::from_millis(80);

/// Between two looks at most. openraft reckons the next from its start, in two steps: were the pace to change between those, it would be days away.
const MOST: Duration = Duration::from_secs(1);

/// What is due within this is waited for as it is.
const SOON: Duration = Duration::from_millis(1);

/// Where openraft's tasks run.
#[derive(Debug)]
pub(crate) struct Runtime(Seeded);

impl Runtime {
    /// Has openraft's random numbers follow from a seed, and its waits from a pace, within a future and what it spawns.
    pub(crate) fn scope<F: Future>(seed: u64, pacer: Arc<Pacer>, future: F) -> impl Future<Output = F::Output> {
        Seeded::scope(seed, scaled_time::paced(Some(pacer), future))
    }

    /// How long something lasts at present that openraft has said of a call.
    pub(crate) fn stretched(duration: Duration) -> Duration {
        scaled_time::stretched(duration)
    }
}

/// How long is waited for what is due after `left`.
fn wait(left: Duration) -> Duration {
    if left < SOON { left } else { left.clamp(LEAST, MOST) }
}

impl AsyncRuntime for Runtime {
    type JoinError = <Seeded as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <Seeded as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <Seeded as AsyncRuntime>::Sleep;
    type Instant = scaled_time::Instant;
    type TimeoutError = <Seeded as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = <Seeded as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = <Seeded as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <Seeded as AsyncRuntime>::Mpsc;
    type Watch = <Seeded as AsyncRuntime>::Watch;
    type Oneshot = <Seeded as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <Seeded as AsyncRuntime>::Mutex<T>;

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        Seeded::sleep(wait(deadline.left()))
    }

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        Seeded::spawn(scaled_time::paced(scaled_time::pacer(), future))
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        // Between two tries to reach a node: one that is back is to catch up soon at every pace.
        Seeded::sleep(duration)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        Seeded::timeout(scaled_time::stretched(duration), future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: Self::Instant, future: F) -> Self::Timeout<R, F> {
        Seeded::timeout(deadline.left(), future)
    }

    fn select2<A, B>(a: A, b: B) -> impl Future<Output = Select2<A::Output, B::Output>> + OptionalSend
    where
        A: Future + OptionalSend,
        B: Future + OptionalSend,
    {
        Seeded::select2(a, b)
    }

    fn select3<A, B, C>(
        a: A,
        b: B,
        c: C,
    ) -> impl Future<Output = Select3<A::Output, B::Output, C::Output>> + OptionalSend
    where
        A: Future + OptionalSend,
        B: Future + OptionalSend,
        C: Future + OptionalSend,
    {
        Seeded::select3(a, b, c)
    }

    fn select4<A, B, C, D>(
        a: A,
        b: B,
        c: C,
        d: D,
    ) -> impl Future<Output = Select4<A::Output, B::Output, C::Output, D::Output>> + OptionalSend
    where
        A: Future + OptionalSend,
        B: Future + OptionalSend,
        C: Future + OptionalSend,
        D: Future + OptionalSend,
    {
        Seeded::select4(a, b, c, d)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        Seeded::is_panic(error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        Seeded::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(Seeded::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }

    fn spawn_blocking<F, T>(work: F) -> impl Future<Output = Result<T, io::Error>> + Send
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        Seeded::spawn_blocking(work)
    }
}

#[cfg(test)]
mod tests {
    use openraft_rt::Instant as _;

    use super::*;
    use crate::config::Timing;

    #[test]
    fn the_next_look_after_a_heartbeat_finds_another_one_due() {
        assert!(LEAST > Timing::QUICK.heartbeat && wait(Duration::from_millis(15)) == LEAST);
        assert!(LEAST + Timing::QUICK.heartbeat < Timing::QUICK.election_min, "one that is late is in time");
        assert_eq!([900, 86_400_000].map(|millis| wait(Duration::from_millis(millis)).as_millis()), [900, 1000]);
    }

    #[tokio::test(start_paused = true)]
    async fn no_wait_ends_before_what_it_waits_for() {
        type Instant = <Runtime as AsyncRuntime>::Instant;
        for microseconds in [1, 300, 999, 15_000, 50_000] {
            let due = Instant::now() + Duration::from_micros(microseconds);
            Runtime::sleep_until(due).await;
            assert!(Instant::now() >= due, "{microseconds} µs");
        }
    }
}
