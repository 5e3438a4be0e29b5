//! The tasks that run a primary for each standby whose data this node has, and delete the files that this node no
//! longer needs for any standby.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
    time::Duration,
};

use quorate_fs::{atomic_file, list_names};
use quorate_objects::{
    kinds::{STANDBYS, VOLUMEOPERATIONS},
    record::cluster_id,
    snapshot::Snapshot,
};
use quorate_proto::{kv::txn::Revision, limits::backoff::Backoff};
use quorate_standby::{pool, protocol::Round};
use quorate_storage::{
    standby::{Standby, StandbyVolume},
    volume_operation::NodeRef,
};
use quorate_task::{Closed, Next, Pass, PassResult, Runner, Task, TaskError, wait_until};
use quorate_volume::files;
use tokio::sync::{mpsc, watch};
use tokio_util::task::{AbortOnDropHandle, TaskTracker};
use tracing::Instrument as _;

use super::{copies_directory, keeper, memory_file, notes_directory, primary, term_file};
use crate::{VolumeHost, calls::standby::Role, step::StepError};

/// The pause between passes while a directory is left that may have to be deleted.
const INTERVAL: Duration = Duration::from_secs(30);

/// What a primary's task depends on.
#[derive(PartialEq, Eq)]
struct Assignment {
    term: u64,
    node: Option<NodeRef>,
    volumes: Vec<StandbyVolume>,
    left_out: Vec<String>,
    tracks_writes: bool,
}

/// Starts the tasks. The rounds stop when the tasks end.
pub fn spawn(host: VolumeHost, runner: &Runner) {
    let snapshots = host.snapshots.clone();
    // The task fails if the node cannot read or delete the copy of a [standby](standby.md).
    // Manual: problems/tasks
    runner.spawn("standby_copies", Janitor { host: host.clone(), snapshots: snapshots.clone(), seen: Vec::new() });
    let tracker = TaskTracker::new();
    let mut running = BTreeMap::<String, (Assignment, AbortOnDropHandle<!>)>::new();
    let mut seen = (Vec::new(), false);
    runner.spawn_on_change("standby_rounds", snapshots, move |snapshots| {
        let snapshot = Arc::clone(&snapshots.borrow_and_update());
        let revisions: Vec<Revision> = snapshot.list(&STANDBYS).map(|stored| stored.modified).collect();
        let present = (revisions.clone(), !revisions.is_empty() && host.tracks_writes());
        // Most snapshots change no standby, and need not be parsed.
        let Some(own) = snapshot.node_by_id(host.own).filter(|_| present != seen) else { return };
        let mut next = BTreeMap::new();
        for (_, standby) in Standby::readable(&snapshot).filter(|(_, it)| it.primary.uid == own.object.uid()) {
            let Standby { name, term, node, volumes, left_out, .. } = standby.clone();
            let assignment = Assignment { term, node, volumes, left_out, tracks_writes: present.1 };
            let task = running.remove(&name).filter(|(known, _)| *known == assignment).unwrap_or_else(|| {
                let (sender, requests) = mpsc::channel(1);
                host.standbys.0.lock().primaries.insert(name.clone(), sender);
                let span = tracing::info_span!("standby", namespace = %standby.namespace, %name);
                let task = Box::pin(primary::run(host.clone(), standby, requests)).instrument(span);
                (assignment, AbortOnDropHandle::new(tracker.spawn(task)))
            });
            next.insert(name, task);
        }
        host.standbys.0.lock().primaries.retain(|name, _| next.contains_key(name));
        host.standbys.0.lock().reports.retain(|name, _| next.contains_key(name));
        (running, seen) = (next, present);
    });
}

/// Reads the copies that the node has at its start, and deletes the copies that are no longer needed.
struct Janitor {
    host: VolumeHost,
    snapshots: watch::Receiver<Arc<Snapshot>>,
    seen: Vec<Revision>,
}

/// Returns the revisions whose change starts a pass. The volume operations count too, because a copy outlasts its
/// record until the operation that uses it has ended.
fn revisions(snapshot: &Snapshot) -> Vec<Revision> {
    let standbys: Vec<Revision> = snapshot.list(&STANDBYS).map(|stored| stored.modified).collect();
    let operations = snapshot.list(&VOLUMEOPERATIONS).map(|stored| stored.modified).max();
    standbys.iter().copied().chain(operations.filter(|_| !standbys.is_empty())).collect()
}

