//! The reference to a node in a stored record.

use quorate_objects::object::Object;
use serde::{Deserialize, Serialize};

/// A node. Another machine with the same name has another UID, and none of the data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRef {
    /// The Node's name.
    pub name: String,
    /// The Node's UID.
    pub uid: String,
}

impl NodeRef {
    /// Refers to a Node.
    #[must_use]
    pub fn new(node: &Object) -> Self {
        Self { name: node.name().to_owned(), uid: node.uid().to_owned() }
    }
}
