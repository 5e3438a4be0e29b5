//! The namespaces whose tenants can take over a node, because the level `baseline` would stop something.

use quorate_objects::{
    diagnosis::{Finding, Inspector},
    kinds::NAMESPACES,
};
use quorate_policy::tenants::{self, BaselineConflict};

use crate::report::Report;

pub(crate) fn report(inspector: Inspector<'_>, report: &mut Report) {
    let snapshot = inspector.snapshot;
    for namespace in snapshot.list(&NAMESPACES).map(|stored| &stored.object) {
        if tenants::is_enabled(snapshot)
            && tenants::needs_baseline(namespace, snapshot)
            && let Err(obstacle) = tenants::with_baseline(namespace, snapshot)
        {
            let cause = format!("its users can run privileged pods, and so read every key, because {obstacle}");
            // The users of a namespace can run privileged pods. It has no Pod Security level, and something in it
            // [would not meet `baseline`](workloads.md#namespaces-with-users).
            // Manual: problems/other
            report.add(
                namespace,
                [Finding::warning("PodSecurityMissing", cause).hint(BaselineConflict::hint(namespace.name()))],
            );
        }
    }
}
