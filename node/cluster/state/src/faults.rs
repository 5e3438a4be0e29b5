//! The local node's current faults, from the tasks that find them to the Node's status.

use std::collections::BTreeMap;

use quorate_objects::node_fault::NodeFault;
use tokio::sync::watch;

/// The message of each current fault.
pub type FaultMessages = BTreeMap<NodeFault, String>;

/// The current faults. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct NodeFaults(watch::Sender<FaultMessages>);

impl NodeFaults {
    /// Sets the message of a fault, or clears the fault.
    ///
    /// Every new message is a write to the store, so a message must not contain a running value.
    pub fn set(&self, fault: NodeFault, message: Option<String>) {
        self.0.send_if_modified(|faults| {
            let is_changed = faults.get(&fault) != message.as_ref();
            match message {
                Some(message) => faults.insert(fault, message),
                None => faults.remove(&fault),
            };
            is_changed
        });
    }

    /// Returns the message of a fault, if the node has it.
    #[must_use]
    pub fn message(&self, fault: NodeFault) -> Option<String> {
        self.0.borrow().get(&fault).cloned()
    }

    /// Returns a receiver that is notified of each change.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<FaultMessages> {
        self.0.subscribe()
    }
}
