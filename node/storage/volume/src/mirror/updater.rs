//! The daemon's side of the child process that updates the large files of one copy.
//!
//! Invariant: the process is kept only after a complete answer, so it never knows of an update that was cut short.

use std::{io, os::unix::ffi::OsStrExt as _, path::Path, process::Stdio, time::Duration};

use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    process::Child,
    sync::Mutex,
    time::timeout,
};

use super::blocks::{Method, Outcome, SKIPPED};
use crate::{error::VolumeError, files, layout::WorkDir, manifest::Activity};

/// The arguments that make the running executable call [`super::blocks::serve`]. Unit tests have no `quorate` executable.
const COMMAND: &[&str] = if cfg!(test) {
    &["--ignored", "--exact", "mirror::blocks::tests::child_process", "--"]
} else {
    &["volume-blocks", "--"]
};

const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Updates the large files of a copy. The default one compares whole files, and keeps no process.
#[derive(Default)]
pub struct Updater(Mutex<State>);

#[derive(Default)]
struct State {
    method: Method,
    /// The process that traces the writes since the last update.
    child: Option<Child>,
    /// Whether it has compared a tracked file whole, during which any other file may have changed.
    is_behind: bool,
}

/// The files of one update.
pub(super) struct Update<'a> {
    pub volume: &'a Path,
    pub copy: &'a Path,
    /// Their paths, which end with a zero byte. Their copies must exist, and have one link each.
    pub list: &'a Path,
    pub activity: Activity,
}

struct Answer {
    child: Child,
    outcome: Outcome,
    is_complete: bool,
}

impl Updater {
    /// Sets the method of the following updates. Returns whether one of them should be made before pods are frozen.
    pub(crate) async fn switch_to(&self, method: Method) -> bool {
        let mut state = self.0.lock().await;
        state.method = method;
        std::mem::take(&mut state.is_behind)
    }

    /// Ends the trace.
    pub(crate) async fn stop(&self) {
        let Some(mut child) = std::mem::take(&mut *self.0.lock().await).child else { return };
        // This closes its input, so that it removes its tracer and ends. If it is killed instead, the next one does that.
        let _ = timeout(STOP_TIMEOUT, child.wait()).await;
    }

    /// Updates the contents and mtimes of some files. Returns `false` if one has vanished or shrunk meanwhile.
    pub(super) async fn update(
        &self,
        work: &WorkDir,
        update: Update<'_>,
        on_bytes: &(dyn Fn(u64) + Sync),
    ) -> Result<bool, VolumeError> {
        let failed = VolumeError::io("update the large files in", update.copy);
        let mut state = self.0.lock().await;
        let earlier = state.child.take();
        let is_too_late = earlier.is_none() && update.activity == Activity::Quiet;
        let method = if is_too_late { Method::Whole } else { state.method };
        let answer = async {
            let child = earlier.map_or_else(|| start(work, &update), Ok)?;
            ask(child, method, update.list, on_bytes).await
        };
        let Answer { child, outcome, is_complete } = answer.await.map_err(failed)?;
        state.is_behind |= outcome == Outcome::Started;
        // A request whose files have all vanished says nothing about the others.
        let may_track = outcome != Outcome::Untracked || !is_complete && method != Method::Whole;
        state.child = may_track.then_some(child);
        Ok(is_complete)
    }
}

fn start(work: &WorkDir, update: &Update<'_>) -> io::Result<Child> {
    // This path stays valid when an upgrade replaces the executable.
    let executable = format!("/proc/{}/exe", std::process::id());
    let mut program = work.program(&executable, COMMAND).arg(update.volume).arg(update.copy);
    // If such a process also makes the frozen pass, it has little to read then.
    if update.activity == Activity::Live {
        program = program.low_priority();
    }
    program.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()
}

async fn ask(mut child: Child, method: Method, list: &Path, on_bytes: &(dyn Fn(u64) + Sync)) -> io::Result<Answer> {
    let pipes = child.stdin.as_mut().zip(child.stdout.as_mut());
    let (input, output) = pipes.ok_or_else(|| io::Error::other("the process has no pipes"))?;
    input.write_all(&[&[method as u8], list.as_os_str().as_bytes(), &[0]].concat()).await?;
    // The process writes nothing between an outcome and the next request.
    let mut lines = BufReader::new(output).lines();
    let mut is_complete = true;
    while let Some(line) = timeout(files::WALK_LIMIT, lines.next_line()).await?? {
        if let Some(outcome) = Outcome::ALL.into_iter().find(|outcome| line.ends_with(outcome.word())) {
            return Ok(Answer { child, outcome, is_complete });
        }
        is_complete &= !line.ends_with(SKIPPED);
        if let Ok(bytes) = line.parse() {
            on_bytes(bytes);
        }
    }
    let ended = child.wait_with_output().await?;
    Err(io::Error::other(format!("{} ({})", String::from_utf8_lossy(&ended.stderr).trim(), ended.status)))
}
