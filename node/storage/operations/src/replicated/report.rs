//! Derives this node's report about a copy, and keeps the store's version of it current.

use std::time::Duration;

use quorate_drbd::{
    status::{Connection, Disk, Role},
    step::{Observation, Operation, Wait},
};
use quorate_storage::replicated_volume::{Health, Report, Slot};
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until},
};

use super::assignment::Assignment;
use crate::calls::VolumeCalls;

/// The least time between two reports. Each one makes the other node's pending proposal conflict.
const MIN_INTERVAL: Duration = Duration::from_millis(500);
/// The least time before a report whose only change is its text, such as the progress of a resynchronisation.
const TEXT_INTERVAL: Duration = Duration::from_secs(5);

/// Returns the state of a copy. `failed` is the operation that has just failed, if any.
pub(super) fn health(seen: &Observation, has_standby: bool, wait: Option<&Wait>, failed: Option<&Operation>) -> Health {
    let status = &seen.status;
    // Users take this to mean that either machine may fail now, which also needs the record's permission.
    if status.is_in_sync() && has_standby {
        return Health::InSync;
    }
    if status.disk == Disk::UpToDate {
        return Health::Current;
    }
    let has_lost_disk = status.disk == Disk::Diskless && status.role == Role::Primary;
    let is_missing = matches!(wait, Some(Wait::CopyMissing | Wait::UnknownCopy));
    let is_unusable = matches!(failed, Some(Operation::Create { .. } | Operation::BindLoop(_) | Operation::Attach));
    if has_lost_disk || is_missing || is_unusable { Health::Failed } else { Health::Behind }
}

/// Notices a disk that DRBD detaches by itself. Attaching it again succeeds as long as its metadata is readable.
#[derive(Debug, Default)]
pub(super) struct DiskHistory {
    is_attached: bool,
    /// The failures since the copy was last current.
    failures: u32,
    /// Whether the next attempt to attach the disk has yet to be delayed.
    is_pause_due: bool,
}

impl DiskHistory {
    pub(super) fn observe(&mut self, seen: &Observation) {
        match seen.status.disk {
            Disk::Diskless if std::mem::take(&mut self.is_attached) => {
                self.failures = self.failures.saturating_add(1);
                self.is_pause_due = self.has_failed();
            }
            Disk::Diskless | Disk::Changing => {}
            Disk::UpToDate => *self = Self { is_attached: true, ..Self::default() },
            Disk::Inconsistent | Disk::Outdated | Disk::Unknown | Disk::Consistent => self.is_attached = true,
        }
    }

    /// Returns `true` once for each repeated failure, as soon as DRBD has stopped connecting. Until then, the
    /// primary would have to dismiss this node again and again.
    pub(super) fn take_pause(&mut self, seen: &Observation) -> bool {
        let is_idle = seen.status.role == Role::Secondary && seen.status.connection == Connection::StandAlone;
        is_idle && std::mem::take(&mut self.is_pause_due)
    }

    pub(super) fn will_run(&mut self, operation: &Operation) {
        match operation {
            Operation::Detach | Operation::Down => self.is_attached = false,
            Operation::Create { .. } => *self = Self::default(),
            _ => {}
        }
    }

    /// Returns whether the disk has failed again before the copy had caught up.
    pub(super) const fn has_failed(&self) -> bool {
        self.failures > 1
    }
}

