//! Node registration: the transaction that creates a joining machine's Node, allocates its pod
//! range and consumes one use of its token (pure).
//!
//! Invariant: registration is one compare-and-swap transaction. Two machines that race for the last
//! token use, a name or a range cannot both win, and retrying a successful join changes nothing.

use std::net::{IpAddr, SocketAddr};

use ipnet::Ipv4Net;
use quorate_mesh::join::errors;
use quorate_objects::{
    accessors::POD_CIDR_PREFIX_LEN,
    daemon_ports::api_port,
    feature_gate::ClusterVersion,
    kinds::{ADDRESSES, CLUSTERS, JOINTOKENS, Kind, NAMESPACES, NODES, PRIORITYCLASSES, STORAGECLASSES},
    meta::NAMESPACE_NAME_LABEL,
    node_role::{self, NodeRole},
    object::Object,
    pod::priority,
    record::Record,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::{
    clock::{Timestamp, rfc3339},
    error::{ApiError, Reason, chain},
    ids::{ClusterId, NodeId},
    kv::txn::Txn,
    random::Random,
};
use quorate_routing::node_address::{AddressError, AddressPolicy, MAX_ADDRESSES};
use quorate_state::cluster_config::ClusterSettings;
use quorate_storage::persistent_volume;
use serde_json::{Value, json};

use crate::roles::Privileges;

/// Annotation that records the join token's ID and the hash of the join request.
const JOINED_WITH: &str = "quorate.dev/joined-with";

/// The `what` of every join error.
pub const JOIN_FAILED: &str = "failed to join the cluster";

/// A machine that requests to join.
#[derive(Debug, Clone)]
pub struct JoinCandidate<'a> {
    /// Its node id.
    pub node: NodeId,
    /// The requested name, usually the hostname.
    pub requested_name: &'a str,
    /// ID of the token that it authenticated with.
    pub token: &'a str,
    /// Hash of the request, including the key. Only a retry of the same request has the same hash.
    pub request: &'a str,
    /// The addresses that it advertises. Other nodes must reach it before it can report its status.
    pub addresses: &'a [SocketAddr],
    /// Its role and key.
    pub privileges: Privileges,
}

impl<'a> JoinCandidate<'a> {
    /// Describes the first member of a new or restored cluster, which presents no token.
    pub fn founder(node: NodeId, name: &'a str) -> Self {
        Self { node, requested_name: name, token: "", request: "", addresses: &[], privileges: Privileges::default() }
    }

    fn joined_with(&self) -> String {
        format!("{} {}", self.token, self.request)
    }
}

/// A node's identity and pod range in the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Registration {
    /// The node ID.
    pub node: NodeId,
    /// The node name.
    pub name: String,
    /// The node's share of the pod range.
    pub pod_range: Ipv4Net,
    /// The transaction that registers the node. Empty if it is already registered.
    pub txn: Txn,
}

/// Time and randomness for creating objects.
pub struct CreationContext<'a> {
    /// The creation timestamp.
    pub wall: Timestamp,
    /// Source of UIDs.
    pub random: &'a dyn Random,
}

/// Looks up a join token and checks that it is still valid.
///
/// # Errors
/// Fails if the token is unknown, used up or expired. The caller must have verified its secret
/// already.
pub fn usable_token<'a>(snapshot: &'a Snapshot, id: &str, wall: Timestamp) -> Result<&'a Stored, ApiError> {
    let stored = snapshot.find(&JOINTOKENS, None, id).ok_or_else(errors::unknown_token)?;
    let expires = stored.object.text(&["spec", "expires"]).unwrap_or_default();
    match expires.parse::<Timestamp>() {
        Ok(time) if time > wall => {}
        _ => return Err(errors::expired(expires)),
    }
    if uses_left(&stored.object) == 0 {
        return Err(errors::token_exhausted());
    }
    Ok(stored)
}

