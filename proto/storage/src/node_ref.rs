//! The reference to a node in a stored record.

use quorate_objects::{
    kinds::NODES,
    object::Object,
    snapshot::{Snapshot, Stored},
};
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

    /// Returns the Node, unless it has been deleted. A leaving node still counts.
    #[must_use]
    pub fn find<'a>(&self, snapshot: &'a Snapshot) -> Option<&'a Stored> {
        let node: &Stored = snapshot.find(&NODES, None, &self.name)?;
        (node.object.uid() == self.uid && !node.object.as_node().is_retired()).then_some(node)
    }
}
