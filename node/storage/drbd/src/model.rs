//! A model of DRBD 8.4 for one volume on several machines, with faults.
//!
//! Every asynchronous event of the kernel is a method, so that a simulation chooses their order.
//! `node/storage/drbd/src/conformance/transitions.txt` holds the model against the real module.

mod link;

use crate::{
    status::{Connection, Disk, Role, Status},
    step::{Image, Observation, Operation},
};

/// The contents of a copy: one bit for each write that it has.
pub type Writes = u128;

/// The write that stands for the file system.
pub const FILESYSTEM: Writes = 1;

/// DRBD or another program refuses an operation in the present state, or would block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the operation is refused in this state")]
pub struct Refused;

/// What a machine keeps through a power cut.
#[derive(Clone, Debug, Default)]
struct Files {
    generation: Option<u64>,
    image_bytes: u64,
    device_bytes: u64,
    /// The disk state that the next attach finds.
    disk: Disk,
    is_peer_outdated: bool,
    /// Identifies the current data, or is 0 for a new copy.
    uuid: u64,
    /// The identifier that the peer had when this copy began to differ.
    base: Option<u64>,
    /// Set while primary. If it survives, the copies may differ in recently written blocks.
    was_primary: bool,
    durable: Writes,
}

#[derive(Clone, Debug)]
struct Dial {
    peer: String,
    token: String,
    discard: bool,
}

#[derive(Clone, Debug, Default)]
struct Machine {
    name: String,
    files: Files,
    seen: Observation,
    data: Writes,
    dial: Option<Dial>,
    /// The machine that this one believes it is connected to.
    peer: Option<usize>,
    /// Frozen writes that a live process waits for.
    pending: Writes,
    /// Identifies the freeze that the running handler was called for.
    handler: Option<u64>,
    is_cut_off: bool,
}

/// The machines, and the writes that processes on them have seen succeed.
#[derive(Clone, Debug)]
pub struct Model {
    machines: Vec<Machine>,
    acknowledged: Writes,
    serial: u64,
}

fn require(condition: bool) -> Result<(), Refused> {
    if condition { Ok(()) } else { Err(Refused) }
}

impl Model {
    /// Returns machines without a copy. Methods take a machine's index, and panic on any other.
    #[must_use]
    pub fn new(names: &[&str]) -> Self {
        let machines = names.iter().map(|name| Machine { name: (*name).to_owned(), ..Machine::default() }).collect();
        Self { machines, acknowledged: 0, serial: 0 }
    }

    /// Returns what the daemon on a machine observes.
    #[must_use]
    pub fn observe(&self, at: usize) -> Observation {
        let machine = &self.machines[at];
        let mut seen = machine.seen.clone();
        seen.generation = machine.files.generation;
        seen.device_bytes = machine.files.device_bytes;
        seen.status.peer_role = machine.peer.map_or(Role::Secondary, |peer| self.machines[peer].seen.status.role);
        seen
    }

    /// Returns the writes that have been reported as successful.
    #[must_use]
    pub fn acknowledged(&self) -> Writes {
        self.acknowledged
    }

    /// Returns the writes that a read on a machine finds.
    #[must_use]
    pub fn contents(&self, at: usize) -> Writes {
        let machine = &self.machines[at];
        match machine.peer {
            Some(peer) if machine.seen.status.disk == Disk::Diskless => self.machines[peer].data,
            _ => machine.data,
        }
    }

    /// Returns the call of the fence-peer handler that a machine waits for.
    #[must_use]
    pub fn handler_call(&self, at: usize) -> Option<u64> {
        self.machines[at].handler
    }

    /// Returns whether a promotion would first call the fence-peer handler.
    #[must_use]
    pub fn promotion_fences(&self, at: usize) -> bool {
        self.machines[at].seen.status.peer_disk == Disk::Unknown
    }

    /// Ends a call of the handler. DRBD ignores the result if it has connected since the call.
    pub fn handler_exits(&mut self, at: usize, call: u64, code: u8) {
        let machine = &mut self.machines[at];
        if machine.handler != Some(call) {
            return;
        }
        machine.handler = None;
        if code == 4 {
            self.continue_alone(at);
            self.resume(at);
        }
    }

