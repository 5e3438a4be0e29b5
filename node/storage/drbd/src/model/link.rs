//! The model's replication link: its loss, the handshake, and resynchronisation.

use super::{Model, Refused, require};
use crate::status::{Connection, Disk, Role};

/// The result of comparing two copies.
enum Comparison {
    Equal,
    Source(usize),
    SplitBrain,
}

impl Model {
    /// Cuts a machine off from the others, or lets it reach them again.
    pub fn set_cut_off(&mut self, at: usize, is_cut_off: bool) {
        self.machines[at].is_cut_off = is_cut_off;
    }

    /// Lets a machine notice that its link is broken, if it is.
    pub fn detect_link_loss(&mut self, at: usize) {
        if self.live_peer(at).is_none() {
            self.lose_link(at);
        }
    }

    /// Lets a machine complete the handshake with its peer, if both are waiting for one.
    pub fn handshake(&mut self, at: usize) {
        let Some(peer) = self.waiting_peer(at) else {
            return;
        };
        let token = |index: usize| self.machines[index].dial.as_ref().map(|dial| &dial.token);
        let status = |index: usize| self.machines[index].seen.status;
        let is_allowed = token(at) == token(peer)
            && [at, peer].iter().any(|index| status(*index).role == Role::Secondary)
            && [at, peer].iter().all(|index| status(*index).disk != Disk::Diskless);
        let other = |index: usize| if index == at { peer } else { at };
        match self.compare(at, peer) {
            Comparison::Equal if is_allowed => self.connect_equal(at, peer),
            Comparison::Source(source)
                if is_allowed
                    && status(other(source)).role == Role::Secondary
                    && status(source).disk != Disk::Inconsistent =>
            {
                self.start_resync(source, other(source));
            }
            _ => {
                self.stand_alone(at);
                self.stand_alone(peer);
            }
        }
    }

    /// Advances a resynchronisation. The target finishes first, and the source learns it later.
    pub fn advance_resync(&mut self, at: usize) {
        let Some(peer) = self.live_peer(at) else {
            return;
        };
        let other = self.machines[peer].clone();
        let machine = &mut self.machines[at];
        if machine.seen.status.disk == Disk::Diskless || other.seen.status.disk != Disk::UpToDate {
            return;
        }
        match machine.seen.status.connection {
            Connection::SyncTarget => {
                machine.set_disk(Disk::UpToDate);
                machine.data = other.data;
                machine.files.durable = other.data;
                machine.files.uuid = other.files.uuid;
            }
            Connection::SyncSource => {
                machine.seen.status.peer_disk = Disk::UpToDate;
                machine.files.durable = machine.data;
            }
            _ => return,
        }
        machine.settle();
    }

    pub(super) fn live_peer(&self, at: usize) -> Option<usize> {
        let machine = &self.machines[at];
        let is_alive = |peer: &usize| self.machines[*peer].peer == Some(at) && !self.machines[*peer].is_cut_off;
        machine.peer.filter(is_alive).filter(|_| !machine.is_cut_off)
    }

    pub(super) fn stand_alone(&mut self, at: usize) {
        self.lose_link(at);
        self.machines[at].dial = None;
        self.machines[at].seen.status.connection = Connection::StandAlone;
    }

    /// Drops the link with the peer's consent. A primary gives that once the other copy is known to be behind.
    pub(super) fn disconnect_in_agreement(&mut self, at: usize) -> Result<(), Refused> {
        if let Some(peer) = self.live_peer(at) {
            for (primary, secondary) in [(at, peer), (peer, at)] {
                if self.machines[primary].seen.status.role == Role::Primary {
                    self.outdate(primary, secondary)?;
                }
            }
            self.lose_link(peer);
        }
        self.stand_alone(at);
        Ok(())
    }

    fn outdate(&mut self, primary: usize, secondary: usize) -> Result<(), Refused> {
        let status = &mut self.machines[primary].seen.status;
        require(status.disk == Disk::UpToDate)?;
        if status.peer_disk == Disk::Inconsistent {
            return Ok(());
        }
        status.peer_disk = Disk::Outdated;
        self.continue_alone(primary);
        if self.machines[secondary].seen.status.disk == Disk::UpToDate {
            self.machines[secondary].set_disk(Disk::Outdated);
        }
        Ok(())
    }

    pub(super) fn skip_initial_sync(&mut self, at: usize) -> Result<(), Refused> {
        let peer = self.live_peer(at).ok_or(Refused)?;
        require(self.machines[at].files.uuid == 0)?;
        self.serial += 1;
        for index in [at, peer] {
            let machine = &mut self.machines[index];
            machine.files.uuid = self.serial;
            machine.set_disk(Disk::UpToDate);
            machine.seen.status.peer_disk = Disk::UpToDate;
        }
        Ok(())
    }

