//! The lease that keeps a primary and its standby from serving at once.
//!
//! 1. The primary stores a *guard* on its disk, and then *arms* the standby in the record. While it has a guard, the
//!    kernel passes its pods' packets only under a lease from the standby node. A lease counts from its request.
//! 2. A standby node that has granted nothing for the failover delay durably *revokes* that arming, and then proposes
//!    the takeover, which succeeds only while the record is armed.
//! 3. Either node may disarm. The primary drops its guard once the record shows a later, disarmed serial.
//!
//! Every decision reads a node's own snapshot, which may be stale, and every proposal may arrive late or twice. Serials
//! make both harmless. See `docs/decisions/0061-automatic-failover.md`.
//!
//! Invariant: the record is never armed with a serial for which the primary has no guard.

#[cfg(test)]
mod simulation;

use std::time::Duration;

use quorate_proto::clock::Instant;
use serde::{Deserialize, Serialize};

/// The time for which a grant lets the primary's pods send.
pub const LEASE: Duration = Duration::from_secs(20);

/// The default and the shortest time without a grant after which a standby takes over.
pub const FAILOVER_DELAY: Duration = Duration::from_secs(30);

// The last third of the failover delay covers the drift of both clocks, and the time that a lease takes to reach the
// kernel.
const _: () = assert!(LEASE.as_secs() * 3 <= FAILOVER_DELAY.as_secs() * 2);

/// The time that a primary gets to return after the start of the standby's daemon, or after a lost quorum.
pub const COLD_START_DELAY: Duration = Duration::from_mins(3);

/// The lag from which a copy does not take over by itself.
pub const MAX_FAILOVER_LAG: Duration = Duration::from_mins(5);

/// The time between two requests for a lease.
pub const RENEWAL_INTERVAL: Duration = Duration::from_secs(2);

/// The time without a grant after which the primary disarms. The rest of the lease allows for an election.
const MAX_SILENCE: Duration = Duration::from_secs(7);

/// The longest time without a leader that counts as an election. A longer time counts as a lost quorum.
const MAX_ELECTION: Duration = Duration::from_secs(15);

/// Whether a standby may take over by itself. It is a part of the record.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Arming {
    /// The state.
    pub state: ArmingState,
    /// Grows with every change of the state.
    pub serial: u64,
}

/// The state of an [`Arming`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ArmingState {
    /// The primary serves without a lease.
    #[default]
    Disarmed,
    /// The primary serves under a lease.
    Armed,
    /// The lease has ended, and the failover has begun.
    TakenOver,
}

/// A change of an [`Arming`]. Each names the serial of the armed state that it is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Transition {
    /// Begins the armed state with this serial.
    Arm(u64),
    /// Ends the armed state with this serial, or keeps it from ever beginning.
    Disarm(u64),
    /// Ends the armed state with this serial by a failover.
    TakeOver(u64),
}

impl Arming {
    /// Returns the arming after a transition, or `None` if the transition is outdated.
    #[must_use]
    pub const fn after(self, transition: Transition) -> Option<Self> {
        let (state, serial) = match (transition, self.state) {
            (Transition::Arm(serial), ArmingState::Disarmed) if serial == self.next_serial() => {
                (ArmingState::Armed, serial)
            }
            // After a restore of the store, a node can know of a later serial than the record.
            (Transition::Disarm(serial), ArmingState::Disarmed | ArmingState::Armed) if serial >= self.serial => {
                (ArmingState::Disarmed, serial.saturating_add(1))
            }
            (Transition::TakeOver(serial), ArmingState::Armed) if serial == self.serial => {
                (ArmingState::TakenOver, self.next_serial())
            }
            _ => return None,
        };
        Some(Self { state, serial })
    }

    /// Returns a disarmed state that makes all proposals about the present state outdated.
    #[must_use]
    pub const fn reset(self) -> Self {
        Self { state: ArmingState::Disarmed, serial: self.next_serial() }
    }

    const fn next_serial(self) -> u64 {
        self.serial.saturating_add(1)
    }
}

