//! The grants in a Node's `status.volumesAttached`.
//!
//! Every edit compares the Node. A node lists a volume in use in the same object, so either its entry or
//! the revocation of its grant is committed, never both.

use quorate_objects::{object::Object, snapshot::Stored};
use quorate_proto::kv::txn::Txn;
use quorate_storage::single_writer;
use serde_json::{Value, json};

use crate::object::edit::update;

const GRANTED: [&str; 2] = ["status", "volumesAttached"];
const IN_USE: [&str; 2] = ["status", "volumesInUse"];

/// Returns whether a node loses its volumes without its consent, because it is powered off or deleted.
pub(super) fn is_forfeited(node: &Object) -> bool {
    node.as_node().is_retired() || single_writer::is_powered_off(node)
}

/// Iterates over the unique names of the volumes that a node is granted or lists in use.
pub(super) fn listed(node: &Object) -> impl Iterator<Item = &str> {
    node.items(&GRANTED).iter().map(name_of).chain(node.as_node().volumes_in_use())
}

fn name_of(grant: &Value) -> &str {
    grant["name"].as_str().unwrap_or_default()
}

/// Returns the transaction that grants a volume.
pub(super) fn add(node: &Stored, unique_name: &str) -> Txn {
    let mut grants = node.object.items(&GRANTED).to_vec();
    grants.push(json!({"name": unique_name, "devicePath": ""}));
    let mut changed = node.object.clone();
    changed.set(&GRANTED, grants);
    update(Txn::new(), node, &changed)
}

/// Returns the transaction that removes the grants whose unique names are selected.
pub(super) fn revoke(node: &Stored, is_selected: impl Fn(&str) -> bool) -> Txn {
    let grants = node.object.items(&GRANTED);
    let kept: Vec<&Value> = grants.iter().filter(|grant| !is_selected(name_of(grant))).collect();
    if kept.len() == grants.len() {
        return Txn::new();
    }
    let mut changed = node.object.clone();
    if kept.is_empty() {
        changed.unset(&GRANTED);
    } else {
        changed.set(&GRANTED, kept.into_iter().cloned().collect::<Vec<Value>>());
    }
    update(Txn::new(), node, &changed)
}

/// Returns the transaction that takes all volumes from a node. It clears those in use too, because the
/// node could otherwise keep listing them when it returns.
pub(super) fn revoke_all(node: &Stored) -> Txn {
    let mut changed = node.object.clone();
    changed.unset(&GRANTED);
    changed.unset(&IN_USE);
    update(Txn::new(), node, &changed)
}
