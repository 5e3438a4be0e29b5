//! The kinds of the group `scheduling.k8s.io`, with the columns `kubectl` shows for them.

use super::{AGE, Access, Kind, NAME, path};

/// Priority classes: how important pods are, by name.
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
