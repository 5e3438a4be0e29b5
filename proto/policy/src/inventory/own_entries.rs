//! The inventory's entries for Quorate's own keys and settings.
//!
//! Before making a new key writable, consider what a tenant or an editor of Nodes gains by forging
//! it. A key that the CLI writes through the API cannot belong to [`Writer::Cluster`].

use quorate_objects::kinds::{
    CONFIGMAPS, CONTROLLERREVISIONS, DAEMONSETS, DEPLOYMENTS, INGRESSCLASSES, INGRESSES, JOBS, NAMESPACES, NODES,
    PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES, PODS, REPLICASETS, SECRETS, SERVICES, STATEFULSETS, STORAGECLASSES,
};

use super::{Entry, Location, Permission, Writer};

/// The permission to promote a node.
pub(super) const NODE_ROLES: Permission = Permission { verb: "update", resource: "noderoles" };

/// The permission to send a worker the Secrets of all Ingresses.
const INGRESS_NODES: Permission = Permission { verb: "update", resource: "ingressnodes" };

/// The permission to decide who authenticates.
const SECURITY_SETTINGS: Permission = Permission { verb: "update", resource: "securitysettings" };

/// The permission to obtain a backup, which contains all Secrets.
const BACKUPS: Permission = Permission { verb: "create", resource: "backups" };

/// The permission to have the problems of all namespaces sent to any address that a member reaches.
const NOTIFICATIONS: Permission = Permission { verb: "update", resource: "notifications" };

