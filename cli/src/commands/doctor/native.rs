//! Findings about the native runtime (pure).

use std::io;

use quorate_node::daemon::runtime::requirements::{Check, RuntimeFeatures};

use super::finding::Finding;

/// Converts the result of one of the daemon's own checks.
pub(super) fn requirement(Check { group, outcome }: Check) -> Finding {
    match outcome {
        Ok(message) => Finding::ok(group, message),
        Err(unmet) if unmet.is_fatal() => Finding::failure(group, unmet.to_string(), unmet.fix()),
        Err(unmet) => Finding::warning(group, unmet.to_string(), unmet.fix()),
    }
}

/// Reports the pod features that only some kernels support.
///
/// The check fails if a node with the native runtime does not meet one of its
/// [requirements](nodes.md#what-the-native-runtime-needs). It warns if AppArmor's parser, or the program of a
/// RuntimeClass handler, is missing.
/// Manual: problems/doctor; name: `runtime`
pub(super) fn features(probed: io::Result<RuntimeFeatures>) -> Finding {
    let features = match probed {
        Ok(features) => features,
        Err(error) => {
            let message = format!("cannot probe the optional pod features: {error}");
            return Finding::warning("runtime", message, "make /run and the data directory writable");
        }
    };
    let all = [
        ("`hostUsers: false`", features.user_namespaces),
        ("image volumes", features.image_volumes),
        ("pod-level resources", features.pod_resources),
    ];
    let missing: Vec<_> = all.iter().filter(|(_, is_supported)| !is_supported).map(|(name, _)| *name).collect();
    if missing.is_empty() {
        return Finding::ok("runtime", format!("pods may use {}", all.map(|(name, _)| name).join(", ")));
    }
    let message = format!("pods that use {} are not scheduled on this node", missing.join(" or "));
    Finding::note("runtime", message, "if you need them, see what a node needs in docs/reference/nodes.md")
}

#[cfg(test)]
mod tests {
    use quorate_node::daemon::runtime::requirements::Unmet;

    use super::*;
    use crate::commands::doctor::finding::Level;

    #[test]
    fn only_what_stops_every_pod_is_a_failure() {
        let level = |unmet| requirement(Check { group: "runtime", outcome: Err(unmet) }).level;
        assert_eq!(
            [Unmet::OldKernel("4.9".to_owned()), Unmet::SeLinux, Unmet::AppArmorParser].map(level),
            [Level::Failure, Level::Warning, Level::Warning]
        );
        let finding =
            features(Ok(RuntimeFeatures { user_namespaces: false, image_volumes: true, pod_resources: true }));
        assert_eq!(finding.level, Level::Note);
        assert_eq!(finding.message, "pods that use `hostUsers: false` are not scheduled on this node");
    }
}