pub(super) fn uses_left(token: &Object) -> u64 {
    token.at(&["spec", "usesLeft"]).and_then(Value::as_u64).unwrap_or_default()
}

/// Finds the registration from an earlier attempt of the same request, which makes joins
/// idempotent. Returns `None` once the node has reported its status: a later request is then a
/// replay, and an ID that has been in use is never issued again. `key` is the fingerprint of the
/// request's key.
#[must_use]
pub fn find_existing(snapshot: &Snapshot, candidate: &JoinCandidate<'_>, key: &str) -> Option<Registration> {
    let joined_with = candidate.joined_with();
    let is_same_join = |node: &Object| {
        let has_reported = node.as_node().status().node_info().is_some();
        // The key ties the request to this Node even if the annotation is forged, or the Node has a
        // new identity by now. A Node that release 0.1 registered may have none.
        let has_other_key = node.annotation(node_role::PUBLIC_KEY).is_some_and(|recorded| recorded != key);
        node.annotation(JOINED_WITH) == Some(&joined_with) && !has_reported && !has_other_key
    };
    let node = snapshot.nodes().find(|stored| is_same_join(&stored.object))?;
    let pod_range = pod_range(&node.object)?;
    Some(Registration {
        node: node.object.as_node().id()?,
        name: node.object.name().to_owned(),
        pod_range,
        txn: Txn::new(),
    })
}

/// Registers a machine and consumes one use of its token.
///
/// # Errors
/// Fails if the token is unusable, the name is taken or invalid, or the pod range is exhausted.
pub fn register(
    snapshot: &Snapshot,
    settings: &ClusterSettings,
    candidate: &JoinCandidate<'_>,
    context: &CreationContext<'_>,
) -> Result<Registration, ApiError> {
    let token = usable_token(snapshot, candidate.token, context.wall)?;
    let mut spent = token.object.clone();
    spent.set(&["spec", "usesLeft"], uses_left(&token.object) - 1);
    let mut registration = allocate_node(snapshot, settings, candidate, context)?;
    registration.txn = registration.txn.update(token.key.clone(), token.modified, spent.to_document());
    Ok(registration)
}

/// Registers the first machine and creates the built-in objects: the `Cluster` object, its release, the
/// namespaces, and the priority and storage classes.
///
/// # Errors
/// Fails if the name is invalid.
pub fn bootstrap(
    settings: &ClusterSettings,
    secrets: &Value,
    node: NodeId,
    name: &str,
    context: &CreationContext<'_>,
) -> Result<Registration, ApiError> {
    let candidate = JoinCandidate::founder(node, name);
    let mut registration = allocate_node(&Snapshot::default(), settings, &candidate, context)?;
    let cluster = settings.to_object(secrets).ok_or_else(|| internal("the cluster settings are not a valid object"))?;
    let namespaces = ["default", "kube-system"].map(|name| {
        let metadata = json!({"name": name, "labels": {NAMESPACE_NAME_LABEL: name}});
        json!({"apiVersion": "v1", "kind": NAMESPACES.kind, "metadata": metadata, "status": {"phase": "Active"}})
    });
    let namespaces = namespaces.into_iter().map(|value| (&NAMESPACES, value));
    let mut txn = registration.txn;
    for (kind, value) in namespaces.chain(builtin_classes()).chain([(&CLUSTERS, cluster.into_value())]) {
        txn = create(txn, kind, value, context)?;
    }
    let release = ClusterVersion::current(settings.cluster_id);
    registration.txn = Record::write(&release, &Snapshot::default(), txn).map_err(|error| internal(&chain(&error)))?;
    Ok(registration)
}

/// Returns the built-in priority and storage classes.
fn builtin_classes() -> impl Iterator<Item = (&'static Kind, Value)> {
    let priorities = priority::SYSTEM_CLASSES.into_iter().map(|(name, value, purpose)| {
        let class = json!({
            "apiVersion": PRIORITYCLASSES.api_version(), "kind": PRIORITYCLASSES.kind, "metadata": {"name": name},
            "value": value, "preemptionPolicy": "PreemptLowerPriority", "description": purpose,
        });
        (&PRIORITYCLASSES, class)
    });
    priorities.chain([(&STORAGECLASSES, persistent_volume::class())])
}

