//! The protocol of one node for one volume, as a pure function from state to the next step.
//!
//! A volume's task repeats: give the planner the newest record, **then** observe the node, call
//! [`Planner::next`], run the step, and report how it ended. The order matters, because a proposal
//! states that its observation is newer than its revision. Steps never overlap, also across a
//! restart of the daemon. The planner keeps nothing on disk: a new one adopts what it observes.
//!
//! DRBD never answers a flush that the disk completes during a freeze, and only a reset of the machine ends the hang
//! that follows. A silent peer stalls the writes, and so the flushes, before the freeze begins. A link that is dropped
//! at once does not. So the planner prefers [`Operation::DismissPeer`] and [`Operation::Down`], which need no freeze.

use std::{ops::Range, time::Duration};

use quorate_storage::replicated_volume::{
    record::{Phase, Record, Replica, Stored},
    transition::{Proposal, Transition},
};

use crate::{
    status::{Connection, Disk, Role, Status},
    step::{Image, Observation, Operation, Step, Wait, Want},
};

/// A primary kills its pods when I/O has been frozen for this long, unless it has fenced its peer.
pub const FREEZE_LIMIT: Duration = Duration::from_secs(8);
/// The part of a freeze in which a primary fences its peer without a call of the handler. That call is usually
/// immediate, but comes only after DRBD's sends to a dead peer have timed out, which can exceed [`FREEZE_LIMIT`].
/// The range ends early, so that a commit without an answer does not delay the kill.
const UNPROMPTED_FENCE: Range<Duration> = Duration::from_secs(1)..Duration::from_secs(5);
/// A standby takes over this long after losing the link. The margin over [`FREEZE_LIMIT`] only
/// limits the overlap of two pods. The data does not depend on clocks.
pub const TAKEOVER_DELAY: Duration = Duration::from_secs(10);
/// The least time between two attempts to attach or to connect.
pub const JOIN_INTERVAL: Duration = Duration::from_secs(2);
/// A secondary whose disk has failed waits this long for the primary to drop the link.
pub const DISMISSAL_TIMEOUT: Duration = Duration::from_secs(10);
/// A primary whose link has been changing for this long is reported as hung.
pub const HANG_THRESHOLD: Duration = Duration::from_mins(1);

/// A step that has succeeded, and so permits the one that directly follows it.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Completed {
    Commit { transition: Transition, term: u64 },
    Run(Operation),
}

/// One node's memory of one volume.
#[derive(Clone, Debug)]
pub struct Planner {
    node: String,
    /// The newest known record. It starts with a linearizable read and never goes back, so it
    /// includes every commit that this node has acted on.
    stored: Option<Stored>,
    previous: Option<Completed>,
    frozen_since: Option<Duration>,
    /// Whether this planner has cleared `standby` in the current freeze, so that no second pod can start.
    has_fenced: bool,
    disconnected_since: Option<Duration>,
    /// Since when this node has been a secondary without a disk, and connected to a primary.
    dismissal_due_since: Option<Duration>,
    link_changing_since: Option<Duration>,
    /// Whether the peer was secondary when it was last connected, and so runs no pod.
    was_peer_secondary: bool,
    next_join_at: Duration,
    /// The shared secret of the last connection that this planner started.
    token: Option<String>,
}

impl Planner {
    /// Returns the planner of a task that has just started on `node`.
    #[must_use]
    pub fn new(node: &str) -> Self {
        Self {
            node: node.to_owned(),
            stored: None,
            previous: None,
            frozen_since: None,
            has_fenced: false,
            disconnected_since: None,
            dismissal_due_since: None,
            link_changing_since: None,
            was_peer_secondary: false,
            next_join_at: Duration::ZERO,
            token: None,
        }
    }

    /// Returns the newest known record.
    #[must_use]
    pub fn record(&self) -> Option<&Record> {
        self.stored.as_ref().map(|stored| &stored.record)
    }

    /// Takes the record from the node's snapshot, which may be stale.
    pub fn offer_record(&mut self, stored: &Stored) {
        if self.stored.as_ref().is_some_and(|known| known.revision < stored.revision) {
            self.stored = Some(stored.clone());
        }
    }