    /// Starts a process on the mounted volume.
    pub fn start_user(&mut self, at: usize) {
        let seen = &mut self.machines[at].seen;
        seen.has_users = seen.is_mounted;
    }

    /// Lets a process write and sync. The write is acknowledged now, later or never.
    pub fn write(&mut self, at: usize, write: Writes) {
        if !self.machines[at].seen.has_users {
            return;
        }
        // A write over a broken link blocks until DRBD gives the link up.
        self.detect_link_loss(at);
        if self.machines[at].seen.status.is_suspended {
            self.machines[at].pending |= write;
        } else if self.store(at, write) {
            self.acknowledged |= write;
        }
    }

    /// Erases every trace of some writes, so that a long simulation can use their bits again.
    pub fn forget(&mut self, writes: Writes) {
        self.acknowledged &= !writes;
        for machine in &mut self.machines {
            machine.data &= !writes;
            machine.pending &= !writes;
            machine.files.durable &= !writes;
        }
    }

    /// Fails a machine's disk until the next attach. The peer continues without its handler.
    pub fn fail_disk(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        machine.seen.status.disk = Disk::Diskless;
        machine.data = machine.files.durable;
        if let Some(peer) = self.live_peer(at) {
            self.machines[peer].seen.status.peer_disk = Disk::Diskless;
            self.diverge(peer);
        }
    }

    /// Cuts a machine's power, which loses its cache, and boots it again.
    pub fn cut_power(&mut self, at: usize) {
        let old = std::mem::take(&mut self.machines[at]);
        self.machines[at] = Machine {
            name: old.name,
            data: old.files.durable,
            files: old.files,
            is_cut_off: old.is_cut_off,
            ..Machine::default()
        };
    }

    /// Runs an operation. The handler's consent to a promotion is the caller's to check.
    ///
    /// # Errors
    /// If the real command would fail or block.
    pub fn run(&mut self, at: usize, operation: &Operation) -> Result<(), Refused> {
        let machine = &mut self.machines[at];
        let status = machine.seen.status;
        let is_writable = status.role == Role::Primary && !status.is_suspended;
        match operation {
            Operation::Create { generation, bytes } => {
                let generation = Some(*generation);
                machine.files = Files { generation, image_bytes: *bytes, disk: Disk::Inconsistent, ..Files::default() };
                machine.data = 0;
            }
            Operation::BindLoop(Image::Data) => machine.seen.data_loop_bytes = Some(machine.files.image_bytes),
            Operation::BindLoop(Image::Metadata) => machine.seen.has_metadata_loop = true,
            Operation::Extend { bytes } => {
                machine.files.image_bytes = machine.files.image_bytes.max(*bytes);
                machine.seen.data_loop_bytes = Some(machine.files.image_bytes);
            }
            Operation::Attach => return machine.attach(),
            Operation::Connect { peer, token, discard } => {
                require(status.connection == Connection::StandAlone)?;
                machine.dial = Some(Dial { peer: peer.clone(), token: token.clone(), discard: *discard });
                machine.seen.status.connection = Connection::Connecting;
            }
            Operation::Disconnect => self.stand_alone(at),
            Operation::DismissPeer => return self.disconnect_in_agreement(at),
            Operation::SkipInitialSync => return self.skip_initial_sync(at),
            Operation::Flush => machine.files.durable = machine.data,
            Operation::Promote { force } => return self.promote(at, *force),
            Operation::Format => return require(is_writable && self.format(at)),
            Operation::Mount => {
                require(is_writable && self.contents(at) & FILESYSTEM != 0)?;
                self.machines[at].seen.is_mounted = true;
            }
            Operation::ResizeDevice => self.agree_on_size(at),
            Operation::ResizeFilesystem { .. } => return require(is_writable),
            Operation::KillUsers => {
                machine.seen.has_users = false;
                machine.pending = 0;
            }
            Operation::Detach => self.fail_disk(at),
            Operation::ResumeIo => {
                self.acknowledged |= std::mem::take(&mut machine.pending);
                machine.seen.status.is_suspended = false;
                machine.handler = None;
            }
            Operation::Unmount => {
                require(!status.is_suspended && !machine.seen.has_users)?;
                machine.seen.is_mounted = false;
            }
            Operation::Demote => return self.demote(at),
            Operation::Down => {
                require(status.role == Role::Secondary)?;
                self.disconnect_in_agreement(at)?;
                let machine = &mut self.machines[at];
                machine.files.durable = machine.data;
                machine.seen = Observation::default();
            }
            Operation::Delete => machine.files = Files::default(),
        }
        Ok(())
    }

