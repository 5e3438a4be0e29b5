//! Supervision of one run of a staged program: its signals, its notifications, its trial and its exit.

use std::{
    env, fs::File, io, os::unix::process::ExitStatusExt as _, path::Path, pin::pin, process::ExitStatus, time::Duration,
};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use quorate_launcher::{AfterExit, Installation, Launch, process};
use quorate_node::daemon::setup;
use quorate_process::Program;
use quorate_proto::error::{ApiError, Reason, chain};
use tokio::{
    process::Child,
    time::{sleep, timeout},
};

use super::{RESTART_CODE, StopSignals, handover::Handover};
use crate::service::notify::{self, Relay};

/// Time that a program has to stop after its trial has expired.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);

/// Bounds of the wait for another daemon to release the data directory.
const LOCK_RETRIES: u32 = 100;
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(100);

/// What the launcher does after a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Relaunch,
    Exit(u8),
}

/// Waits until no other daemon uses the data directory. The child of a launcher that was killed
/// outlives it for a moment.
#[expect(clippy::disallowed_methods, reason = "there is no runtime yet, and a file lock has no timeout")]
pub(super) fn wait_for_data_dir(installation: &Installation, data: &Path) -> Result<(), ApiError> {
    for _ in 0..LOCK_RETRIES {
        if !installation.is_unsettled() || !setup::is_in_use(data) {
            return Ok(());
        }
        std::thread::sleep(LOCK_RETRY_DELAY);
    }
    let because = format!("data directory {} is in use by another daemon", data.display());
    Err(ApiError::new(Reason::Invalid, "failed to start the daemon", because)
        .hint("check whether the daemon is already running, or choose another --data-dir"))
}

/// Runs the program of a launch until it ends.
pub(super) async fn supervise(installation: &Installation, launch: &Launch) -> io::Result<Outcome> {
    let mut signals = StopSignals::listen()?;
    let program = installation.program_path(launch);
    let relay = Relay::bind(installation.directory(), "notify.sock")?;
    let handover = Handover::new(None).to_file()?;
    let mut is_on_trial = launch.trial_timeout.is_some();
    tracing::info!(program = %program.display(), is_on_trial, "launching a staged version");
    let mut child = match spawn(&program, &handover, relay.as_ref()) {
        Ok(child) => child,
        Err(error) => {
            let how = format!("could not be started: {}: {error}", program.display());
            return Ok(after_failure(installation, launch, &how, true, 1));
        }
    };

    let pid = child.id();
    let mut trial = pin!(sleep(launch.trial_timeout.unwrap_or_default()));
    let mut relaying = pin!(Relay::run(relay.as_ref()));
    let mut is_stopping = false;
    let status = loop {
        tokio::select! {
            // A terminal signals both processes, and the child's exit is then no failure.
            biased;
            signal = signals.receive() => {
                is_stopping = true;
                // The report starts systemd's stop timeout, which is shorter than pods may take to stop.
                if signal != Signal::SIGUSR1 {
                    notify::report_stopping();
                }
                send(&child, signal);
            }
            status = child.wait() => break status?,
            () = &mut trial, if is_on_trial && !is_stopping => {
                is_on_trial = false;
                if has_trial_failed(installation, launch) {
                    return end_trial(&mut child, &mut signals, &handover).await;
                }
            }
            never = &mut relaying => match never {},
        }
    };

    let error = receive_reply(&handover);
    let code = exit_code(status);
    if is_stopping {
        // The child may have been about to restart, or may not have caught the signal yet.
        let is_orderly = code == RESTART_CODE || status.signal().is_some_and(is_stop_signal);
        return Ok(Outcome::Exit(if is_orderly { 0 } else { code }));
    }
    if code == RESTART_CODE {
        return Ok(Outcome::Relaunch);
    }
    // As for the daemon's own backstop, `kill -9` says nothing about the program.
    let was_killed = status.signal() == Some(Signal::SIGKILL as i32) && !pid.is_some_and(quorate_node::was_oom_killed);
    Ok(after_failure(installation, launch, &describe_exit(status, error), code != 0 && !was_killed, code))
}

