//! The addresses and the host name that a worker or a witness may claim.
//!
//! Peers dial a node's addresses, DNS publishes them, and its `hostNetwork` pods become endpoints at
//! them. Monitoring tools connect to its host name. Members are not checked, because they hold the
//! cluster's keys.
//!
//! Invariant: a node keeps what its Node already lists, so neither an upgrade nor another node's claim
//! takes an address from it.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    ops::RangeInclusive,
};

use ipnet::IpNet;
use quorate_objects::{
    kinds::NODES,
    meta::ZONE_LABEL,
    node_role::{self, NodeRole},
    object::Object,
    snapshot::Snapshot,
};
use thiserror::Error;

use crate::network_settings::{NetworkSettings, is_routable};

/// Maximum number of addresses of one node.
pub const MAX_ADDRESSES: usize = 128;

/// Maximum length of a DNS name in bytes.
const MAX_HOST_NAME: usize = 253;

/// The fields of the Cluster's spec that hold the pod and service ranges.
pub(crate) const RANGE_FIELDS: [&[&str]; 4] =
    [&["spec", "podRange"], &["spec", "serviceRange"], &["spec", "ipv6", "pods"], &["spec", "ipv6", "services"]];

/// The reason why a node may not claim an address or a name. The message follows the value.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum AddressError {
    /// Other machines cannot reach a node at the address.
    #[error("is an unspecified, loopback, link-local or multicast address")]
    NotRoutable,
    /// The address is in the pod range or the service range.
    #[error("is in the cluster's range {0}")]
    InClusterRange(IpNet),
    /// The address is in the address pool, or is the cluster address.
    #[error("is a floating address of the cluster")]
    Floating,
    /// The named node has the address.
    #[error("belongs to node {0}; if the nodes are at different sites, give them different `{ZONE_LABEL}` labels")]
    OtherNode(String),
    /// The text is not the name of a machine.
    #[error("is not a machine's host name")]
    NotHostName,
    /// The host name is the name of another node.
    #[error("is the name of another node; give the machine a host name of its own")]
    OtherNodeName,
}

/// The state of a cluster that decides on its nodes' addresses.
#[derive(Debug)]
pub struct AddressPolicy<'a> {
    snapshot: &'a Snapshot,
    ranges: Vec<IpNet>,
    floating: Vec<RangeInclusive<IpAddr>>,
    /// The cluster's DNS domain.
    domain: &'a str,
}

impl<'a> AddressPolicy<'a> {
    /// Reads the cluster's ranges and network settings.
    #[must_use]
    pub fn read(snapshot: &'a Snapshot) -> Self {
        let cluster = snapshot.cluster().map(|stored| &stored.object);
        let ranges = RANGE_FIELDS.iter().filter_map(|path| cluster?.text(path)?.parse().ok()).collect();
        let domain = cluster.and_then(|cluster| cluster.text(&["spec", "zone"])).unwrap_or("cluster.local");
        let settings = NetworkSettings::read(snapshot);
        let mut floating = settings.address_pool.clone();
        floating.extend(settings.cluster_address.map(|address| address..=address));
        Self { snapshot, ranges, floating, domain }
    }

    /// Checks an address with which a machine joins. Sites behind NAT often use the same private
    /// addresses, so it may share one with another worker.
    ///
    /// # Errors
    /// Returns the reason why the machine may not have the address.
    pub fn check_join(&self, address: IpAddr) -> Result<(), AddressError> {
        let is_private = match address {
            IpAddr::V4(address) => address.is_private(),
            IpAddr::V6(address) => address.is_unique_local(),
        };
        self.check(address, |holder| is_private && node_role::role(holder) == NodeRole::Worker)
    }

    /// Checks an address that a registered node reports. It may share one with a node of another
    /// zone, because no node can set its own zone.
    ///
    /// # Errors
    /// Returns the reason why the node may not have the address.
    pub fn check_report(&self, address: IpAddr, node: &Object) -> Result<(), AddressError> {
        if node.as_node().addresses().any(|own| own == address) {
            return Ok(());
        }
        self.check(address, |holder| holder.label(ZONE_LABEL) != node.label(ZONE_LABEL))
    }