/// A primary's request for a lease. This is a wire type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseRequest {
    /// The serial of the primary's guard, or of the guard that the primary would store next.
    pub serial: u64,
    /// If this is false, the standby does not take over, even if no quorum is left to disarm it.
    pub allows_takeover: bool,
}

/// A lease. This is a wire type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// Whether the standby node could take over, so that a guard has a purpose.
    pub can_take_over: bool,
    /// Whether the standby node's daemon or machine is stopping.
    pub is_stopping: bool,
}

/// What the primary knows at one moment.
#[derive(Debug, Clone, Copy)]
pub struct PrimaryView {
    /// The arming in the primary's snapshot.
    pub arming: Arming,
    /// The serial of the guard on the primary's disk.
    pub guard: Option<u64>,
    /// Whether the settings and the data allow an automatic failover, and the daemon is not stopping.
    pub wants_failover: bool,
    /// Whether the primary follows a leader.
    pub has_quorum: bool,
}

/// What the primary has to do next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PrimaryStep {
    /// Stores a guard with this serial, and fences the pods.
    Guard(u64),
    /// Removes the fence and the guard.
    Unguard,
    /// Proposes a change of the record.
    Propose(Transition),
}

/// The primary's side of the lease. It holds only state that may be lost in a restart.
#[derive(Debug, Clone, Copy, Default)]
pub struct LeaseHolder {
    last: Option<HeldLease>,
}

#[derive(Debug, Clone, Copy)]
struct HeldLease {
    serial: u64,
    requested_at: Instant,
    grant: Grant,
}

impl PrimaryView {
    /// Returns the next request for a lease.
    #[must_use]
    pub fn request(self) -> LeaseRequest {
        // The owner has removed the guard, and the pods serve without a lease.
        let is_overridden = self.guard.is_none() && self.arming.state != ArmingState::Disarmed;
        LeaseRequest { serial: self.serial(), allows_takeover: self.wants_failover && !is_overridden }
    }

    fn serial(self) -> u64 {
        self.guard.unwrap_or(self.arming.next_serial())
    }
}

impl LeaseHolder {
    /// Records the answer to a request.
    pub const fn record_grant(&mut self, request: LeaseRequest, requested_at: Instant, grant: Grant) {
        self.last = Some(HeldLease { serial: request.serial, requested_at, grant });
    }

    /// Returns the end of the lease for the guard with this serial, if this process has been granted such a lease.
    #[must_use]
    pub fn lease_end(&self, serial: u64) -> Option<Instant> {
        self.last.filter(|lease| lease.serial == serial).map(|lease| lease.requested_at + LEASE)
    }

    /// Returns the next step, if one is due.
    #[must_use]
    pub fn step(&self, view: PrimaryView, now: Instant) -> Option<PrimaryStep> {
        let is_fresh = |lease: HeldLease| lease.serial == view.serial() && now.since(lease.requested_at) < MAX_SILENCE;
        let wants_guard = view.wants_failover && self.last.is_some_and(|it| is_fresh(it) && it.grant.can_take_over);
        let Arming { state, serial } = view.arming;
        let disarm = PrimaryStep::Propose(Transition::Disarm(view.guard.unwrap_or(0).max(serial)));
        match (view.guard, state) {
            (_, ArmingState::TakenOver) => None,
            // Without a quorum, nothing could remove the guard again.
            (None, ArmingState::Disarmed) => {
                (wants_guard && view.has_quorum).then(|| PrimaryStep::Guard(view.serial()))
            }
            (Some(guard), ArmingState::Disarmed) if serial > guard => Some(PrimaryStep::Unguard),
            (Some(guard), ArmingState::Disarmed) if wants_guard && guard == view.arming.next_serial() => {
                Some(PrimaryStep::Propose(Transition::Arm(guard)))
            }
            (Some(guard), ArmingState::Armed) if wants_guard && guard == serial => None,
            _ => Some(disarm),
        }
    }
}

