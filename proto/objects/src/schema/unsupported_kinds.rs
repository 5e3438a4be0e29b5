//! Unsupported kinds that are common in charts and manifests, with suggested alternatives.
//!
//! Invariant: none of them is in the kind registry.

/// Lowercase kind names and plurals, each with a suggested alternative.
const UNSUPPORTED_KINDS: [(&[&str], &str); 6] = [
    (
        &["endpoints", "endpointslice", "endpointslices"],
        "to reach a target outside the cluster, use a Service of type `ExternalName` with its DNS name or IPv4 \
         address as `externalName`",
    ),
    (
        &["ingress", "ingresses", "ingressclass", "ingressclasses"],
        "remove it: a Service of type `LoadBalancer` exposes its ports on every node, and can front your own proxy",
    ),
    (
        &["networkpolicy", "networkpolicies"],
        "network policies are not enforced and all pods can reach each other: remove it if that is acceptable",
    ),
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
        "remove it: pods receive no API tokens, and every user has full access",
    ),
    (
        &["customresourcedefinition", "customresourcedefinitions"],
        "remove it and its custom resources: only the kinds listed by `quorate kinds` are supported",
    ),
    (&["replicationcontroller", "replicationcontrollers"], "use a Deployment"),
];

/// Returns the suggested alternative for an unsupported kind or its plural, if one is known.
#[must_use]
pub fn unsupported_kind_hint(kind: &str) -> Option<&'static str> {
    let kind = kind.to_ascii_lowercase();
    UNSUPPORTED_KINDS.iter().find(|(names, _)| names.contains(&kind.as_str())).map(|(_, hint)| *hint)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::Kind;

    #[test]
    fn unsupported_kinds_are_not_in_registry() {
        for name in UNSUPPORTED_KINDS.iter().flat_map(|(names, _)| *names) {
            assert_eq!(Kind::from_name(name), None, "{name}");
        }
        assert!(unsupported_kind_hint("NetworkPolicy").is_some() && unsupported_kind_hint("Pod").is_none());
    }
}