    /// Takes the result of [`Step::Read`].
    pub fn read_succeeded(&mut self, stored: &Stored) {
        if self.stored.as_ref().is_none_or(|known| known.revision < stored.revision) {
            self.stored = Some(stored.clone());
        }
    }

    /// Takes the record that [`Step::Commit`] wrote. A failed step needs no report.
    pub fn commit_succeeded(&mut self, transition: Transition, written: &Stored) {
        self.read_succeeded(written);
        self.has_fenced |= transition == Transition::Fence;
        self.previous = Some(Completed::Commit { transition, term: written.record.term });
    }

    /// Notes that every command of [`Step::Run`] has succeeded.
    pub fn run_succeeded(&mut self, operation: Operation) {
        if let Operation::Connect { token, .. } = &operation {
            self.token = Some(token.clone());
        }
        self.previous = Some(Completed::Run(operation));
    }

    /// Skips the next attempt to connect, and the commit before it, because the peer has no address.
    pub fn postpone_connection(&mut self, seen: &Observation, now: Duration) {
        // Attaching shares the interval, and needs no peer.
        if seen.status.disk != Disk::Diskless {
            self.next_join_at = now + JOIN_INTERVAL;
        }
    }

    /// Returns whether the agent may start a container on the volume.
    #[must_use]
    pub fn may_start_pods(&self, seen: &Observation, want: Want) -> bool {
        let is_owner = self.record().is_some_and(|record| record.owner == self.node && record.phase != Phase::Deleting);
        let is_usable = seen.is_mounted && !seen.status.is_suspended && has_data(&seen.status);
        is_owner && is_usable && matches!(want, Want::Serve | Want::TakeOver)
    }

    /// Returns the next step. `now` is monotonic time.
    pub fn next(&mut self, seen: &Observation, want: Want, now: Duration) -> Step {
        let status = &seen.status;
        let frozen_for = time_since(&mut self.frozen_since, status.is_suspended, now);
        let is_dismissal_due = status.disk == Disk::Diskless && status.peer_role == Role::Primary;
        let dismissal_due_for = time_since(&mut self.dismissal_due_since, is_dismissal_due, now);
        let link_changing_for = time_since(&mut self.link_changing_since, status.is_link_changing, now);
        let disconnected_for = time_since(&mut self.disconnected_since, !status.connection.is_established(), now);
        // Only a node with a link sets `standby` again.
        self.has_fenced &= status.is_suspended && !status.connection.is_established();
        if status.connection.is_established() {
            self.was_peer_secondary = status.peer_role == Role::Secondary;
        }
        let previous = self.previous.take();

        // These two need no record, because the store may be unreachable.
        if want == Want::Shutdown {
            return tear_down(seen).unwrap_or(Step::Idle);
        }
        let unfenced_for = frozen_for.filter(|_| !self.has_fenced);
        // The device stays frozen and attached, so that a late grant can still resume it.
        if seen.has_users && unfenced_for.is_some_and(|time| time >= FREEZE_LIMIT) {
            return Step::Run(Operation::KillUsers);
        }

        let Some(stored) = &self.stored else {
            return Step::Read;
        };
        let situation = Situation {
            node: &self.node,
            record: &stored.record,
            revision: stored.revision,
            seen,
            want,
            previous,
            token: self.token.as_deref(),
            may_join: now >= self.next_join_at,
            is_handler_late: unfenced_for.is_some_and(|time| UNPROMPTED_FENCE.contains(&time)),
            expects_dismissal: dismissal_due_for.is_some_and(|time| time < DISMISSAL_TIMEOUT),
            is_link_stuck: link_changing_for.is_some_and(|time| time >= HANG_THRESHOLD),
            has_peer_stopped: self.was_peer_secondary || disconnected_for.is_some_and(|time| time >= TAKEOVER_DELAY),
        };
        let step = situation.decide();
        // A dismissed peer needs a moment to stop connecting.
        if matches!(step, Step::Run(Operation::Attach | Operation::Connect { .. } | Operation::DismissPeer)) {
            self.next_join_at = now + JOIN_INTERVAL;
        }
        step
    }
}

