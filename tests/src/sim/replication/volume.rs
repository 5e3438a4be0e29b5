//! One replicated volume on all hosts: the model of DRBD, its timers, and its users.
//!
//! Invariant: a host that serves the volume has every acknowledged write.

use std::{collections::BTreeSet, time::Duration};

use quorate_drbd::{
    model::{Model, Refused, Writes},
    status::{Disk, Role},
    step::{Observation, Operation},
};
use tokio::time::Instant;

use super::writes::{User, WriteHistory};

/// Time after which DRBD gives up a silent link. A shorter outage only delays writes.
const LINK_TIMEOUT: Duration = Duration::from_secs(3);
/// A start that the agent began on a mounted volume may end this long after the unmount.
const START_LATENCY: Duration = Duration::from_secs(2);
/// The exit code with which the fence handler lets DRBD continue alone.
pub(super) const EXIT_RESUME: u8 = 4;

/// A call of the fence handler.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HandlerCall {
    /// A primary has lost its link.
    Freeze(u64),
    /// A host becomes primary without a link.
    Promotion(u64),
}

/// A broken invariant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Violation {
    MissingWrite,
    SupersededWriter,
    StartWithoutMount,
    WrongLink,
}

impl std::fmt::Display for Violation {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(match self {
            Self::MissingWrite => "the serving copy lacks an acknowledged write",
            Self::SupersededWriter => "a pod had a write acknowledged after its successor",
            Self::StartWithoutMount => "a container was started although the volume is not mounted",
            Self::WrongLink => "the link is not between the two gateways on the volume's port",
        })
    }
}

/// What the model leaves out about one host. A power cut clears it.
#[derive(Clone, Default)]
struct Side {
    /// The host that was last connected to.
    peer: Option<usize>,
    silent_since: Option<Instant>,
    /// Whether the link is silent, and DRBD has not given it up yet.
    is_stalled: bool,
    /// The peer's role when it was last heard.
    peer_role: Role,
    /// The promotion that waits for the handler.
    promotion: Option<u64>,
    mount_generation: u64,
    last_mounted: Option<Instant>,
    users: Vec<User>,
    /// The write that a user waits for.
    in_flight: Option<(Writes, User)>,
}

/// A volume. Methods take the index of a host.
pub(super) struct Volume {
    model: Model,
    sides: Vec<Side>,
    history: WriteHistory,
    /// Numbers promotions and mounts.
    serial: u64,
    /// Every violation so far, with its host, so that a lasting one is reported once.
    violations: BTreeSet<(usize, Violation)>,
    unreported: Vec<(usize, Violation)>,
}

impl Volume {
    pub(super) fn new(hosts: &[&str]) -> Self {
        Self {
            model: Model::new(hosts),
            sides: vec![Side::default(); hosts.len()],
            history: WriteHistory::default(),
            serial: 0,
            violations: BTreeSet::new(),
            unreported: Vec::new(),
        }
    }

    pub(super) fn observe(&self, at: usize) -> Observation {
        let mut seen = self.model.observe(at);
        // The model shows the peer's present role, which a silent link cannot carry.
        if self.sides[at].is_stalled && seen.status.connection.is_established() {
            seen.status.peer_role = self.sides[at].peer_role;
        }
        seen
    }

    /// Returns whether no host has anything left of the volume.
    pub(super) fn is_gone(&self) -> bool {
        (0..self.sides.len()).all(|at| self.model.observe(at) == Observation::default())
    }

    pub(super) fn mount_generation(&self, at: usize) -> u64 {
        self.sides[at].mount_generation
    }

    pub(super) const fn acknowledged_writes(&self) -> u64 {
        self.history.acknowledged()
    }

    pub(super) fn forfeit_writes(&mut self) {
        self.history.forfeit(&self.model);
    }

    /// Breaks and restores the links. `has_tunnel` tells whether two hosts can exchange packets.
    pub(super) fn follow_links(&mut self, has_tunnel: impl Fn(usize, usize) -> bool, now: Instant) {
        for (at, side) in self.sides.iter_mut().enumerate() {
            let is_silent = side.peer.is_some_and(|peer| !has_tunnel(at, peer));
            side.silent_since = is_silent.then(|| side.silent_since.unwrap_or(now));
            side.is_stalled = side.silent_since.is_some_and(|since| now < since + LINK_TIMEOUT);
            self.model.set_cut_off(at, is_silent);
        }
        for (at, side) in self.sides.iter_mut().enumerate().filter(|(_, side)| !side.is_stalled) {
            self.model.detect_link_loss(at);
            side.peer_role = self.model.observe(at).status.peer_role;
        }
    }

    /// Takes the containers that run on a host, and returns those that fail for lack of a mount.
    pub(super) fn follow_users(&mut self, at: usize, users: Vec<User>, now: Instant) -> Vec<User> {
        if !self.model.observe(at).is_mounted {
            let was_just_mounted = self.sides[at].last_mounted.is_some_and(|last| now <= last + START_LATENCY);
            if !users.is_empty() && !was_just_mounted {
                self.record(at, Violation::StartWithoutMount);
            }
            return users;
        }
        let has_writer_ended = self.sides[at].in_flight.as_ref().is_some_and(|(_, writer)| !users.contains(writer));
        if users.is_empty() || has_writer_ended {
            self.take_users(at);
        }
        if !users.is_empty() {
            self.model.start_user(at);
        }
        self.sides[at].users = users;
        self.sides[at].last_mounted = Some(now);
        Vec::new()
    }

