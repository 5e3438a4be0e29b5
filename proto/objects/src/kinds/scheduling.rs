//! Kinds of the `scheduling.k8s.io` group and their `kubectl` table columns.

use super::{AGE, Access, Kind, NAME, path};

/// Priority classes: named pod priorities.
pub const PRIORITYCLASSES: Kind = Kind {
    group: "scheduling.k8s.io",
    version: "v1",
    kind: "PriorityClass",
    plural: "priorityclasses",
    singular: "priorityclass",
    short: &["pc"],
    namespaced: false,
    access: Access::Full,
    columns: &[
        NAME,
        path("VALUE", &["value"], "0"),
        path("GLOBAL-DEFAULT", &["globalDefault"], "false"),
        AGE,
        path("PREEMPTIONPOLICY", &["preemptionPolicy"], "PreemptLowerPriority"),
    ],
};