/// Returns the time for which a condition has held, and keeps its start in `since`.
fn time_since(since: &mut Option<Duration>, holds: bool, now: Duration) -> Option<Duration> {
    *since = holds.then(|| since.unwrap_or(now));
    since.map(|since| now.saturating_sub(since))
}

fn has_data(status: &Status) -> bool {
    status.disk == Disk::UpToDate || status.connection.is_established() && status.peer_disk == Disk::UpToDate
}

/// Returns the next step that makes this node secondary, whatever its pods are doing.
fn release(seen: &Observation) -> Option<Step> {
    let status = &seen.status;
    // Resuming reports frozen writes as successful, so no process may be left to see that.
    let operation = if seen.has_users {
        Operation::KillUsers
    } else if status.is_suspended && status.connection != Connection::StandAlone {
        Operation::Disconnect
    } else if status.is_suspended && status.disk == Disk::Changing {
        return Some(Step::Wait(Wait::DiskChanging));
    } else if status.is_suspended && status.disk != Disk::Diskless {
        Operation::Detach
    } else if status.is_suspended {
        Operation::ResumeIo
    } else if seen.is_mounted {
        Operation::Unmount
    } else if status.role == Role::Primary {
        Operation::Demote
    } else {
        return None;
    };
    Some(Step::Run(operation))
}

/// Returns the next step that leaves only the copy's files.
fn tear_down(seen: &Observation) -> Option<Step> {
    if let Some(step) = release(seen) {
        return Some(step);
    }
    // This outdates the copy first, so that the primary continues without a freeze.
    if seen.status.is_in_sync() && seen.status.peer_role == Role::Primary {
        return Some(Step::Run(Operation::Down));
    }
    if seen.status.connection != Connection::StandAlone {
        return Some(Step::Run(Operation::Disconnect));
    }
    let has_devices = seen.status.disk != Disk::Diskless || seen.data_loop_bytes.is_some() || seen.has_metadata_loop;
    has_devices.then_some(Step::Run(Operation::Down))
}

/// Everything that one decision depends on.
struct Situation<'a> {
    node: &'a str,
    record: &'a Record,
    revision: u64,
    seen: &'a Observation,
    want: Want,
    previous: Option<Completed>,
    token: Option<&'a str>,
    may_join: bool,
    is_handler_late: bool,
    expects_dismissal: bool,
    is_link_stuck: bool,
    has_peer_stopped: bool,
}

