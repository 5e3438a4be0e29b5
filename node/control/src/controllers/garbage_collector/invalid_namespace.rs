//! The `OwnerRefInvalidNamespace` event, for owner references that leave a dependent's namespace.

use std::time::Duration;

use quorate_objects::{object::Object, snapshot::Snapshot};
use quorate_proto::{
    clock::{Timestamp, distance},
    kv::txn::Txn,
};
use quorate_schema::patch::MANAGED_FIELDS;

use crate::{
    decision::ReconcileContext,
    object::event::{self, Event},
    workload::ownership::namespace_accepts_objects,
};

/// Time after a client's last write during which a dependent that stays is reported. Without a
/// limit, the event would be created again whenever it expires, and the cluster would never be idle.
const REPORT_PERIOD: Duration = Duration::from_secs(300);

/// Returns the transaction that reports a dependent's first cross-namespace reference. It is empty if
/// there is nothing new to report. `is_collected` is whether the dependent is being deleted now.
pub(super) fn report(
    objects: &Snapshot,
    dependent: &Object,
    is_collected: bool,
    context: &ReconcileContext<'_>,
) -> Txn {
    let mut owners = dependent.owners().into_iter();
    let Some(owner) = owners.find(|owner| objects.is_cross_namespace(dependent.namespace(), owner)) else {
        return Txn::new();
    };
    let is_unreported = is_collected || was_written_recently(dependent, context.wall);
    if !is_unreported || !namespace_accepts_objects(objects, dependent) {
        return Txn::new();
    }
    let problem = match dependent.namespace() {
        Some(namespace) => format!("does not exist in namespace {namespace}, so it counts as deleted"),
        None => "is namespaced, so this cluster-scoped object is never garbage collected".to_owned(),
    };
    let message = format!("owner {} {} with UID {} {problem}", owner.kind, owner.name, owner.uid);
    let event = Event {
        kind: "Warning",
        reason: "OwnerRefInvalidNamespace",
        message: &message,
        component: "garbage-collector-controller",
    };
    event::record_once(objects, dependent, &format!("invalid-owner.{}", dependent.uid()), event, context)
}

/// Returns whether a client created or changed an object within [`REPORT_PERIOD`] of `wall`. The time
/// may lie ahead, because it comes from another node's clock.
fn was_written_recently(object: &Object, wall: Timestamp) -> bool {
    let updates = object.items(&MANAGED_FIELDS).iter().filter_map(|entry| entry["time"].as_str());
    let mut times = updates.chain(object.creation_timestamp()).filter_map(|time| time.parse::<Timestamp>().ok());
    times.any(|time| distance(wall, time) < REPORT_PERIOD)
}
