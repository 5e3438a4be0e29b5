//! The ports and Ingress hosts that do not serve their clients, as a node lists them in its conditions.
//!
//! The message of such a condition is a list of entries with spaces between them. A reader skips an entry that it
//! cannot parse, and accepts one without its last fields, which is how version 0.5 writes it.

use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};

use crate::{node_fault::NodeFault, object::Object};

/// Maximum number of entries for one namespace, so that one cannot hide the others'.
const MAX_PER_NAMESPACE: usize = 8;

/// Maximum number of entries in a condition.
const MAX_ENTRIES: usize = 64;

/// Returns the message of a condition, unless there is no entry. Each entry begins with `NAMESPACE/`.
pub fn encode(entries: impl IntoIterator<Item = impl fmt::Display>) -> Option<String> {
    let mut counts = BTreeMap::<String, usize>::new();
    let has_room = |entry: &String| {
        let count = counts.entry(entry.split('/').next().unwrap_or_default().to_owned()).or_default();
        *count += 1;
        *count <= MAX_PER_NAMESPACE
    };
    let texts = entries.into_iter().map(|entry| entry.to_string());
    let listed: Vec<String> = texts.filter(has_room).take(MAX_ENTRIES).collect();
    (!listed.is_empty()).then(|| listed.join(" "))
}

/// Iterates over the namespace and the fields of each entry of a condition.
fn entries(fault: NodeFault, node: &Object) -> impl Iterator<Item = (String, impl Iterator<Item = &str>)> {
    fault.listed_objects(node).take(MAX_ENTRIES).map(|(namespace, fields)| (namespace.to_owned(), fields.split(':')))
}

fn parse_time(field: Option<&str>) -> Option<i64> {
    field?.parse().ok()
}

fn write_time(time: Option<i64>, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
    time.map_or(Ok(()), |time| write!(formatter, ":{time}"))
}

/// How a port fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Symptom {
    /// Nothing listens on the port.
    Refused,
    /// The port completes no handshake, not even with its own node.
    Silent,
    /// The port answers its own node, but none of its clients.
    OnlyLocal,
    /// The pod has lost its default route. That concerns all its connections, so the port is 0.
    RouteLost,
}

impl Symptom {
    const ALL: [Self; 4] = [Self::Refused, Self::Silent, Self::OnlyLocal, Self::RouteLost];

    /// The name in the condition. It is stored, so it must not change.
    const fn name(self) -> &'static str {
        match self {
            Self::Refused => "refused",
            Self::Silent => "silent",
            Self::OnlyLocal => "local",
            Self::RouteLost => "route",
        }
    }
}

/// A TCP port of a ready pod that serves no connection. It is an entry of [`NodeFault::PortsNotListening`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailingPort {
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's name.
    pub pod: String,
    /// The port in the pod.
    pub port: u16,
    /// How it fails.
    pub symptom: Symptom,
    /// The Unix time at which it began to fail, in this pod or in its predecessor.
    pub since: Option<i64>,
}

impl fmt::Display for FailingPort {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}:{}:{}", self.namespace, self.pod, self.port, self.symptom.name())?;
        write_time(self.since, formatter)
    }
}

impl FailingPort {
    /// Returns the ports that a Node reports.
    pub fn reported_by(node: &Object) -> impl Iterator<Item = Self> {
        entries(NodeFault::PortsNotListening, node).filter_map(|(namespace, mut fields)| {
            let (pod, port) = (fields.next()?.to_owned(), fields.next()?.parse().ok()?);
            let symptom = match fields.next() {
                Some(name) => Symptom::ALL.into_iter().find(|symptom| symptom.name() == name)?,
                None => Symptom::Refused,
            };
            Some(Self { namespace, pod, port, symptom, since: parse_time(fields.next()) })
        })
    }
}

/// A host of an Ingress whose requests fail. It is an entry of [`NodeFault::IngressesFailing`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailingHost {
    /// The namespace of the Ingress.
    pub namespace: String,
    /// The name of the Ingress.
    pub ingress: String,
    /// The host as its rule has it. It is empty for a rule without one.
    pub host: String,
    /// The Unix time at which its requests began to fail.
    pub since: Option<i64>,
}

impl fmt::Display for FailingHost {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}:{}", self.namespace, self.ingress, self.host)?;
        write_time(self.since, formatter)
    }
}

impl FailingHost {
    /// Returns the hosts that a Node reports.
    pub fn reported_by(node: &Object) -> impl Iterator<Item = Self> {
        entries(NodeFault::IngressesFailing, node).filter_map(|(namespace, mut fields)| {
            let (ingress, host) = (fields.next()?.to_owned(), fields.next().unwrap_or_default().to_owned());
            Some(Self { namespace, ingress, host, since: parse_time(fields.next()) })
        })
    }
}

/// A port that a Service or a pod asks for, but that a process of the machine has. It is an entry of
/// [`NodeFault::PortsTaken`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TakenPort {
    /// The object's namespace.
    pub namespace: String,
    /// `Service` or `Pod`.
    pub kind: String,
    /// The object's name.
    pub name: String,
    /// The port on the node.
    pub port: u16,
}

impl fmt::Display for TakenPort {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}:{}:{}", self.namespace, self.kind, self.name, self.port)
    }
}

impl TakenPort {
    /// Returns the ports that a Node reports.
    pub fn reported_by(node: &Object) -> impl Iterator<Item = Self> {
        entries(NodeFault::PortsTaken, node).filter_map(|(namespace, mut fields)| {
            let (kind, name) = (fields.next()?.to_owned(), fields.next()?.to_owned());
            Some(Self { namespace, kind, name, port: fields.next()?.parse().ok()? })
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn reported(message: &str) -> Vec<FailingPort> {
        let condition = json!({"type": "PortsNotListening", "status": "True", "message": message});
        let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"},
            "status": {"conditions": [condition]}});
        FailingPort::reported_by(&Object::from_value(node).unwrap()).collect()
    }

    fn port(namespace: &str, port: u16) -> FailingPort {
        let since = Some(7);
        FailingPort { namespace: namespace.to_owned(), pod: "web".to_owned(), port, symptom: Symptom::Silent, since }
    }

    #[test]
    fn one_namespace_cannot_fill_the_list() {
        let ports = (1..=100).map(|number| port("a", number)).chain([port("b", 80)]);
        let read = reported(&encode(ports).unwrap());
        assert_eq!((read.len(), read.last()), (MAX_PER_NAMESPACE + 1, Some(&port("b", 80))));
        assert_eq!(encode(Vec::<FailingPort>::new()), None);
    }

    #[test]
    fn entries_of_other_releases_are_read_or_skipped() {
        let earlier = FailingPort { symptom: Symptom::Refused, since: None, ..port("a", 80) };
        assert_eq!(reported("a/web:80 a/web:81:later a/web a/web:x"), [earlier]);
    }
}
