//! Admission of a Node that a client creates. No machine belongs to it.
//!
//! Invariant: such a Node has no ID, address or pod range, and no machine can join under its name.

use quorate_objects::{
    kinds::{Kind, NODES},
    node_role::PLACEHOLDER_LABEL,
    object::Object,
};
use quorate_proto::error::{ApiError, Reason};

use crate::errors::ErrorSubject;

/// Refuses an apply that would create a Node. Its manifest was meant for a machine that has not joined.
pub(crate) fn check_apply(kind: &Kind, subject: &ErrorSubject) -> Result<(), ApiError> {
    if kind != &NODES {
        return Ok(());
    }
    let because = "a node is created when a machine joins, and cannot be created from a manifest";
    Err(subject.error(Reason::Forbidden, because).hint("run `quorate join` on the machine, or patch an existing node"))
}

/// Marks a new Node, whose protected fields have been discarded. Returns a warning for the client.
pub(crate) fn mark(kind: &Kind, node: &mut Object) -> Option<String> {
    if kind != &NODES {
        return None;
    }
    node.set(&["metadata", "labels", PLACEHOLDER_LABEL], "true");
    Some(format!("node {} has no machine, and none can join under its name until it is deleted", node.name()))
}