/// The entries, in the order of the reference page.
pub(super) const ENTRIES: &[Entry] = &[
    // Nodes
    Entry {
        key: "quorate.dev/role",
        kinds: &[&NODES],
        location: Location::Label,
        writer: Writer::Cluster,
        effect: "Marks a worker or a witness. A node without it is a member, and receives the cluster key.",
    },
    Entry {
        key: "quorate.dev/public-key",
        kinds: &[&NODES],
        location: Location::Annotation,
        writer: Writer::Cluster,
        effect: "The key with which the node can renew its certificate.",
    },
    Entry {
        key: "quorate.dev/issuer",
        kinds: &[&NODES],
        location: Location::Annotation,
        writer: Writer::Cluster,
        effect: "The CA of the node's certificate. A rotation waits for it to change. A request for a new ID can be retried only until it is set.",
    },
    Entry {
        key: "quorate.dev/promotion",
        kinds: &[&NODES],
        location: Location::Annotation,
        writer: Writer::Cluster,
        effect: "Lets a worker become a member. `quorate node promote` sets it.",
    },
    Entry {
        key: "quorate.dev/joined-with",
        kinds: &[&NODES],
        location: Location::Annotation,
        writer: Writer::Cluster,
        effect: "The join request whose retry receives this node's identity.",
    },
    Entry {
        key: "quorate.dev/joined-version",
        kinds: &[&NODES],
        location: Location::Annotation,
        writer: Writer::Cluster,
        effect: "The version of a node that joined with release 0.1, until the node reports one.",
    },
    Entry {
        key: "quorate.dev/replaced",
        kinds: &[&NODES],
        location: Location::Annotation,
        writer: Writer::Cluster,
        effect: "The request that gave the node its ID. Only members of releases before 0.3 read it.",
    },
    Entry {
        key: "quorate.dev/apart",
        kinds: &[&NODES],
        location: Location::Annotation,
        writer: Writer::Cluster,
        effect: "Makes the members ignore a node that was recovered alone.",
    },
    Entry {
        key: "quorate.dev/leave",
        kinds: &[&NODES],
        location: Location::Finalizer,
        writer: Writer::Cluster,
        effect: "Keeps a leaving node until it neither votes nor runs pods. Any other terminating node is locked out.",
    },
    Entry {
        key: "quorate.dev/leaving",
        kinds: &[&NODES],
        location: Location::Taint,
        writer: Writer::Cluster,
        effect: "Evicts the pods of a leaving node within their disruption budgets.",
    },
    Entry {
        key: "quorate.dev/ingress",
        kinds: &[&NODES],
        location: Location::Label,
        writer: Writer::Permission(INGRESS_NODES),
        effect: "With `true`, a worker serves Ingresses and receives their Secrets.",
    },
    Entry {
        key: "quorate.dev/runtime",
        kinds: &[&NODES],
        location: Location::Label,
        writer: Writer::Cluster,
        effect: "The node's container runtime. A Compose service with the Docker socket avoids `native`.",
    },
    Entry {
        key: "quorate.dev/metered",
        kinds: &[&NODES],
        location: Location::Label,
        writer: Writer::Editors,
        effect: "With `true`, a worker gets fewer updates and is never promoted automatically.",
    },
    Entry {
        key: "quorate.dev/voter",
        kinds: &[&NODES],
        location: Location::Label,
        writer: Writer::Editors,
        effect: "With `never`, a member does not vote.",
    },
    Entry {
        key: "quorate.dev/extended-resources",
        kinds: &[&NODES],
        location: Location::Annotation,
        writer: Writer::ClusterAndEditors,
        effect: "The resources that clients added to the node's capacity, which the node keeps.",
    },
    Entry {
        key: "quorate.dev/hold-volumes",
        kinds: &[&NODES],
        location: Location::Finalizer,
        writer: Writer::Cluster,
        effect: "Keeps a deleted node's object until all of its single-node CSI volumes are on hold.",
    },
    Entry {
        key: "quorate.dev/volumes-in-use-generation",
        kinds: &[&NODES],
        location: Location::Annotation,
        writer: Writer::Cluster,
        effect: "Keeps a delayed report from removing a newer entry in `status.volumesInUse`.",
    },
    // Pods and workloads
    Entry {
        key: "quorate.dev/forced",
        kinds: &[&PODS],
        location: Location::Annotation,
        writer: Writer::Cluster,
        effect: "Removes a force-deleted pod as soon as its node fails.",
    },
    Entry {
        key: "quorate.dev/container-options",
        kinds: &[&PODS],
        location: Location::Annotation,
        writer: Writer::Other("The pod's creator, within Pod Security"),
        effect: "The Docker settings for which Kubernetes has no field, such as a named user, devices and ulimits.",
    },
    Entry {
        key: "quorate.dev/displaced-until",
        kinds: &[&PODS],
        location: Location::Annotation,
        writer: Writer::Cluster,
        effect: "A pod on an unreachable node counts as no replica, and is evicted at this time.",
    },
    Entry {
        key: "quorate.dev/failed-before",
        kinds: &[&PODS],
        location: Location::Annotation,
        writer: Writer::Cluster,
        effect: "The failures that delay the replacement of a DaemonSet's pod.",
    },
    Entry {
        key: "quorate.dev/rebalance-to",
        kinds: &[&PODS],
        location: Location::Annotation,
        writer: Writer::ClusterAndEditors,
        effect: "The node that the pod's replacement prefers. `quorate rebalance` sets it too.",
    },
    Entry {
        key: "quorate.dev/auto-rebalance",
        kinds: &[&NAMESPACES],
        location: Location::Annotation,
        writer: Writer::Editors,
        effect: "With `true` on `kube-system`, the leader rebalances pods.",
    },
    Entry {
        key: "quorate.dev/auto-rollback",
        kinds: &[&DEPLOYMENTS],
        location: Location::Annotation,
        writer: Writer::Editors,
        effect: "With `true`, a failed rollout returns to the last good revision.",
    },
    Entry {
        key: "quorate.dev/restart-on-config-change",
        kinds: &[&DEPLOYMENTS, &STATEFULSETS, &DAEMONSETS],
        location: Location::Annotation,
        writer: Writer::Editors,
        effect: "With `true`, a change to a ConfigMap or Secret replaces the pods that use it.",
    },
    Entry {
        key: "quorate.dev/rolled-out",
        kinds: &[&REPLICASETS],
        location: Location::Annotation,
        writer: Writer::Cluster,
        effect: "Marks a revision as good, and so as the target of an automatic rollback.",
    },
    Entry {
        key: "quorate.dev/config-versions",
        kinds: &[&REPLICASETS, &CONTROLLERREVISIONS],
        location: Location::Annotation,
        writer: Writer::Cluster,
        effect: "The versions of the ConfigMaps and Secrets that the revision's pods started with.",
    },
    Entry {
        key: "quorate.dev/index-failures",
        kinds: &[&JOBS],
        location: Location::Annotation,
        writer: Writer::Cluster,
        effect: "The failures of each index, which count against `backoffLimitPerIndex`.",
    },
    Entry {
        key: "images.quorate.dev/",
        kinds: &[],
        location: Location::Annotation,
        writer: Writer::Other("The cluster, from a member's status report"),
        effect: "Pins the image of one container of a template, on a ReplicaSet or a ControllerRevision.",
    },
    // Volumes and Ingresses
    Entry {
        key: "quorate.dev/local",
        kinds: &[&STORAGECLASSES],
        location: Location::Value,
        writer: Writer::Editors,
        effect: "As `provisioner`, selects node-local volumes.",
    },
    Entry {
        key: "quorate.dev/tried-nodes",
        kinds: &[&PERSISTENTVOLUMECLAIMS],
        location: Location::Annotation,
        writer: Writer::ClusterAndEditors,
        effect: "The nodes that were selected for an unbound claim, and that the scheduler does not select again.",
    },
    Entry {
        key: "quorate.dev/retry-nodes-at",
        kinds: &[&PERSISTENTVOLUMECLAIMS],
        location: Location::Annotation,
        writer: Writer::ClusterAndEditors,
        effect: "The time at which the tried nodes can be selected again.",
    },
    Entry {
        key: "quorate.dev/node-uid",
        kinds: &[&PERSISTENTVOLUMES],
        location: Location::Annotation,
        writer: Writer::Cluster,
        effect: "The node that has the volume's data, and that may report its removal.",
    },
    Entry {
        key: "quorate.dev/attached-node",
        kinds: &[&PERSISTENTVOLUMES],
        location: Location::Annotation,
        writer: Writer::Cluster,
        effect: "The one node that may use a single-node CSI volume.",
    },
    Entry {
        key: "quorate.dev/data",
        kinds: &[&PERSISTENTVOLUMES],
        location: Location::Finalizer,
        writer: Writer::Other("The cluster; editors can remove it"),
        effect: "Keeps a provisioned volume until its node has removed the data.",
    },
    Entry {
        key: "quorate.dev/attach-hold",
        kinds: &[&PERSISTENTVOLUMES],
        location: Location::Annotation,
        writer: Writer::ClusterAndEditors,
        effect: "Keeps a CSI volume from being attached or detached, while a machine outside the cluster may use it.",
    },
    Entry {
        key: "quorate.dev/ingress",
        kinds: &[&INGRESSCLASSES],
        location: Location::Value,
        writer: Writer::Editors,
        effect: "As `spec.controller`, selects the built-in Ingress controller.",
    },
    Entry {
        key: "quorate.dev/tls",
        kinds: &[&INGRESSES],
        location: Location::Annotation,
        writer: Writer::Editors,
        effect: "Requests certificates from ACME or from the cluster's Ingress CA.",
    },
    Entry {
        key: "quorate.dev/shared-with",
        kinds: &[&INGRESSES, &SERVICES],
        location: Location::Annotation,
        writer: Writer::Editors,
        effect: "The namespaces that may add paths to the hosts of an Ingress, or share a Service's floating address.",
    },
    Entry {
        key: "quorate.dev/all-ports",
        kinds: &[&SERVICES],
        location: Location::Annotation,
        writer: Writer::Editors,
        effect: "With `true`, the cluster IP also forwards the ports and protocols that the Service does not list.",
    },
    Entry {
        key: "quorate.dev/dns-names",
        kinds: &[&SERVICES],
        location: Location::Annotation,
        writer: Writer::Editors,
        effect: "Further DNS names of the Service, below its own namespace.",
    },
    Entry {
        key: "quorate.dev/dns-networks",
        kinds: &[&SERVICES, &PODS],
        location: Location::Annotation,
        writer: Writer::Editors,
        effect: "Lets a pod resolve names as in Docker, also those of other namespaces on a network that both list.",
    },
    Entry {
        key: "quorate.dev/allow-backends-from",
        kinds: &[&SERVICES, &NAMESPACES],
        location: Location::Annotation,
        writer: Writer::Editors,
        effect: "The other namespaces whose Ingresses and EndpointSlices may lead to the Service or the namespace.",
    },
    Entry {
        key: "quorate.dev/allow-node-backends",
        kinds: &[&NAMESPACES],
        location: Location::Annotation,
        writer: Writer::Editors,
        effect: "Lets the namespace's Ingresses connect to the addresses of nodes.",
    },
    Entry {
        key: "quorate.dev/issued-by",
        kinds: &[&SECRETS],
        location: Location::Annotation,
        writer: Writer::ClusterAndEditors,
        effect: "Lets the cluster renew the Secret. A restored Secret must keep it.",
    },
    Entry {
        key: "quorate.dev/tls-failures",
        kinds: &[&INGRESSES],
        location: Location::Annotation,
        writer: Writer::ClusterAndEditors,
        effect: "The failed attempts to issue the Ingress's certificates. Removing it ends their backoff.",
    },
    // Compose
    Entry {
        key: "quorate.dev/compose-project",
        kinds: &[],
        location: Location::Label,
        writer: Writer::Editors,
        effect: "The project whose `quorate compose` commands change and delete the object.",
    },
    Entry {
        key: "quorate.dev/compose-record",
        kinds: &[&CONFIGMAPS],
        location: Location::Label,
        writer: Writer::Editors,
        effect: "The project whose images and mounts the ConfigMap records.",
    },
    Entry {
        key: "quorate.dev/compose-volume",
        kinds: &[&PERSISTENTVOLUMECLAIMS],
        location: Location::Annotation,
        writer: Writer::Editors,
        effect: "What the claim stands for, which decides whether `quorate compose down -v` deletes it.",
    },
    Entry {
        key: "quorate.dev/compose-service",
        kinds: &[],
        location: Location::Label,
        writer: Writer::Editors,
        effect: "The service that the object belongs to.",
    },
    Entry {
        key: "quorate.dev/compose-one-off",
        kinds: &[&PODS],
        location: Location::Label,
        writer: Writer::Editors,
        effect: "The service from which `quorate compose run` created the pod.",
    },
    Entry {
        key: "quorate.dev/start-on-attach",
        kinds: &[&PODS],
        location: Location::Annotation,
        writer: Writer::Editors,
        effect: "Delays the named container's start by up to 30 s, until `quorate compose run` has attached to it.",
    },
    Entry {
        key: "quorate.dev/stopped",
        kinds: &[&PODS, &DEPLOYMENTS, &DAEMONSETS, &JOBS],
        location: Location::Annotation,
        writer: Writer::Editors,
        effect: "Keeps the containers of a pod, or of a workload's new pods, stopped. Holds their grace period.",
    },
    Entry {
        key: "quorate.dev/paused",
        kinds: &[&PODS],
        location: Location::Annotation,
        writer: Writer::Editors,
        effect: "Keeps the processes of a pod frozen.",
    },
    Entry {
        key: "quorate.dev/signal",
        kinds: &[&PODS],
        location: Location::Annotation,
        writer: Writer::Editors,
        effect: "Sends a signal to the named containers, once for each value.",
    },
    Entry {
        key: "quorate.dev/compose-stopped",
        kinds: &[&DEPLOYMENTS, &DAEMONSETS, &JOBS],
        location: Location::Annotation,
        writer: Writer::Editors,
        effect: "Marks a service that `quorate compose stop` has stopped, and holds its number of replicas.",
    },
    Entry {
        key: "quorate.dev/compose-unhealthy-after",
        kinds: &[&PODS],
        location: Location::Annotation,
        writer: Writer::Editors,
        effect: "The age in seconds from which each container that fails its health check is reported as unhealthy.",
    },
    Entry {
        key: "quorate.dev/compose-inputs",
        kinds: &[&PODS, &CONFIGMAPS, &SECRETS],
        location: Location::Annotation,
        writer: Writer::Editors,
        effect: "Replaces a service's pods when its loaded image or its configuration changes, or on request.",
    },
    Entry {
        key: "quorate.dev/compose-populated",
        kinds: &[&PERSISTENTVOLUMECLAIMS],
        location: Location::Annotation,
        writer: Writer::Editors,
        effect: "Records that `quorate compose up` or `quorate volume import` has filled the volume.",
    },
    Entry {
        key: "quorate.dev/compose-fill",
        kinds: &[&PERSISTENTVOLUMECLAIMS, &PODS],
        location: Location::Annotation,
        writer: Writer::Editors,
        effect: "The source from which `quorate compose up` began to fill the volume. It repeats an unfinished fill, \
            and deletes the pod that it used. `quorate volume import` sets it too.",
    },
    Entry {
        key: "network.compose.quorate.dev/",
        kinds: &[&PODS],
        location: Location::Label,
        writer: Writer::Editors,
        effect: "The networks that the project's NetworkPolicies admit the pod to.",
    },
    // Settings
    Entry {
        key: "kube-system/quorate-security",
        kinds: &[&CONFIGMAPS],
        location: Location::Object,
        writer: Writer::Permission(SECURITY_SETTINGS),
        effect: "Single sign-on, the Pod Security default, the API's certificates and the audit log.",
    },
    Entry {
        key: "kube-system/quorate-backup",
        kinds: &[&CONFIGMAPS],
        location: Location::Object,
        writer: Writer::Permission(BACKUPS),
        effect: "The backup schedule, and the keys that can decrypt the scheduled backups.",
    },
    Entry {
        key: "kube-system/quorate-notifications",
        kinds: &[&SECRETS],
        location: Location::Object,
        writer: Writer::Permission(NOTIFICATIONS),
        effect: "The receivers to which the problems of all namespaces and the heartbeats are sent.",
    },
    Entry {
        key: "kube-system/quorate-notification-state",
        kinds: &[&SECRETS],
        location: Location::Object,
        writer: Writer::Permission(NOTIFICATIONS),
        effect: "The leader's record of the problems that each receiver has been told of.",
    },
    Entry {
        key: "kube-system/quorate-network",
        kinds: &[&CONFIGMAPS],
        location: Location::Object,
        writer: Writer::Editors,
        effect: "The network settings.",
    },
    Entry {
        key: "kube-system/quorate-ingress-ca",
        kinds: &[&SECRETS],
        location: Location::Object,
        writer: Writer::ClusterAndEditors,
        effect: "The CA that signs the certificates of Ingresses.",
    },
    Entry {
        key: "kube-system/quorate-acme-account",
        kinds: &[&SECRETS],
        location: Location::Object,
        writer: Writer::ClusterAndEditors,
        effect: "The cluster's ACME account.",
    },
];
