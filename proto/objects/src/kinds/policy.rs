//! Kinds of the `policy` group and their `kubectl` table columns.

use super::{AGE, Access, Kind, NAME, path};

/// Pod disruption budgets.
pub const DISRUPTIONBUDGETS: Kind = Kind {
    group: "policy",
    version: "v1",
    kind: "PodDisruptionBudget",
    plural: "poddisruptionbudgets",
    singular: "poddisruptionbudget",
    short: &["pdb"],
    namespaced: true,
    access: Access::Full,
    columns: &[
        NAME,
        path("MIN AVAILABLE", &["spec", "minAvailable"], "N/A"),
        path("MAX UNAVAILABLE", &["spec", "maxUnavailable"], "N/A"),
        path("ALLOWED DISRUPTIONS", &["status", "disruptionsAllowed"], "0"),
        AGE,
    ],
};
