//! The files by which a run learns whether the previous one has crashed, and on what.
//!
//! ```text
//! history.json  the crashes so far
//! run.json      exists from a start until its clean exit
//! aborted       not empty once the process has received SIGABRT
//! trace         the work that was in progress, in its first line
//! ```
//!
//! Only the history is synced. The page cache keeps the others across a crash, and after a power cut
//! they are not read.
//!
//! Invariant: a run counts as crashed only if it aborted, or if the kernel's OOM killer has struck
//! that very process. A power cut and `kill -9` do neither.

use std::{
    fs::{self, DirBuilder, File, OpenOptions},
    io,
    os::unix::fs::{DirBuilderExt as _, FileExt as _},
    path::{Path, PathBuf},
    sync::{Arc, atomic::AtomicBool},
};

use quorate_agent::boot_identity;
use quorate_fs::atomic_file;
use quorate_host::oom_kill;
use serde::{Deserialize, Serialize};
use signal_hook::consts::SIGABRT;

use super::{
    history::{Crash, History},
    site::Site,
};

const HISTORY: &str = "history.json";
const RUN: &str = "run.json";
const ABORTED: &str = "aborted";
const TRACE: &str = "trace";

const ABORT_CAUSE: &str = "an abort (a failed allocation, a stack overflow or systemd's watchdog)";
const OOM_CAUSE: &str = "a kill by the kernel for lack of memory";

/// A history, which holds for one version only: an upgrade or a rollback starts with none.
#[derive(Serialize, Deserialize)]
struct HistoryFile {
    version: String,
    /// The [`boot_identity`] of the writer. A process from which `/proc` hides it relies on timed retries.
    #[serde(default)]
    boot: Option<String>,
    history: History,
}

/// The state of the machine at the start of a run.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Run {
    version: String,
    boot_id: String,
    pid: u32,
}

/// The contents of the trace.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Trace {
    /// Set if the process is about to abort.
    pub cause: Option<String>,
    pub sites: Vec<Site>,
}

/// The open trace of this run.
pub(super) struct TraceFile(File);

/// The files of this run.
pub(super) struct Evidence {
    directory: PathBuf,
    version: &'static str,
}

impl Run {
    fn now(version: &str) -> io::Result<Self> {
        let boot_id = procfs::sys::kernel::random::boot_id().map_err(io::Error::other)?;
        Ok(Self { version: version.to_owned(), boot_id, pid: std::process::id() })
    }

    /// Returns the cause of death of a run that did not exit cleanly, if it has crashed.
    fn cause_of_crash(
        &self,
        has_aborted: bool,
        was_oom_killed: impl FnOnce(u32) -> bool,
        next: &Self,
    ) -> Option<&'static str> {
        if self.version != next.version || self.boot_id != next.boot_id {
            return None;
        }
        if has_aborted {
            return Some(ABORT_CAUSE);
        }
        was_oom_killed(self.pid).then_some(OOM_CAUSE)
    }
}

/// Returns the history of this version. One that cannot be read is given up, since crashes rebuild it.
pub(super) fn load_history(directory: &Path, version: &str) -> History {
    let parse = |bytes: Vec<u8>| serde_json::from_slice::<HistoryFile>(&bytes).map_err(io::Error::from);
    match fs::read(directory.join(HISTORY)).and_then(parse) {
        Ok(HistoryFile { version: written_by, boot, mut history }) if written_by == version => {
            // A reboot has ended the containers, which a skipped pod would not get back.
            if boot_identity().ok() != boot {
                history.retry_skipped();
            }
            history
        }
        Ok(_) => History::default(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => History::default(),
        Err(error) => {
            tracing::warn!(%error, "failed to read the history of crashes; starting a new one");
            History::default()
        }
    }
}

/// Returns the crash that has ended the previous run, if one has.
pub(super) fn previous_crash(directory: &Path, version: &str) -> io::Result<Option<Crash>> {
    // A clean exit leaves no file, and a power cut may leave any part of it.
    let Ok(previous) = serde_json::from_slice::<Run>(&read_or_empty(&directory.join(RUN))?) else { return Ok(None) };
    let has_aborted = !read_or_empty(&directory.join(ABORTED))?.is_empty();
    let Some(cause) = previous.cause_of_crash(has_aborted, was_oom_killed, &Run::now(version)?) else {
        return Ok(None);
    };

    let trace = read_or_empty(&directory.join(TRACE))?;
    let first_line = trace.split(|byte| *byte == b'\n').next().unwrap_or_default();
    // The trace is empty if nothing was traced.
    let trace: Trace = serde_json::from_slice(first_line).unwrap_or_default();
    Ok(Some(Crash { cause: trace.cause.unwrap_or_else(|| cause.to_owned()), sites: trace.sites }))
}

/// Returns whether the kernel has killed a process for lack of memory. Without evidence, it has not.
#[must_use]
pub fn was_oom_killed(pid: u32) -> bool {
    oom_kill::has_struck(pid).unwrap_or_else(|error| {
        tracing::warn!(%error, "failed to read the kernel's log, so a kill for lack of memory counts as `kill -9`");
        false
    })
}

fn read_or_empty(path: &Path) -> io::Result<Vec<u8>> {
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        read => read,
    }
}

