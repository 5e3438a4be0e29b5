//! Lazy cache of an object's frequently read fields.
//!
//! Controllers, agents, DNS and routing scan all pods after each change, while stored objects are
//! immutable. Looking up the same fields by name would dominate each scan.
//!
//! Invariant: the cache matches the document, because every mutation invalidates it. Object
//! equality ignores the cache.

use std::{
    any::Any,
    net::Ipv4Addr,
    sync::{Arc, OnceLock},
};

use quorate_proto::{clock::Timestamp, ids::NodeId};
use serde_json::Value;

use super::{Object, Owner, www_alias::unnamed_aliases};
use crate::kinds::{CLUSTERS, CONFIGMAPS, EVENTS, INGRESSES, NODES, PODS, SECRETS};

/// The `status.reason` of a pod whose node is unreachable.
pub const LOST: &str = "NodeLost";

/// The annotation of a displaced pod: one whose node became unreachable, and for which its
/// controller runs a replacement. The value is the RFC 3339 deadline for the pod to recover.
pub const DISPLACED_UNTIL: &str = "quorate.dev/displaced-until";

/// The finalizer that keeps a leaving node registered until it no longer votes or runs pods.
pub const LEAVE_FINALIZER: &str = "quorate.dev/leave";

/// The label of a Node that a client has created, and to which no machine belongs.
pub const PLACEHOLDER_LABEL: &str = "quorate.dev/placeholder";

/// The runtime of a node that runs its pods on a Docker Engine, in its status and its label.
pub const DOCKER_RUNTIME: &str = "docker";

/// The runtime of a node that runs its pods itself.
pub const NATIVE_RUNTIME: &str = "native";

/// The node is short of disk space for pods and images, or of memory.
/// Manual: problems/nodes
///
/// The conditions with which a node reports that it is short of a resource.
pub const PRESSURE_CONDITIONS: [&str; 2] = ["DiskPressure", "MemoryPressure"];

/// The frequently read fields of an object.
#[derive(Debug, PartialEq)]
pub(crate) struct FieldCache {
    /// Whether deletion has been requested.
    pub(crate) terminating: bool,
    pub(crate) owners: Box<[Owner]>,
    /// The node a pod is bound to.
    pub(crate) node: Option<Box<str>>,
    /// A pod's IP address.
    pub(crate) address: Option<Ipv4Addr>,
    /// Whether a pod is finished, ready, or lost with its node. See [`crate::accessors::Pod`].
    pub(crate) finished: bool,
    pub(crate) ready: bool,
    pub(crate) lost: bool,
    /// The last transition of the `Ready` condition, if that is `True`.
    pub(crate) ready_since: Option<Timestamp>,
    /// Whether a pod has the annotation [`DISPLACED_UNTIL`].
    pub(crate) displaced: bool,
    /// Whether a pod uses the host's network, and whether a container has a `hostPort`.
    pub(crate) host_network: bool,
    pub(crate) has_host_port: bool,
    /// Whether a pod has a generic ephemeral volume.
    pub(crate) has_ephemeral_volume: bool,
    /// Whether a pod has `resourceClaims`.
    pub(crate) has_resource_claims: bool,
    /// The names of a pod. `None` for the many objects that have none.
    pub(crate) names: Option<Box<PodNames>>,
    /// The times of an event.
    pub(crate) event: Option<Box<EventTimes>>,
    /// The fields of a Node.
    pub(crate) node_fields: Option<Box<NodeFields>>,
    /// See [`Object::www_aliases`].
    pub(crate) www_aliases: Box<[String]>,
    /// Present in a ConfigMap, a Secret or a Cluster, which can hold settings.
    pub(crate) settings: Option<Box<ParsedSettings>>,
}

/// The settings in an object, once they have been read. Their types belong to other crates.
///
/// It is a list with one entry per type, because one object can be read as several.
#[derive(Debug, Default)]
pub(crate) struct ParsedSettings {
    first: OnceLock<Arc<dyn Any + Send + Sync>>,
    rest: OnceLock<Box<Self>>,
}

