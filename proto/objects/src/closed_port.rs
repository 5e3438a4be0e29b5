//! The published ports on which a node's pods do not listen, as the message of the node's condition.

use std::{collections::BTreeSet, fmt};

use crate::{node_fault::NodeFault, object::Object};

/// Maximum number of ports that a node reports for one namespace, so that one cannot hide the others'.
const MAX_PER_NAMESPACE: usize = 4;

/// Maximum number of ports that a node reports.
const MAX_PORTS: usize = 64;

/// A TCP port of a pod that refuses connections.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClosedPort {
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's name.
    pub pod: String,
    /// The port in the pod.
    pub port: u16,
}

impl fmt::Display for ClosedPort {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}:{}", self.namespace, self.pod, self.port)
    }
}

impl ClosedPort {
    /// Returns the message of [`NodeFault::PortsNotListening`], unless there is no port.
    #[must_use]
    pub fn encode(ports: &BTreeSet<Self>) -> Option<String> {
        let mut listed: Vec<&Self> = Vec::new();
        for port in ports {
            let of_namespace = listed.iter().filter(|other| other.namespace == port.namespace).count();
            if of_namespace < MAX_PER_NAMESPACE && listed.len() < MAX_PORTS {
                listed.push(port);
            }
        }
        let entries: Vec<String> = listed.iter().map(ToString::to_string).collect();
        (!entries.is_empty()).then(|| entries.join(" "))
    }

    /// Returns the ports that a Node reports. Entries in the form of a later release are left out.
    #[must_use]
    pub fn reported_by(node: &Object) -> Vec<Self> {
        let entries = NodeFault::PortsNotListening.message(node).into_iter().flat_map(str::split_whitespace);
        entries.take(MAX_PORTS).filter_map(Self::parse).collect()
    }

    fn parse(entry: &str) -> Option<Self> {
        let (namespace, rest) = entry.split_once('/')?;
        let (pod, port) = rest.split_once(':')?;
        Some(Self { namespace: namespace.to_owned(), pod: pod.to_owned(), port: port.parse().ok()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_namespace_cannot_fill_the_list() {
        let port = |namespace: &str, port| ClosedPort { namespace: namespace.to_owned(), pod: "web".to_owned(), port };
        let ports = (1..=100).map(|number| port("a", number)).chain([port("b", 80)]).collect();
        let message = ClosedPort::encode(&ports).unwrap();
        assert_eq!(message, "a/web:1 a/web:2 a/web:3 a/web:4 b/web:80");
        assert_eq!(message.split(' ').next_back().and_then(ClosedPort::parse), Some(port("b", 80)));
        assert_eq!(ClosedPort::encode(&BTreeSet::new()), None);
    }
}
