//! Commands in running containers, for exec sessions, probes and hooks.
//!
//! A command with a terminal is killed when its output is dropped, like a hangup. Other commands
//! keep running, as with `kubectl exec`, so that neither closing a laptop nor a restart of the daemon
//! aborts a migration.
//!
//! Invariant: a probe that times out is killed, with its process group, before that is reported.

mod launch;
mod pipes;
mod relay;

use std::{
    collections::BTreeMap,
    os::fd::OwnedFd,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures_util::{StreamExt as _, TryStreamExt as _};
use parking_lot::Mutex;
use quorate_proto::rpc::streaming::TerminalSize;
use quorate_runtime::{
    Command, Output, ProbeFailure, ProbeResult, Process, ProcessId, RuntimeError, host::command::ProbeOutput,
};
use rustix::termios::{self, Winsize};
use tokio_util::task::TaskTracker;

use self::launch::{Launched, OnDrop};
use super::{Native, containers::Containers, error::Context as _};

/// How long a session awaits output after its command's exit, as with Docker. A filter such as `tee` may still be
/// writing, but a background process can keep the pipes open for ever.
const SESSION_LINGER: Duration = Duration::from_secs(2);
/// The same for a probe or a hook, whose result is its exit code. The wait counts towards its timeout.
const PROBE_LINGER: Duration = Duration::from_millis(20);

/// The commands and attachments of a runtime.
#[derive(Default)]
pub(super) struct ExecState {
    pub(super) tasks: TaskTracker,
    next_id: AtomicU64,
    /// The terminals by command. Each lives as long as the task that relays its output.
    terminals: Mutex<BTreeMap<String, Weak<OwnedFd>>>,
}

impl ExecState {
    /// Returns the ID of a new command.
    fn register(&self, terminal: Option<&Arc<OwnedFd>>) -> ProcessId {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed).to_string();
        let mut terminals = self.terminals.lock();
        terminals.retain(|_, terminal| terminal.strong_count() > 0);
        terminals.extend(terminal.map(|terminal| (id.clone(), Arc::downgrade(terminal))));
        ProcessId::Command(id)
    }

    pub(super) fn resize(&self, command: &str, size: TerminalSize) -> Result<(), RuntimeError> {
        let terminal = self.terminals.lock().get(command).and_then(Weak::upgrade);
        let terminal = terminal.ok_or_else(|| RuntimeError::NotFound(format!("command {command} has no terminal")))?;
        let size = Winsize { ws_row: size.rows, ws_col: size.columns, ws_xpixel: 0, ws_ypixel: 0 };
        termios::tcsetwinsize(&*terminal, size).context("resize a terminal")
    }
}

impl Native {
    pub(super) async fn start_exec(&self, id: &str, command: &Command) -> Result<Process, RuntimeError> {
        let hangs_up = command.tty && !command.options.is_detached;
        let launched = self.launch(id, command, if hangs_up { OnDrop::Kill } else { OnDrop::Continue }).await?;
        if command.options.is_detached && !launched.has_started {
            let message = "the command failed to start; run it in the foreground to see the cause";
            return Err(RuntimeError::Rejected(message.to_owned()));
        }
        let process_id = self.execs.register(launched.terminal.as_ref());
        let mut process = relay::start(&self.execs.tasks, process_id, launched, SESSION_LINGER)?;
        if command.options.is_detached {
            process.stdin = Box::new(tokio::io::sink());
            process.output = futures_util::stream::iter([Ok(Output::Exited(0))]).boxed();
        }
        Ok(process)
    }

    pub(super) async fn exec_probe(
        &self,
        id: &str,
        command: &[String],
        within: Duration,
    ) -> Result<ProbeResult, RuntimeError> {
        let launched = self.launch(id, &Command::new(command.to_vec(), false, false), OnDrop::Kill).await?;
        let pid = launched.guard.pid();
        let mut output = relay::start(&self.execs.tasks, self.execs.register(None), launched, PROBE_LINGER)?.output;
        let mut written = ProbeOutput::default();
        let exited = async {
            while let Some(item) = output.try_next().await? {
                match item {
                    Output::Stdout(part) | Output::Stderr(part) => written.append(&part),
                    Output::Exited(code) => return Ok(code),
                }
            }
            Err(RuntimeError::Rejected("the command ended without an exit code".to_owned()))
        };
        let Ok(code) = tokio::time::timeout(within, exited).await else {
            if let Some(pid) = pid {
                quorate_runtime::host::command::kill_descendants(id, pid).await;
            }
            // This kills the command.
            drop(output);
            return Ok(Err(ProbeFailure::CommandTimeout(within)));
        };
        Ok(written.into_result(code?))
    }

    async fn launch(&self, id: &str, command: &Command, on_drop: OnDrop) -> Result<Launched, RuntimeError> {
        let request = launch::Request {
            id: id.to_owned(),
            container: self.running(id).await?,
            pod: self.with_container(id, locate_pod).await?,
            command: command.clone(),
            on_drop,
        };
        // If the caller is cancelled, the task still learns the PID, so that `on_drop` takes effect.
        let launched = self.execs.tasks.spawn(launch::run(request)).await.context("start a command")??;
        if !launched.has_started {
            // The command is not to blame if the container has exited or was frozen meanwhile.
            self.running(id).await?;
            self.with_container(id, check_thawed).await?;
        }
        Ok(launched)
    }
}

/// Finds the places for a command's files and its waiter. Fails if the container is frozen.
fn locate_pod(containers: &Containers, id: &str) -> Result<launch::Pod, RuntimeError> {
    check_thawed(containers, id)?;
    let entry = containers.get(id)?;
    let sandbox = &entry.record.workload()?.sandbox;
    Ok(launch::Pod {
        // This release's program, even if the pod's monitor is older.
        monitor_program: containers.install_monitor()?,
        directory: containers.config.monitor_dir(sandbox),
        // systemd finds a service's processes in one of these hierarchies. In cgroup v2, both are the same.
        tracking_cgroups: ["unified", "systemd"].map(|hierarchy| containers.cgroups.directory(hierarchy, sandbox)),
    })
}

/// The OCI runtime's own refusal would look like a command that has failed.
fn check_thawed(containers: &Containers, id: &str) -> Result<(), RuntimeError> {
    let cgroup = containers.get(id)?.record.cgroup();
    if containers.cgroups.freezer(&cgroup).is_frozen().context("read the container's freezer")? {
        return Err(RuntimeError::Rejected(format!("container {id} is frozen for a backup; try again afterwards")));
    }
    Ok(())
}