/// What the standby node keeps on its disk. It must be durable before the node acts on it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct GrantorMemory {
    /// The highest serial for which the node grants no lease. It never falls, because a proposed takeover may still
    /// commit.
    pub revoked: u64,
    /// Whether the last contact with the primary has ruled out a takeover.
    pub is_vetoed: bool,
}

/// What the standby node knows at one moment.
#[derive(Debug, Clone, Copy)]
pub struct StandbyView {
    /// The arming in the standby node's snapshot.
    pub arming: Arming,
    /// The failover delay, or `None` if the record rules out a takeover.
    pub delay: Option<Duration>,
    /// Whether the leader still hears the primary, which then disarms by itself.
    pub is_primary_ready: bool,
    /// Whether the standby node follows a leader.
    pub has_quorum: bool,
    /// Whether the standby node's daemon is stopping.
    pub is_stopping: bool,
}

/// The standby node's side.
#[derive(Debug, Clone, Copy)]
pub struct LeaseGrantor {
    /// The part that outlasts a restart.
    pub memory: GrantorMemory,
    /// The time of the last grant. Before the first grant, it is the start of this process, because an earlier process
    /// may have granted a lease until then.
    granted_at: Instant,
    /// The time at which this process started or regained a quorum. `None` once the primary has been granted a lease
    /// since.
    cold_since: Option<Instant>,
    leaderless_since: Option<Instant>,
    /// Whether the primary has asked for a lease that is revoked.
    has_primary_returned: bool,
}

impl LeaseGrantor {
    /// Creates the state of a process that starts `now`.
    #[must_use]
    pub const fn new(memory: GrantorMemory, now: Instant) -> Self {
        Self { memory, granted_at: now, cold_since: Some(now), leaderless_since: None, has_primary_returned: false }
    }

    /// Returns the time since the last grant, or else since the start.
    #[must_use]
    pub const fn silence(&self, now: Instant) -> Duration {
        now.since(self.granted_at)
    }

    /// Answers a request. `is_copy_recent` tells whether the copy is whole and less than [`MAX_FAILOVER_LAG`] behind.
    pub const fn answer(
        &mut self,
        request: LeaseRequest,
        is_copy_recent: bool,
        is_stopping: bool,
        now: Instant,
    ) -> Option<Grant> {
        self.has_primary_returned = request.serial <= self.memory.revoked;
        if self.has_primary_returned {
            return None;
        }
        (self.granted_at, self.cold_since) = (now, None);
        self.memory.is_vetoed = !(request.allows_takeover && is_copy_recent);
        Some(Grant { can_take_over: !self.memory.is_vetoed && !is_stopping, is_stopping })
    }

    /// Returns the transition to propose, if one is due.
    pub fn step(&mut self, view: StandbyView, now: Instant) -> Option<Transition> {
        if !view.has_quorum {
            self.leaderless_since.get_or_insert(now);
            return None;
        }
        if self.leaderless_since.take().is_some_and(|since| now.since(since) > MAX_ELECTION) {
            self.cold_since = Some(now);
        }
        let Arming { state, serial } = view.arming;
        match state {
            ArmingState::TakenOver => None,
            ArmingState::Armed if serial >= self.memory.revoked && self.is_takeover_due(view, now) => {
                self.memory.revoked = serial;
                Some(Transition::TakeOver(serial))
            }
            // The primary gets no lease until the record is past the revoked serial.
            _ if serial <= self.memory.revoked && self.memory.revoked > 0 => {
                Some(Transition::Disarm(self.memory.revoked))
            }
            ArmingState::Armed if view.is_stopping => Some(Transition::Disarm(serial)),
            ArmingState::Armed | ArmingState::Disarmed => None,
        }
    }

    fn is_takeover_due(&self, view: StandbyView, now: Instant) -> bool {
        let is_silent = view.delay.is_some_and(|delay| self.silence(now) >= delay);
        let may_be_booting = self.cold_since.is_some_and(|since| now.since(since) < COLD_START_DELAY);
        let is_lost = is_silent && !may_be_booting && !view.is_primary_ready && !self.has_primary_returned;
        is_lost && !self.memory.is_vetoed && !view.is_stopping
    }
}