impl ParsedSettings {
    /// Returns the entry of a type, and adds it if it is missing.
    pub(crate) fn get_or_parse<Settings: Send + Sync + 'static>(&self, parse: impl Fn() -> Settings) -> Arc<Settings> {
        let first = self.first.get_or_init(|| Arc::new(parse()));
        Arc::clone(first).downcast().unwrap_or_else(|_| self.rest.get_or_init(Box::default).get_or_parse(parse))
    }
}

/// Whether the settings have been read is no property of the object.
impl PartialEq for ParsedSettings {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

/// The fields of a Node that are read for each heartbeat, and in each scan for failed nodes.
#[derive(Debug, PartialEq)]
pub(crate) struct NodeFields {
    /// `None` if the node is retired.
    pub(crate) id: Option<NodeId>,
    pub(crate) is_retired: bool,
    pub(crate) created: Option<Timestamp>,
    pub(crate) architecture: Option<Box<str>>,
    pub(crate) runtime: Option<&'static str>,
    pub(crate) has_taints: bool,
    pub(crate) has_pressure: bool,
}

/// The names by which Services refer to a pod. Every node reads them for every endpoint.
#[derive(Debug, PartialEq)]
pub(crate) struct PodNames {
    pub(crate) hostname: Option<Box<str>>,
    pub(crate) subdomain: Option<Box<str>>,
    /// The named ports of its containers and sidecars.
    pub(crate) ports: Box<[(Box<str>, Option<u64>)]>,
}

/// The timestamps from which an event's expiry is derived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EventTimes {
    /// The creation of the object.
    pub created: Option<Timestamp>,
    /// The last occurrence, from the first timestamp field that is set.
    pub last_seen: Timestamp,
}

impl FieldCache {
    fn new(object: &Object) -> Self {
        let spec = object.as_pod().spec();
        let terminating = object.deletion_timestamp().is_some();
        let grace = object.deletion_grace_seconds();
        let ended = matches!(object.text(&["status", "phase"]), Some("Succeeded" | "Failed"));
        let ready = object.as_pod().status().condition("Ready").filter(|ready| ready.status() == Some("True"));
        let holds_settings = [&CONFIGMAPS, &SECRETS, &CLUSTERS].iter().any(|kind| object.kind() == kind.kind);
        Self {
            terminating,
            owners: object.items(&["metadata", "ownerReferences"]).iter().map(owner).collect(),
            node: non_empty(object.text(&["spec", "nodeName"])),
            address: object.text(&["status", "podIP"]).and_then(|address| address.parse().ok()),
            finished: ended || terminating && grace == Some(0),
            ready: ready.is_some(),
            ready_since: ready.and_then(|ready| ready.last_transition_time()?.parse().ok()),
            lost: object.text(&["status", "reason"]) == Some(LOST),
            displaced: object.annotation(DISPLACED_UNTIL).is_some(),
            host_network: spec.host_network(),
            has_host_port: spec
                .all_containers()
                .flat_map(|container| container.ports())
                .any(|port| port.host_port().is_some()),
            has_ephemeral_volume: spec.volumes().any(|volume| volume.is_ephemeral()),
            has_resource_claims: !object.items(&["spec", "resourceClaims"]).is_empty(),
            names: if object.kind() == PODS.kind { pod_names(object).map(Box::new) } else { None },
            node_fields: (object.kind() == NODES.kind).then(|| Box::new(node_fields(object))),
            www_aliases: if object.kind() == INGRESSES.kind { unnamed_aliases(object) } else { Box::default() },
            settings: holds_settings.then(Box::default),
            event: if object.kind() == EVENTS.kind { event_times(object).map(Box::new) } else { None },
        }
    }
}

fn owner(reference: &Value) -> Owner {
    let text = |field: &str| reference[field].as_str().unwrap_or_default().to_owned();
    let [api_version, kind, name, uid] = ["apiVersion", "kind", "name", "uid"].map(text);
    Owner { api_version, kind, name, uid, controller: reference["controller"] == true }
}

