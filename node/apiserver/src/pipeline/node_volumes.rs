//! The CSI volumes of a node that is deleted.
//!
//! The deletion revokes its grants, but the machine may still run its pods. Its single-node volumes are
//! therefore put on hold, unless an operator has declared the node out of service.

use quorate_objects::{
    kinds::NODES,
    single_writer::{self, ATTACH_HOLD},
    snapshot::{Snapshot, Stored},
};
use quorate_proto::kv::txn::{MAX_OPERATIONS, MAX_TXN};

use crate::pipeline::WritePlan;

/// Adds the holds and warnings to a deletion, if it is that of a node with single-node volumes in use.
pub(super) fn protect(mut plan: WritePlan, snapshot: &Snapshot) -> WritePlan {
    if plan.object.kind() != NODES.kind || plan.object.is_custom() || plan.txn.writes.is_empty() {
        return plan;
    }
    let node = plan.object.name();
    let cause = format!("node {node} was deleted while it used the volume");
    let (mut held, mut released): (Vec<&Stored>, Vec<&Stored>) = (Vec::new(), Vec::new());
    for unique_name in single_writer::volumes_in_use(&plan.object) {
        let objects = single_writer::volume_objects(snapshot, unique_name);
        let Some(oldest) = objects.first().copied() else { continue };
        if !single_writer::is_single_node(&objects) {
            continue;
        }
        let hold = single_writer::hold(oldest, &cause);
        // The deletion of a stolen node must succeed, however many volumes it lists.
        let fits = plan.txn.max_list_len() < MAX_OPERATIONS && plan.txn.size() + hold.size() <= MAX_TXN;
        if fits {
            plan.txn.compares.extend(hold.compares);
            plan.txn.writes.extend(hold.writes);
            held.push(oldest);
        } else {
            released.push(oldest);
        }
    }
    if let Some(volumes) = describe(&held) {
        plan.warnings.push(format!(
            "{node} may still be using {volumes}, which no other node gets until you power off the machine and run \
             `kubectl annotate pv NAME {ATTACH_HOLD}-`"
        ));
    }
    if let Some(volumes) = describe(&released) {
        plan.warnings.push(format!(
            "{node} has not released {volumes}, which other nodes may now write to: make sure that the machine is \
             powered off"
        ));
    }
    plan
}

fn describe(volumes: &[&Stored]) -> Option<String> {
    let (first, others) = volumes.split_first()?;
    let name = first.object.name();
    Some(match others.len() {
        0 => format!("volume {name}"),
        count => format!("volume {name} and {count} more"),
    })
}

#[cfg(test)]
mod tests {
    use quorate_objects::{csi, kinds::PERSISTENTVOLUMES, object::Object};
    use quorate_proto::{kv::txn::Txn, rpc::ChangeKind};
    use serde_json::json;

    use super::*;

    #[test]
    fn single_node_volumes_are_held_unless_the_node_is_out_of_service() {
        for (ready, taint, mode, is_held, warning) in [
            ("True", "other", "ReadWriteOnce", true, Some("n1 may still be using volume data,")),
            ("Unknown", "other", "ReadWriteOnce", true, Some("n1 may still be using volume data,")),
            ("False", csi::OUT_OF_SERVICE, "ReadWriteOnce", true, Some("n1 may still be using volume data,")),
            ("Unknown", csi::OUT_OF_SERVICE, "ReadWriteOnce", false, None),
            ("True", "other", "ReadWriteMany", false, None),
        ] {
            let volume = json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "data"},
                "spec": {"accessModes": [mode], "csi": {"driver": "disk", "volumeHandle": "7"}}});
            let key = PERSISTENTVOLUMES.key(None, "data").unwrap();
            let mut snapshot = Snapshot::default();
            snapshot.commit(&Txn::new().put(key.clone(), Object::from_value(volume).unwrap().to_document())).unwrap();
            let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"},
                "spec": {"taints": [{"key": taint, "effect": "NoExecute"}]}, "status": {
                "conditions": [{"type": "Ready", "status": ready}], "volumesInUse": [csi::unique_name("disk", "7")],
            }});
            let deletion = WritePlan {
                txn: Txn::new().delete(NODES.key(None, "n1").unwrap()),
                object: Object::from_value(node).unwrap(),
                change: ChangeKind::Deleted,
                warnings: Vec::new(),
                previous_revision: None,
            };

            let plan = protect(deletion, &snapshot);
            snapshot.commit(&plan.txn).unwrap();
            assert_eq!(snapshot.get(&key).unwrap().object.annotation(ATTACH_HOLD).is_some(), is_held, "{ready} {mode}");
            match warning {
                Some(start) => assert!(plan.warnings[0].starts_with(start), "{:?}", plan.warnings),
                None => assert!(plan.warnings.is_empty(), "{:?}", plan.warnings),
            }
        }
    }
}