/// Creates the built-in classes in a cluster from an earlier version that has none.
pub fn create_missing_classes(snapshot: &Snapshot, context: &CreationContext<'_>) -> Result<Txn, ApiError> {
    let has = |kind: &Kind| snapshot.list(kind).next().is_some();
    if !has(&CLUSTERS) || has(&PRIORITYCLASSES) || has(&STORAGECLASSES) {
        return Ok(Txn::new());
    }
    builtin_classes().try_fold(Txn::new(), |txn, (kind, value)| create(txn, kind, value, context))
}

/// Creates a machine's Node object with an unused name and pod range.
///
/// # Errors
/// Fails if the name is taken or invalid, or the pod range is exhausted.
pub fn allocate_node(
    snapshot: &Snapshot,
    settings: &ClusterSettings,
    candidate: &JoinCandidate<'_>,
    context: &CreationContext<'_>,
) -> Result<Registration, ApiError> {
    let name = candidate.requested_name;
    check_name(name, JOIN_FAILED)?;
    if let Some(taken) = snapshot.find(&NODES, None, name) {
        if node_role::is_placeholder(&taken.object) {
            let because = format!("a Node named `{name}` was created without a machine");
            let hint = format!("choose another name with `--name`, or run `quorate delete node {name}`");
            return Err(ApiError::new(Reason::AlreadyExists, JOIN_FAILED, because).hint(hint));
        }
        return Err(errors::name_taken(name));
    }
    let pod_range = free_range(snapshot, settings)?;
    let txn = Txn::new();
    let txn = create(
        txn,
        &ADDRESSES,
        address_object(&range_name(pod_range), &json!({"kind": "Node", "name": name})),
        context,
    )?;
    let mut node = json!({
        "apiVersion": "v1",
        "kind": NODES.kind,
        "metadata": {
            "name": name,
            "labels": {"kubernetes.io/hostname": name, "kubernetes.io/os": "linux"},
            "annotations": {JOINED_WITH: candidate.joined_with()},
        },
        "spec": {"podCIDR": pod_range.to_string(), "providerID": provider_id(settings.cluster_id, candidate.node)},
        "status": {"conditions": [{
            "type": "Ready", "status": "False", "reason": "NodeStarting", "message": "the node has not reported yet",
            "lastTransitionTime": rfc3339(context.wall),
        }]},
    });
    node["spec"]["podCIDRs"] = match settings.dual_stack().to_ipv6_network(pod_range) {
        Some(ipv6) => json!([pod_range, ipv6]),
        None => json!([pod_range]),
    };
    let policy = AddressPolicy::read(snapshot);
    let addresses = allowed_addresses(candidate.addresses, candidate.privileges.role, |ip| policy.check_join(ip));
    set_addresses(&mut node["status"], &addresses);
    let mut node = Object::from_value(node).map_err(|error| internal(&error.to_string()))?;
    candidate.privileges.record(&mut node);
    let txn = create(txn, &NODES, node.into_value(), context)?;
    Ok(Registration { node: candidate.node, name: name.to_owned(), pod_range, txn })
}

fn free_range(snapshot: &Snapshot, settings: &ClusterSettings) -> Result<Ipv4Net, ApiError> {
    let taken = |range: &Ipv4Net| snapshot.find(&ADDRESSES, None, &range_name(*range)).is_some();
    settings.node_ranges().find(|range| !taken(range)).ok_or_else(|| {
        let because =
            format!("the pod range {} has no free /{POD_CIDR_PREFIX_LEN} for another node", settings.pod_range);
        ApiError::new(Reason::TooLarge, JOIN_FAILED, because)
            .hint("remove nodes that no longer exist: quorate delete node NAME")
    })
}

