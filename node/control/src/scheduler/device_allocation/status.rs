//! The `status.allocation` of a claim: its devices, their configuration, and the nodes that can use
//! them.

use quorate_objects::{json_list::items, object::Object};
use serde_json::{Map, Value, json};

use super::{
    allocator::Assignment,
    request::{Requests, applies_to},
};
use crate::{object::node_affinity::only_node, scheduler::device_index::Reach};

/// Returns the allocation of a claim from its assignments, which are in the order of its requests.
pub(super) fn allocation(claim: &Object, requests: &Requests<'_>, assignments: &[&Assignment]) -> Value {
    let mut results = Vec::new();
    for assignment in assignments {
        let request = &requests.list[assignment.request];
        let id = &assignment.device().id;
        let name = &request.alternatives[assignment.alternative].name;
        let mut result =
            json!({"request": name, "driver": &*id.pool.driver, "pool": &*id.pool.name, "device": id.name});
        if request.admin_access {
            result["adminAccess"] = true.into();
        }
        results.push(result);
    }
    let mut allocation = json!({"devices": {}});
    for (field, entries) in [("results", results), ("config", configuration(claim, requests, assignments))] {
        if !entries.is_empty() {
            allocation["devices"][field] = entries.into();
        }
    }
    if let Some(selector) = node_selector(assignments) {
        allocation["nodeSelector"] = selector;
    }
    allocation
}

/// Returns the configuration of the chosen classes, followed by that of the claim, which takes
/// precedence in drivers.
fn configuration(claim: &Object, requests: &Requests<'_>, assignments: &[&Assignment]) -> Vec<Value> {
    let mut chosen = Vec::new();
    for same_request in assignments.chunk_by(|one, other| one.request == other.request) {
        let request = &requests.list[same_request[0].request];
        chosen.push((request.name, &request.alternatives[same_request[0].alternative]));
    }
    // A class appears once, with all requests that use it.
    let mut classes: Vec<(&Object, Vec<&str>)> = Vec::new();
    for &(_, alternative) in &chosen {
        match classes.iter().position(|(class, _)| class.name() == alternative.class.name()) {
            Some(position) => classes[position].1.push(&alternative.name),
            None => classes.push((alternative.class, vec![alternative.name.as_str()])),
        }
    }
    let mut entries = Vec::new();
    for (class, names) in classes {
        for entry in class.items(&["spec", "config"]) {
            entries.push(json!({"source": "FromClass", "requests": names, "opaque": entry["opaque"]}));
        }
    }
    for entry in claim.items(&["spec", "devices", "config"]) {
        let names = items(&entry["requests"]);
        if names.is_empty() {
            entries.push(json!({"source": "FromClaim", "opaque": entry["opaque"]}));
        } else if chosen.iter().any(|(request, alternative)| applies_to(entry, request, &alternative.name)) {
            entries.push(json!({"source": "FromClaim", "requests": names, "opaque": entry["opaque"]}));
        }
    }
    entries
}

/// Returns a selector for the nodes that can use all the devices, or `None` if every node can.
fn node_selector(assignments: &[&Assignment]) -> Option<Value> {
    let mut terms = Vec::new();
    for assignment in assignments {
        match &assignment.slice.reach {
            Reach::Node(name) => return Some(only_node(name)),
            Reach::Selected { term, .. } => terms.push(term),
            Reach::AllNodes | Reach::Nowhere => {}
        }
    }
    let mut merged = Map::new();
    for field in ["matchExpressions", "matchFields"] {
        let mut requirements: Vec<Value> = Vec::new();
        for requirement in terms.iter().flat_map(|term| items(&term[field])) {
            if !requirements.contains(requirement) {
                requirements.push(requirement.clone());
            }
        }
        if !requirements.is_empty() {
            merged.insert(field.to_owned(), requirements.into());
        }
    }
    (!merged.is_empty()).then(|| json!({"nodeSelectorTerms": [merged]}))
}
