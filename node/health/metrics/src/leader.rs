//! Prometheus metrics of the scheduler and the controllers, which run only on the leader.

use std::sync::LazyLock;

use prometheus_client::{
    metrics::{
        counter::Counter,
        gauge::Gauge,
        histogram::{Histogram, exponential_buckets},
    },
    registry::Registry,
};
use quorate_control::Decision;
use quorate_proto::clock::{Clock, Instant};

/// The passes of one reconcile loop.
pub struct Passes {
    duration: Histogram,
    transactions: Counter,
    pending: Gauge,
}

/// The passes of the scheduler.
pub static SCHEDULER: LazyLock<Passes> = LazyLock::new(Passes::new);
/// The passes of the controllers.
pub static CONTROLLERS: LazyLock<Passes> = LazyLock::new(Passes::new);

impl Passes {
    fn new() -> Self {
        let duration = Histogram::new(exponential_buckets(0.0001, 4.0, 9));
        Self { duration, transactions: Counter::default(), pending: Gauge::default() }
    }

    /// Records a pass that began at `started` and has just made `decision`.
    pub fn record(&self, decision: &Decision, started: Instant, clock: &dyn Clock) {
        self.duration.observe(clock.now().since(started).as_secs_f64());
        self.transactions.inc_by(decision.operations.len() as u64);
        self.pending.set(decision.reasons.len().try_into().unwrap_or(i64::MAX));
    }
}

/// Resets the gauges when this node loses leadership, so that their sum over all nodes is right.
pub fn clear() {
    SCHEDULER.pending.set(0);
    CONTROLLERS.pending.set(0);
    super::certificates::clear();
}

/// Manual: metrics/daemon; rows: metrics
pub(super) fn register(registry: &mut Registry) {
    for (name, passes) in [("scheduler", &SCHEDULER), ("controller", &CONTROLLERS)] {
        let help = format!("Time that a {name} pass takes to decide");
        // Time that a pass of the controllers or of the scheduler takes to decide.
        // Manual: metrics/daemon; name: `quorate_controller_pass_duration_seconds`,
        // `quorate_scheduler_pass_duration_seconds`
        registry.register(format!("quorate_{name}_pass_duration_seconds"), help, passes.duration.clone());
        let help = format!("Transactions that {name} passes have proposed");
        // Transactions that the passes of the controllers or of the scheduler have proposed.
        // Manual: metrics/daemon; name: `quorate_controller_transactions_total`, `quorate_scheduler_transactions_total`
        registry.register(format!("quorate_{name}_transactions"), help, passes.transactions.clone());
    }
    registry.register("scheduler_pending_pods", "Pods that cannot be scheduled", SCHEDULER.pending.clone());
    let help = "Objects for which a controller waits";
    registry.register("quorate_controller_pending_objects", help, CONTROLLERS.pending.clone());
    super::certificates::register(registry);
}
