//! Kinds of the `storage.k8s.io` group and their `kubectl` table columns.

use super::{AGE, Access, Kind, computed, path};

/// Storage classes.
pub const STORAGECLASSES: Kind = Kind {
    group: "storage.k8s.io",
    version: "v1",
    kind: "StorageClass",
    plural: "storageclasses",
    singular: "storageclass",
    short: &["sc"],
    namespaced: false,
    access: Access::Full,
    columns: &[
        computed("NAME", "class_name"),
        path("PROVISIONER", &["provisioner"], ""),
        path("RECLAIMPOLICY", &["reclaimPolicy"], "Delete"),
        path("VOLUMEBINDINGMODE", &["volumeBindingMode"], "WaitForFirstConsumer"),
        path("ALLOWVOLUMEEXPANSION", &["allowVolumeExpansion"], "false"),
        AGE,
    ],
};
