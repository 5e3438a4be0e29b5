//! Topology rules for volumes: a class's `allowedTopologies`, a volume's zone labels, and the
//! capacity that a CSI driver publishes.

use quorate_objects::{
    json_list::items,
    kinds::{CSIDRIVERS, CSISTORAGECAPACITIES},
    meta::{resource_list::ResourceList, selector::Selector},
    object::Object,
    snapshot::Snapshot,
};
use serde_json::json;

use crate::controllers::persistent_volume::requested_bytes;

/// The zone and region labels, each with its deprecated name.
const ZONE_LABELS: [[&str; 2]; 2] = [
    ["topology.kubernetes.io/zone", "failure-domain.beta.kubernetes.io/zone"],
    ["topology.kubernetes.io/region", "failure-domain.beta.kubernetes.io/region"],
];

/// Separates the zones in the label of a volume that several zones can mount.
const ZONE_SEPARATOR: &str = "__";

/// Returns whether a node is within the `allowedTopologies` of a storage class.
pub(super) fn is_allowed(class: &Object, node: &Object) -> bool {
    let terms = class.items(&["allowedTopologies"]);
    terms.is_empty()
        || terms.iter().any(|term| {
            items(&term["matchLabelExpressions"]).iter().all(|rule| {
                let label = rule["key"].as_str().and_then(|key| node.label(key));
                label.is_some_and(|label| items(&rule["values"]).iter().any(|value| value == label))
            })
        })
}

/// Returns whether a node is in the zone and region of a volume's labels. As in Kubernetes, a node
/// without any such label is in all of them.
pub(super) fn is_in_zone(volume: &Object, node: &Object) -> bool {
    if ZONE_LABELS.into_iter().all(|names| zone_label(node, names).is_none()) {
        return true;
    }
    ZONE_LABELS.into_iter().all(|names| {
        let own = zone_label(node, names);
        zone_label(volume, names).is_none_or(|zones| zones.split(ZONE_SEPARATOR).any(|zone| Some(zone) == own))
    })
}

fn zone_label<'a>(object: &'a Object, names: [&str; 2]) -> Option<&'a str> {
    names.into_iter().find_map(|name| object.label(name))
}

/// The nodes on which a provisioner has room for a claim.
#[derive(Debug)]
pub(super) enum StorageCapacity {
    /// The provisioner does not publish its capacity.
    Unknown,
    /// The nodes that match one of these selectors.
    Segments(Vec<Selector>),
}

impl StorageCapacity {
    /// Reads the CSIStorageCapacity objects of a class, if its driver has opted in.
    pub(super) fn for_claim(objects: &Snapshot, provisioner: &str, class: &Object, claim: &Object) -> Self {
        let driver = objects.find(&CSIDRIVERS, None, provisioner);
        let opt_in = driver.and_then(|driver| driver.object.at(&["spec", "storageCapacity"]));
        if opt_in.is_none_or(|enabled| *enabled != true) {
            return Self::Unknown;
        }
        let requested = requested_bytes(claim);
        let mut segments = Vec::new();
        for stored in objects.list(&CSISTORAGECAPACITIES) {
            let capacity = &stored.object;
            if capacity.text(&["storageClassName"]) != Some(class.name()) {
                continue;
            }
            let largest = capacity.at(&["maximumVolumeSize"]).or_else(|| capacity.at(&["capacity"]));
            let largest = ResourceList::from_quantities(Some(&json!({"storage": largest}))).get("storage");
            // Without a valid topology, no node can reach the storage.
            let topology = capacity.at(&["nodeTopology"]).filter(|topology| topology.is_object());
            if largest >= requested
                && let Some(Ok(selector)) = topology.map(Selector::from_value)
            {
                segments.push(selector);
            }
        }
        Self::Segments(segments)
    }

    /// Returns whether the volume can be created for a node.
    pub(super) fn suffices_on(&self, node: &Object) -> bool {
        match self {
            Self::Unknown => true,
            Self::Segments(segments) => segments.iter().any(|segment| segment.selects(node)),
        }
    }
}
