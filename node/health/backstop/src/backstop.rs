//! The backstop of one process: its installation, and the work that it holds back.

use std::{
    collections::BTreeSet,
    io, panic,
    path::Path,
    process,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread,
    time::Duration,
};

use quorate_host::{clock::SystemClock, version::version};
use quorate_objects::{
    backstop::{self, Component, Monitor, Notices, Work},
    snapshot::Snapshot,
};
use quorate_proto::clock::Clock as _;
use quorate_state::snapshots::Snapshots;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::{
    activity::Activity,
    evidence::{self, Evidence},
    history::{Fault, History, Policy, SafeMode},
    injection,
};

/// The backstop's directory, within that of its process.
pub const DIRECTORY: &str = "backstop";

/// The time for which all components must run before the earlier crashes no longer count.
const STABLE_PERIOD: Duration = Duration::from_secs(600);

/// The time without a crash after which no object is suspected any more.
const SUSPICION_PERIOD: Duration = Duration::from_hours(2);

/// Maximum number of skipped objects that a notice names.
const MAX_NAMED: usize = 5;

static BACKSTOP: OnceLock<Backstop> = OnceLock::new();

/// The kind of process that a backstop guards.
#[derive(Debug, Clone, Copy)]
pub enum Guarded {
    /// The node's daemon.
    Daemon,
    /// The process of the Ingress proxy.
    IngressProxy,
}

impl Guarded {
    const fn name(self) -> &'static str {
        match self {
            Self::Daemon => "the daemon",
            Self::IngressProxy => "the Ingress proxy",
        }
    }

    fn policy(self) -> Policy {
        match self {
            Self::Daemon => Policy {
                // The launcher abandons a new version at its third crash. That comes first, because
                // the previous version has handled the same objects.
                crashes_before_skip: if quorate_launcher::process::is_supervised() { 3 } else { 2 },
                always_paused: &[Component::Agent, Component::Controllers, Component::Scheduler],
            },
            Self::IngressProxy => Policy { crashes_before_skip: 2, always_paused: &[] },
        }
    }
}

struct Backstop {
    guarded: Guarded,
    evidence: Evidence,
    activity: Activity,
    /// As of the start of this process.
    history: History,
    safe_mode: Option<SafeMode>,
    safe_mode_ended: CancellationToken,
    /// Set once the skipped objects of `history` are tried again.
    is_retrying: AtomicBool,
    retry_began: Notify,
}

/// What happens if a process runs for long enough.
#[derive(Clone, Copy)]
enum Expiry {
    Streak,
    Skips,
    Suspects,
}

/// Records on drop that the process has not crashed.
#[must_use]
pub struct CleanExit;

impl Drop for CleanExit {
    fn drop(&mut self) {
        if let Some(Err(error)) = BACKSTOP.get().map(|backstop| backstop.evidence.record_clean_exit()) {
            tracing::warn!(%error, "failed to record a clean exit");
        }
    }
}

/// Guards this process, with its records in `parent`. From here on a panic aborts, in every build.
///
/// A process whose records cannot be written, as on a full disk, runs unguarded.
pub fn install(guarded: Guarded, parent: &Path) -> CleanExit {
    if let Err(error) = try_install(guarded, &parent.join(DIRECTORY)) {
        tracing::warn!(%error, "failed to start the crash backstop, so a crash of this run will not be counted");
    }
    CleanExit
}

fn try_install(guarded: Guarded, directory: &Path) -> io::Result<()> {
    let mut history = evidence::load_history(directory, version());
    let safe_mode = match evidence::previous_crash(directory, version())? {
        Some(crash) => {
            tracing::warn!(cause = crash.cause, "{} has crashed in its previous run", guarded.name());
            history.record_crash(crash, guarded.policy())
        }
        None => {
            history.end_streak();
            None
        }
    };
    let evidence = Evidence::begin_run(directory, version(), &history)?;
    let activity = Activity::new(evidence.open_trace()?, history.is_in_streak());
    let safe_mode_ended = CancellationToken::new();
    let backstop = BACKSTOP.get_or_init(|| Backstop {
        guarded,
        evidence,
        activity,
        history,
        safe_mode,
        safe_mode_ended,
        is_retrying: AtomicBool::new(false),
        retry_began: Notify::new(),
    });
    if let Some(notice) = backstop.safe_mode_notice() {
        tracing::error!("starting in safe mode: {notice}");
    }
    thread::Builder::new().name("backstop".to_owned()).spawn(|| backstop.supervise())?;

    let print = panic::take_hook();
    panic::set_hook(Box::new(move |panicked| {
        print(panicked);
        // The message is left out, because it may quote a Secret, and the cause is published.
        let place = panicked.location().map_or_else(|| "an unknown place".to_owned(), ToString::to_string);
        let task = quorate_task::current_task().map(|name| format!(" in the task {name}")).unwrap_or_default();
        backstop.activity.blame_this_thread(format!("a panic at {place}{task}"));
        process::abort();
    }));
    backstop::set_monitor(backstop);
    Ok(())
}

/// Returns whether safe mode pauses a component now.
pub fn is_paused(component: Component) -> bool {
    BACKSTOP.get().is_some_and(|backstop| backstop.is_paused(component))
}

