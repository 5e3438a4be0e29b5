//! Checks of terminating objects: what holds a deletion.

use std::collections::BTreeMap;

use quorate_objects::{
    diagnosis::{Finding, Inspector, Lookup, enumerate},
    kinds::{CLEANUP_FINALIZER, NAMESPACES, NODES, PODS},
    meta::finalizers::{FOREGROUND, ORPHAN},
    object::{LEAVE_FINALIZER, Object},
};
use quorate_storage::{
    persistent_volume::{self, CLAIM_IN_USE, DATA_FINALIZER, VOLUME_IN_USE},
    volume_operation::readers::pending_reader,
};
use serde_json::Value;

use crate::report::{Report, START_GRACE, parse_time};

/// An object was deleted, but a finalizer or a container that has not stopped keeps it from being removed.
/// Manual: problems/other; grace: {START_GRACE:seconds}
pub const DELETION_STUCK: &str = "DeletionStuck";

pub(crate) fn report(inspector: Inspector<'_>, report: &mut Report) {
    let kinds = inspector.snapshot.kinds();
    for stored in inspector.snapshot.all().filter(|stored| stored.object.is_terminating()) {
        let Some(kind) = kinds.by_key(&stored.key).filter(|kind| kind.is_served()) else { continue };
        let object = stored.object.unparsed();
        // The node has the problem, and every one of its pods would repeat it.
        if kind == &PODS && object.finalizers().is_empty() && unready_node(inspector, &object).is_some() {
            continue;
        }
        let deleted_at = parse_time(object.deletion_timestamp());
        // A pod's timestamp is the end of its grace period, and so is rightly in the future.
        if kind == &PODS && deleted_at > Some(inspector.now) {
            continue;
        }
        let mut finding =
            Finding::warning(DELETION_STUCK, "its deletion does not finish").since(deleted_at, START_GRACE);
        if !finding.is_due(inspector.now) {
            continue;
        }
        let holders = holders(inspector, &object);
        if !holders.is_empty() {
            finding.cause = format!("{}: {}", finding.cause, holders.join("; "));
        }
        report.add(&object, [finding]);
    }
}

/// Describes everything that holds the deletion of a terminating object, one sentence each.
#[must_use]
pub fn holders(inspector: Inspector<'_>, object: &Object) -> Vec<String> {
    let mut holders = Vec::new();
    if object.kind() == PODS.kind {
        holders.extend(running_containers(inspector, object));
    } else if object.kind() == NAMESPACES.kind {
        holders.extend(namespace_contents(inspector, object));
    }
    for finalizer in object.finalizers() {
        let holder = built_in_holder(inspector, object, finalizer);
        holders.push(holder.unwrap_or_else(|| foreign_finalizer(finalizer)));
    }
    holders
}

fn foreign_finalizer(finalizer: &str) -> String {
    format!("the finalizer {finalizer} waits for the controller that added it (remove it if that controller is gone)")
}

/// Returns the name of a pod's node if that is known not to be ready.
fn unready_node<'a>(inspector: Inspector<'_>, pod: &'a Object) -> Option<&'a str> {
    let name = pod.as_pod().node_name()?;
    matches!(inspector.lookup(&NODES, None, name), Lookup::Found(node) if !node.as_node().is_ready()).then_some(name)
}

fn running_containers(inspector: Inspector<'_>, pod: &Object) -> Option<String> {
    if let Some(node) = unready_node(inspector, pod) {
        return Some(format!("node {node} is not ready, so it cannot confirm that the containers have stopped"));
    }
    let node = pod.as_pod().node_name()?;
    let statuses = pod.as_pod().status().all_container_statuses();
    let running = statuses.filter(|status| status.state().running().is_some());
    let names = enumerate(running.filter_map(|status| status.name().map(str::to_owned)));
    (!names.is_empty()).then(|| format!("node {node} has not stopped these containers yet: {names}"))
}

fn namespace_contents(inspector: Inspector<'_>, namespace: &Object) -> Vec<String> {
    let snapshot = inspector.snapshot;
    let mut contents: Vec<&Object> = Vec::new();
    for kind in snapshot.kinds().namespaced().filter(|kind| kind.is_served()) {
        contents.extend(snapshot.list_in(kind, namespace.name()).map(|stored| &stored.object));
    }
    // The controller deletes the pods first, and has not asked for the rest while they remain.
    if contents.iter().any(|object| object.is_terminating()) {
        contents.retain(|object| object.is_terminating());
    }
    let mut holders = Vec::new();
    if !contents.is_empty() {
        holders.push(format!("it still contains {}", describe_objects(inspector, &contents)));
    }
    let finalizers = namespace.items(&["spec", "finalizers"]).iter().filter_map(Value::as_str);
    holders.extend(finalizers.filter(|finalizer| *finalizer != "kubernetes").map(foreign_finalizer));
    holders
}

/// Describes what one of the cluster's own finalizers waits for. Returns `None` for any other.
fn built_in_holder(inspector: Inspector<'_>, object: &Object, finalizer: &str) -> Option<String> {
    let snapshot = inspector.snapshot;
    let with_objects = |sentence: &str, objects: Vec<&Object>| {
        if objects.is_empty() {
            return sentence.to_owned();
        }
        format!("{sentence}: {}", describe_objects(inspector, &objects))
    };
    let awaited = match finalizer {
        CLAIM_IN_USE => {
            if let Some(reader) = pending_reader(snapshot, object) {
                return Some(format!("the finalizer {finalizer} keeps the data until {reader}"));
            }
            let users = snapshot.pods_using_claim(object).map(|stored| &stored.object);
            let users = users.filter(|pod| pod.as_pod().node_name().is_some() && !pod.as_pod().is_finished());
            with_objects("the pods that use the claim", users.collect())
        }
        VOLUME_IN_USE => {
            let claim = object.as_volume().claim_ref();
            let namespace = claim.namespace().unwrap_or_default();
            format!("the deletion of the claim {namespace}/{}", claim.name().unwrap_or_default())
        }
        DATA_FINALIZER => match persistent_volume::node_name(object) {
            Some(node) => format!("node {node} to remove the data"),
            None => "its node to remove the data".to_owned(),
        },
        FOREGROUND | ORPHAN => {
            let dependents = snapshot.dependents(object).into_iter().map(|stored| &stored.object);
            with_objects("its dependents", dependents.collect())
        }
        LEAVE_FINALIZER => {
            let pods = snapshot.pods_on_node(object.name()).map(|stored| &stored.object);
            with_objects("the node to leave", pods.filter(|pod| !pod.as_pod().is_finished()).collect())
        }
        CLEANUP_FINALIZER => "the deletion of its custom resources".to_owned(),
        _ => return None,
    };
    Some(format!("the finalizer {finalizer} waits for {awaited}"))
}

/// Lists objects with their finalizers. Findings that every reader of the holder's owner gets
/// name only pods, and count the objects of other kinds.
fn describe_objects(inspector: Inspector<'_>, objects: &[&Object]) -> String {
    let mut counts = BTreeMap::<String, usize>::new();
    for object in objects {
        let mut text = object.kind().to_lowercase();
        if !inspector.is_shared || object.kind() == PODS.kind {
            text = format!("{text}/{}", object.name());
        }
        let finalizers = object.finalizers();
        if !finalizers.is_empty() {
            text = format!("{text} (held by {})", finalizers.join(" and "));
        }
        *counts.entry(text).or_default() += 1;
    }
    enumerate(counts.into_iter().map(|(text, count)| if count == 1 { text } else { format!("{count} × {text}") }))
}
