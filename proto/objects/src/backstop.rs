//! Marks the object that a component works on, so that a crash can be blamed on it.
//!
//! All members run the same code on the same objects, so a bug that one object triggers would kill
//! them all, and again after each restart. A process that installs a [`Monitor`] learns from its
//! crashes, and then refuses that work. See `docs/decisions/0047-crash-backstop.md`.
//!
//! Like a tracing subscriber, the monitor belongs to the process, because a crash does too. Without
//! one, as in the simulator, all work runs.

use std::{
    fmt,
    future::poll_fn,
    sync::{Arc, OnceLock},
};

use serde::{Deserialize, Serialize};

use crate::snapshot::{Snapshot, Stored};

/// The reason that a component gives for an object that it skips.
pub const SKIPPED: &str = "skipped for now, because working on it has crashed the node's daemon repeatedly";

static MONITOR: OnceLock<&'static dyn Monitor> = OnceLock::new();

/// A part of a node that acts on stored objects without being asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Component {
    /// The agent, which runs the node's pods.
    Agent,
    /// The leader's controllers.
    Controllers,
    /// The leader's scheduler.
    Scheduler,
    /// The endpoints of Services, and the rules of the data plane.
    Services,
    /// The records of cluster DNS.
    DnsZone,
    /// The routes of the Ingress proxy.
    IngressTable,
    /// The objects that a node selects for its workers and for its Ingress proxy.
    Views,
    /// The checks behind `quorate problems`.
    Problems,
}

impl fmt::Display for Component {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Agent => "the agent",
            Self::Controllers => "the controller manager",
            Self::Scheduler => "the scheduler",
            Self::Services => "Service routing",
            Self::DnsZone => "the DNS zone",
            Self::IngressTable => "the Ingress table",
            Self::Views => "the feed of workers and of the Ingress proxy",
            Self::Problems => "the search for problems",
        })
    }
}

/// A piece of work that runs on one thread without waiting.
#[derive(Debug, Clone)]
pub struct Work {
    /// The component that does it.
    pub component: Component,
    /// `None` for a pass over many objects.
    pub object: Option<Arc<Stored>>,
}

/// What a process leaves undone because of its earlier crashes, in words for the operator.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notices {
    /// Present while whole components wait.
    pub safe_mode: Option<String>,
    /// Present while objects are skipped.
    pub skipped: Option<String>,
}

/// Follows the work of a process.
pub trait Monitor: Sync {
    /// Returns whether the work may run. For an object, the answer changes with the object,
    /// and once more when the [notices](Self::notices) stop naming it.
    fn allows(&self, work: &Work) -> bool;
    /// Records that this thread has begun the work, possibly within other work.
    fn begin(&self, work: Work);
    /// Records that this thread has ended the work that it began last.
    fn end(&self);
    /// Returns the work that this thread began last.
    fn current(&self) -> Option<Work>;
    /// Describes what is refused. Skipped objects count only if they are in the snapshot.
    fn notices(&self, snapshot: &Snapshot) -> Notices;
}

/// Sets the monitor of this process. Only the first call has an effect.
pub fn set_monitor(monitor: &'static dyn Monitor) {
    MONITOR.get_or_init(|| monitor);
}

/// Runs a component's work on one object. Returns `None` if the component skips that object.
pub fn run_on<T>(component: Component, object: &Arc<Stored>, work: impl FnOnce() -> T) -> Option<T> {
    run(Work { component, object: Some(Arc::clone(object)) }, work)
}

/// Runs a component's pass over many objects. Returns `None` while safe mode pauses the component.
pub fn run_pass<T>(component: Component, pass: impl FnOnce() -> T) -> Option<T> {
    run(Work { component, object: None }, pass)
}

fn run<T>(work: Work, body: impl FnOnce() -> T) -> Option<T> {
    let Some(monitor) = MONITOR.get() else { return Some(body()) };
    if !monitor.allows(&work) {
        return None;
    }
    Some(marked(*monitor, work, body))
}

/// A process with a monitor aborts on a panic, so no unwinding can pass the end of the work.
fn marked<T>(monitor: &dyn Monitor, work: Work, body: impl FnOnce() -> T) -> T {
    monitor.begin(work);
    let result = body();
    monitor.end();
    result
}

/// Makes a future count as the caller's current work whenever it is polled.
pub fn inherit<F: Future>(future: F) -> impl Future<Output = F::Output> + use<F> {
    let inherited = MONITOR.get().and_then(|monitor| Some((*monitor, monitor.current()?)));
    let mut future = Box::pin(future);
    poll_fn(move |context| match &inherited {
        Some((monitor, work)) => marked(*monitor, work.clone(), || future.as_mut().poll(context)),
        None => future.as_mut().poll(context),
    })
}

/// Returns the [notices](Monitor::notices) of this process.
#[must_use]
pub fn notices(snapshot: &Snapshot) -> Notices {
    MONITOR.get().map_or_else(Notices::default, |monitor| monitor.notices(snapshot))
}
