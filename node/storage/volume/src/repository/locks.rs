//! Removal of the locks that a killed restic has left in a repository.
//!
//! `restic unlock` removes a lock that has not been refreshed for 30 minutes, or whose process on this
//! host has ended. It tests for the process by sending it `SIGHUP`. After a reboot, the process ID can
//! belong to a database, which must not get that signal, and which would keep the lock alive.

use std::io;

use quorate_fs::if_exists;
use serde::Deserialize;

use super::{METADATA_TIMEOUT, Repository, RepositoryError};

/// Maximum number of locks that are read. Each takes a call of restic.
const MAX_LOCKS: usize = 64;

/// The output of `restic cat lock`.
#[derive(Deserialize)]
struct Lock {
    hostname: String,
    pid: u32,
}

/// The process that a lock names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Holder {
    OtherHost,
    Running,
    Ended,
    /// The process has ended, but its ID still answers a signal: another program has it, or nobody has reaped it yet.
    Replaced,
}

#[derive(Debug, PartialEq, Eq)]
enum Removal {
    Nothing,
    Unlock,
    /// Runs `restic unlock` in a PID namespace, where every process of this host appears to have ended.
    UnlockIsolated,
}

fn choose_removal(holders: &[Holder]) -> Removal {
    if holders.iter().all(|holder| *holder == Holder::Running) {
        return Removal::Nothing;
    }
    if !holders.contains(&Holder::Replaced) {
        return Removal::Unlock;
    }
    if holders.contains(&Holder::Running) { Removal::Nothing } else { Removal::UnlockIsolated }
}

impl Repository {
    /// Removes the locks of ended processes on this host, and those that are 30 minutes old.
    ///
    /// # Errors
    /// Fails if the repository cannot be opened or written.
    pub async fn remove_stale_locks(&self) -> Result<(), RepositoryError> {
        let limit = METADATA_TIMEOUT;
        let ids = self.run(&["list", "locks", "--no-lock", "--quiet"], limit).await?;
        let ids: Vec<&str> = ids.lines().take(MAX_LOCKS).collect();
        let mut holders = Vec::new();
        for id in ids {
            match self.run(&["cat", "lock", "--no-lock", "--quiet", "--", id], limit).await {
                Ok(output) => holders.push(find_holder(&serde_json::from_str(&output)?).await?),
                Err(error) if error.is_transient() => return Err(error),
                // Its holder has removed or refreshed it since the listing.
                Err(error) => tracing::debug!(%error, "failed to read a lock of a backup repository"),
            }
        }
        let mut unlock = self.call(&["unlock"]).await?;
        match choose_removal(&holders) {
            Removal::Nothing => return Ok(()),
            Removal::Unlock => {}
            Removal::UnlockIsolated => unlock.program.wrap("unshare", &["--pid", "--fork", "--kill-child"]),
        }
        unlock.run(limit).await.map(drop)
    }
}

async fn find_holder(lock: &Lock) -> io::Result<Holder> {
    if tokio::fs::read_to_string("/proc/sys/kernel/hostname").await?.trim() != lock.hostname {
        return Ok(Holder::OtherHost);
    }
    let status = if_exists(tokio::fs::read(format!("/proc/{}/status", lock.pid)).await)?;
    Ok(status.map_or(Holder::Ended, |status| local_holder(&String::from_utf8_lossy(&status))))
}

/// Classifies a process of this host by its `/proc/PID/status`.
fn local_holder(status: &str) -> Holder {
    let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default().trim_start();
    let is_running_restic = field("Name:").starts_with("restic") && !field("State:").starts_with('Z');
    if is_running_restic { Holder::Running } else { Holder::Replaced }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interrupted_restic_holds_no_lock_while_it_is_a_zombie() {
        assert_eq!(local_holder("Name:\trestic\nUmask:\t0022\nState:\tS (sleeping)\n"), Holder::Running);
        assert_eq!(local_holder("Name:\trestic\nState:\tZ (zombie)\n"), Holder::Replaced);
        assert_eq!(local_holder("Name:\tpostgres\nState:\tR (running)\n"), Holder::Replaced);
    }

    #[test]
    fn removal_spares_running_holders_and_other_programs() {
        let cases: [(&[Holder], Removal); 6] = [
            (&[], Removal::Nothing),
            (&[Holder::Running], Removal::Nothing),
            (&[Holder::OtherHost], Removal::Unlock),
            (&[Holder::Ended, Holder::Running], Removal::Unlock),
            (&[Holder::Replaced, Holder::OtherHost], Removal::UnlockIsolated),
            (&[Holder::Replaced, Holder::Running], Removal::Nothing),
        ];
        for (holders, expected) in cases {
            assert_eq!(choose_removal(holders), expected, "{holders:?}");
        }
    }
}