    pub(super) fn agree_on_size(&mut self, at: usize) {
        if let Some(peer) = self.live_peer(at) {
            let bytes = self.machines[at].files.image_bytes.min(self.machines[peer].files.image_bytes);
            self.machines[at].files.device_bytes = bytes;
            self.machines[peer].files.device_bytes = bytes;
        }
    }

    fn lose_link(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        if machine.peer.take().is_none() {
            return;
        }
        let status = &mut machine.seen.status;
        status.connection = Connection::Connecting;
        // A peer that is known to be behind needs no fencing.
        if !matches!(status.peer_disk, Disk::Inconsistent | Disk::Outdated) {
            status.peer_disk = Disk::Unknown;
            if status.role == Role::Primary && status.disk != Disk::Diskless {
                status.is_suspended = true;
                self.serial += 1;
                machine.handler = Some(self.serial);
            }
        }
    }

    fn waiting_peer(&self, at: usize) -> Option<usize> {
        let dialled = |index: usize| {
            let machine = &self.machines[index];
            let dial = machine.dial.as_ref().filter(|_| machine.peer.is_none() && !machine.is_cut_off)?;
            self.machines.iter().position(|other| other.name == dial.peer)
        };
        dialled(at).filter(|peer| dialled(*peer) == Some(at))
    }

    fn compare(&self, first: usize, second: usize) -> Comparison {
        let files = |index: usize| &self.machines[index].files;
        let discards = |index: usize| self.machines[index].dial.as_ref().is_some_and(|dial| dial.discard);
        let winner = |rule: &dyn Fn(usize, usize) -> bool| {
            [(first, second), (second, first)].into_iter().find(|(a, b)| rule(*a, *b)).map(|(a, _)| a)
        };
        let filled = winner(&|a, b| files(a).disk != Disk::Inconsistent && files(b).disk == Disk::Inconsistent);
        if let Some(source) = filled {
            return Comparison::Source(source);
        }
        if files(first).uuid == files(second).uuid {
            let has_crashed =
                |index: usize| files(index).was_primary && self.machines[index].seen.status.role == Role::Secondary;
            let source = winner(&|a, _| files(a).base.is_some()).or_else(|| winner(&|a, _| has_crashed(a)));
            return source.map_or(Comparison::Equal, Comparison::Source);
        }
        let source = winner(&|a, b| files(a).base == Some(files(b).uuid));
        let source = source.or_else(|| winner(&|a, b| discards(b) && !discards(a)));
        source.map_or(Comparison::SplitBrain, Comparison::Source)
    }

    fn establish(&mut self, first: usize, second: usize) {
        for (at, peer) in [(first, second), (second, first)] {
            let peer_disk = self.machines[peer].seen.status.disk;
            let machine = &mut self.machines[at];
            machine.peer = Some(peer);
            machine.seen.status.peer_disk = peer_disk;
            machine.files.is_peer_outdated = peer_disk == Disk::Inconsistent && machine.files.disk == Disk::UpToDate;
            // The flag applies to one connection.
            if let Some(dial) = &mut machine.dial {
                dial.discard = false;
            }
        }
        self.agree_on_size(first);
        for at in [first, second] {
            if self.machines[at].seen.status.is_suspended {
                self.resume(at);
            }
        }
    }

    fn connect_equal(&mut self, first: usize, second: usize) {
        for (at, peer) in [(first, second), (second, first)] {
            // A primary sends again what its peer has not confirmed as flushed.
            if self.machines[peer].seen.status.role == Role::Primary {
                self.machines[at].data |= self.machines[peer].data;
            }
            let machine = &mut self.machines[at];
            if machine.seen.status.disk != Disk::Inconsistent {
                machine.set_disk(Disk::UpToDate);
            }
            machine.settle();
        }
        self.establish(first, second);
    }

    fn start_resync(&mut self, source: usize, target: usize) {
        self.machines[source].set_disk(Disk::UpToDate);
        self.machines[source].seen.status.connection = Connection::SyncSource;
        self.machines[target].set_disk(Disk::Inconsistent);
        self.machines[target].seen.status.connection = Connection::SyncTarget;
        self.diverge(source);
        self.establish(source, target);
    }
}

impl super::Machine {
    /// Forgets every difference from the peer.
    fn settle(&mut self) {
        self.seen.status.connection = Connection::Connected;
        self.files.base = None;
        self.files.is_peer_outdated = false;
        self.files.was_primary = self.seen.status.role == Role::Primary;
    }
}
