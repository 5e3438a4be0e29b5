//! Kinds of the `autoscaling` group and their `kubectl` table columns.

use super::{AGE, Access, Kind, NAME, computed, path};

/// Horizontal pod autoscalers.
pub const HORIZONTALPODAUTOSCALERS: Kind = Kind {
    group: "autoscaling",
    version: "v2",
    kind: "HorizontalPodAutoscaler",
    plural: "horizontalpodautoscalers",
    singular: "horizontalpodautoscaler",
    short: &["hpa"],
    namespaced: true,
    access: Access::Full,
    columns: &[
        NAME,
        computed("REFERENCE", "autoscaler_reference"),
        computed("TARGETS", "autoscaler_targets"),
        path("MINPODS", &["spec", "minReplicas"], "<unset>"),
        path("MAXPODS", &["spec", "maxReplicas"], ""),
        path("REPLICAS", &["status", "currentReplicas"], "0"),
        AGE,
    ],
};