/// Builds the object that reserves an address or range. The object is named after the address.
fn address_object(name: &str, owner: &Value) -> Value {
    json!({"apiVersion": ADDRESSES.api_version(), "kind": ADDRESSES.kind, "metadata": {"name": name}, "spec": {"owner": owner}})
}

/// Returns the name under which a pod range is reserved.
pub fn range_name(range: Ipv4Net) -> String {
    quorate_objects::kinds::range_name(&range.trunc().to_string())
}

fn create(
    txn: Txn,
    kind: &quorate_objects::kinds::Kind,
    mut value: Value,
    context: &CreationContext<'_>,
) -> Result<Txn, ApiError> {
    value["metadata"]["uid"] = context.random.uid().into();
    value["metadata"]["creationTimestamp"] = rfc3339(context.wall).into();
    value["metadata"]["generation"] = 1.into();
    let object = Object::from_value(value).map_err(|error| internal(&error.to_string()))?;
    let key = kind.key(None, object.name()).map_err(|error| internal(&error.to_string()))?;
    Ok(txn.create(key, object.to_document()))
}

fn internal(because: &str) -> ApiError {
    ApiError::new(Reason::Internal, JOIN_FAILED, because)
}

/// Validates a node name. It must be an RFC 1123 subdomain because it appears in DNS names, and at
/// most 63 characters long because it is the value of the label `kubernetes.io/hostname`.
///
/// # Errors
/// Fails if the name is invalid. `what` describes the failed operation.
pub fn check_name(name: &str, what: &str) -> Result<(), ApiError> {
    let fits = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let is_label =
        |label: &str| !label.is_empty() && label.bytes().all(fits) && !label.starts_with('-') && !label.ends_with('-');
    if name.len() <= 63 && name.split('.').all(is_label) {
        return Ok(());
    }
    let because = format!(
        "invalid node name `{name}`: must be at most 63 lower-case letters, digits, `-` and `.`, and each part \
         between dots must start and end with a letter or digit"
    );
    Err(ApiError::new(Reason::Invalid, what, because).hint("specify a name: --name n2"))
}

/// Formats a Node's `spec.providerID`.
#[must_use]
pub fn provider_id(cluster: ClusterId, node: NodeId) -> String {
    format!("quorate://{cluster}/{node}")
}

/// Looks up a node's name by its ID.
#[must_use]
pub fn name_of(snapshot: &Snapshot, id: NodeId) -> Option<String> {
    Some(snapshot.node_by_id(id)?.key.name().to_owned())
}

/// Looks up a node's ID by its name.
#[must_use]
pub fn id_of(snapshot: &Snapshot, name: &str) -> Option<NodeId> {
    snapshot.find(&NODES, None, name)?.object.as_node().id()
}

/// Returns a Node's reported addresses in order, each with the node's port.
#[must_use]
pub fn addresses(node: &Object) -> Vec<SocketAddr> {
    let status = node.as_node().status();
    let Some(port) = api_port(node) else { return Vec::new() };
    status
        .internal_ips()
        .filter_map(|address| address.parse().ok())
        .map(|address| SocketAddr::new(address, port))
        .collect()
}

/// Returns the advertised addresses that a node of a role may have. A refused one does not fail the
/// join. The node reports it again with its status, and that records an event.
pub(crate) fn allowed_addresses(
    advertised: &[SocketAddr],
    role: NodeRole,
    check: impl Fn(IpAddr) -> Result<(), AddressError>,
) -> Vec<SocketAddr> {
    if role == NodeRole::Member {
        return advertised.to_vec();
    }
    advertised.iter().take(MAX_ADDRESSES).filter(|address| check(address.ip()).is_ok()).copied().collect()
}