impl Task for Janitor {
    const STALL_TIMEOUT: Duration = Duration::from_hours(1);
    const RETRY: Backoff = Backoff::new(Duration::from_secs(1), INTERVAL);
    const FAILS_ROUTINELY: bool = true;

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        let seen = &self.seen;
        wait_until(&mut self.snapshots, |snapshot| revisions(snapshot) != *seen).await.map(drop)
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        self.seen = revisions(&self.host.snapshot());
        let mut names = BTreeSet::new();
        for directory in [copies_directory(&self.host), notes_directory(&self.host)] {
            let listed = files::blocking("list", &directory, list_names).await.map_err(TaskError::new)?;
            names.extend(listed.iter().filter_map(|name| name.split('.').next()).map(str::to_owned));
        }
        names.remove("");
        let (mut result, mut is_settled) = (Ok(()), true);
        for name in &names {
            match Box::pin(remove_obsolete_files(&self.host, name)).await {
                Ok(is_done) => is_settled &= is_done,
                Err(error) => result = Err(TaskError::new(error)),
            }
        }
        result.map(|()| if is_settled { Next::OnWork } else { Next::After(INTERVAL) })
    }
}

/// Deletes the files of a standby that this node no longer needs. Returns `false` if the check must be repeated later,
/// because the remaining files can become obsolete without a change of this node's snapshot.
async fn remove_obsolete_files(host: &VolumeHost, name: &str) -> Result<bool, StepError> {
    let keeper = host.standbys.keeper(name);
    // A keeper that is locked is in use, and records its round itself.
    let Ok(mut keeper) = keeper.try_lock() else { return Ok(false) };
    let directory = keeper::directory(host, name);
    let round = files::blocking("read", &directory, pool::last_round).await?;
    if let Some(round) = &round {
        host.standbys.0.lock().rounds.entry(name.to_owned()).or_insert_with(|| round.clone());
    }
    let (snapshot, notes) = (host.snapshot(), notes_directory(host).join(name));
    let own = snapshot.node_by_id(host.own).map(|node| node.object.uid());
    let has_copy = files::blocking("inspect", &directory, Path::try_exists).await?;
    let has_notes = files::blocking("inspect", &notes, Path::try_exists).await?;
    if let Some((_, standby)) = Standby::find(&snapshot, name)?
        && (!has_copy || standby.node.is_some_and(|node| Some(node.uid.as_str()) == own))
        && (!has_notes || Some(standby.primary.uid.as_str()) == own)
    {
        return Ok(true);
    }

    let role = host.calls.standby_role(name).await?;
    let cluster = cluster_id(&snapshot).map(|id| id.to_string()).unwrap_or_default();
    let is_needed = is_copy_needed(role, round.as_ref(), &cluster);
    if has_copy && !is_needed {
        tracing::info!(name, "deleting a standby's copy that is no longer needed");
        keeper.delete(host, name).await?;
    }
    if role.is_none_or(|role| !role.is_primary && !role.is_in_use) {
        files::remove(&notes).await?;
        files::blocking("remove", &notes.with_extension("lock"), atomic_file::remove_durable).await?;
    }
    if role.is_none() && !is_needed {
        files::blocking("remove", &term_file(host, name), atomic_file::remove_durable).await?;
        files::blocking("remove", &memory_file(host, name), atomic_file::remove_durable).await?;
    }
    Ok(role.is_none() || !(has_copy && is_needed))
}

/// Returns whether this node must keep a copy. `role` is `None` if the standby's record is gone.
fn is_copy_needed(role: Option<Role>, round: Option<&Round>, cluster: &str) -> bool {
    match (role, round) {
        (Some(role), _) if role.is_standby || role.is_in_use => true,
        (_, None) => false,
        // A copy from another cluster stays. A restored store may not know the copy, which may be all that is left of
        // the data.
        (None, Some(round)) => round.cluster != cluster,
        (Some(role), Some(round)) => round.term > role.term || !(role.is_primary || role.has_copy),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_goes_only_once_it_is_replaced_or_unwanted() {
        let other =
            Role { term: 2, is_primary: false, is_standby: false, source: None, has_copy: false, is_in_use: false };
        let round = |term: u64| Round { cluster: "ours".to_owned(), term, ..Round::default() };
        for (role, term, cluster, is_needed) in [
            (Some(Role { is_standby: true, has_copy: true, ..other }), 2, "ours", true),
            (Some(other), 2, "ours", true),
            (Some(Role { has_copy: true, ..other }), 2, "ours", false),
            (Some(Role { has_copy: true, ..other }), 3, "ours", true),
            (Some(Role { is_primary: true, ..other }), 1, "ours", false),
            (Some(Role { is_primary: true, is_in_use: true, ..other }), 1, "ours", true),
            (None, 2, "ours", false),
            (None, 2, "restored", true),
        ] {
            assert_eq!(is_copy_needed(role, Some(&round(term)), cluster), is_needed, "{role:?} {term} {cluster}");
        }
    }
}