fn spawn(program: &Path, handover: &File, relay: Option<&Relay>) -> io::Result<Child> {
    let mut command = Program::new(program).args(env::args_os().skip(1)).foreground().stdin(handover.try_clone()?);
    command = command.env(process::LAUNCHER_PID_VARIABLE, std::process::id().to_string());
    command = command.env(process::INSTALLED_PROGRAM_VARIABLE, process::installed_program()?);
    if let Some(relay) = relay {
        // With `WATCHDOG_PID`, the child would conclude that the watchdog is not meant for it.
        command = command.env("NOTIFY_SOCKET", relay.address()).env_remove("WATCHDOG_PID");
    }
    command.spawn()
}

fn send(child: &Child, signal: Signal) {
    let Some(pid) = child.id() else { return };
    if let Err(error) = kill(Pid::from_raw(pid.cast_signed()), signal) {
        tracing::warn!(%error, %signal, "failed to signal the daemon");
    }
}

fn has_trial_failed(installation: &Installation, launch: &Launch) -> bool {
    installation.expire_trial(launch).unwrap_or_else(|error| {
        // Only an unconfirmed trial needs a write. The next launch cannot count its attempt either,
        // and so runs the previous version.
        tracing::error!(error = chain(&error), "failed to save the upgrade state");
        true
    })
}

/// Stops a program whose trial has expired.
async fn end_trial(child: &mut Child, signals: &mut StopSignals, handover: &File) -> io::Result<Outcome> {
    tracing::error!("the new version did not become Ready in time; going back to the previous version");
    send(child, Signal::SIGTERM);
    if timeout(STOP_TIMEOUT, child.wait()).await.is_err() {
        child.kill().await?;
    }
    receive_reply(handover);
    let is_stopping = timeout(Duration::ZERO, signals.receive()).await.is_ok();
    Ok(if is_stopping { Outcome::Exit(0) } else { Outcome::Relaunch })
}

/// Takes over the passphrase of a child that has ended, and returns the cause of its failure.
fn receive_reply(handover: &File) -> Option<String> {
    let reply = Handover::take(handover).unwrap_or_else(|error| {
        tracing::warn!(%error, "failed to read the daemon's report");
        Handover::default()
    });
    reply.adopt_passphrase();
    reply.error
}

fn after_failure(installation: &Installation, launch: &Launch, how: &str, is_crash: bool, code: u8) -> Outcome {
    if code != 0 {
        tracing::error!("the staged version {how}");
    }
    match installation.record_exit(launch, how, is_crash) {
        Ok(AfterExit::Relaunch) => Outcome::Relaunch,
        Ok(AfterExit::Exit) => Outcome::Exit(code),
        Err(error) => {
            tracing::error!(error = chain(&error), "failed to save the upgrade state");
            // The attempts of a trial are bounded, but crashes that cannot be counted are not.
            if launch.trial_timeout.is_some() { Outcome::Relaunch } else { Outcome::Exit(code) }
        }
    }
}

fn is_stop_signal(number: i32) -> bool {
    matches!(Signal::try_from(number), Ok(Signal::SIGINT | Signal::SIGTERM | Signal::SIGUSR1))
}

/// Returns the exit code as a shell reports it.
fn exit_code(status: ExitStatus) -> u8 {
    let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1)
}

/// Completes the sentence "the new version …".
fn describe_exit(status: ExitStatus, error: Option<String>) -> String {
    match (status.signal().and_then(|number| Signal::try_from(number).ok()), error) {
        (Some(signal), _) => format!("was killed by {signal}"),
        (None, Some(error)) => format!("exited with code {}: {error}", exit_code(status)),
        (None, None) => format!("exited with code {}", exit_code(status)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_is_described_with_its_signal_or_cause() {
        for (raw, error, code, description) in [
            (6, None, 134, "was killed by SIGABRT"),
            (0, None, 0, "exited with code 0"),
            (78 << 8, Some("unknown key"), 78, "exited with code 78: unknown key"),
        ] {
            let status = ExitStatus::from_raw(raw);
            assert_eq!(exit_code(status), code);
            assert_eq!(describe_exit(status, error.map(str::to_owned)), description);
        }
    }
}