/// Writes a node's addresses and their shared port into `status`.
pub fn set_addresses(status: &mut Value, addresses: &[SocketAddr]) {
    let entry = |address: &SocketAddr| json!({"type": "InternalIP", "address": address.ip().to_string()});
    status["addresses"] = addresses.iter().map(entry).collect();
    if let Some(address) = addresses.first() {
        status["daemonEndpoints"] = json!({"kubeletEndpoint": {"Port": address.port()}});
    }
}

/// Returns a Node's share of the pod range.
#[must_use]
pub fn pod_range(node: &Object) -> Option<Ipv4Net> {
    node.as_node().spec().pod_cidr()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use quorate_proto::testing::CountingRandom;

    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn settings() -> ClusterSettings {
        ClusterSettings {
            cluster_id: ClusterId(7),
            service_range: "10.213.0.0/16".parse().unwrap(),
            pod_range: "10.214.0.0/22".parse().unwrap(),
            ipv6: None,
            zone: "cluster.local".to_owned(),
            max_voters: quorate_options::voters::MAX_VOTERS,
        }
    }

    fn bootstrapped(uses: u64) -> Snapshot {
        let random = CountingRandom::new(0);
        let context = CreationContext { wall: at(0), random: &random };
        let mut snapshot = Snapshot::default();
        snapshot.commit(&bootstrap(&settings(), &json!({}), NodeId(1), "n1", &context).unwrap().txn).unwrap();
        let token = json!({"apiVersion": "quorate.dev/v1", "kind": "JoinToken", "metadata": {"name": "tok"},
            "spec": {"usesLeft": uses, "expires": "1970-01-01T01:00:00Z"}});
        let txn = create(Txn::new(), &JOINTOKENS, token, &context).unwrap();
        snapshot.commit(&txn).unwrap();
        snapshot
    }

    fn join(snapshot: &mut Snapshot, node: u128, name: &str, second: i64) -> Result<Registration, String> {
        let random = CountingRandom::new(9);
        let addresses = ["10.99.0.2:7443".parse().unwrap()];
        let candidate = JoinCandidate {
            node: NodeId(node),
            requested_name: name,
            token: "tok",
            request: name,
            addresses: &addresses,
            privileges: Privileges::default(),
        };
        let context = CreationContext { wall: at(second), random: &random };
        let registration = register(snapshot, &settings(), &candidate, &context).map_err(|error| error.because)?;
        snapshot.commit(&registration.txn).unwrap();
        Ok(registration)
    }

    #[test]
    fn each_node_gets_a_unique_name_and_pod_range() {
        let mut snapshot = bootstrapped(2);
        assert_eq!(join(&mut snapshot, 2, "n2", 0).unwrap().pod_range.to_string(), "10.214.2.0/24");
        assert_eq!(join(&mut snapshot, 3, "n3", 0).unwrap().pod_range.to_string(), "10.214.3.0/24");
        let ids: Vec<_> = snapshot.nodes().filter_map(|stored| stored.object.as_node().id()).collect();
        assert_eq!(ids, [NodeId(1), NodeId(2), NodeId(3)]);
    }

    #[test]
    fn worker_is_registered_without_the_addresses_of_others() {
        let mut snapshot = bootstrapped(2);
        join(&mut snapshot, 2, "n2", 0).unwrap();
        let advertised: [SocketAddr; 4] =
            ["10.99.0.2:7443", "10.213.0.1:7443", "127.0.0.1:7443", "10.99.0.3:7443"].map(|text| text.parse().unwrap());
        let candidate = JoinCandidate {
            node: NodeId(3),
            requested_name: "w1",
            token: "tok",
            request: "w1",
            addresses: &advertised,
            privileges: Privileges { role: NodeRole::Worker, ..Privileges::default() },
        };
        let context = CreationContext { wall: at(0), random: &CountingRandom::new(9) };
        let registration = register(&snapshot, &settings(), &candidate, &context).unwrap();
        snapshot.commit(&registration.txn).unwrap();
        assert_eq!(addresses(&snapshot.node_by_id(NodeId(3)).unwrap().object), [advertised[3]]);
    }

    #[test]
    fn registration_records_node_addresses() {
        let mut snapshot = bootstrapped(1);
        join(&mut snapshot, 2, "n2", 0).unwrap();
        let node = snapshot.find(&NODES, None, "n2").unwrap();
        assert_eq!(addresses(&node.object), ["10.99.0.2:7443".parse().unwrap()]);
    }

    #[test]
    fn token_is_limited_by_uses_and_expiry() {
        let mut snapshot = bootstrapped(1);
        assert_eq!(join(&mut snapshot, 2, "n2", 3600).unwrap_err(), "the token expired at 1970-01-01T01:00:00Z");
        join(&mut snapshot, 2, "n2", 0).unwrap();
        assert_eq!(join(&mut snapshot, 3, "n3", 0).unwrap_err(), "the token has no uses left");
    }

    #[test]
    fn join_retry_is_idempotent() {
        let mut snapshot = bootstrapped(1);
        let first = join(&mut snapshot, 2, "n2", 0).unwrap();
        let candidate = JoinCandidate {
            node: NodeId(22),
            requested_name: "n2",
            token: "tok",
            request: "n2",
            addresses: &[],
            privileges: Privileges::default(),
        };
        let again = find_existing(&snapshot, &candidate, "key").unwrap();
        assert_eq!(again, Registration { txn: Txn::new(), ..first });
        let other = JoinCandidate { request: "another key's", ..candidate.clone() };
        assert_eq!(find_existing(&snapshot, &other, "key"), None);

        let node = snapshot.find(&NODES, None, "n2").unwrap();
        let txn = crate::roles::record_certificate(node, "key", "ca").unwrap();
        snapshot.commit(&txn).unwrap();
        assert!(find_existing(&snapshot, &candidate, "key").is_some());
        assert_eq!(find_existing(&snapshot, &candidate, "other"), None, "the annotation alone proves nothing");

        // Once the node is running, a replay of its request does not get its ID.
        let node = snapshot.find(&NODES, None, "n2").unwrap();
        let mut reported = node.object.clone();
        reported.set(&["status", "nodeInfo"], json!({"kernelVersion": "6.1"}));
        let txn = Txn::new().update(node.key.clone(), node.modified, reported.to_document());
        snapshot.commit(&txn).unwrap();
        assert_eq!(find_existing(&snapshot, &candidate, "key"), None);
    }

    #[test]
    fn taken_or_invalid_name_is_rejected() {
        let mut snapshot = bootstrapped(1);
        assert_eq!(join(&mut snapshot, 2, "n1", 0).unwrap_err(), "a node named `n1` is already a member");
        assert!(join(&mut snapshot, 2, "N_2", 0).unwrap_err().starts_with("invalid node name `N_2`"));
    }

    #[test]
    fn node_name_may_contain_dots() {
        let mut snapshot = bootstrapped(1);
        let name = "ip-10-0-0-7.eu-west-1.compute.internal";
        assert_eq!(join(&mut snapshot, 2, name, 0).unwrap().name, name);
        for invalid in ["", ".", "a.", ".a", "a..b", "a-.b", "a.-b", &format!("a.{}", "b".repeat(62))] {
            assert!(check_name(invalid, JOIN_FAILED).is_err(), "{invalid}");
        }
    }

    #[test]
    fn only_one_join_wins_the_last_token_use() {
        let mut snapshot = bootstrapped(1);
        let random = CountingRandom::new(9);
        let context = CreationContext { wall: at(0), random: &random };
        let [one, two] = [(2, "n2"), (3, "n3")].map(|(node, name)| {
            let candidate = JoinCandidate {
                node: NodeId(node),
                requested_name: name,
                token: "tok",
                request: name,
                addresses: &[],
                privileges: Privileges::default(),
            };
            register(&snapshot, &settings(), &candidate, &context).unwrap().txn
        });
        snapshot.commit(&one).unwrap();
        assert!(snapshot.commit(&two).is_err());
    }
}
