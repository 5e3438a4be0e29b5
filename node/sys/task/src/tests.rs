//! Tests of the runner, with scripted passes on a paused clock.

use std::{collections::VecDeque, future, sync::Arc, time::Duration};

use parking_lot::Mutex;
use quorate_proto::{
    clock::{Clock, Instant, Timestamp},
    task_health::TaskHealth,
};
use tokio::{sync::watch, time::sleep};

use super::*;
use crate::registry::{MAX_ERROR_BYTES, to_bounded_line};

const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

struct PausedClock(tokio::time::Instant);

impl Clock for PausedClock {
    fn now(&self) -> Instant {
        Instant(self.0.elapsed())
    }

    fn wall(&self) -> Timestamp {
        Timestamp::UNIX_EPOCH + self.0.elapsed()
    }
}

enum Step {
    Returns(Next),
    Fails,
    Takes(Duration),
    TakesExempt(Duration),
    Inconclusive,
    FailsPermanently,
}

/// Runs its steps, and logs the second in which each began and in which it stopped.
struct Script {
    steps: VecDeque<Step>,
    work: watch::Receiver<()>,
    began: tokio::time::Instant,
    log: Arc<Mutex<Vec<u64>>>,
}

impl Task for Script {
    const SHUTDOWN_GRACE: Duration = seconds(5);

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        Ok(self.work.changed().await?)
    }

    async fn run_once(&mut self, pass: &Pass) -> PassResult {
        assert_eq!(current_task(), Some("script"));
        self.log.lock().push(self.began.elapsed().as_secs());
        match self.steps.pop_front().unwrap_or(Step::Returns(Next::OnWork)) {
            Step::Returns(next) => return Ok(next),
            Step::Fails => return Err(TaskError::new("the disk\nis full")),
            Step::Takes(time) => sleep(time).await,
            Step::TakesExempt(time) => {
                let _exemption = pass.exempt();
                sleep(time).await;
            }
            Step::Inconclusive => pass.inconclusive(),
            Step::FailsPermanently => pass.failed_permanently("the socket is closed"),
        }
        Ok(Next::OnWork)
    }

    async fn stop(&mut self) {
        self.log.lock().push(self.began.elapsed().as_secs());
    }
}

struct Fixture {
    runner: Runner,
    work: watch::Sender<()>,
    log: Arc<Mutex<Vec<u64>>>,
}

impl Fixture {
    fn start<const COUNT: usize>(steps: [Step; COUNT]) -> Self {
        let registry = TaskRegistry::new(Arc::new(PausedClock(tokio::time::Instant::now())));
        let runner = Runner { registry, ..Runner::default() };
        let fixture = Self { runner, work: watch::Sender::new(()), log: Arc::default() };
        fixture.add(steps);
        fixture
    }

    fn add<const COUNT: usize>(&self, steps: [Step; COUNT]) {
        let (work, log) = (self.work.subscribe(), Arc::clone(&self.log));
        self.runner.spawn("script", Script { steps: steps.into(), work, began: tokio::time::Instant::now(), log });
    }

    async fn health_after(&self, time: Duration) -> TaskHealth {
        sleep(time).await;
        self.runner.registry.list().remove(0)
    }
}

#[tokio::test(start_paused = true)]
async fn failures_back_off_until_a_pass_succeeds() {
    let fixture = Fixture::start([Step::Fails, Step::Fails, Step::Fails, Step::Returns(Next::Now), Step::Fails]);
    let failing = fixture.health_after(seconds(5)).await;
    assert_eq!((failing.failing_for, failing.error_count, failing.last_success), (Some(seconds(5)), 3, None));
    assert_eq!(failing.last_error.unwrap().message, "the disk is full");
    let recovered = fixture.health_after(seconds(60)).await;
    assert_eq!((recovered.failing_for, recovered.error_count), (None, 4));
    assert_eq!(*fixture.log.lock(), [0, 1, 3, 7, 7, 8]);
}