impl Situation<'_> {
    fn decide(&self) -> Step {
        if let Some(retired) = self.record.retired.iter().find(|replica| replica.node == self.node) {
            return self.delete(retired);
        }
        let replica = self.record.replica(self.node).filter(|_| self.record.phase != Phase::Deleting);
        if self.seen.generation.is_some_and(|found| replica.is_none_or(|replica| replica.generation != found)) {
            return tear_down(self.seen).unwrap_or(Step::Wait(Wait::UnknownCopy));
        }
        let Some(replica) = replica else {
            return Step::Idle;
        };
        self.step_down()
            .or_else(|| self.fence())
            .or_else(|| self.report_hang())
            .or_else(|| self.prepare(replica))
            .or_else(|| self.promote())
            .or_else(|| self.replace())
            // A file system that does not mount must not keep the peer from resynchronising.
            .or_else(|| self.join())
            .or_else(|| self.arm())
            .or_else(|| self.serve())
            .or_else(|| self.continue_alone())
            .or_else(|| self.allocate(replica))
            .or_else(|| self.grow())
            .unwrap_or_else(|| self.reason_to_wait().map_or(Step::Idle, Step::Wait))
    }

    fn is_owner(&self) -> bool {
        self.record.owner == self.node
    }

    fn is_primary(&self) -> bool {
        self.seen.status.role == Role::Primary
    }

    fn wants_mount(&self) -> bool {
        matches!(self.want, Want::Serve | Want::TakeOver)
    }

    fn must_replace_peer(&self) -> bool {
        self.record.replacement.as_ref().is_some_and(|replacement| replacement.lost != self.node)
    }

    fn peer(&self) -> String {
        self.record.peer(self.node).node.clone()
    }

    fn commit(&self, transition: Transition) -> Step {
        Step::Commit(Proposal { transition, revision: Some(self.revision) })
    }

    fn just_committed(&self, transition: Transition) -> bool {
        self.previous == Some(Completed::Commit { transition, term: self.record.term })
    }

    fn just_ran(&self, operation: &Operation) -> bool {
        matches!(&self.previous, Some(Completed::Run(previous)) if previous == operation)
    }

    /// Runs `operation` only directly after a commit of `transition`.
    fn run_after(&self, transition: Transition, operation: Operation) -> Step {
        if self.just_committed(transition) { Step::Run(operation) } else { self.commit(transition) }
    }

    /// Returns whether this node serves from its own copy, and may keep its peer from taking over.
    fn can_continue_alone(&self) -> bool {
        let status = &self.seen.status;
        let is_working = self.is_primary() && status.disk == Disk::UpToDate && !status.is_suspended;
        is_working && self.is_owner() && self.record.phase != Phase::Restored
    }

    /// Drops the link without a freeze. The commit stands in for the handler, which DRBD then does not call.
    fn dismiss_peer(&self) -> Step {
        self.run_after(Transition::Fence, Operation::DismissPeer)
    }

    /// Commits `transition` only while this copy is durable and can receive nothing more.
    fn commit_in_isolation(&self, transition: Transition) -> Step {
        if self.can_continue_alone() && self.seen.status.connection.is_established() {
            return self.dismiss_peer();
        }
        if self.seen.status.connection != Connection::StandAlone {
            return Step::Run(Operation::Disconnect);
        }
        if self.just_ran(&Operation::Flush) { self.commit(transition) } else { Step::Run(Operation::Flush) }
    }

    fn delete(&self, retired: &Replica) -> Step {
        let is_other_copy = self.seen.generation.is_some_and(|found| found != retired.generation);
        if is_other_copy || self.just_ran(&Operation::Delete) {
            return self.commit(Transition::Deleted { generation: retired.generation });
        }
        // Until the spare is complete, an operator may need this copy. A spare on this node needs its place.
        let has_data = matches!(self.record.phase, Phase::Formatted | Phase::Restored);
        let is_needed = has_data && !self.record.standby && self.record.replica(self.node).is_none();
        let last_step = if is_needed { Step::Wait(Wait::Retired) } else { Step::Run(Operation::Delete) };
        tear_down(self.seen).unwrap_or(last_step)
    }

    fn step_down(&self) -> Option<Step> {
        if !self.is_primary() {
            return None;
        }
        let status = &self.seen.status;
        // The handler is refused in a restored cluster, so this freeze would never end.
        let is_frozen_for_good = status.is_suspended && self.record.phase == Phase::Restored;
        if !self.is_owner() || is_frozen_for_good || !has_data(status) {
            return release(self.seen);
        }
        if self.record.is_forced(self.node) && !status.is_suspended {
            return Some(self.commit(Transition::EndForce));
        }
        let is_unused = !self.wants_mount() && !self.seen.has_users;
        if is_unused && !status.is_suspended { release(self.seen) } else { None }
    }

    /// Keeps the peer from taking over, which saves the pods. I/O still resumes only through the handler.
    fn fence(&self) -> Option<Step> {
        let status = &self.seen.status;
        let has_only_own_copy = status.disk == Disk::UpToDate && !status.connection.is_established();
        let is_due = self.is_handler_late && self.is_primary() && self.seen.has_users;
        (is_due && has_only_own_copy).then(|| self.commit(Transition::Fence))
    }

    /// Holds the later steps back, because their commands would hang too, and their timeouts would hide the reason.
    fn report_hang(&self) -> Option<Step> {
        let is_hung = self.is_primary() && self.is_link_stuck;
        is_hung.then_some(Step::Wait(Wait::Hung))
    }

    /// Dismisses a peer whose disk has failed, and records that a peer has left without a call of the handler.
    fn continue_alone(&self) -> Option<Step> {
        if !self.can_continue_alone() {
            return None;
        }
        let status = &self.seen.status;
        if status.connection.is_established() {
            return (status.peer_disk == Disk::Diskless).then(|| self.dismiss_peer());
        }
        self.record.standby.then(|| self.commit(Transition::Fence))
    }

    /// Creates the copy and attaches it.
    fn prepare(&self, replica: &Replica) -> Option<Step> {
        let status = &self.seen.status;
        if status.disk == Disk::Changing {
            return Some(Step::Wait(Wait::DiskChanging));
        }
        if status.disk != Disk::Diskless || self.is_primary() {
            return None;
        }
        if self.expects_dismissal {
            return Some(Step::Wait(Wait::Dismissal(self.peer())));
        }
        if status.peer_role == Role::Primary {
            // Without a quorum, the primary's freeze would not end, and this node could not attach its disk anyway.
            return Some(self.run_after(Transition::Confirm, Operation::Disconnect));
        }
        if status.connection != Connection::StandAlone {
            return Some(Step::Run(Operation::Disconnect));
        }
        if self.seen.generation.is_none() {
            // An empty copy in place of the newer one would be filled from the older one.
            if replica.allocated_bytes > 0 {
                return Some(Step::Wait(Wait::CopyMissing));
            }
            return Some(Step::Run(Operation::Create {
                generation: replica.generation,
                bytes: self.record.size_bytes,
            }));
        }
        let Some(bytes) = self.seen.data_loop_bytes else {
            return Some(Step::Run(Operation::BindLoop(Image::Data)));
        };
        if !self.seen.has_metadata_loop {
            return Some(Step::Run(Operation::BindLoop(Image::Metadata)));
        }
        if replica.allocated_bytes == 0 {
            return Some(self.commit(Transition::Allocated { bytes: bytes.min(self.record.size_bytes) }));
        }
        if !self.may_join {
            return Some(Step::Wait(Wait::Backoff));
        }
        // The primary continues without fencing when its peer's disk fails. That disk can become
        // `UpToDate` again before the primary knows it, so `standby` must not survive from before.
        let transition = if self.is_owner() { Transition::Confirm } else { Transition::Disarm };
        Some(self.run_after(transition, Operation::Attach))
    }

    fn promote(&self) -> Option<Step> {
        if self.is_primary() {
            return None;
        }
        let status = &self.seen.status;
        let is_complete = matches!(status.disk, Disk::UpToDate | Disk::Consistent | Disk::Outdated);
        if self.just_committed(Transition::ForcePromote) && is_complete {
            return Some(Step::Run(Operation::Promote { force: true }));
        }
        if self.just_committed(Transition::Promote) && status.disk == Disk::UpToDate {
            return Some(Step::Run(Operation::Promote { force: false }));
        }
        // With a link, DRBD brings the copy up to date and nothing needs to be lost.
        if self.record.is_forced(self.node) && is_complete && !status.connection.is_established() {
            return Some(self.commit_in_isolation(Transition::ForcePromote));
        }
        let is_needed = self.wants_mount() || self.must_replace_peer() && !self.is_owner();
        if !is_needed || self.obstacle_to_promotion().is_some() {
            return None;
        }
        if !self.is_owner() && !self.has_peer_stopped {
            if status.connection.is_established() {
                return Some(Step::Run(Operation::Disconnect));
            }
            return Some(Step::Wait(Wait::TakeoverDelay(self.peer())));
        }
        Some(self.commit_in_isolation(Transition::Promote))
    }

    fn obstacle_to_promotion(&self) -> Option<Wait> {
        let status = &self.seen.status;
        if status.disk == Disk::Inconsistent {
            return Some(Wait::Incomplete(self.peer()));
        }
        if self.record.phase == Phase::Restored {
            return Some(Wait::Restored(self.peer()));
        }
        // DRBD would also promote a `Consistent` disk, which may have failed or lost its cache.
        if status.disk != Disk::UpToDate {
            return Some(Wait::NotUpToDate { disk: status.disk, peer: self.peer() });
        }
        if !self.is_owner() && !self.record.standby {
            return Some(Wait::NotStandby(self.peer()));
        }
        if status.peer_role == Role::Primary && self.want != Want::TakeOver {
            return Some(Wait::PeerIsPrimary(self.peer()));
        }
        None
    }

    /// Gives up the other copy. Only this node can tell that its own has every write.
    fn replace(&self) -> Option<Step> {
        let is_authoritative =
            self.is_owner() && self.record.phase == Phase::Formatted && self.seen.status.disk == Disk::UpToDate;
        (self.must_replace_peer() && is_authoritative).then(|| self.commit_in_isolation(Transition::Replace))
    }

    fn serve(&self) -> Option<Step> {
        if !self.is_primary() || !self.wants_mount() || self.seen.status.is_suspended || self.seen.is_mounted {
            return None;
        }
        if self.record.phase != Phase::Unformatted {
            return Some(Step::Run(Operation::Mount));
        }
        if self.just_ran(&Operation::Format) {
            return Some(self.commit(Transition::Formatted));
        }
        // The commit cancels an earlier `Formatted`, which could otherwise land during this run.
        Some(self.run_after(Transition::Confirm, Operation::Format))
    }

    fn join(&self) -> Option<Step> {
        let status = &self.seen.status;
        if status.connection == Connection::StandAlone {
            if !self.may_join {
                return None;
            }
            let discard = !self.is_owner() && self.record.phase != Phase::Restored;
            let connect = Operation::Connect { peer: self.peer(), token: self.record.connection_token(), discard };
            return Some(self.run_after(Transition::Confirm, connect));
        }
        // A link from before a restore proves nothing: it may be broken, and the fence forgotten.
        if self.record.phase == Phase::Restored && self.token != Some(&self.record.connection_token()) {
            return Some(Step::Run(Operation::Disconnect));
        }
        let are_both_new = status.connection == Connection::Connected
            && status.disk == Disk::Inconsistent
            && status.peer_disk == Disk::Inconsistent;
        let may_skip = are_both_new && self.is_owner() && self.record.phase == Phase::Unformatted;
        may_skip.then_some(Step::Run(Operation::SkipInitialSync))
    }

    fn arm(&self) -> Option<Step> {
        let is_due = !self.record.standby || self.record.forced.is_some();
        (is_due && self.is_owner() && self.seen.status.is_in_sync()).then(|| self.commit(Transition::Arm))
    }

    /// Enlarges the images. This comes late, so that a full disk delays nothing else.
    fn allocate(&self, replica: &Replica) -> Option<Step> {
        let bytes = self.record.size_bytes;
        let extend = Operation::Extend { bytes };
        let is_recorded = replica.allocated_bytes >= bytes;
        // The layer grows after its loop device, so the size does not prove that the operation finished.
        if self.seen.data_loop_bytes? < bytes || !is_recorded && !self.just_ran(&extend) {
            return Some(Step::Run(extend));
        }
        (!is_recorded).then(|| self.commit(Transition::Allocated { bytes }))
    }

    fn grow(&self) -> Option<Step> {
        let bytes = self.record.size_bytes;
        if self.record.capacity_bytes >= bytes || !self.seen.is_mounted || self.seen.status.is_suspended {
            return None;
        }
        if self.seen.device_bytes >= bytes {
            let resize = Operation::ResizeFilesystem { bytes };
            let is_resized = self.just_ran(&resize);
            return Some(if is_resized { self.commit(Transition::Grown { bytes }) } else { Step::Run(resize) });
        }
        if self.record.peer(self.node).allocated_bytes < bytes {
            return Some(Step::Wait(Wait::PeerSpace(self.peer())));
        }
        self.seen.status.is_in_sync().then_some(Step::Run(Operation::ResizeDevice))
    }

    fn reason_to_wait(&self) -> Option<Wait> {
        let status = &self.seen.status;
        if status.is_suspended {
            return Some(Wait::Frozen);
        }
        if self.is_primary() && !self.wants_mount() {
            return Some(Wait::InUse);
        }
        if self.seen.has_errors && status.is_in_sync() {
            return Some(Wait::FilesystemErrors);
        }
        match status.connection {
            Connection::SyncSource | Connection::SyncTarget => {
                Some(Wait::Resync { remaining_kib: status.out_of_sync_kib })
            }
            _ if self.wants_mount() && !self.is_primary() => self.obstacle_to_promotion(),
            Connection::StandAlone => Some(Wait::Backoff),
            Connection::Connecting => Some(Wait::Peer(self.peer())),
            Connection::Connected if status.disk == Disk::Diskless => Some(Wait::DiskFailed),
            Connection::Connected => (!status.is_in_sync()).then(|| Wait::PeerDisk(self.peer())),
        }
    }
}
