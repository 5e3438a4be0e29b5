//! The hosts, ports and addresses that Ingresses and Services compete for.
//!
//! Invariant: requests are read only from fields that `proto/objects/src/object/summary.rs` keeps,
//! because the snapshot indexes objects by them.

use std::{collections::BTreeSet, fmt, net::IpAddr};

use quorate_proto::kv::key::Key;
use serde_json::Value;

use crate::{
    address_request::requested_addresses,
    json_list::items,
    kinds::{INGRESSES, SERVICES},
    object::Object,
};

/// Something that exists once in the cluster, and that objects of any namespace can request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Claimable<'a> {
    /// A host name or a wildcard. The empty name stands for the requests that match no other.
    Host(&'a str),
    /// The place among the `defaultBackend`s of all Ingresses.
    DefaultBackend,
    /// A port on the addresses of all nodes.
    Port {
        /// The protocol, as a Service spells it.
        protocol: &'a str,
        /// The port number.
        number: u16,
    },
    /// A floating address.
    Address(IpAddr),
}

/// The name in a claim record. It is stored, so it must not change.
impl fmt::Display for Claimable<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Host(host) => write!(formatter, "host:{host}"),
            Self::DefaultBackend => formatter.write_str("default-backend"),
            Self::Port { protocol, number } => write!(formatter, "port:{protocol}:{number}"),
            Self::Address(address) => write!(formatter, "address:{address}"),
        }
    }
}

impl<'a> Claimable<'a> {
    /// Returns what an Ingress or a `LoadBalancer` Service requests, whatever its class.
    #[must_use]
    pub fn requested_by(key: &Key, object: &'a Object) -> BTreeSet<Self> {
        if INGRESSES.matches_key(key) {
            ingress_requests(object)
        } else if SERVICES.matches_key(key) && object.as_service().is_load_balancer() {
            load_balancer_requests(object)
        } else {
            BTreeSet::new()
        }
    }

    /// Returns the name of a host.
    #[must_use]
    pub const fn host(self) -> Option<&'a str> {
        match self {
            Self::Host(host) => Some(host),
            _ => None,
        }
    }
}

/// Returns the wildcard that covers an exact host, such as `*.example.com` for `shop.example.com`.
#[must_use]
pub fn covering_wildcard(host: &str) -> Option<String> {
    let (label, parent) = host.split_once('.')?;
    (!label.is_empty() && label != "*").then(|| format!("*.{parent}"))
}

fn ingress_requests(ingress: &Object) -> BTreeSet<Claimable<'_>> {
    let mut requests = BTreeSet::new();
    for rule in ingress.items(&["spec", "rules"]) {
        requests.insert(Claimable::Host(rule["host"].as_str().unwrap_or_default()));
    }
    for entry in ingress.items(&["spec", "tls"]) {
        let hosts = items(&entry["hosts"]).iter().filter_map(Value::as_str);
        requests.extend(hosts.filter(|host| !host.is_empty()).map(Claimable::Host));
    }
    requests.extend(ingress.www_aliases().iter().map(|alias| Claimable::Host(alias)));
    if ingress.at(&["spec", "defaultBackend"]).is_some_and(Value::is_object) {
        // An Ingress that names hosts is meant for those, and must not lock others out of the rest.
        if requests.is_empty() {
            requests.insert(Claimable::Host(""));
        }
        requests.insert(Claimable::DefaultBackend);
    }
    requests
}

fn load_balancer_requests(service: &Object) -> BTreeSet<Claimable<'_>> {
    let mut requests = BTreeSet::new();
    for port in service.as_service().ports() {
        let Some(number) = port["port"].as_u64().and_then(|number| u16::try_from(number).ok()) else { continue };
        requests.insert(Claimable::Port { protocol: port["protocol"].as_str().unwrap_or("TCP"), number });
    }
    requests.extend(requested_addresses(service).into_iter().map(Claimable::Address));
    requests
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kinds::Kind;

    fn names(kind: &Kind, spec: &Value) -> Vec<String> {
        let object =
            json!({"apiVersion": kind.api_version(), "kind": kind.kind, "metadata": {"name": "x"}, "spec": spec});
        let object = Object::from_value(object).unwrap();
        Claimable::requested_by(&kind.key(None, "x").unwrap(), &object).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn ingress_requests_the_hosts_of_its_rules_and_tls_entries() {
        let spec = json!({"rules": [{"host": "a.test"}, {}], "tls": [{"hosts": ["*.b.test"]}]});
        assert_eq!(names(&INGRESSES, &spec), ["host:", "host:*.b.test", "host:a.test"]);
    }

    #[test]
    fn default_backend_requests_the_catch_all_host_only_without_other_hosts() {
        assert_eq!(names(&INGRESSES, &json!({"defaultBackend": {}})), ["host:", "default-backend"]);
        let with_host = json!({"defaultBackend": {}, "rules": [{"host": "a.test"}]});
        assert_eq!(names(&INGRESSES, &with_host), ["host:a.test", "default-backend"]);
    }

    #[test]
    fn only_load_balancers_request_ports_and_addresses() {
        let mut spec = json!({"ports": [{"port": 80}, {"port": 53, "protocol": "UDP"}], "loadBalancerIP": "192.0.2.1"});
        assert_eq!(names(&SERVICES, &spec), [""; 0]);
        spec["type"] = json!("LoadBalancer");
        assert_eq!(names(&SERVICES, &spec), ["port:TCP:80", "port:UDP:53", "address:192.0.2.1"]);
    }
}