    /// Checks the host name that a registered node reports.
    ///
    /// # Errors
    /// Returns the reason why the node may not have the name.
    pub fn check_host_name(&self, name: &str, node: &Object) -> Result<(), AddressError> {
        let mut listed = node.as_node().status().addresses();
        let is_listed = listed.any(|entry| entry.type_() == Some("Hostname") && entry.address() == Some(name));
        let name = name.trim_end_matches('.').to_ascii_lowercase();
        if is_listed || name == node.name() {
            return Ok(());
        }
        let is_in = |domain: &str| name == domain || name.ends_with(&format!(".{domain}"));
        if !is_host_name(&name) || ["localhost", "svc", self.domain].into_iter().any(is_in) {
            return Err(AddressError::NotHostName);
        }
        if self.snapshot.find(&NODES, None, &name).is_some() {
            return Err(AddressError::OtherNodeName);
        }
        Ok(())
    }

    /// Checks a new address. `may_share` decides on a node that already has it.
    fn check(&self, address: IpAddr, may_share: impl Fn(&Object) -> bool) -> Result<(), AddressError> {
        if address.is_loopback() && self.is_on_one_machine() {
            // The nodes of such a cluster differ only in their ports.
            if address == Ipv4Addr::LOCALHOST || address == Ipv6Addr::LOCALHOST {
                return Ok(());
            }
        } else if !is_routable(address) {
            return Err(AddressError::NotRoutable);
        }
        if let Some(range) = self.ranges.iter().find(|range| range.contains(&address)) {
            return Err(AddressError::InClusterRange(*range));
        }
        if self.floating.iter().any(|range| range.contains(&address)) {
            return Err(AddressError::Floating);
        }
        for holder in self.snapshot.with_address(&NODES, address) {
            // DHCP hands the address of a lost node to another machine.
            let is_lost = holder.object.as_node().ready_status() == Some("Unknown");
            if !is_lost && !may_share(&holder.object) {
                return Err(AddressError::OtherNode(holder.object.name().to_owned()));
            }
        }
        Ok(())
    }

    /// Returns whether a member's primary address is a loopback address, as in a development cluster.
    fn is_on_one_machine(&self) -> bool {
        let mut primary = self.snapshot.members().filter_map(|member| member.object.as_node().addresses().next());
        primary.any(|address| address.is_loopback())
    }
}

/// Returns whether a lower-case text is a host name. Machines also have names with underscores.
fn is_host_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    let is_label = |label: &str| !label.is_empty() && label.bytes().all(is_allowed);
    // Resolvers read names such as `127.1` and `0x7f000001` as addresses.
    let last = name.rsplit('.').next().unwrap_or_default();
    let is_number = last.bytes().all(|byte| byte.is_ascii_digit()) || last.starts_with("0x");
    name.len() <= MAX_HOST_NAME && name.split('.').all(is_label) && !is_number
}

#[cfg(test)]
mod tests {
    use quorate_objects::kinds::Kind;
    use quorate_proto::kv::txn::Txn;
    use serde_json::{Value, json};

    use super::*;

    fn put(snapshot: &mut Snapshot, value: Value) -> Object {
        let object = Object::from_value(value).unwrap();
        let kind = Kind::from_type_meta(object.api_version(), object.kind()).unwrap();
        let key = kind.key(object.namespace(), object.name()).unwrap();
        snapshot.commit(&Txn::new().put(key, object.to_document())).unwrap();
        object
    }

