//! Test fixtures: an upgrade from [`OLD`] to [`NEW`], and nodes in each of its states.

use quorate_objects::{kinds::CLUSTERS, node_role::NodeRole, object::Object, snapshot::Snapshot, upgrade::Upgrade};
use quorate_proto::{
    ids::{ClusterId, NodeId},
    kv::txn::Txn,
    rpc::upgrade::{PackageFormat, PackageInfo, Phase},
    version::Version,
};
use serde_json::json;

use super::{
    progress::{NodeFacts, Readiness},
    report::{NodeReport, Setback, Stage, StagedProgram},
};

pub(super) const OLD: &str = "0.3.0+aa";
pub(super) const NEW: &str = "0.4.0+bb";

pub(super) fn package(architecture: &str) -> PackageInfo {
    let digit = if architecture == "amd64" { "a" } else { "b" };
    PackageInfo {
        format: PackageFormat::Deb,
        architecture: architecture.to_owned(),
        version: NEW.to_owned(),
        sha256: digit.repeat(64),
        size: 100,
    }
}

/// Returns the first attempt of the upgrade `u`.
pub(super) fn upgrade(phase: Phase) -> Upgrade {
    Upgrade {
        phase,
        packages: vec![package("amd64")],
        previous_versions: vec![OLD.to_owned()],
        ready_timeout_seconds: 300,
        batch_size: 2,
        ..Upgrade::new("u".to_owned(), ClusterId(1), Version::new(0, 3, 0))
    }
}

/// Returns the report of a node in a named state.
pub(super) fn report(state: &str) -> NodeReport {
    let (version, stage) = match state {
        "old" | "empty" | "opted-out" | "arm" | "disk-full" => (OLD, None),
        "new" => (NEW, None),
        "newer" => ("0.5.0+cc", None),
        "other-build" => ("0.4.0+dd", None),
        "staged" => (OLD, Some(Stage::Staged)),
        "selected" => (OLD, Some(Stage::Trial)),
        "trial" => (NEW, Some(Stage::Trial)),
        "confirmed" => (NEW, Some(Stage::Confirmed)),
        "reverted" => (OLD, Some(Stage::Reverted("it crashed".to_owned()))),
        "finalized" => (NEW, Some(Stage::Finalized)),
        _ => panic!("unknown state `{state}`"),
    };
    let setback = Setback { attempt_id: "u-1".to_owned(), message: "the disk is full".to_owned(), is_failure: true };
    NodeReport {
        version: version.to_owned(),
        architecture: if state == "arm" { "arm64" } else { "amd64" }.to_owned(),
        preferred_format: PackageFormat::Deb,
        allows_upgrades: state != "opted-out",
        runs_staged_program: version == NEW && stage.is_some(),
        program: stage.map(|stage| StagedProgram { attempt_id: "u-1".to_owned(), stage }),
        packages: if state == "empty" { Vec::new() } else { vec![package("amd64").sha256] },
        setback: (state == "disk-full").then_some(setback),
    }
}

/// Builds nodes from words such as `m1:staged`, `w4:confirmed,unready` or `x3:old,offline`.
///
/// The letter makes a member, a worker or a witness, and the number is the ID. The state is that of
/// [`report`], or `0.2`. A node that is `silent` or `offline` sends no report.
pub(super) fn nodes(description: &str) -> Vec<NodeFacts> {
    let mut nodes = Vec::new();
    for word in description.split_whitespace() {
        let (name, rest) = word.split_once(':').unwrap();
        let (state, condition) = rest.split_once(',').unwrap_or((rest, ""));
        let role = match &name[..1] {
            "m" => NodeRole::Member,
            "w" => NodeRole::Worker,
            _ => NodeRole::Witness,
        };
        let readiness = match condition {
            "offline" => Readiness::Lost,
            "unready" => Readiness::NotReady,
            _ => Readiness::Ready,
        };
        let last_report = (state != "0.2").then(|| report(state));
        nodes.push(NodeFacts {
            id: NodeId(name[1..].parse().unwrap()),
            name: name.to_owned(),
            role,
            readiness,
            recorded_version: last_report.as_ref().map_or("0.2.0", |report| report.version.as_str()).to_owned(),
            recorded_architecture: last_report.as_ref().map(|report| report.architecture.clone()),
            report: last_report.filter(|_| !matches!(condition, "offline" | "silent")),
        });
    }
    nodes
}

pub(super) fn set_cluster(snapshot: &mut Snapshot, id: ClusterId) {
    let cluster = json!({"apiVersion": "quorate.dev/v1", "kind": "Cluster", "metadata": {"name": "cluster"},
        "spec": {"clusterId": id}});
    let document = Object::from_value(cluster).unwrap().to_document();
    snapshot.commit(&Txn::new().put(CLUSTERS.key(None, "cluster").unwrap(), document)).unwrap();
}
