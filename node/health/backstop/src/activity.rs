//! The work in progress on each thread, and the limit on the memory that one object may take.
//!
//! A panic and that limit name their work as they abort. Other deaths give no warning, so after a
//! crash every change of the work is written to the trace. That costs a system call each, and ends
//! once the process is stable.

use std::{
    mem, process,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread::{self, ThreadId},
    time::Duration,
};

use parking_lot::{Condvar, Mutex, MutexGuard};
use procfs::{Current as _, Meminfo, ProcResult, process::Process};
use quorate_objects::backstop::Work;
use quorate_proto::clock::{Clock, Instant};

use super::{
    evidence::{Trace, TraceFile},
    site::Site,
};

/// Interval at which the memory is measured while there is work.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

/// The bounds of the growth during one piece of work, which is otherwise a quarter of the machine's
/// memory. The kernel would kill every pod before the daemon, so the daemon must stop itself first.
const MIN_GROWTH_LIMIT: u64 = 256 << 20;
const MAX_GROWTH_LIMIT: u64 = 1 << 30;

/// Time for which a panicking thread waits for the lock, which it may hold itself.
const PANIC_LOCK_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct Activity {
    state: Mutex<State>,
    /// Wakes the thread that watches the memory.
    work_begun: Condvar,
    trace: TraceFile,
    is_tracing: AtomicBool,
}

#[derive(Default)]
struct State {
    /// In the order in which it began, so the last entry of a thread is its innermost.
    in_progress: Vec<Entry>,
    /// Whether work on an object has begun since the last sample.
    has_new_work: bool,
    /// Whether the watching thread waits for work. An idle process then has no timer.
    is_watcher_parked: bool,
}

struct Entry {
    thread: ThreadId,
    work: Work,
    /// Present if the work is traced.
    site: Option<Site>,
    /// The resident bytes of the process at the first sample during this work.
    baseline: Option<u64>,
}

impl State {
    fn innermost(&self, thread: ThreadId) -> Option<usize> {
        self.in_progress.iter().rposition(|entry| entry.thread == thread)
    }

    /// Returns the traced site of each thread's innermost work.
    fn sites(&self) -> Vec<Site> {
        let mut sites = Vec::new();
        for (index, entry) in self.in_progress.iter().enumerate() {
            // Two threads on one object are still one crash against it.
            if self.innermost(entry.thread) == Some(index)
                && let Some(site) = entry.site.as_ref().filter(|site| !sites.contains(*site))
            {
                sites.push(site.clone());
            }
        }
        sites
    }

    fn works_on_object(&self) -> bool {
        self.in_progress.iter().any(|entry| entry.work.object.is_some())
    }

    /// Returns the oldest work on an object during which the process has grown by more than `limit`.
    fn exceeding(&mut self, resident: u64, limit: u64) -> Option<Work> {
        for entry in self.in_progress.iter_mut().filter(|entry| entry.work.object.is_some()) {
            let baseline = *entry.baseline.get_or_insert(resident);
            if resident.saturating_sub(baseline) > limit {
                return Some(entry.work.clone());
            }
        }
        None
    }
}

impl Activity {
    pub(super) fn new(trace: TraceFile, is_tracing: bool) -> Self {
        Self { state: Mutex::default(), work_begun: Condvar::new(), trace, is_tracing: AtomicBool::new(is_tracing) }
    }

    pub(super) fn begin(&self, work: Work) {
        let site = self.is_tracing.load(Relaxed).then(|| Site::of(&work));
        let mut state = self.state.lock();
        if work.object.is_some() {
            state.has_new_work = true;
            if mem::take(&mut state.is_watcher_parked) {
                self.work_begun.notify_one();
            }
        }
        state.in_progress.push(Entry { thread: thread::current().id(), work, site, baseline: None });
        self.update_trace(&state);
    }

    pub(super) fn end(&self) {
        let mut state = self.state.lock();
        if let Some(index) = state.innermost(thread::current().id()) {
            state.in_progress.remove(index);
        }
        self.update_trace(&state);
    }

    pub(super) fn current(&self) -> Option<Work> {
        let state = self.state.lock();
        state.innermost(thread::current().id()).map(|index| state.in_progress[index].work.clone())
    }

    pub(super) fn stop_tracing(&self) {
        let _no_writer = self.state.lock();
        self.is_tracing.store(false, Relaxed);
        self.write(&Trace::default());
    }

    /// Blames the calling thread's work for the abort that follows. All other marked work blocks from
    /// here on, so that nothing overwrites the trace.
    pub(super) fn blame_this_thread(&self, cause: String) {
        let Some(state) = self.state.try_lock_for(PANIC_LOCK_TIMEOUT) else { return };
        let work = state.innermost(thread::current().id()).map(|index| &state.in_progress[index].work);
        self.write(&Trace { cause: Some(cause), sites: work.map(Site::of).into_iter().collect() });
        mem::forget(state);
    }

    /// Aborts the process if one object takes too much memory. Returns at the deadline.
    pub(super) fn watch_memory(&self, clock: &dyn Clock, deadline: Option<Instant>) {
        let limit = growth_limit();
        let mut state = self.state.lock();
        while deadline.is_none_or(|deadline| clock.now() < deadline) {
            if state.works_on_object() {
                self.sample(&mut state, limit);
            }
            let is_busy = mem::take(&mut state.has_new_work) || state.works_on_object();
            state.is_watcher_parked = !is_busy;
            let timeout = if is_busy { Some(SAMPLE_INTERVAL) } else { deadline.map(|at| at.since(clock.now())) };
            match timeout {
                Some(timeout) => _ = self.work_begun.wait_for(&mut state, timeout),
                None => self.work_begun.wait(&mut state),
            }
        }
    }

    fn sample(&self, state: &mut MutexGuard<'_, State>, limit: u64) {
        let resident = match MutexGuard::unlocked(state, resident_bytes) {
            Ok(resident) => resident,
            Err(error) => {
                tracing::debug!(%error, "failed to measure the memory of this process");
                return;
            }
        };
        let Some(work) = state.exceeding(resident, limit) else { return };
        let cause = format!("a use of more than {} MiB of memory", limit >> 20);
        let object = work.object.as_ref().map(|stored| stored.key.as_str());
        tracing::error!(component = %work.component, object, "aborting after {cause} for one object");
        self.write(&Trace { cause: Some(cause), sites: vec![Site::of(&work)] });
        process::abort();
    }

    fn update_trace(&self, state: &State) {
        if self.is_tracing.load(Relaxed) {
            self.write(&Trace { cause: None, sites: state.sites() });
        }
    }

    fn write(&self, trace: &Trace) {
        if let Err(error) = self.trace.write(trace) {
            self.is_tracing.store(false, Relaxed);
            tracing::warn!(%error, "failed to write the trace, so the next crash may not be blamed on an object");
        }
    }
}

fn growth_limit() -> u64 {
    Meminfo::current()
        .map_or(MAX_GROWTH_LIMIT, |memory| (memory.mem_total / 4).clamp(MIN_GROWTH_LIMIT, MAX_GROWTH_LIMIT))
}

fn resident_bytes() -> ProcResult<u64> {
    Ok(Process::myself()?.statm()?.resident * procfs::page_size())
}
