//! Kinds of the core group and their `kubectl` table columns.

use super::{AGE, Access, Cell, Kind, NAME, computed, path, wide};

/// Namespaces.
pub const NAMESPACES: Kind = Kind {
    group: "",
    version: "v1",
    kind: "Namespace",
    plural: "namespaces",
    singular: "namespace",
    short: &["ns"],
    namespaced: false,
    access: Access::Full,
    columns: &[NAME, path("STATUS", &["status", "phase"], "Active"), AGE],
};

/// Nodes, created when a machine joins.
pub const NODES: Kind = Kind {
    group: "",
    version: "v1",
    kind: "Node",
    plural: "nodes",
    singular: "node",
    short: &["no"],
    namespaced: false,
    access: Access::NoCreate,
    columns: &[
        NAME,
        computed("STATUS", "node_status"),
        computed("ROLES", "node_roles"),
        AGE,
        path("VERSION", &["status", "nodeInfo", "kubeletVersion"], "<unknown>"),
        wide("INTERNAL-IP", Cell::Computed("node_internal_ip")),
        wide("OS-IMAGE", Cell::Path(&["status", "nodeInfo", "osImage"], "<unknown>")),
        wide("KERNEL-VERSION", Cell::Path(&["status", "nodeInfo", "kernelVersion"], "<unknown>")),
        wide("CONTAINER-RUNTIME", Cell::Path(&["status", "nodeInfo", "containerRuntimeVersion"], "<unknown>")),
    ],
};

/// Config maps.
pub const CONFIGMAPS: Kind = Kind {
    group: "",
    version: "v1",
    kind: "ConfigMap",
    plural: "configmaps",
    singular: "configmap",
    short: &["cm"],
    namespaced: true,
    access: Access::Full,
    columns: &[NAME, computed("DATA", "data_count"), AGE],
};

/// Secrets.
pub const SECRETS: Kind = Kind {
    group: "",
    version: "v1",
    kind: "Secret",
    plural: "secrets",
    singular: "secret",
    short: &[],
    namespaced: true,
    access: Access::Full,
    columns: &[NAME, path("TYPE", &["type"], "Opaque"), computed("DATA", "data_count"), AGE],
};

/// Service accounts: the identities that pods run as.
pub const SERVICEACCOUNTS: Kind = Kind {
    group: "",
    version: "v1",
    kind: "ServiceAccount",
    plural: "serviceaccounts",
    singular: "serviceaccount",
    short: &["sa"],
    namespaced: true,
    access: Access::Full,
    columns: &[NAME, computed("SECRETS", "account_secrets"), AGE],
};

/// Services.
pub const SERVICES: Kind = Kind {
    group: "",
    version: "v1",
    kind: "Service",
    plural: "services",
    singular: "service",
    short: &["svc"],
    namespaced: true,
    access: Access::Full,
    columns: &[
        NAME,
        path("TYPE", &["spec", "type"], "ClusterIP"),
        path("CLUSTER-IP", &["spec", "clusterIP"], "<none>"),
        computed("EXTERNAL-IP", "service_external_ip"),
        computed("PORT(S)", "service_ports"),
        AGE,
        wide("SELECTOR", Cell::Computed("service_selector")),
    ],
};

/// Resource quotas: limits on the total usage of a namespace.
pub const RESOURCEQUOTAS: Kind = Kind {
    group: "",
    version: "v1",
    kind: "ResourceQuota",
    plural: "resourcequotas",
    singular: "resourcequota",
    short: &["quota"],
    namespaced: true,
    access: Access::Full,
    columns: &[NAME, computed("REQUEST", "quota_request"), computed("LIMIT", "quota_limit"), AGE],
};

/// Limit ranges: default resources and per-container bounds in a namespace.
pub const LIMITRANGES: Kind = Kind {
    group: "",
    version: "v1",
    kind: "LimitRange",
    plural: "limitranges",
    singular: "limitrange",
    short: &["limits"],
    namespaced: true,
    access: Access::Full,
    columns: &[NAME, path("CREATED AT", &["metadata", "creationTimestamp"], "")],
};

/// Pods.
pub const PODS: Kind = Kind {
    group: "",
    version: "v1",
    kind: "Pod",
    plural: "pods",
    singular: "pod",
    short: &["po"],
    namespaced: true,
    access: Access::Full,
    columns: &[
        NAME,
        computed("READY", "pod_ready"),
        computed("STATUS", "pod_status"),
        computed("RESTARTS", "pod_restarts"),
        AGE,
        wide("IP", Cell::Path(&["status", "podIP"], "<none>")),
        wide("NODE", Cell::Path(&["spec", "nodeName"], "<none>")),
    ],
};

/// Persistent volume claims.
pub const PERSISTENTVOLUMECLAIMS: Kind = Kind {
    group: "",
    version: "v1",
    kind: "PersistentVolumeClaim",
    plural: "persistentvolumeclaims",
    singular: "persistentvolumeclaim",
    short: &["pvc"],
    namespaced: true,
    access: Access::Full,
    columns: &[
        NAME,
        computed("STATUS", "volume_status"),
        path("VOLUME", &["spec", "volumeName"], ""),
        path("CAPACITY", &["status", "capacity", "storage"], ""),
        computed("ACCESS MODES", "claim_access_modes"),
        path("STORAGECLASS", &["spec", "storageClassName"], ""),
        path("VOLUMEATTRIBUTESCLASS", &["spec", "volumeAttributesClassName"], "<unset>"),
        AGE,
        wide("VOLUMEMODE", Cell::Path(&["spec", "volumeMode"], "Filesystem")),
    ],
};

/// Persistent volumes, provisioned when a claim is first used.
pub const PERSISTENTVOLUMES: Kind = Kind {
    group: "",
    version: "v1",
    kind: "PersistentVolume",
    plural: "persistentvolumes",
    singular: "persistentvolume",
    short: &["pv"],
    namespaced: false,
    access: Access::NoCreate,
    columns: &[
        NAME,
        path("CAPACITY", &["spec", "capacity", "storage"], ""),
        computed("ACCESS MODES", "volume_access_modes"),
        path("RECLAIM POLICY", &["spec", "persistentVolumeReclaimPolicy"], ""),
        computed("STATUS", "volume_status"),
        computed("CLAIM", "volume_claim"),
        path("STORAGECLASS", &["spec", "storageClassName"], ""),
        path("VOLUMEATTRIBUTESCLASS", &["spec", "volumeAttributesClassName"], "<unset>"),
        path("REASON", &["status", "reason"], ""),
        AGE,
        wide("VOLUMEMODE", Cell::Path(&["spec", "volumeMode"], "Filesystem")),
    ],
};

/// Events, retained for one hour.
pub const EVENTS: Kind = Kind {
    group: "",
    version: "v1",
    kind: "Event",
    plural: "events",
    singular: "event",
    short: &["ev"],
    namespaced: true,
    access: Access::ReadOnly,
    columns: &[
        computed("LAST SEEN", "event_last_seen"),
        path("TYPE", &["type"], ""),
        path("REASON", &["reason"], ""),
        computed("OBJECT", "event_object"),
        path("MESSAGE", &["message"], ""),
        wide("SOURCE", Cell::Path(&["source", "component"], "")),
        wide("COUNT", Cell::Path(&["count"], "1")),
    ],
};
