//! The launcher: runs the daemon in this process, or supervises the program that an upgrade selects.
//!
//! Every restart replaces this process by the installed program, which then decides again. The PID
//! stays the same, so a service manager sees one uninterrupted daemon.

use std::{
    env, io,
    os::unix::process::CommandExt as _,
    sync::atomic::{AtomicBool, Ordering},
};

use nix::{
    sys::{prctl, signal::Signal},
    unistd::getppid,
};
use quorate_client::error::CliError;
use quorate_launcher::{Installation, process};
use quorate_node::daemon::{Engine, Settings, oom_score};
use quorate_process::Program;
use quorate_proto::error::{ApiError, Reason, chain};
use tokio::signal::unix::{self, SignalKind};
use tokio_util::sync::CancellationToken;

use self::{handover::Handover, supervisor::Outcome};

mod handover;
mod reaper;
mod supervisor;

/// The exit code with which a staged program asks its launcher to decide again: `EX_TEMPFAIL`.
const RESTART_CODE: u8 = 75;

/// Set once the node has run, so that a restart does not repeat a join or a bootstrap.
const RESTARTED_VARIABLE: &str = "QUORATE_RESTARTED";

/// Whether a signal has told the daemon to stop, which overrides a restart.
static IS_STOPPING: AtomicBool = AtomicBool::new(false);

/// Returns whether this process continues a daemon that has restarted itself.
pub(crate) fn is_restarted() -> bool {
    env::var_os(RESTARTED_VARIABLE).is_some()
}

/// Returns whether the daemon starts again once it has stopped.
pub(crate) fn will_restart() -> bool {
    process::is_restart_requested() && !IS_STOPPING.load(Ordering::SeqCst)
}

/// Runs a daemon command, and does what its launcher or its predecessor expects before and after.
pub(crate) fn with_handover(command: impl FnOnce() -> Result<(), CliError>) -> Result<(), CliError> {
    if let Some(launcher) = env::var_os(process::LAUNCHER_PID_VARIABLE) {
        prctl::set_pdeathsig(Signal::SIGKILL).map_err(|errno| failed(&io::Error::from(errno)))?;
        // The launcher may have died before the line above.
        if launcher.to_str() != Some(getppid().to_string().as_str()) {
            return Err(failed(&io::Error::other("the launcher has exited")));
        }
    }
    if process::is_supervised() || is_restarted() {
        Handover::take_from_stdin().map_err(|error| failed(&error))?.adopt_passphrase();
    }
    if is_restarted()
        && let Err(error) = reaper::reap_inherited_children()
    {
        tracing::warn!(%error, "failed to wait for the children of the previous program");
    }
    let result = command();
    if process::is_supervised() {
        let handover = Handover::new(result.as_ref().err().map(CliError::cause));
        if let Err(error) = handover.write_to_stdin() {
            tracing::warn!(%error, "failed to report to the launcher");
        }
    }
    if !will_restart() {
        return result;
    }
    if let Err(error) = result {
        tracing::warn!(because = error.cause(), "the daemon failed while it stopped for a restart");
    }
    Err(if process::is_supervised() { CliError::Exit(RESTART_CODE) } else { relaunch() })
}

/// Runs the selected version of the daemon: `daemon` in this process, or else a staged program.
pub(crate) fn run(settings: Settings, daemon: impl FnOnce(Settings) -> Result<(), CliError>) -> Result<(), CliError> {
    if let Some(passphrase) = settings.passphrase.clone() {
        process::remember_passphrase(passphrase);
    }
    let installation = Installation::new(&settings.data);
    let launch = if process::is_supervised() {
        if let Some(because) =
            installation.refuse_long_step().map_err(|error| failed(&io::Error::other(chain(&error))))?
        {
            tracing::error!(because, "returning to the previous version");
            return Err(CliError::Exit(RESTART_CODE));
        }
        None
    } else {
        supervisor::wait_for_data_dir(&installation, &settings.data)?;
        installation.begin_launch()
    };
    let Some(launch) = launch else {
        installation.note_daemon_start();
        return daemon(settings);
    };
    if settings.engine != Engine::Simulated {
        // The daemon would die with its launcher.
        oom_score::protect_daemon();
    }
    // The child is killed when the thread that started it ends, so that must be the main thread.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(|error| failed(&error))?;
    match runtime.block_on(supervisor::supervise(&installation, &launch)).map_err(|error| failed(&error))? {
        Outcome::Relaunch => Err(relaunch()),
        Outcome::Exit(0) => Ok(()),
        Outcome::Exit(code) => Err(CliError::Exit(code)),
    }
}

/// Replaces this process by the installed program. Returns only if that fails.
fn relaunch() -> CliError {
    let program = || -> io::Result<Program> {
        let program = Program::new(process::installed_program()?).args(env::args_os().skip(1)).foreground();
        Ok(program.env(RESTARTED_VARIABLE, "1").stdin(Handover::new(None).to_file()?))
    };
    failed(&program().map_or_else(|error| error, |program| program.into_command().exec()))
}

fn failed(error: &io::Error) -> CliError {
    ApiError::new(Reason::Internal, "failed to launch the daemon", error.to_string())
        .hint("containers continue to run; start the daemon again")
        .into()
}

/// The signals that end a daemon.
pub(crate) struct StopSignals {
    interrupt: unix::Signal,
    terminate: unix::Signal,
    node_shutdown: unix::Signal,
}

impl StopSignals {
    /// Starts to catch the signals.
    pub(crate) fn listen() -> io::Result<Self> {
        Ok(Self {
            interrupt: unix::signal(SignalKind::interrupt())?,
            terminate: unix::signal(SignalKind::terminate())?,
            node_shutdown: unix::signal(SignalKind::user_defined1())?,
        })
    }

    async fn receive(&mut self) -> Signal {
        let signal = tokio::select! {
            _ = self.interrupt.recv() => Signal::SIGINT,
            _ = self.terminate.recv() => Signal::SIGTERM,
            _ = self.node_shutdown.recv() => Signal::SIGUSR1,
        };
        IS_STOPPING.store(true, Ordering::SeqCst);
        signal
    }

    /// Cancels `shutdown` on a signal or a request to restart. Runs until it is dropped.
    pub(crate) async fn cancel_on_stop(mut self, shutdown: CancellationToken) {
        loop {
            let can_restart = !shutdown.is_cancelled() && !IS_STOPPING.load(Ordering::SeqCst);
            tokio::select! {
                signal = self.receive() => {
                    // On SIGUSR1, the node first stops its pods and then cancels `shutdown` itself.
                    if signal != Signal::SIGUSR1 {
                        tracing::info!("received shutdown signal");
                        shutdown.cancel();
                    }
                }
                () = process::restart_requested(), if can_restart => {
                    tracing::info!("restarting the daemon to change its version");
                    shutdown.cancel();
                }
            }
        }
    }
}
