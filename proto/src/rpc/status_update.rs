//! The status updates that a node reports.

use serde::{Deserialize, Serialize};

use super::{
    image::TemplateImage,
    storage::{CsiDriverReport, ExpansionStep, SpaceReport},
};
use crate::{codec::bounded_vec, kv::txn::Document};

/// A status update that a node reports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StatusUpdate {
    /// The status of a pod bound to the node: a merge patch of `status`.
    Pod {
        /// The pod's namespace.
        namespace: String,
        /// The pod's name.
        name: String,
        /// The pod's UID, which distinguishes it from other pods with the same name.
        uid: String,
        /// The patch, as JSON.
        status: Document,
    },
    /// A terminating pod has no containers left.
    PodTerminated {
        /// The pod's namespace.
        namespace: String,
        /// The pod's name.
        name: String,
        /// The pod's uid.
        uid: String,
    },
    /// The node's own status: a merge patch of `status`.
    Node {
        /// The patch, as JSON.
        status: Document,
    },
    /// An event to record: a complete `v1` Event without name and timestamps.
    Event {
        /// The event, as JSON.
        event: Document,
    },
    /// The data of a deleted persistent volume has been removed from the node.
    VolumeRemoved {
        /// The volume's name.
        volume: String,
        /// The volume's uid.
        uid: String,
    },
    /// The image that a pod's container resolved to. The first report pins the image for all pods
    /// of the template.
    Image {
        /// The pod's namespace.
        namespace: String,
        /// The pod's name.
        name: String,
        /// The pod's uid.
        uid: String,
        /// The container's name.
        container: String,
        /// The image.
        image: TemplateImage,
    },
    /// The image that a pod's container resolved to because its pinned image is gone. The first report
    /// replaces that pin. A member sends it only to its own API server.
    ImageReplaced {
        /// The pod's namespace.
        namespace: String,
        /// The pod's name.
        name: String,
        /// The pod's uid.
        uid: String,
        /// The container's name.
        container: String,
        /// The image.
        image: Box<TemplateImage>,
        /// The pin whose image is gone.
        gone: Box<TemplateImage>,
    },
    /// All CSI drivers that are registered on the node.
    CsiDrivers {
        /// The drivers. An empty list creates the node's CSINode too.
        #[serde(deserialize_with = "bounded_vec::at_most::<1024, _, _>")]
        drivers: Vec<CsiDriverReport>,
    },
    /// The node's step of expanding a claim that one of its pods uses.
    ClaimExpansion {
        /// The claim's namespace.
        namespace: String,
        /// The claim's name.
        claim: String,
        /// The claim's UID.
        uid: String,
        /// The new size in bytes.
        capacity: u64,
        /// The progress.
        step: ExpansionStep,
    },
    /// A DRA driver has left the node, so its ResourceSlices of the node are deleted.
    DraDriverRemoved {
        /// The driver's name.
        driver: String,
    },
    /// The free space for the node's volumes, or the usage of one of them.
    VolumeSpace(SpaceReport),
}
