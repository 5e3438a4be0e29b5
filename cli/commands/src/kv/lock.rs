//! `quorate kv lock`: runs a command while this process holds a key.
//!
//! Each contender writes `KEY~waiting-LEASE`, and the one whose entry is the oldest creates `KEY` once
//! that is free. The revision of that write is the fencing token. Both keys end with the lease.
//!
//! Invariant: the command's process group is killed before the lease can expire, even if this
//! machine's clock is 10% slower than the leader's.

use std::{
    io::{self, IsTerminal as _},
    os::unix::process::ExitStatusExt as _,
    pin::{Pin, pin},
    process::Stdio,
    time::Duration,
};

use nix::{
    errno::Errno,
    sys::signal::{Signal, killpg},
    unistd::Pid,
};
use quorate_args::KvLock;
use quorate_client::{client::Client, error::CliError, session::Session, terminal::wait_for_termination_signal};
use quorate_process::Program;
use quorate_proto::{
    error::{ApiError, Reason},
    kv::{
        conditional_txn::{ConditionalTxn, Operation, Operator, Target},
        key::Key,
        lease::LeaseId,
        range::KeyRange,
        txn::{Command, Document, Revision},
        watch::{Delivery, WatchFrom, WatchSpec},
    },
};
use tokio::{
    signal::unix::{SignalKind, signal},
    time::timeout,
};

use super::{KEY_HINT, execute, lease::grant_lease, parse_key, put_delete::execute_txn, watch::ResumableWatch};

const LOCK_FAILED: &str = "failed to take the lock";

/// The part of the TTL, in percent, that may pass without a renewal until the command gets `SIGTERM`.
const RENEWAL_PERCENT: u32 = 70;

/// The further part of the TTL, in percent, until it gets `SIGKILL`.
const GRACE_PERCENT: u32 = 15;