    fn format(&mut self, at: usize) -> bool {
        self.detect_link_loss(at);
        if self.machines[at].seen.status.is_suspended {
            return false;
        }
        for index in [Some(at), self.live_peer(at)].into_iter().flatten() {
            self.machines[index].data = 0;
            self.machines[index].files.durable = 0;
        }
        self.store(at, FILESYSTEM)
    }

    /// Writes to every reachable disk, and returns whether one of them is current.
    fn store(&mut self, at: usize, write: Writes) -> bool {
        let mut is_stored = false;
        for index in [Some(at), self.live_peer(at)].into_iter().flatten() {
            let machine = &mut self.machines[index];
            if machine.seen.status.disk == Disk::Diskless {
                continue;
            }
            machine.data |= write;
            // A flush waits only for the first disk, so the peer's copy is in its cache.
            if !is_stored {
                machine.files.durable = machine.data;
            }
            is_stored |= machine.seen.status.disk == Disk::UpToDate;
        }
        is_stored
    }

    fn resume(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        machine.seen.status.is_suspended = false;
        machine.handler = None;
        let pending = std::mem::take(&mut machine.pending);
        if self.store(at, pending) {
            self.acknowledged |= pending;
        }
    }

    /// Gives the data a new identifier, unless it already differs from the peer's.
    fn diverge(&mut self, at: usize) {
        self.serial += 1;
        let files = &mut self.machines[at].files;
        if files.base.is_none() {
            files.base = Some(files.uuid);
            files.uuid = self.serial;
        }
    }

    fn continue_alone(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        if machine.seen.status.peer_disk == Disk::Unknown {
            machine.seen.status.peer_disk = Disk::Outdated;
        }
        if machine.seen.status.disk != Disk::Diskless {
            machine.files.is_peer_outdated = true;
            self.diverge(at);
        }
    }

    fn promote(&mut self, at: usize, force: bool) -> Result<(), Refused> {
        let status = self.observe(at).status;
        // DRBD trusts the handler about a `Consistent` disk.
        let is_accepted = matches!(status.disk, Disk::UpToDate | Disk::Consistent) || force;
        require(is_accepted && status.disk != Disk::Diskless && status.peer_role == Role::Secondary)?;
        let machine = &mut self.machines[at];
        machine.seen.status.role = Role::Primary;
        machine.files.was_primary = true;
        if force {
            // The forced promotion's commands always give the data a new identifier.
            machine.files.base = None;
        }
        machine.set_disk(Disk::UpToDate);
        if !status.connection.is_established() {
            self.continue_alone(at);
        }
        Ok(())
    }

    fn demote(&mut self, at: usize) -> Result<(), Refused> {
        self.detect_link_loss(at);
        let machine = &mut self.machines[at];
        require(!machine.seen.is_mounted && !machine.seen.status.is_suspended)?;
        machine.seen.status.role = Role::Secondary;
        if machine.seen.status.disk != Disk::Diskless {
            machine.files.was_primary = false;
        }
        // A demotion waits until the peer has flushed.
        if let Some(peer) = self.live_peer(at) {
            self.machines[peer].files.durable = self.machines[peer].data;
        }
        Ok(())
    }
}

impl Machine {
    fn set_disk(&mut self, disk: Disk) {
        self.seen.status.disk = disk;
        self.files.disk = disk;
    }

    fn attach(&mut self) -> Result<(), Refused> {
        require(self.seen.data_loop_bytes.is_some() && self.seen.has_metadata_loop)?;
        require(self.seen.status.role == Role::Secondary && self.dial.is_none())?;
        let is_in_doubt = self.files.disk == Disk::UpToDate && !self.files.is_peer_outdated;
        self.seen.status = Status {
            disk: if is_in_doubt { Disk::Consistent } else { self.files.disk },
            peer_disk: if self.files.is_peer_outdated { Disk::Outdated } else { Disk::Unknown },
            ..Status::default()
        };
        Ok(())
    }
}
