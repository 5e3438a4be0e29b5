//! The objects beyond a limit of their namespace.

use quorate_objects::diagnosis::{Finding, Inspector};
use quorate_routing::namespace_limits::Limit;

use crate::report::Report;

pub(crate) fn report(inspector: Inspector<'_>, report: &mut Report) {
    for limit in Limit::ALL {
        for stored in limit.exceeded_by(inspector.snapshot, None) {
            // An Ingress or a NetworkPolicy exceeds a [limit](limits.md). An Ingress then rejects its requests, and a
            // policy allows no traffic.
            // Manual: problems/other
            report.add(&stored.object, [Finding::error("LimitExceeded", limit.consequence()).hint(limit.hint())]);
        }
    }
}