/// Kills the process group `$0` at the end of its input, which comes even if this process is killed. Programs such as
/// `timeout` leave the group, but keep the variable `$1`.
const WATCHDOG: &str = r#"read -r line; kill -s KILL -- "-$0"
for file in $(grep -lsxz "$1" /proc/[0-9]*/environ); do file=${file%/*}; kill -s KILL "${file#/proc/}"; done"#;

pub(super) async fn run(session: &mut Session<'_>, arguments: KvLock) -> Result<(), CliError> {
    let key = parse_key(&arguments.key, LOCK_FAILED)?;
    let client = &session.client;
    let mut held = grant_lease(client, arguments.ttl).await?;
    let (lease, ttl) = (held.id, held.ttl);
    let mut lost = pin!(async {
        loop {
            if let Err(error) = held.renew(client, ttl * RENEWAL_PERCENT / 100).await {
                return error;
            }
        }
    });
    let token = tokio::select! {
        biased;
        error = &mut lost => return Err(error),
        code = wait_for_termination_signal() => Err(CliError::Exit(code?)),
        token = acquire(client, &key, lease) => token,
    };
    let outcome = match token {
        Ok(token) => match supervise(&arguments.command, token, lease, ttl * GRACE_PERCENT / 100, lost).await {
            Ok(Ending::Exited(0)) => Ok(()),
            Ok(Ending::Exited(code)) => Err(CliError::Exit(code)),
            Ok(Ending::LockLost(error)) => {
                writeln!(session.console.err, "The command was stopped, because the lock {key} may be lost.")?;
                // A revoked lease has the same exit code as an unreachable cluster.
                return Err(ApiError::new(Reason::Unavailable, "failed to keep the lock", error.cause()).into());
            }
            Err(error) => {
                let what = format!("failed to run `{}`", arguments.command.join(" "));
                Err(ApiError::new(Reason::Invalid, what, error.to_string()).into())
            }
        },
        Err(error) => Err(error),
    };
    let revoke = Command::Revoke { request: client.request_id(), lease, granted: None };
    if let Err(error) = execute(client, "failed to release the lock", revoke).await {
        writeln!(session.console.err, "warning: the lock is free only once its lease expires: {}", error.cause())?;
    }
    outcome
}

/// Waits for this lease's turn, creates the key and returns the revision of that write.
async fn acquire(client: &Client, key: &Key, lease: LeaseId) -> Result<Revision, CliError> {
    let range = |from: &str| {
        let range = KeyRange::between(from, &format!("{key}~waiting."));
        range.map_err(|error| CliError::usage(LOCK_FAILED, error.to_string(), KEY_HINT))
    };
    let create = |key: Key| {
        let document = Document(lease.to_string().into());
        ConditionalTxn::new().then(Operation::Put { key, document, lease: Some(lease), previous: false })
    };
    let entry = parse_key(&format!("{key}~waiting-{lease}"), LOCK_FAILED)?;
    let queued = execute_txn(client, LOCK_FAILED, create(entry)).await?.revision;
    let before_queued = Target::Created(Revision(queued.0.saturating_sub(1)));
    let take = create(key.clone()).when(key, Operator::Equal, Target::Version(0)).when_all(
        range(&format!("{key}~waiting-"))?,
        Operator::Greater,
        before_queued,
    );
    loop {
        let attempt = execute_txn(client, LOCK_FAILED, take.clone()).await?;
        if attempt.succeeded {
            return Ok(attempt.revision);
        }
        let spec = WatchSpec::new(range(key.as_str())?, WatchFrom::After(attempt.revision));
        let mut deletions = ResumableWatch::new(client, WatchSpec { no_puts: true, ..spec });
        loop {
            match deletions.next().await {
                Ok(Delivery::Progress(_)) => {}
                // A compaction may have hidden the deletion.
                Ok(Delivery::Update(_)) | Err(ApiError { reason: Reason::Expired, .. }) => break,
                Err(error) => return Err(error.into()),
            }
        }
    }
}

enum Ending {
    /// The command's exit code, as a shell reports it.
    Exited(u8),
    LockLost(CliError),
}

/// Runs the command until it exits or `lost` completes. None of its processes is left afterwards.
async fn supervise(
    command: &[String],
    token: Revision,
    lease: LeaseId,
    grace: Duration,
    mut lost: Pin<&mut impl Future<Output = CliError>>,
) -> io::Result<Ending> {
    let (name, arguments) = command.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    // Ctrl-Z would suspend the renewals, but not the command.
    let _no_suspension = signal(SignalKind::from_raw(Signal::SIGTSTP as i32))?;
    let program = Program::new(name).args(arguments).env("QUORATE_LOCK_TOKEN", token.to_string());
    let program = program.env("QUORATE_LOCK_LEASE", lease.to_string());
    // A read from the terminal would suspend a process of a background group.
    let program = if io::stdin().is_terminal() { program.stdin(Stdio::null()) } else { program };
    let mut child = program.foreground().own_process_group().spawn()?;
    let group = Pid::from_raw(child.id().ok_or(io::ErrorKind::NotFound)?.cast_signed());
    let watchdog = Program::new("sh").args(["-c", WATCHDOG]).arg(group.to_string());
    let mut watchdog = watchdog.arg(format!("QUORATE_LOCK_LEASE={lease}")).stdin(Stdio::piped()).spawn()?;
    let send = |signal: Signal| match killpg(group, signal) {
        Ok(()) | Err(Errno::ESRCH) => Ok(()),
        Err(error) => Err(io::Error::from(error)),
    };
    let ending = loop {
        tokio::select! {
            biased;
            error = &mut lost => {
                send(Signal::SIGTERM)?;
                // The group is killed below, however this wait ends.
                drop(timeout(grace, child.wait()).await);
                break Ending::LockLost(error);
            }
            status = child.wait() => {
                let status = status?;
                let code = status.code().or_else(|| status.signal().map(|number| 128 + number));
                break Ending::Exited(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1));
            }
            // The lock is kept for as long as the command takes to end.
            received = wait_for_termination_signal() => {
                received?;
                send(Signal::SIGTERM)?;
                // A suspended process handles no signal.
                send(Signal::SIGCONT)?;
            }
        }
    };
    send(Signal::SIGKILL)?;
    // This closes its input.
    watchdog.wait().await?;
    Ok(ending)
}
