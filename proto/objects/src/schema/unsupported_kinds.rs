//! Kinds that charts and habits bring and that are not served, with what to write instead.
//!
//! Invariant: none of them is a kind of the registry.

/// Kinds and their plurals, in small letters, and what to do instead.
const UNSERVED: [(&[&str], &str); 6] = [
    (
        &["endpoints", "endpointslice", "endpointslices"],
        "for something outside the cluster write a Service of type `ExternalName`, with its name or IPv4 address as `externalName`",
    ),
    (
        &["ingress", "ingresses", "ingressclass", "ingressclasses"],
        "leave it out: a Service of type `LoadBalancer` is open on every node under its own ports, also one for a proxy of yours",
    ),
    (&["networkpolicy", "networkpolicies"], "pods may connect to all others: leave it out if that will do"),
    (
        &[
            "role",
            "roles",
            "rolebinding",
            "rolebindings",
            "clusterrole",
            "clusterroles",
            "clusterrolebinding",
            "clusterrolebindings",
        ],
        "leave it out: pods get no tokens for the API, and every user may do everything",
    ),
    (
        &["customresourcedefinition", "customresourcedefinitions"],
        "leave it out, and what it defines: there are only the kinds that `quorate kinds` lists",
    ),
    (&["replicationcontroller", "replicationcontrollers"], "write a Deployment"),
];

/// What to do instead of writing an object of a kind that is not served, by the kind or its plural; `None` if that is not known.
#[must_use]
pub fn instead(kind: &str) -> Option<&'static str> {
    let kind = kind.to_ascii_lowercase();
    UNSERVED.iter().find(|(names, _)| names.contains(&kind.as_str())).map(|(_, hint)| *hint)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::Kind;

    #[test]
    fn what_is_served_needs_nothing_instead() {
        for name in UNSERVED.iter().flat_map(|(names, _)| *names) {
            assert_eq!(Kind::named(name), None, "{name}");
        }
        assert!(instead("NetworkPolicy").is_some() && instead("Pod").is_none());
    }
}