fn node_fields(node: &Object) -> NodeFields {
    let spec = node.as_node().spec();
    let id: Option<NodeId> = spec.provider_id().and_then(|provider| provider.rsplit('/').next()?.parse().ok());
    let is_deleted = node.deletion_timestamp().is_some() && !node.finalizers().contains(&LEAVE_FINALIZER);
    let is_retired = is_deleted || node.at(&["metadata", "labels", PLACEHOLDER_LABEL]).is_some();
    let runtime = node.as_node().status().container_runtime_version().and_then(|text| text.split("://").next());
    NodeFields {
        id: id.filter(|_| !is_retired),
        is_retired,
        created: node.creation_time(),
        architecture: non_empty(node.as_node().status().architecture()),
        runtime: [DOCKER_RUNTIME, NATIVE_RUNTIME].into_iter().find(|known| runtime == Some(*known)),
        has_taints: spec.taints().next().is_some(),
        has_pressure: PRESSURE_CONDITIONS.iter().any(|condition| node.is_true(condition)),
    }
}

fn pod_names(pod: &Object) -> Option<PodNames> {
    let spec = pod.as_pod().spec();
    let ports = spec.long_running_containers().flat_map(|container| container.ports());
    let ports: Box<[_]> = ports.filter_map(|port| Some((port.name()?.into(), port.container_port()))).collect();
    let (hostname, subdomain) = (spec.hostname().map(Box::from), spec.subdomain().map(Box::from));
    (hostname.is_some() || !ports.is_empty()).then_some(PodNames { hostname, subdomain, ports })
}

fn event_times(event: &Object) -> Option<EventTimes> {
    let fields: [&[&str]; 5] = [
        &["series", "lastObservedTime"],
        &["lastTimestamp"],
        &["eventTime"],
        &["firstTimestamp"],
        &["metadata", "creationTimestamp"],
    ];
    let last_seen = fields.iter().find_map(|path| event.text(path)?.parse().ok())?;
    Some(EventTimes { created: event.creation_time(), last_seen })
}

/// Returns the string if it is present and not empty.
fn non_empty(text: Option<&str>) -> Option<Box<str>> {
    text.filter(|text| !text.is_empty()).map(Box::from)
}

/// An object's [`FieldCache`], computed on first use.
#[derive(Debug, Clone, Default)]
pub(super) struct LazyFieldCache(OnceLock<Arc<FieldCache>>);

impl LazyFieldCache {
    pub(super) fn get_or_compute(&self, object: &Object) -> &FieldCache {
        self.0.get_or_init(|| Arc::new(FieldCache::new(object)))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod() -> Object {
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web"}, "spec": {"nodeName": ""}});
        Object::from_value(pod).unwrap()
    }

    #[test]
    fn mutation_invalidates_cache() {
        let mut pod = pod();
        assert_eq!((pod.as_pod().node_name(), pod.as_pod().ip(), pod.controller()), (None, None, None));
        assert!(
            !pod.is_terminating() && !pod.as_pod().is_finished() && !pod.as_pod().is_ready() && !pod.as_pod().is_lost()
        );

        pod.set(&["spec", "nodeName"], "n1");
        assert_eq!(pod.as_pod().node_name(), Some("n1"));
        let owners = json!([{"uid": "other"}, {"uid": "set", "controller": true}]);
        pod.merge(&json!({
            "metadata": {"ownerReferences": owners, "deletionTimestamp": "2027-01-15T08:00:00Z"},
            "status": {"podIP": "10.214.1.5", "reason": LOST, "conditions": [{"type": "Ready", "status": "True"}]},
        }));
        assert_eq!(pod.as_pod().ip(), Some(Ipv4Addr::new(10, 214, 1, 5)));
        assert_eq!(pod.controller().unwrap().uid, "set");
        assert!(
            pod.is_terminating() && !pod.as_pod().is_finished() && pod.as_pod().is_ready() && pod.as_pod().is_lost()
        );

        let mut ended = pod.clone();
        ended.set(&["metadata", "deletionGracePeriodSeconds"], 0);
        assert!(ended.as_pod().is_finished() && !pod.as_pod().is_finished());
        ended.unset(&["metadata", "deletionTimestamp"]);
        assert!(!ended.as_pod().is_finished() && !ended.is_terminating());
    }

    #[test]
    fn equality_ignores_cache() {
        let cached_pod = pod();
        assert!(!cached_pod.as_pod().is_ready());
        assert_eq!(cached_pod, pod());
    }
}