/// Sends `latest` whenever the snapshot shows another report, until one of the channels closes.
pub(super) async fn keep_current(
    calls: &VolumeCalls,
    slot: Slot,
    mut latest: watch::Receiver<Option<Report>>,
    mut assignment: watch::Receiver<Option<Assignment>>,
) {
    let mut next_text_at = Instant::now();
    loop {
        let report = latest.borrow_and_update().clone();
        let stored = assignment.borrow_and_update().as_ref().map(|assignment| assignment.report.clone());
        let mut has_delayed_text = false;
        if let (Some(report), Some(stored)) = (report, stored)
            && stored.as_ref() != Some(&report)
        {
            let is_only_text =
                stored.is_some_and(|stored| stored.health == report.health && stored.is_serving == report.is_serving);
            has_delayed_text = is_only_text && Instant::now() < next_text_at;
            if !has_delayed_text {
                if let Err(error) = calls.report_replica(slot, report).await {
                    tracing::debug!(%error, "failed to report the state of a copy; retrying");
                    latest.mark_changed();
                }
                next_text_at = Instant::now() + TEXT_INTERVAL;
                sleep(MIN_INTERVAL).await;
            }
        }
        let changed = tokio::select! {
            changed = latest.changed() => changed,
            changed = assignment.changed() => changed,
            () = sleep_until(next_text_at), if has_delayed_text => Ok(()),
        };
        if changed.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_drbd::status::Status;

    use super::*;

    fn seen(role: Role, disk: Disk, connection: Connection) -> Observation {
        let status = Status { role, disk, connection, peer_disk: Disk::UpToDate, ..Status::default() };
        Observation { status, ..Observation::default() }
    }

    #[test]
    fn only_a_copy_that_drbd_vouches_for_is_current() {
        for (disk, connection, expected) in [
            (Disk::UpToDate, Connection::Connected, Health::InSync),
            (Disk::UpToDate, Connection::Connecting, Health::Current),
            (Disk::Consistent, Connection::Connecting, Health::Behind),
            (Disk::Inconsistent, Connection::SyncTarget, Health::Behind),
        ] {
            assert_eq!(health(&seen(Role::Secondary, disk, connection), true, None, None), expected);
        }
        let unarmed = seen(Role::Primary, Disk::UpToDate, Connection::Connected);
        assert_eq!(health(&unarmed, false, None, None), Health::Current);
    }

    #[test]
    fn disk_that_fails_during_its_resynchronisation_counts_as_failed_until_it_is_current() {
        let mut history = DiskHistory::default();
        let mut pass = |disk| {
            history.observe(&seen(Role::Secondary, disk, Connection::Connected));
            history.has_failed()
        };
        let disks =
            [Disk::UpToDate, Disk::Diskless, Disk::Diskless, Disk::Inconsistent, Disk::Diskless, Disk::Inconsistent];
        assert_eq!(disks.map(&mut pass), [false, false, false, false, true, true]);
        assert!(!pass(Disk::UpToDate));
        history.will_run(&Operation::Down);
        history.observe(&Observation::default());
        assert_eq!(history.failures, 0);
    }

    #[test]
    fn repeated_failure_pauses_once_after_the_link_is_dropped() {
        let mut history = DiskHistory::default();
        let passes = [
            (Disk::UpToDate, Connection::Connected),
            (Disk::Diskless, Connection::StandAlone),
            (Disk::Inconsistent, Connection::SyncTarget),
            (Disk::Diskless, Connection::Connected),
            (Disk::Diskless, Connection::StandAlone),
            (Disk::Diskless, Connection::StandAlone),
        ];
        let pauses = passes.map(|(disk, connection)| {
            let seen = seen(Role::Secondary, disk, connection);
            history.observe(&seen);
            history.take_pause(&seen)
        });
        assert_eq!(pauses, [false, false, false, false, true, false]);
    }

    #[test]
    fn copy_that_is_still_being_attached_has_not_failed() {
        let detached = seen(Role::Secondary, Disk::Diskless, Connection::StandAlone);
        assert_eq!(health(&detached, false, None, None), Health::Behind);
        assert_eq!(health(&detached, false, Some(&Wait::CopyMissing), None), Health::Failed);
        assert_eq!(health(&detached, false, None, Some(&Operation::Attach)), Health::Failed);
        assert_eq!(
            health(&seen(Role::Primary, Disk::Diskless, Connection::Connected), false, None, None),
            Health::Failed
        );
    }
}
