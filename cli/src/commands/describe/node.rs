//! What runs on a node, and how much of it that takes, as `kubectl describe node` lays it out.
//!
//! Invariant: a pod counts with what it requests until it has ended, as it does for the scheduler.

use quorate_objects::{
    admission::Amounts,
    meta::{age, quantity::Quantity},
    object::Object,
    pod::is_finished,
};
use quorate_proto::clock::Timestamp;

use super::fields::Lines;

/// What is shown of each pod, in this order.
const RESOURCES: [&str; 2] = ["cpu", "memory"];

/// The pods of a node, and what they request and may take.
pub(super) fn describe(node: &Object, pods: &[Object], now: Timestamp, lines: &mut Lines) {
    let mut pods: Vec<_> = pods.iter().filter(|pod| !is_finished(pod)).collect();
    pods.sort_by_key(|pod| (pod.namespace().unwrap_or_default().to_owned(), pod.name().to_owned()));
    let mut rows = vec![
        ["Namespace", "Name", "CPU Requests", "CPU Limits", "Memory Requests", "Memory Limits", "Age"]
            .map(str::to_owned)
            .to_vec(),
    ];
    for pod in &pods {
        let mut row = vec![pod.namespace().unwrap_or_default().to_owned(), pod.name().to_owned()];
        for resource in RESOURCES {
            for field in ["requests", "limits"] {
                row.push(share(node, resource, taken(pod, field, resource)));
            }
        }
        row.push(age::since(pod.creation_timestamp(), now));
        rows.push(row);
    }
    lines.pair(0, "Pods", &format!("{} in total", pods.len()));
    if !pods.is_empty() {
        lines.table(1, &rows);
    }
    let total = |resource: &str, field: &str| {
        share(node, resource, pods.iter().map(|pod| taken(pod, field, resource)).fold(0, i64::saturating_add))
    };
    let has = node.strings(&["status", "allocatable"]);
    let others = has.keys().copied().filter(|resource| *resource != "pods" && !RESOURCES.contains(resource));
    let amounts = RESOURCES.into_iter().chain(others);
    let amounts =
        amounts.map(|resource| vec![resource.to_owned(), total(resource, "requests"), total(resource, "limits")]);
    lines.line(0, "Allocated resources:");
    let headings = ["Resource", "Requests", "Limits"].map(str::to_owned).to_vec();
    lines.table(1, &std::iter::once(headings).chain(amounts).collect::<Vec<_>>());
}

/// What a pod takes of a resource.
fn taken(pod: &Object, field: &str, resource: &str) -> i64 {
    Amounts::of_pod(pod, field).get(resource).unwrap_or_default()
}

/// `250m (12%)`: an amount, and how much of what the node has to give it is.
fn share(node: &Object, resource: &str, amount: i64) -> String {
    let quantity = Quantity::of(resource, amount);
    let allocatable = Amounts::read(node.at(&["status", "allocatable"])).get(resource).unwrap_or_default();
    let percent = i128::from(amount) * 100 / i128::from(allocatable.max(1));
    format!("{quantity} ({}%)", if allocatable > 0 { percent } else { 0 })
}