impl Evidence {
    /// Replaces the files of the previous run, and has SIGABRT leave its mark.
    pub(super) fn begin_run(directory: &Path, version: &'static str, history: &History) -> io::Result<Self> {
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        let evidence = Self { directory: directory.to_owned(), version };
        let aborted = File::create(directory.join(ABORTED))?;
        fs::write(directory.join(RUN), serde_json::to_vec(&Run::now(version)?)?)?;
        if *history != History::default() || directory.join(HISTORY).exists() {
            evidence.save_history(history)?;
        }
        signal_hook::low_level::pipe::register(SIGABRT, aborted)?;
        // The signal must still end the process if another one sends it, as systemd's watchdog does.
        signal_hook::flag::register_conditional_default(SIGABRT, Arc::new(AtomicBool::new(true)))?;
        Ok(evidence)
    }

    pub(super) fn open_trace(&self) -> io::Result<TraceFile> {
        OpenOptions::new().write(true).create(true).truncate(true).open(self.directory.join(TRACE)).map(TraceFile)
    }

    pub(super) fn save_history(&self, history: &History) -> io::Result<()> {
        let file =
            HistoryFile { version: self.version.to_owned(), boot: boot_identity().ok(), history: history.clone() };
        atomic_file::write(&self.directory.join(HISTORY), &serde_json::to_vec(&file)?)
    }

    pub(super) fn record_clean_exit(&self) -> io::Result<()> {
        match fs::remove_file(self.directory.join(RUN)) {
            // The proxy is stopped by the removal of its whole directory.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }
}

impl TraceFile {
    /// Replaces the trace with one system call. The rest of a longer trace stays behind the line.
    pub(super) fn write(&self, trace: &Trace) -> io::Result<()> {
        let mut line = serde_json::to_vec(trace)?;
        line.push(b'\n');
        self.0.write_all_at(&line, 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{history::Policy, site::tests::agent_on};

    #[test]
    fn power_cut_kill_and_change_of_version_are_no_crashes() {
        let run = Run { version: "0.4.0".to_owned(), boot_id: "first".to_owned(), pid: 70 };
        let next = Run { pid: 80, ..run.clone() };
        assert_eq!(run.cause_of_crash(true, |_| false, &next), Some(ABORT_CAUSE));
        assert_eq!(run.cause_of_crash(false, |victim| victim == 70, &next), Some(OOM_CAUSE));
        assert_eq!(run.cause_of_crash(false, |victim| victim == 75, &next), None, "another process was killed");
        assert_eq!(run.cause_of_crash(true, |_| true, &Run { boot_id: "second".to_owned(), ..next.clone() }), None);
        assert_eq!(run.cause_of_crash(true, |_| true, &Run { version: "0.5.0".to_owned(), ..next }), None);
    }

    #[test]
    fn crash_has_the_last_trace_whatever_lies_behind_it() {
        let directory = tempfile::tempdir().unwrap();
        let evidence = Evidence { directory: directory.path().to_owned(), version: "0.4.0" };
        fs::write(directory.path().join(RUN), serde_json::to_vec(&Run::now("0.4.0").unwrap()).unwrap()).unwrap();
        fs::write(directory.path().join(ABORTED), "X").unwrap();
        let file = evidence.open_trace().unwrap();
        file.write(&Trace { cause: None, sites: vec![agent_on("a"), agent_on("b"), agent_on("c")] }).unwrap();
        file.write(&Trace { cause: Some("a panic".to_owned()), sites: vec![agent_on("b")] }).unwrap();

        let crash = previous_crash(directory.path(), "0.4.0").unwrap().unwrap();
        assert_eq!(crash, Crash { cause: "a panic".to_owned(), sites: vec![agent_on("b")] });
        evidence.record_clean_exit().unwrap();
        assert_eq!(previous_crash(directory.path(), "0.4.0").unwrap(), None);
    }

    #[test]
    fn skipped_object_is_tried_again_after_a_reboot() {
        let directory = tempfile::tempdir().unwrap();
        let mut history = History::default();
        let crash = Crash { cause: "a panic".to_owned(), sites: vec![agent_on("a")] };
        history.record_crash(crash, Policy { crashes_before_skip: 1, always_paused: &[] });
        let file = HistoryFile { version: "0.5.0".to_owned(), boot: Some("earlier".to_owned()), history };
        fs::write(directory.path().join(HISTORY), serde_json::to_vec(&file).unwrap()).unwrap();
        assert_eq!((file.history.skipped().len(), load_history(directory.path(), "0.5.0").skipped().len()), (1, 0));
    }

    #[test]
    fn history_of_another_version_or_a_damaged_one_is_not_used() {
        let directory = tempfile::tempdir().unwrap();
        let mut history = History::default();
        let crash = Crash { cause: "a panic".to_owned(), sites: vec![agent_on("a")] };
        history.record_crash(crash, Policy { crashes_before_skip: 1, always_paused: &[] });
        Evidence { directory: directory.path().to_owned(), version: "0.5.0" }.save_history(&history).unwrap();
        assert_eq!(load_history(directory.path(), "0.5.0"), history);
        assert_eq!(load_history(directory.path(), "0.4.0"), History::default());
        fs::write(directory.path().join(HISTORY), [0; 64]).unwrap();
        assert_eq!(load_history(directory.path(), "0.5.0"), History::default());
    }
}
