//! Starts a task for each copy that the cluster lists for this node or that its disk has, and passes
//! each task its part of the snapshot.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::{StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use quorate_objects::{
    kinds::{NODES, REPLICATEDVOLUMES},
    record::Record,
    snapshot::{Snapshot, Stored},
};
use quorate_runtime::ReplicatedMounts;
use quorate_storage::replicated_volume::{ReplicatedVolume, Slot};
use quorate_task::{Pass, Runner};
use tokio::{sync::watch, time::sleep};
use tracing::Instrument as _;

use super::{
    assignment::Assignment, copy, fence, machine::Machine, network::ReplicationNetwork, release::MachineShutdown,
    support,
};
use crate::calls::VolumeCalls;

/// The pause before the disk is read again after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Keeps this node's copies.
pub struct Replicator {
    /// This node's name.
    pub name: String,
    /// Runs the commands for devices and mounts.
    pub machine: Arc<dyn Machine>,
    /// The reason why this node's pod network cannot carry replication.
    pub network_obstacle: Option<String>,
    /// The network over which the copies replicate.
    pub network: Box<dyn ReplicationNetwork>,
    /// The client for the records of the volumes.
    pub calls: VolumeCalls,
    /// The snapshots that the agent gets.
    pub snapshots: watch::Receiver<Arc<Snapshot>>,
    /// Publishes the mounted volumes.
    pub mounts: watch::Sender<ReplicatedMounts>,
    /// Signals that the machine shuts down.
    pub shutdown: MachineShutdown,
}

impl Replicator {
    /// Starts the task that supervises this node's copies.
    pub fn spawn(self, runner: &Runner) {
        #[expect(clippy::disallowed_methods, reason = "it supervises the copies, which report their own health")]
        runner.spawn_server("replicated_volumes", |pass| async move {
            tokio::select! {
                () = follow(&self, &pass) => {}
                () = fence::run(&self, self.shutdown.watch_copies()) => {}
                () = support::run(&self) => {}
            }
        });
    }
}

async fn follow(context: &Replicator, pass: &Pass) {
    // A copy that the snapshot does not list may still have devices, if it was dropped while the daemon was down.
    let mut found_on_disk = loop {
        match context.machine.slots().await {
            Ok(slots) => break slots,
            Err(error) => pass.failed(error),
        }
        sleep(RETRY_DELAY).await;
    };
    let mut snapshots = context.snapshots.clone();
    let mut volumes = OwnVolumes::default();
    let mut running = BTreeMap::<Slot, watch::Sender<Option<Assignment>>>::new();
    let mut tasks = FuturesUnordered::<BoxFuture<'_, Slot>>::new();
    loop {
        let mut assignments = volumes.assignments(&snapshots.borrow_and_update(), &context.name);
        let slots: BTreeSet<Slot> = assignments.keys().copied().chain(found_on_disk.drain(..)).collect();
        for slot in slots {
            if running.contains_key(&slot) || context.shutdown.has_begun() {
                continue;
            }
            let (sender, receiver) = watch::channel(None);
            running.insert(slot, sender);
            let copy = async move {
                copy::run(context, slot, receiver).await;
                slot
            };
            tasks.push(Box::pin(copy.instrument(tracing::info_span!("replica", %slot))));
        }
        for (slot, sender) in &running {
            let latest = assignments.remove(slot);
            sender.send_if_modified(|known| std::mem::replace(known, latest) != *known);
        }
        context.shutdown.set_has_copies(!running.is_empty());
        pass.succeeded();

        tokio::select! {
            changed = snapshots.changed() => if changed.is_err() { return },
            Some(slot) = tasks.next() => drop(running.remove(&slot)),
        }
    }
}

/// The volumes that involve this node. Most snapshots change none, so they are parsed only after a change.
#[derive(Default)]
struct OwnVolumes {
    all: Vec<Arc<Stored>>,
    own: Vec<(Arc<Stored>, ReplicatedVolume)>,
}

impl OwnVolumes {
    fn assignments(&mut self, snapshot: &Snapshot, name: &str) -> BTreeMap<Slot, Assignment> {
        let is_unchanged = snapshot.list(&REPLICATEDVOLUMES).map(Arc::as_ptr).eq(self.all.iter().map(Arc::as_ptr));
        if !is_unchanged {
            self.all = snapshot.list(&REPLICATEDVOLUMES).cloned().collect();
            // A copy without an assignment asks the quorum for its record, and stays while that is unreadable.
            let parsed = self.all.iter().filter_map(|stored| {
                Some((Arc::clone(stored), Record::<ReplicatedVolume>::decode(snapshot, stored).ok()??))
            });
            self.own = parsed.filter(|(_, volume)| volume.involves(name)).collect();
        }
        let Some(node) = snapshot.find(&NODES, None, name) else { return BTreeMap::new() };
        let own = self.own.iter();
        own.map(|(stored, volume)| (volume.slot, Assignment::new(snapshot, &node.object, stored, volume))).collect()
    }
}
