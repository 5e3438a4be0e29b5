//! The built-in kinds.
//!
//! The order of the entries is the listing and apply order, with dependencies first.
//! `tools/schema/generate` reads this file to find the kinds that need a schema.

use std::{borrow::Cow, sync::LazyLock};

use super::{Access, Kind};

/// Declares a constant for each kind, and [`KINDS`] as the list of them all.
macro_rules! builtin_kinds {
    ($(
        $(#[$doc:meta])*
        $name:ident {
            group: $group:literal, version: $version:literal, kind: $kind:literal,
            plural: $plural:literal, singular: $singular:literal, short: [$($short:literal),*],
            namespaced: $namespaced:literal, access: $access:ident,
        }
    )*) => {
        $(
            $(#[$doc])*
            pub const $name: Kind = Kind {
                kind: Cow::Borrowed($kind),
                group: Cow::Borrowed($group),
                version: Cow::Borrowed($version),
                plural: Cow::Borrowed($plural),
                singular: Cow::Borrowed($singular),
                short: Cow::Borrowed(&[$(Cow::Borrowed($short)),*]),
                namespaced: $namespaced,
                access: Access::$access,
            };
        )*

        /// All built-in kinds. Code that must also handle kinds added at run time uses a
        /// [`Registry`](super::Registry) instead.
        pub const KINDS: &[&Kind] = &[$(&$name),*];
    };
}

builtin_kinds! {
    /// Namespaces.
    NAMESPACES {
        group: "", version: "v1", kind: "Namespace",
        plural: "namespaces", singular: "namespace", short: ["ns"],
        namespaced: false, access: Full,
    }

    /// Nodes, created when a machine joins.
    NODES {
        group: "", version: "v1", kind: "Node",
        plural: "nodes", singular: "node", short: ["no"],
        namespaced: false, access: Full,
    }

    /// Custom resource definitions.
    CUSTOMRESOURCEDEFINITIONS {
        group: "apiextensions.k8s.io", version: "v1", kind: "CustomResourceDefinition",
        plural: "customresourcedefinitions", singular: "customresourcedefinition", short: ["crd", "crds"],
        namespaced: false, access: Full,
    }

    /// Limit ranges: default resources and per-container bounds in a namespace.
    LIMITRANGES {
        group: "", version: "v1", kind: "LimitRange",
        plural: "limitranges", singular: "limitrange", short: ["limits"],
        namespaced: true, access: Full,
    }

    /// Resource quotas: limits on the total usage of a namespace.
    RESOURCEQUOTAS {
        group: "", version: "v1", kind: "ResourceQuota",
        plural: "resourcequotas", singular: "resourcequota", short: ["quota"],
        namespaced: true, access: Full,
    }

    /// Priority classes: named pod priorities.
    PRIORITYCLASSES {
        group: "scheduling.k8s.io", version: "v1", kind: "PriorityClass",
        plural: "priorityclasses", singular: "priorityclass", short: ["pc"],
        namespaced: false, access: Full,
    }

    /// Runtime classes: the runtime handler, overhead and node constraints of a pod.
    RUNTIMECLASSES {
        group: "node.k8s.io", version: "v1", kind: "RuntimeClass",
        plural: "runtimeclasses", singular: "runtimeclass", short: [],
        namespaced: false, access: Full,
    }

    /// Config maps.
    CONFIGMAPS {
        group: "", version: "v1", kind: "ConfigMap",
        plural: "configmaps", singular: "configmap", short: ["cm"],
        namespaced: true, access: Full,
    }

    /// Secrets.
    SECRETS {
        group: "", version: "v1", kind: "Secret",
        plural: "secrets", singular: "secret", short: [],
        namespaced: true, access: Full,
    }

    /// Service accounts: the identities that pods run as.
    SERVICEACCOUNTS {
        group: "", version: "v1", kind: "ServiceAccount",
        plural: "serviceaccounts", singular: "serviceaccount", short: ["sa"],
        namespaced: true, access: Full,
    }

    /// Cluster roles: cluster-wide sets of permissions.
    CLUSTERROLES {
        group: "rbac.authorization.k8s.io", version: "v1", kind: "ClusterRole",
        plural: "clusterroles", singular: "clusterrole", short: [],
        namespaced: false, access: Full,
    }

    /// Cluster role bindings: grants of a cluster role in all namespaces.
    CLUSTERROLEBINDINGS {
        group: "rbac.authorization.k8s.io", version: "v1", kind: "ClusterRoleBinding",
        plural: "clusterrolebindings", singular: "clusterrolebinding", short: [],
        namespaced: false, access: Full,
    }

    /// Roles: sets of permissions in one namespace.
    ROLES {
        group: "rbac.authorization.k8s.io", version: "v1", kind: "Role",
        plural: "roles", singular: "role", short: [],
        namespaced: true, access: Full,
    }

    /// Role bindings: grants of a role or a cluster role in one namespace.
    ROLEBINDINGS {
        group: "rbac.authorization.k8s.io", version: "v1", kind: "RoleBinding",
        plural: "rolebindings", singular: "rolebinding", short: [],
        namespaced: true, access: Full,
    }

    /// Network policies.
    NETWORKPOLICIES {
        group: "networking.k8s.io", version: "v1", kind: "NetworkPolicy",
        plural: "networkpolicies", singular: "networkpolicy", short: ["netpol"],
        namespaced: true, access: Full,
    }

    /// Services.
    SERVICES {
        group: "", version: "v1", kind: "Service",
        plural: "services", singular: "service", short: ["svc"],
        namespaced: true, access: Full,
    }

    /// Endpoints: the backends of the Service with the same name.
    ENDPOINTS {
        group: "", version: "v1", kind: "Endpoints",
        plural: "endpoints", singular: "endpoints", short: ["ep"],
        namespaced: true, access: Full,
    }

    /// Endpoint slices: subsets of the backends of a Service.
    ENDPOINTSLICES {
        group: "discovery.k8s.io", version: "v1", kind: "EndpointSlice",
        plural: "endpointslices", singular: "endpointslice", short: [],
        namespaced: true, access: Full,
    }

    /// Pod disruption budgets.
    DISRUPTIONBUDGETS {
        group: "policy", version: "v1", kind: "PodDisruptionBudget",
        plural: "poddisruptionbudgets", singular: "poddisruptionbudget", short: ["pdb"],
        namespaced: true, access: Full,
    }

    /// Storage classes.
    STORAGECLASSES {
        group: "storage.k8s.io", version: "v1", kind: "StorageClass",
        plural: "storageclasses", singular: "storageclass", short: ["sc"],
        namespaced: false, access: Full,
    }

    /// Persistent volumes, written by users or provisioned when a claim is first used.
    PERSISTENTVOLUMES {
        group: "", version: "v1", kind: "PersistentVolume",
        plural: "persistentvolumes", singular: "persistentvolume", short: ["pv"],
        namespaced: false, access: Full,
    }

    /// Persistent volume claims.
    PERSISTENTVOLUMECLAIMS {
        group: "", version: "v1", kind: "PersistentVolumeClaim",
        plural: "persistentvolumeclaims", singular: "persistentvolumeclaim", short: ["pvc"],
        namespaced: true, access: Full,
    }

    /// Pod templates.
    PODTEMPLATES {
        group: "", version: "v1", kind: "PodTemplate",
        plural: "podtemplates", singular: "podtemplate", short: [],
        namespaced: true, access: Full,
    }

    /// Pods.
    PODS {
        group: "", version: "v1", kind: "Pod",
        plural: "pods", singular: "pod", short: ["po"],
        namespaced: true, access: Full,
    }

    /// Replication controllers: the predecessor of replica sets.
    REPLICATIONCONTROLLERS {
        group: "", version: "v1", kind: "ReplicationController",
        plural: "replicationcontrollers", singular: "replicationcontroller", short: ["rc"],
        namespaced: true, access: Full,
    }

    /// Replica sets.
    REPLICASETS {
        group: "apps", version: "v1", kind: "ReplicaSet",
        plural: "replicasets", singular: "replicaset", short: ["rs"],
        namespaced: true, access: Full,
    }

    /// Deployments.
    DEPLOYMENTS {
        group: "apps", version: "v1", kind: "Deployment",
        plural: "deployments", singular: "deployment", short: ["deploy"],
        namespaced: true, access: Full,
    }

    /// Daemon sets.
    DAEMONSETS {
        group: "apps", version: "v1", kind: "DaemonSet",
        plural: "daemonsets", singular: "daemonset", short: ["ds"],
        namespaced: true, access: Full,
    }

    /// Stateful sets.
    STATEFULSETS {
        group: "apps", version: "v1", kind: "StatefulSet",
        plural: "statefulsets", singular: "statefulset", short: ["sts"],
        namespaced: true, access: Full,
    }

    /// Controller revisions: the current and past pod templates of a StatefulSet.
    CONTROLLERREVISIONS {
        group: "apps", version: "v1", kind: "ControllerRevision",
        plural: "controllerrevisions", singular: "controllerrevision", short: [],
        namespaced: true, access: Full,
    }

    /// Jobs.
    JOBS {
        group: "batch", version: "v1", kind: "Job",
        plural: "jobs", singular: "job", short: [],
        namespaced: true, access: Full,
    }

    /// Cron jobs.
    CRONJOBS {
        group: "batch", version: "v1", kind: "CronJob",
        plural: "cronjobs", singular: "cronjob", short: ["cj"],
        namespaced: true, access: Full,
    }

    /// Horizontal pod autoscalers.
    HORIZONTALPODAUTOSCALERS {
        group: "autoscaling", version: "v2", kind: "HorizontalPodAutoscaler",
        plural: "horizontalpodautoscalers", singular: "horizontalpodautoscaler", short: ["hpa"],
        namespaced: true, access: Full,
    }

    /// Ingress classes.
    INGRESSCLASSES {
        group: "networking.k8s.io", version: "v1", kind: "IngressClass",
        plural: "ingressclasses", singular: "ingressclass", short: [],
        namespaced: false, access: Full,
    }

    /// Ingresses: HTTP routes for an ingress controller.
    INGRESSES {
        group: "networking.k8s.io", version: "v1", kind: "Ingress",
        plural: "ingresses", singular: "ingress", short: ["ing"],
        namespaced: true, access: Full,
    }

    /// Service CIDRs.
    SERVICECIDRS {
        group: "networking.k8s.io", version: "v1", kind: "ServiceCIDR",
        plural: "servicecidrs", singular: "servicecidr", short: [],
        namespaced: false, access: Full,
    }

    /// IP addresses. Service IPs are allocated through [`ADDRESSES`] instead.
    IPADDRESSES {
        group: "networking.k8s.io", version: "v1", kind: "IPAddress",
        plural: "ipaddresses", singular: "ipaddress", short: ["ip"],
        namespaced: false, access: Full,
    }

    /// Leases, which clients use for leader election.
    LEASES {
        group: "coordination.k8s.io", version: "v1", kind: "Lease",
        plural: "leases", singular: "lease", short: [],
        namespaced: true, access: Full,
    }

    /// Certificate signing requests.
    CERTIFICATESIGNINGREQUESTS {
        group: "certificates.k8s.io", version: "v1", kind: "CertificateSigningRequest",
        plural: "certificatesigningrequests", singular: "certificatesigningrequest", short: ["csr"],
        namespaced: false, access: Full,
    }

    /// CSI drivers.
    CSIDRIVERS {
        group: "storage.k8s.io", version: "v1", kind: "CSIDriver",
        plural: "csidrivers", singular: "csidriver", short: [],
        namespaced: false, access: Full,
    }

    /// CSI nodes: the CSI drivers of one node.
    CSINODES {
        group: "storage.k8s.io", version: "v1", kind: "CSINode",
        plural: "csinodes", singular: "csinode", short: [],
        namespaced: false, access: Full,
    }

    /// CSI storage capacities.
    CSISTORAGECAPACITIES {
        group: "storage.k8s.io", version: "v1", kind: "CSIStorageCapacity",
        plural: "csistoragecapacities", singular: "csistoragecapacity", short: [],
        namespaced: true, access: Full,
    }

    /// Volume attachments.
    VOLUMEATTACHMENTS {
        group: "storage.k8s.io", version: "v1", kind: "VolumeAttachment",
        plural: "volumeattachments", singular: "volumeattachment", short: [],
        namespaced: false, access: Full,
    }

    /// Volume attributes classes.
    VOLUMEATTRIBUTESCLASSES {
        group: "storage.k8s.io", version: "v1", kind: "VolumeAttributesClass",
        plural: "volumeattributesclasses", singular: "volumeattributesclass", short: ["vac"],
        namespaced: false, access: Full,
    }

    /// Device classes, for dynamic resource allocation.
    DEVICECLASSES {
        group: "resource.k8s.io", version: "v1", kind: "DeviceClass",
        plural: "deviceclasses", singular: "deviceclass", short: [],
        namespaced: false, access: Full,
    }

    /// Resource claims, for dynamic resource allocation.
    RESOURCECLAIMS {
        group: "resource.k8s.io", version: "v1", kind: "ResourceClaim",
        plural: "resourceclaims", singular: "resourceclaim", short: [],
        namespaced: true, access: Full,
    }

    /// Resource claim templates, for dynamic resource allocation.
    RESOURCECLAIMTEMPLATES {
        group: "resource.k8s.io", version: "v1", kind: "ResourceClaimTemplate",
        plural: "resourceclaimtemplates", singular: "resourceclaimtemplate", short: [],
        namespaced: true, access: Full,
    }

    /// Resource slices, for dynamic resource allocation.
    RESOURCESLICES {
        group: "resource.k8s.io", version: "v1", kind: "ResourceSlice",
        plural: "resourceslices", singular: "resourceslice", short: [],
        namespaced: false, access: Full,
    }

    /// Priority levels, for API Priority and Fairness.
    PRIORITYLEVELCONFIGURATIONS {
        group: "flowcontrol.apiserver.k8s.io", version: "v1", kind: "PriorityLevelConfiguration",
        plural: "prioritylevelconfigurations", singular: "prioritylevelconfiguration", short: [],
        namespaced: false, access: Full,
    }

    /// Flow schemas, for API Priority and Fairness.
    FLOWSCHEMAS {
        group: "flowcontrol.apiserver.k8s.io", version: "v1", kind: "FlowSchema",
        plural: "flowschemas", singular: "flowschema", short: [],
        namespaced: false, access: Full,
    }

    /// API services: the servers of aggregated API groups.
    APISERVICES {
        group: "apiregistration.k8s.io", version: "v1", kind: "APIService",
        plural: "apiservices", singular: "apiservice", short: [],
        namespaced: false, access: Full,
    }

    /// Validating admission policies.
    VALIDATINGADMISSIONPOLICIES {
        group: "admissionregistration.k8s.io", version: "v1", kind: "ValidatingAdmissionPolicy",
        plural: "validatingadmissionpolicies", singular: "validatingadmissionpolicy", short: [],
        namespaced: false, access: Full,
    }

    /// Validating admission policy bindings.
    VALIDATINGADMISSIONPOLICYBINDINGS {
        group: "admissionregistration.k8s.io", version: "v1", kind: "ValidatingAdmissionPolicyBinding",
        plural: "validatingadmissionpolicybindings", singular: "validatingadmissionpolicybinding", short: [],
        namespaced: false, access: Full,
    }

    /// Mutating admission webhooks.
    MUTATINGWEBHOOKCONFIGURATIONS {
        group: "admissionregistration.k8s.io", version: "v1", kind: "MutatingWebhookConfiguration",
        plural: "mutatingwebhookconfigurations", singular: "mutatingwebhookconfiguration", short: [],
        namespaced: false, access: Full,
    }

    /// Validating admission webhooks.
    VALIDATINGWEBHOOKCONFIGURATIONS {
        group: "admissionregistration.k8s.io", version: "v1", kind: "ValidatingWebhookConfiguration",
        plural: "validatingwebhookconfigurations", singular: "validatingwebhookconfiguration", short: [],
        namespaced: false, access: Full,
    }

    /// Events, retained for one hour.
    EVENTS {
        group: "", version: "v1", kind: "Event",
        plural: "events", singular: "event", short: ["ev"],
        namespaced: true, access: Full,
    }

    /// The cluster's configuration, in one object named `cluster`: address ranges, DNS zone, the CA
    /// certificates and the sealed CA key.
    CLUSTERS {
        group: "quorate.dev", version: "v1", kind: "Cluster",
        plural: "clusters", singular: "cluster", short: [],
        namespaced: false, access: Internal,
    }

    /// Join tokens: a sealed verifier, the remaining uses and the expiry time.
    JOINTOKENS {
        group: "quorate.dev", version: "v1", kind: "JoinToken",
        plural: "jointokens", singular: "jointoken", short: [],
        namespaced: false, access: Internal,
    }

    /// Registered and revoked users: their groups and the ID in their certificates.
    USERS {
        group: "quorate.dev", version: "v1", kind: "User",
        plural: "users", singular: "user", short: [],
        namespaced: false, access: Internal,
    }

    /// Address allocations: one object per Service IP and per node pod CIDR. They are created with a
    /// compare, so none is allocated twice.
    ADDRESSES {
        group: "quorate.dev", version: "v1", kind: "Address",
        plural: "addresses", singular: "address", short: [],
        namespaced: false, access: Internal,
    }

    /// The dates of the claims to hosts, ports and addresses. See [`quorate_routing::claims`].
    CLAIMRECORDS {
        group: "quorate.dev", version: "v1", kind: "ClaimRecord",
        plural: "claimrecords", singular: "claimrecord", short: [],
        namespaced: false, access: Internal,
    }

    /// Moves, backups, restores and clones of volumes. See [`quorate_storage::volume_operation`].
    VOLUMEOPERATIONS {
        group: "quorate.dev", version: "v1", kind: "VolumeOperation",
        plural: "volumeoperations", singular: "volumeoperation", short: [],
        namespaced: false, access: Internal,
    }

    /// The standby copies of claims. See [`quorate_storage::standby`].
    STANDBYS {
        group: "quorate.dev", version: "v1", kind: "Standby",
        plural: "standbys", singular: "standby", short: [],
        namespaced: false, access: Internal,
    }

    /// The status of Compose projects. See [`crate::compose::project`].
    COMPOSEPROJECTS {
        group: "quorate.dev", version: "v1", kind: "ComposeProject",
        plural: "composeprojects", singular: "composeproject", short: [],
        namespaced: false, access: Internal,
    }

    /// What the active operation of each Compose project is to do.
    COMPOSEORDERS {
        group: "quorate.dev", version: "v1", kind: "ComposeOrder",
        plural: "composeorders", singular: "composeorder", short: [],
        namespaced: false, access: Internal,
    }

    /// The copies of replicated volumes. See [`quorate_storage::replicated_volume`].
    REPLICATEDVOLUMES {
        group: "quorate.dev", version: "v1", kind: "ReplicatedVolume",
        plural: "replicatedvolumes", singular: "replicatedvolume", short: [],
        namespaced: false, access: Internal,
    }

    /// Images loaded by users. Each maps a name to an image ID, so that all nodes resolve the name
    /// identically.
    IMAGES {
        group: "quorate.dev", version: "v1", kind: "Image",
        plural: "images", singular: "image", short: [],
        namespaced: false, access: Internal,
    }
}

/// The kinds that have a settable replica count.
pub const SCALABLE: &[&Kind] = &[&DEPLOYMENTS, &REPLICASETS, &REPLICATIONCONTROLLERS, &STATEFULSETS];

/// The basic kinds: workloads, their configuration and storage, Services, and the objects that limit them.
pub const BASIC_KINDS: &[&Kind] = &[
    &NAMESPACES,
    &NODES,
    &LIMITRANGES,
    &RESOURCEQUOTAS,
    &PRIORITYCLASSES,
    &CONFIGMAPS,
    &SECRETS,
    &SERVICEACCOUNTS,
    &SERVICES,
    &DISRUPTIONBUDGETS,
    &STORAGECLASSES,
    &PERSISTENTVOLUMES,
    &PERSISTENTVOLUMECLAIMS,
    &PODS,
    &REPLICASETS,
    &DEPLOYMENTS,
    &DAEMONSETS,
    &STATEFULSETS,
    &CONTROLLERREVISIONS,
    &JOBS,
    &CRONJOBS,
    &HORIZONTALPODAUTOSCALERS,
    &EVENTS,
];

/// The kinds in the `all` category, in `kubectl`'s display order.
pub const ALL: [&Kind; 10] = [
    &PODS,
    &REPLICATIONCONTROLLERS,
    &SERVICES,
    &DAEMONSETS,
    &DEPLOYMENTS,
    &REPLICASETS,
    &STATEFULSETS,
    &HORIZONTALPODAUTOSCALERS,
    &CRONJOBS,
    &JOBS,
];

/// The second API group in which Events are served.
pub const EVENTS_GROUP: &str = "events.k8s.io";

/// The API versions that are served but not stored. See [`crate::meta::version_conversion`].
pub static OLDER_VERSIONS: LazyLock<[Kind; 3]> = LazyLock::new(|| {
    [
        Kind { version: "v1".into(), ..HORIZONTALPODAUTOSCALERS },
        Kind { version: "v1beta1".into(), ..CRONJOBS },
        Kind { group: EVENTS_GROUP.into(), ..EVENTS },
    ]
});

/// Returns the [`ADDRESSES`] name of a node's pod CIDR, such as `10.214.1.0-24` for
/// `10.214.1.0/24`.
#[must_use]
pub fn range_name(range: &str) -> String {
    range.replace('/', "-")
}
