//! The inventory's entries for the backups, the operations and the space of local volumes.

use super::{Entry, Location, Writer};
use crate::kinds::{NAMESPACES, NODES, PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES, PODS};

/// The entries, in the order of the reference page.
pub(super) const ENTRIES: &[Entry] = &[
    Entry {
        key: "quorate.dev/backup-every",
        kinds: &[&PERSISTENTVOLUMECLAIMS, &NAMESPACES],
        location: Location::Annotation,
        writer: Writer::Editors,
        effect: "The interval of scheduled backups, or `never`.",
    },
    Entry {
        key: "quorate.dev/backup-keep",
        kinds: &[&PERSISTENTVOLUMECLAIMS, &NAMESPACES],
        location: Location::Annotation,
        writer: Writer::Editors,
        effect: "The number of scheduled backups that are kept of each claim.",
    },
    Entry {
        key: "quorate.dev/backup-command",
        kinds: &[&PODS],
        location: Location::Annotation,
        writer: Writer::Other("The pod's creator, or editors who may also `create` `pods/exec`"),
        effect: "The command that runs in the pod before its volumes are backed up.",
    },
    Entry {
        key: "quorate.dev/backup-container",
        kinds: &[&PODS],
        location: Location::Annotation,
        writer: Writer::Other("The pod's creator, or editors who may also `create` `pods/exec`"),
        effect: "The container in which the backup command runs.",
    },
    Entry {
        key: "quorate.dev/backup-timeout",
        kinds: &[&PODS],
        location: Location::Annotation,
        writer: Writer::Editors,
        effect: "The time that the backup command may take.",
    },
    Entry {
        key: "quorate.dev/backup-freeze-limit",
        kinds: &[&PODS],
        location: Location::Annotation,
        writer: Writer::Editors,
        effect: "The time for which a backup may freeze the pod.",
    },
    Entry {
        key: "quorate.dev/last-backup",
        kinds: &[&PERSISTENTVOLUMECLAIMS],
        location: Location::Annotation,
        writer: Writer::Cluster,
        effect: "The time of the claim's last backup, from which the next one is scheduled.",
    },
    Entry {
        key: "quorate.dev/backup-failure",
        kinds: &[&PERSISTENTVOLUMECLAIMS],
        location: Location::Annotation,
        writer: Writer::Cluster,
        effect: "The failures since the last backup, which delay the next attempt.",
    },
    Entry {
        key: "quorate.dev/volume-operation",
        kinds: &[&PERSISTENTVOLUMECLAIMS],
        location: Location::Annotation,
        writer: Writer::Cluster,
        effect: "The move, backup, restore or clone that has locked the claim.",
    },
    Entry {
        key: "quorate.dev/volume-hold",
        kinds: &[&PERSISTENTVOLUMECLAIMS],
        location: Location::Annotation,
        writer: Writer::Cluster,
        effect: "Keeps the claim's pods from being scheduled or started, and says why.",
    },
    Entry {
        key: "quorate.dev/stale-copies",
        kinds: &[&PERSISTENTVOLUMES],
        location: Location::Annotation,
        writer: Writer::Cluster,
        effect: "The outdated copies that moves have left behind, which no node may adopt.",
    },
    Entry {
        key: "quorate.dev/used-bytes",
        kinds: &[&PERSISTENTVOLUMES],
        location: Location::Annotation,
        writer: Writer::Cluster,
        effect: "The space that the volume uses, while it exceeds its request.",
    },
    Entry {
        key: "quorate.dev/volume-free-bytes",
        kinds: &[&NODES],
        location: Location::Annotation,
        writer: Writer::Cluster,
        effect: "The node's approximate free space for volumes, which the scheduler considers.",
    },
];
