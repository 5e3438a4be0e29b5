//! The decision to store the cluster's version (pure).
//!
//! It rests on the nodes' reports and not on the upgrade's record, because an upgrade by hand has no
//! record, and may follow one that has stopped.

use quorate_objects::{
    feature_gate::ClusterVersion,
    record::{self, Record},
    snapshot::Snapshot,
    upgrade::Upgrade,
};
use quorate_proto::{
    error::{ApiError, Reason, chain},
    kv::txn::Txn,
    rpc::upgrade::Phase,
    version::{StepTooLong, Version},
};

use crate::{progress::NodeFacts, report::Stage};

/// Returns the members and witnesses if their reports could let the cluster store this program's version.
pub fn nodes_to_ask(snapshot: &Snapshot) -> Result<Option<Vec<NodeFacts>>, ApiError> {
    if ClusterVersion::read(snapshot)? >= Some(Version::CURRENT.without_patch()) {
        return Ok(None);
    }
    let mut replicas = NodeFacts::list(snapshot);
    replicas.retain(NodeFacts::is_replica);
    Ok(replicas.iter().all(|node| is_current(&node.version())).then_some(replicas))
}

/// Returns the transaction that stores this program's version, if all members and witnesses have it for good.
pub fn store(snapshot: &Snapshot, nodes: &[NodeFacts]) -> Result<Option<Txn>, ApiError> {
    let Some(cluster) = record::cluster_id(snapshot) else { return Ok(None) };
    let Some(replicas) = nodes_to_ask(snapshot)? else { return Ok(None) };
    // A node may have joined while the others were asked.
    let is_settled = |replica: &NodeFacts| nodes.iter().any(|node| node.id == replica.id && has_version_for_good(node));
    if !replicas.iter().all(is_settled) {
        return Ok(None);
    }
    let txn = match Upgrade::read(snapshot)?.filter(was_overtaken) {
        Some(upgrade) => {
            Upgrade { phase: Phase::Finalized, reason: None, waiting: None, active: Vec::new(), ..upgrade }
                .write(snapshot)?
        }
        None => Txn::new(),
    };
    let txn = Record::write(&ClusterVersion::current(cluster), snapshot, txn)
        .map_err(|error| ApiError::new(Reason::Internal, "failed to store the cluster's release", chain(&error)))?;
    Ok(Some(txn))
}

fn is_current(version: &str) -> bool {
    Version::parse(version) >= Some(Version::CURRENT.without_patch())
}

fn has_version_for_good(node: &NodeFacts) -> bool {
    let Some(report) = &node.report else { return false };
    let can_go_back = match report.program.as_ref().map(|program| &program.stage) {
        Some(Stage::Trial | Stage::Confirmed) => true,
        // It has selected its previous program, and is about to restart.
        Some(Stage::Reverted(_)) => report.runs_staged_program,
        Some(Stage::Staged | Stage::Finalized) | None => false,
    };
    is_current(&report.version) && !can_go_back
}

/// Returns whether an upgrade was left unfinished before the stopped cluster skipped a version. Its nodes can neither
/// finish it nor roll it back.
fn was_overtaken(upgrade: &Upgrade) -> bool {
    let has_ended = upgrade.is_rollback() || upgrade.phase == Phase::Finalized;
    !has_ended && StepTooLong::between_versions(upgrade.previous_release, Version::CURRENT).is_some()
}

#[cfg(test)]
mod tests {
    use quorate_objects::{kinds::NODES, node_role, object::Object};
    use quorate_proto::ids::ClusterId;
    use serde_json::json;

    use super::*;
    use crate::testing::{NEW, nodes, set_cluster, upgrade};

    /// Builds nodes whose new version is this program's.
    fn current_nodes(description: &str) -> Vec<NodeFacts> {
        let mut facts = nodes(description);
        for report in facts.iter_mut().filter_map(|node| node.report.as_mut()).filter(|report| report.version == NEW) {
            report.version = Version::CURRENT.to_string();
        }
        facts
    }

    /// Returns a cluster with these nodes, all of whose objects show this program's release.
    fn cluster(description: &str) -> Snapshot {
        let mut snapshot = Snapshot::default();
        set_cluster(&mut snapshot, ClusterId(1));
        for facts in nodes(description) {
            let mut node = Object::from_value(json!({
                "apiVersion": "v1", "kind": "Node",
                "metadata": {"name": facts.name}, "spec": {"providerID": format!("quorate://{}", facts.id)},
                "status": {"nodeInfo": {"kubeletVersion": format!("v{}", Version::CURRENT)}},
            }))
            .unwrap();
            node_role::set_role(&mut node, facts.role);
            snapshot.commit(&Txn::new().put(NODES.key(None, &facts.name).unwrap(), node.to_document())).unwrap();
        }
        snapshot
    }

    #[test]
    fn release_is_stored_once_no_replica_can_go_back() {
        for (description, is_stored) in [
            ("m1:finalized m2:new x3:finalized w4:old w5:confirmed w6:old,offline", true),
            ("m1:finalized m2:confirmed", false),
            ("m1:finalized m2:trial", false),
            ("m1:finalized m2:opted-out", false),
            ("m1:finalized x2:old", false),
            ("m1:finalized m2:finalized,offline", false),
        ] {
            let txn = store(&cluster(description), &current_nodes(description)).unwrap();
            assert_eq!(txn.is_some(), is_stored, "{description}");
        }
        assert!(store(&cluster("m1:new m2:new"), &current_nodes("m1:new")).unwrap().is_none(), "m2 was not asked");
    }

    #[test]
    fn release_is_written_once_and_voided_by_a_restore() {
        let (mut snapshot, facts) = (cluster("m1:new"), current_nodes("m1:new"));
        snapshot.commit(&store(&snapshot, &facts).unwrap().unwrap()).unwrap();
        assert_eq!(ClusterVersion::read(&snapshot), Ok(Some(Version::CURRENT.without_patch())));
        assert!(store(&snapshot, &facts).unwrap().is_none() && nodes_to_ask(&snapshot).unwrap().is_none());
        set_cluster(&mut snapshot, ClusterId(2));
        assert_eq!(ClusterVersion::read(&snapshot), Ok(None));
    }

    #[test]
    fn refused_upgrade_ends_when_the_cluster_has_skipped_to_the_release() {
        let mut snapshot = cluster("m1:new");
        let mut refused = upgrade(Phase::Upgrading);
        refused.stop("the step is too long".to_owned());
        snapshot.commit(&refused.write(&snapshot).unwrap()).unwrap();
        snapshot.commit(&store(&snapshot, &current_nodes("m1:new")).unwrap().unwrap()).unwrap();
        assert_eq!(Upgrade::read(&snapshot).unwrap().unwrap().summary(), None);
    }
}