#[tokio::test(start_paused = true)]
async fn work_ends_a_delay_and_a_closed_input_ends_the_task() {
    let fixture = Fixture::start([Step::Returns(Next::After(seconds(10))), Step::Returns(Next::After(seconds(10)))]);
    sleep(seconds(3)).await;
    fixture.work.send_replace(());
    sleep(seconds(100)).await;
    let Fixture { runner, work, log } = fixture;
    drop(work);
    sleep(seconds(1)).await;
    assert_eq!(*log.lock(), [0, 3, 13, 103]);
    assert!(!runner.registry.list()[0].is_running);
}

#[tokio::test(start_paused = true)]
async fn hung_pass_is_failing_until_it_ends_even_beside_a_healthy_namesake() {
    let fixture = Fixture::start([Step::Takes(seconds(100))]);
    assert_eq!(fixture.health_after(seconds(59)).await.failing_for, None);
    sleep(seconds(10)).await;
    fixture.add([]);
    let stalled = fixture.health_after(seconds(1)).await;
    assert_eq!((stalled.failing_for, stalled.error_count), (Some(seconds(10)), 1));
    assert_eq!(stalled.last_error.unwrap().message, "it has made no progress for more than 60 s");
    let recovered = fixture.health_after(seconds(3600)).await;
    assert_eq!((recovered.failing_for, recovered.error_count), (None, 1), "waiting for work is no stall");
}

#[tokio::test(start_paused = true)]
async fn exempt_work_never_stalls() {
    let fixture = Fixture::start([Step::TakesExempt(seconds(1000))]);
    assert_eq!(fixture.health_after(seconds(999)).await.failing_for, None);
    assert_eq!(fixture.health_after(seconds(2)).await.error_count, 0);
}

#[tokio::test(start_paused = true)]
async fn inconclusive_pass_keeps_a_failure_which_ends_with_the_task() {
    let fixture = Fixture::start([Step::Fails, Step::Inconclusive]);
    assert_eq!(fixture.health_after(seconds(20)).await.failing_for, Some(seconds(20)));
    fixture.runner.stop().await;
    let ended = fixture.health_after(seconds(1)).await;
    assert_eq!((ended.is_running, ended.failing_for, ended.error_count), (false, None, 1));
}

#[tokio::test(start_paused = true)]
async fn permanent_failure_survives_a_success_and_the_end_of_the_task() {
    let fixture = Fixture::start([Step::FailsPermanently]);
    fixture.add([]);
    sleep(seconds(1)).await;
    fixture.runner.stop().await;
    let ended = fixture.health_after(seconds(1)).await;
    assert_eq!((ended.is_running, ended.failing_for, ended.error_count), (false, Some(seconds(2)), 1));
}

#[tokio::test(start_paused = true)]
async fn shutdown_waits_for_a_pass_only_during_its_grace() {
    for (takes, stops_at) in [(3, 3), (100, 6)] {
        let fixture = Fixture::start([Step::Takes(seconds(takes))]);
        sleep(seconds(1)).await;
        fixture.runner.stop().await;
        assert_eq!(*fixture.log.lock(), [0, stops_at]);
    }
}

#[tokio::test(start_paused = true)]
async fn server_succeeds_once_it_waits_unless_it_has_failed() {
    for has_failed in [false, true] {
        let Fixture { runner, .. } = Fixture::start([]);
        runner.spawn_server("listener", move |pass| async move {
            if has_failed {
                pass.failed("the port is taken");
            }
            future::pending::<()>().await;
        });
        sleep(seconds(3600)).await;
        let health = runner.registry.list().remove(0);
        assert_eq!((health.failing_for.is_some(), health.last_success.is_some()), (has_failed, !has_failed));
    }
}

#[test]
fn error_becomes_one_bounded_line() {
    assert_eq!(to_bounded_line("nft failed:\n  line 1\r\n"), "nft failed: line 1");
    let longest = "a".repeat(MAX_ERROR_BYTES);
    assert_eq!(to_bounded_line(&longest), longest);
    // The limit falls inside a character.
    assert_eq!(to_bounded_line(&"é".repeat(MAX_ERROR_BYTES)), "é".repeat(254) + "...");
}