/// Waits until safe mode no longer pauses a component.
pub async fn resumed(component: Component) {
    if let Some(backstop) = BACKSTOP.get().filter(|backstop| backstop.is_paused(component)) {
        backstop.safe_mode_ended.cancelled().await;
    }
}

/// Waits until skipped objects that still exist are to be tried again. The components remember their results for
/// each object, so the caller must then start them anew.
pub async fn retry_is_due(snapshots: Snapshots) {
    if let Some(backstop) = BACKSTOP.get() {
        backstop.retry_began.notified().await;
        let snapshot = Arc::clone(&snapshots.borrow());
        let mut objects = backstop.history.skipped().iter().filter_map(|fault| fault.site.object.as_ref());
        if objects.any(|object| object.describe_if_present(&snapshot).is_some()) {
            return;
        }
    }
    std::future::pending::<()>().await;
}

/// Returns whether this process leaves out any work, or did so at its start.
pub fn has_notices() -> bool {
    BACKSTOP.get().is_some_and(|backstop| backstop.safe_mode.is_some() || !backstop.history.skipped().is_empty())
}

impl Backstop {
    fn current_safe_mode(&self) -> Option<&SafeMode> {
        self.safe_mode.as_ref().filter(|_| !self.safe_mode_ended.is_cancelled())
    }

    fn is_paused(&self, component: Component) -> bool {
        self.current_safe_mode().is_some_and(|safe_mode| safe_mode.paused.contains(&component))
    }

    /// Watches the memory for as long as the process runs, and meanwhile ends all that its crashes have begun.
    fn supervise(&self) {
        let clock = SystemClock::start();
        if let Some(safe_mode) = &self.safe_mode {
            self.activity.watch_memory(&clock, Some(clock.now() + safe_mode.duration));
            tracing::info!("leaving safe mode");
            self.safe_mode_ended.cancel();
        }
        let (began, retry_delay) = (clock.now(), self.history.retry_delay());
        let mut expiries = vec![
            (STABLE_PERIOD, Expiry::Streak),
            (retry_delay.unwrap_or_default() + SUSPICION_PERIOD, Expiry::Suspects),
        ];
        expiries.extend(retry_delay.map(|delay| (delay, Expiry::Skips)));
        expiries.sort_by_key(|(delay, _)| *delay);
        let mut history = self.history.clone();
        for (delay, expiry) in expiries {
            if history == History::default() {
                break;
            }
            self.activity.watch_memory(&clock, Some(began + delay));
            self.expire(expiry, &mut history);
        }
        self.activity.watch_memory(&clock, None);
    }

    fn expire(&self, expiry: Expiry, history: &mut History) {
        match expiry {
            Expiry::Streak => {
                self.activity.stop_tracing();
                history.end_streak();
            }
            Expiry::Skips => history.retry_skipped(),
            Expiry::Suspects => history.forget_suspects(),
        }
        // This comes before the retry, whose crash must find the longer delay.
        if let Err(error) = self.evidence.save_history(history) {
            tracing::warn!(%error, "failed to record that the process is stable");
        }
        if matches!(expiry, Expiry::Skips) {
            self.is_retrying.store(true, Relaxed);
            self.retry_began.notify_one();
        }
    }

    fn skipped(&self) -> &[Fault] {
        if self.is_retrying.load(Relaxed) { &[] } else { self.history.skipped() }
    }

    fn safe_mode_notice(&self) -> Option<String> {
        let SafeMode { paused, duration, crashes, cause } = self.current_safe_mode()?;
        let process = self.guarded.name();
        let paused: Vec<String> = paused.iter().map(Component::to_string).collect();
        Some(format!(
            "{process} has crashed {crashes} times in a row, last with {cause}, so these wait for {} s: {}",
            duration.as_secs(),
            paused.join(", ")
        ))
    }

    fn skipped_notice(&self, snapshot: &Snapshot) -> Option<String> {
        let process = self.guarded.name();
        let describe = |Fault { site, cause, .. }: &Fault| {
            let object = site.object.as_ref()?.describe_if_present(snapshot)?;
            Some(format!("{} skips {object}, which has crashed {process} with {cause}", site.component))
        };
        let all: BTreeSet<String> = self.skipped().iter().filter_map(describe).collect();
        let mut named: Vec<String> = all.iter().take(MAX_NAMED).cloned().collect();
        if all.len() > MAX_NAMED {
            named.push(format!("and {} more", all.len() - MAX_NAMED));
        }
        (!named.is_empty()).then(|| named.join("; "))
    }
}

impl Monitor for Backstop {
    fn allows(&self, work: &Work) -> bool {
        match &work.object {
            Some(object) => !self.skipped().iter().any(|fault| fault.site.covers(work.component, object)),
            None => !self.is_paused(work.component),
        }
    }

    fn begin(&self, work: Work) {
        self.activity.begin(work);
        if cfg!(debug_assertions) {
            injection::fail_if_requested(&self.activity);
        }
    }

    fn end(&self) {
        self.activity.end();
    }

    fn current(&self) -> Option<Work> {
        self.activity.current()
    }

    fn notices(&self, snapshot: &Snapshot) -> Notices {
        Notices { safe_mode: self.safe_mode_notice(), skipped: self.skipped_notice(snapshot) }
    }
}
