//! The pod addresses of each namespace, from which the names below `pod.ZONE` are derived.

use std::net::Ipv4Addr;

use imbl::OrdMap;

/// A multiset, because pods in the host network share an address. Clones share structure, so a new
/// zone does not copy it.
#[derive(Debug, Clone, Default)]
pub struct PodAddresses(OrdMap<String, OrdMap<Ipv4Addr, usize>>);

impl PodAddresses {
    /// Adds a pod.
    pub fn insert(&mut self, namespace: &str, address: Ipv4Addr) {
        *self.0.entry(namespace.to_owned()).or_default().entry(address).or_default() += 1;
    }

    /// Removes a pod.
    pub fn remove(&mut self, namespace: &str, address: Ipv4Addr) {
        let Some(addresses) = self.0.get_mut(namespace) else { return };
        if let Some(count @ 2..) = addresses.remove(&address) {
            addresses.insert(address, count - 1);
        } else if addresses.is_empty() {
            self.0.remove(namespace);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the number of pods by address, if the namespace has any.
    pub(super) fn in_namespace(&self, namespace: &str) -> Option<&OrdMap<Ipv4Addr, usize>> {
        self.0.get(namespace)
    }
}

impl<'a> FromIterator<(&'a str, Ipv4Addr)> for PodAddresses {
    fn from_iter<Pods: IntoIterator<Item = (&'a str, Ipv4Addr)>>(pods: Pods) -> Self {
        let mut all = Self::default();
        pods.into_iter().for_each(|(namespace, address)| all.insert(namespace, address));
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_address_stays_until_its_last_pod_is_removed() {
        let mut pods = PodAddresses::from_iter([("shop", Ipv4Addr::LOCALHOST); 2]);
        pods.remove("shop", Ipv4Addr::LOCALHOST);
        assert!(pods.in_namespace("shop").unwrap().contains_key(&Ipv4Addr::LOCALHOST));
        pods.remove("shop", Ipv4Addr::LOCALHOST);
        assert!(pods.is_empty());
    }
}