    fn node(name: &str, address: &str, ready: &str) -> Value {
        let labels = if name.starts_with('w') { json!({node_role::ROLE_LABEL: "worker"}) } else { json!({}) };
        json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "labels": labels}, "status": {
            "addresses": [{"type": "InternalIP", "address": address}],
            "conditions": [{"type": "Ready", "status": ready}],
        }})
    }

    /// Returns a cluster whose member has an address, and its worker `w1`.
    fn cluster(member_address: &str) -> (Snapshot, Object) {
        let mut snapshot = Snapshot::default();
        let ipv6 = json!({"pods": "fd00:2::/56", "services": "fd00:1::/112"});
        let spec = json!({"podRange": "10.214.0.0/16", "serviceRange": "10.213.0.0/16", "ipv6": ipv6});
        let data = json!({"address-pool": "192.168.1.200-192.168.1.210", "cluster-address": "192.168.1.250"});
        let settings = json!({"name": "quorate-network", "namespace": "kube-system"});
        for object in [
            json!({"apiVersion": "quorate.dev/v1", "kind": "Cluster", "metadata": {"name": "cluster"}, "spec": spec}),
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": settings, "data": data}),
            node("n1", member_address, "True"),
            node("w2", "192.168.1.12", "False"),
            node("w3", "192.168.1.13", "Unknown"),
            node("w4", "192.0.2.14", "True"),
        ] {
            put(&mut snapshot, object);
        }
        let worker = put(&mut snapshot, node("w1", "192.168.1.11", "True"));
        (snapshot, worker)
    }

    fn other(node: &str) -> Result<(), AddressError> {
        Err(AddressError::OtherNode(node.to_owned()))
    }

    #[test]
    fn worker_reports_only_addresses_that_are_free() {
        let (snapshot, worker) = cluster("192.168.1.1");
        let check = |address: &str| AddressPolicy::read(&snapshot).check_report(address.parse().unwrap(), &worker);
        for address in ["192.168.1.11", "192.168.1.77", "2001:db8::1", "192.168.1.13"] {
            assert_eq!(check(address), Ok(()), "{address}");
        }
        for address in ["127.0.0.1", "::1", "0.0.0.0", "169.254.1.1", "fe80::1", "224.0.0.1", "::ffff:192.168.1.1"] {
            assert_eq!(check(address), Err(AddressError::NotRoutable), "{address}");
        }
        for address in ["10.214.1.5", "10.213.0.1", "fd00:2:0:1::5", "fd00:1::1"] {
            assert!(matches!(check(address), Err(AddressError::InClusterRange(_))), "{address}");
        }
        for address in ["192.168.1.205", "192.168.1.250"] {
            assert_eq!(check(address), Err(AddressError::Floating), "{address}");
        }
        assert_eq!([check("192.168.1.1"), check("192.168.1.12")], [other("n1"), other("w2")]);
    }

    #[test]
    fn sites_behind_nat_can_share_an_address() {
        let (mut snapshot, mut worker) = cluster("192.168.1.1");
        let join = |address: &str| AddressPolicy::read(&snapshot).check_join(address.parse().unwrap());
        assert_eq!(["192.168.1.12", "192.168.1.1", "192.0.2.14"].map(join), [Ok(()), other("n1"), other("w4")]);

        let joined = put(&mut snapshot, node("w5", "192.168.1.12", "True"));
        let policy = AddressPolicy::read(&snapshot);
        assert_eq!(policy.check_report([192, 168, 1, 12].into(), &joined), Ok(()));
        worker.set(&["metadata", "labels", ZONE_LABEL], "shop-7");
        assert_eq!(policy.check_report([192, 168, 1, 1].into(), &worker), Ok(()));
    }

    #[test]
    fn cluster_on_one_machine_uses_loopback() {
        let (mut snapshot, worker) = cluster("127.0.0.1");
        put(&mut snapshot, node("n2", "127.0.0.2", "True"));
        let check = |address: &str| AddressPolicy::read(&snapshot).check_report(address.parse().unwrap(), &worker);
        assert_eq!(["127.0.0.1", "127.0.0.3", "127.0.0.2"].map(check), [Ok(()), Ok(()), other("n2")]);
    }

    #[test]
    fn host_name_is_neither_an_address_nor_a_name_of_the_cluster() {
        let (snapshot, worker) = cluster("192.168.1.1");
        let check = |name: &str| AddressPolicy::read(&snapshot).check_host_name(name, &worker);
        for name in ["w1", "Shop_7.example.com", "3f2a9c1b7d4e"] {
            assert_eq!(check(name), Ok(()), "{name}");
        }
        for name in ["", "a b", "*.a", "127.1", "::1", "localhost", "kubernetes.default.svc", "a.cluster.local."] {
            assert_eq!(check(name), Err(AddressError::NotHostName), "{name}");
        }
        assert_eq!(check("N1"), Err(AddressError::OtherNodeName));
    }
}