    /// Removes a host's users, so that they never see the result of their writes, and returns them.
    pub(super) fn take_users(&mut self, at: usize) -> Vec<User> {
        self.model.run(at, &Operation::KillUsers).expect("the model never refuses to kill");
        self.sides[at].in_flight = None;
        std::mem::take(&mut self.sides[at].users)
    }

    pub(super) fn cut_power(&mut self, at: usize) {
        self.model.cut_power(at);
        self.sides[at] = Side::default();
    }

    /// Fails a host's disk in the course of a write, which its peer then serves.
    pub(super) fn fail_disk(&mut self, at: usize) {
        self.model.fail_disk(at);
        self.write();
    }

    /// Lets every host attempt a handshake, or advance its resynchronisation.
    pub(super) fn advance_links(&mut self) {
        for at in 0..self.sides.len() {
            self.model.advance_resync(at);
        }
        for at in 0..self.sides.len() {
            self.model.handshake(at);
        }
        self.complete_writes();
    }

    /// Lets each user write and sync once, unless an earlier write still blocks.
    pub(super) fn write(&mut self) {
        for at in 0..self.sides.len() {
            if self.sides[at].is_stalled && self.model.observe(at).status.connection.is_established() {
                continue;
            }
            for user in self.sides[at].users.clone() {
                if self.sides[at].in_flight.is_none() {
                    self.start_write(at, user);
                    self.complete_writes();
                }
            }
        }
    }

    fn start_write(&mut self, at: usize, user: User) {
        // A secondary flushes a little later than its primary, so only the last write is in its cache.
        for host in 0..self.sides.len() {
            self.model.run(host, &Operation::Flush).expect("the model never refuses to flush");
        }
        let in_flight = self.sides.iter().filter_map(|side| side.in_flight.as_ref());
        let in_flight = in_flight.fold(0, |all, (write, _)| all | *write);
        let write = self.history.next_write(&mut self.model, in_flight);
        self.model.write(at, write);
        self.sides[at].in_flight = Some((write, user));
    }

    /// Gives users the results of the writes that no longer block.
    fn complete_writes(&mut self) {
        for at in 0..self.sides.len() {
            if self.model.observe(at).status.is_suspended {
                continue;
            }
            let Some((write, user)) = self.sides[at].in_flight.take() else { continue };
            if self.model.acknowledged() & write == 0 {
                continue;
            }
            let is_superseded = self.history.acknowledge(&user.pod);
            if is_superseded {
                self.record(at, Violation::SupersededWriter);
            }
        }
    }

    /// Names the host that the next connection goes to.
    pub(super) fn set_peer(&mut self, at: usize, peer: usize) {
        self.sides[at].peer = Some(peer);
    }

    /// Runs an operation. A promotion may then still wait for the handler.
    pub(super) fn run(&mut self, at: usize, operation: &Operation) -> Result<(), Refused> {
        self.serial += 1;
        if matches!(operation, Operation::Promote { force: false }) && self.model.promotion_fences(at) {
            self.sides[at].promotion = Some(self.serial);
            return Ok(());
        }
        let was_mounted = self.model.observe(at).is_mounted;
        self.model.run(at, operation)?;
        if *operation == Operation::Mount && !was_mounted {
            self.sides[at].mount_generation = self.serial;
        }
        self.complete_writes();
        Ok(())
    }

    pub(super) fn is_promoting(&self, at: usize) -> bool {
        self.sides[at].promotion.is_some()
    }

    /// Returns the call of the handler that a host waits for.
    pub(super) fn handler_call(&self, at: usize) -> Option<HandlerCall> {
        let promotion = self.sides[at].promotion.map(HandlerCall::Promotion);
        promotion.or_else(|| self.model.handler_call(at).map(HandlerCall::Freeze))
    }

    pub(super) fn handler_exits(&mut self, at: usize, call: HandlerCall, exit_code: u8) {
        match call {
            HandlerCall::Freeze(call) => self.model.handler_exits(at, call, exit_code),
            HandlerCall::Promotion(_) => {
                self.sides[at].promotion = None;
                if exit_code == EXIT_RESUME && self.model.run(at, &Operation::Promote { force: false }).is_err() {
                    tracing::debug!("DRBD refused a promotion that the handler had allowed");
                }
            }
        }
        self.complete_writes();
    }

    pub(super) fn record(&mut self, at: usize, violation: Violation) {
        if self.violations.insert((at, violation)) {
            self.unreported.push((at, violation));
        }
    }

    /// Checks the serving copies, and returns the violations since the last call.
    pub(super) fn take_violations(&mut self) -> Vec<(usize, Violation)> {
        for at in 0..self.sides.len() {
            let seen = self.model.observe(at);
            // A deposed primary stays mounted for a moment after it has detached its disk.
            let is_serving = seen.is_mounted && !seen.status.is_suspended && seen.status.disk != Disk::Diskless;
            if is_serving && self.history.missing(&self.model, at) != 0 {
                self.record(at, Violation::MissingWrite);
            }
        }
        std::mem::take(&mut self.unreported)
    }
}
