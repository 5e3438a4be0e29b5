//! Stored records that this release cannot decode. The work that depends on them has stopped.

use quorate_objects::{
    diagnosis::{Finding, Inspector},
    record::{Record, RecordError, cluster_id},
    upgrade::Upgrade,
};
use quorate_proto::rpc::problem::Subject;
use quorate_storage::{
    backup_target::BackupTarget, replicated_volume::ReplicatedVolume, standby::Standby, volume_operation::Operation,
};

use crate::report::{CLUSTER_KIND, Report};

pub(crate) fn report(inspector: Inspector<'_>, report: &mut Report) {
    let snapshot = inspector.snapshot;
    let Some(cluster) = cluster_id(snapshot) else { return };
    let mut add = |reason: &'static str, effect: &str, error: RecordError| {
        let finding = Finding::error(reason, format!("{effect}, because {error}")).hint(RecordError::HINT);
        report.add_to(Subject { kind: CLUSTER_KIND.to_owned(), namespace: None, name: cluster.to_string() }, finding);
    };
    if let Err(error) = Upgrade::read(snapshot) {
        // This release cannot decode the stored record of an upgrade. The work that depends on the record waits. Run
        // the release that wrote the record.
        // Manual: problems/cluster
        add("UpgradeUnreadable", "no upgrade or CA rotation can run", error);
    }
    if let Err(error) = BackupTarget::read(snapshot) {
        // This release cannot decode the stored record of the backup target. The work that depends on the record waits.
        // Run the release that wrote the record.
        // Manual: problems/cluster
        add("BackupTargetUnreadable", "no backup or restore can run", error);
    }
    for error in Record::<Operation>::list(snapshot).filter_map(Result::err) {
        // This release cannot decode the stored record of a volume operation. The work that depends on the record
        // waits. Run the release that wrote the record.
        // Manual: problems/cluster
        add("OperationUnreadable", "a volume operation has stopped and keeps its claims locked", error);
    }
    for error in Record::<ReplicatedVolume>::list(snapshot).filter_map(Result::err) {
        // This release cannot decode the stored record of a replicated volume or of a standby. The work that depends on
        // the record waits. Run the release that wrote the record.
        // Manual: problems/cluster
        add("ReplicationUnreadable", "a replicated volume cannot fail over", error);
    }
    for error in Record::<Standby>::list(snapshot).filter_map(Result::err) {
        add("ReplicationUnreadable", "a standby is not refreshed", error);
    }
}
