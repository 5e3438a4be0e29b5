//! Ownership of host names.
//!
//! A host belongs to the namespace of the oldest Ingress that names it. Only that namespace may
//! supply or request its certificate.

use std::collections::BTreeMap;

use quorate_objects::{ingress::tls_entries, object::Object};

/// Returns the wildcard that covers a host, such as `*.example.com` for `shop.example.com`.
pub(crate) fn wildcard(host: &str) -> Option<String> {
    host.split_once('.').filter(|(label, _)| !label.is_empty()).map(|(_, parent)| format!("*.{parent}"))
}

/// The oldest claim to each host: the position of the Ingress by age, and its namespace.
pub(crate) struct HostOwners<'a>(BTreeMap<String, (usize, Option<&'a str>)>);

impl<'a> HostOwners<'a> {
    /// Collects the claims of `ingresses`, which are ordered oldest first.
    pub(crate) fn new(ingresses: &[&'a Object]) -> Self {
        let mut claims = BTreeMap::new();
        for (position, ingress) in ingresses.iter().enumerate() {
            let ruled = ingress.items(&["spec", "rules"]).iter().filter_map(|rule| rule["host"].as_str());
            let secured = tls_entries(ingress, None).into_iter().flat_map(|entry| entry.hosts);
            for host in ruled.map(str::to_owned).chain(secured) {
                claims.entry(host).or_insert((position, ingress.namespace()));
            }
        }
        Self(claims)
    }

    /// Returns whether a host belongs to the namespace of an Ingress.
    pub(crate) fn owns(&self, ingress: &Object, host: &str) -> bool {
        self.0.get(host).is_some_and(|(_, namespace)| *namespace == ingress.namespace())
    }

    /// Returns whether the certificate of `wildcard` may be used for a host that it covers.
    pub(crate) fn may_cover(&self, wildcard: &str, host: &str) -> bool {
        let claims = self.0.get(wildcard).zip(self.0.get(host));
        claims.is_none_or(|(outer, inner)| outer.0 <= inner.0 || outer.1 == inner.1)
    }

    /// Returns whether a certificate for `name` may be issued to the namespace of an Ingress.
    pub(crate) fn may_certify(&self, ingress: &Object, name: &str) -> bool {
        let mut covered = self.0.keys().filter(|host| wildcard(host).as_deref() == Some(name));
        self.owns(ingress, name) && (!name.starts_with('*') || covered.all(|host| self.may_cover(name, host)))
    }
}
