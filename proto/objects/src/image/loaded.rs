//! Records of loaded images, which map a name to one image ID per architecture.
//!
//! `spec.variants` holds that map. `spec.id` repeats one of its IDs. Releases before 0.3 wrote only
//! that field, so the map is void if it lacks that ID.

use std::collections::BTreeMap;

use quorate_proto::{
    clock::{Timestamp, rfc3339},
    kv::key::Key,
    rpc::image::ImageName,
};
use serde_json::json;

use crate::{
    kinds::IMAGES,
    object::{Object, ObjectError},
    snapshot::Snapshot,
};

/// The key of a variant whose architecture is unknown. It serves the machines that have no other.
pub const ANY_ARCHITECTURE: &str = "any";

/// The field of a record with the snapshots in the backup target that have yet to be imported, by image ID.
pub const IMAGE_SOURCES: [&str; 2] = ["spec", "restoreFrom"];

/// Returns whether a machine runs images of an architecture. An empty one is unknown, and matches
/// all. As in containerd, a 64-bit machine also runs the images of its 32-bit counterpart.
#[must_use]
pub fn can_run(machine: &str, image: &str) -> bool {
    let is_unknown = machine.is_empty() || image.is_empty() || image == ANY_ARCHITECTURE;
    is_unknown || image == machine || matches!((machine, image), ("amd64", "386") | ("arm64", "arm"))
}

/// The images that are loaded under one name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Variants {
    /// Image IDs by architecture.
    pub ids: BTreeMap<String, String>,
}

impl Variants {
    /// Reads the record of a loaded name.
    #[must_use]
    pub fn from_record(record: &Object) -> Self {
        let id = record.text(&["spec", "id"]).unwrap_or_default();
        let mut ids = record.strings(&["spec", "variants"]);
        if !ids.values().any(|variant| *variant == id) {
            ids = BTreeMap::from([(ANY_ARCHITECTURE, id)]);
        }
        Self { ids: ids.into_iter().map(|(architecture, id)| (architecture.to_owned(), id.to_owned())).collect() }
    }

    /// Looks up the images that are loaded under `name` for the pods of a namespace.
    #[must_use]
    pub fn find(name: &ImageName, namespace: &str, snapshot: &Snapshot) -> Option<Self> {
        find_record(name, namespace, snapshot).map(Self::from_record)
    }

    /// Returns the ID of the image for a machine's architecture, if there is one that it can run.
    #[must_use]
    pub fn id_for(&self, machine: &str) -> Option<&str> {
        let compatible = || {
            let mut known = self.ids.iter().filter(|(architecture, _)| *architecture != ANY_ARCHITECTURE);
            known.find(|(architecture, _)| can_run(machine, architecture)).map(|(_, id)| id)
        };
        self.ids.get(machine).or_else(compatible).or_else(|| self.ids.get(ANY_ARCHITECTURE)).map(String::as_str)
    }

    /// Returns the architectures as text, such as `amd64, arm64`.
    #[must_use]
    pub fn architectures(&self) -> String {
        self.ids.keys().map(String::as_str).collect::<Vec<_>>().join(", ")
    }
}

/// Returns whether an image is loaded under any name.
#[must_use]
pub fn is_loaded(id: &str, snapshot: &Snapshot) -> bool {
    snapshot.list(&IMAGES).any(|stored| Variants::from_record(&stored.object).ids.values().any(|known| known == id))
}

/// Returns the record of a name for the pods of a namespace: the namespace's own, or else the cluster's.
#[must_use]
pub fn find_record<'a>(name: &ImageName, namespace: &str, snapshot: &'a Snapshot) -> Option<&'a Object> {
    let find = |scope| Some(&snapshot.get(&super::key(name, scope).ok()?)?.object);
    find(Some(namespace)).or_else(|| find(None))
}

/// Returns the namespace to which a record is limited.
#[must_use]
pub fn namespace_of(record: &Object) -> Option<&str> {
    record.text(&["spec", "namespace"])
}

/// Returns a record without images. That of a Namespace is deleted with it.
///
/// # Errors
/// Fails if the record would be invalid.
pub fn new_record(
    key: &Key,
    name: &ImageName,
    namespace: Option<&Object>,
    uid: &str,
    wall: Timestamp,
) -> Result<Object, ObjectError> {
    let mut record = json!({
    "apiVersion": IMAGES.api_version(),
    "kind": IMAGES.kind,
    "metadata": {"name": key.name(), "uid": uid, "creationTimestamp": rfc3339(wall), "generation": 1},
    "spec": {"name": name.to_string()},
    });
    if let Some(namespace) = namespace {
        let owner = json!({"apiVersion": "v1", "kind": "Namespace", "name": namespace.name(), "uid": namespace.uid()});
        record["metadata"]["ownerReferences"] = json!([owner]);
        record["spec"]["namespace"] = json!(namespace.name());
    }
    Object::from_value(record)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn machine_gets_the_closest_variant() {
        for (spec, expected) in [
            (json!({"id": "a"}), [Some("a"), Some("a")]),
            (json!({"id": "a", "variants": {"amd64": "a"}}), [Some("a"), None]),
            (json!({"id": "a", "variants": {"amd64": "a", "386": "b", "arm": "c"}}), [Some("a"), Some("c")]),
            (json!({"id": "a", "variants": {"any": "a", "arm": "c"}}), [Some("a"), Some("c")]),
            // An earlier release has loaded the name again.
            (json!({"id": "new", "variants": {"amd64": "a"}}), [Some("new"), Some("new")]),
        ] {
            let record =
                json!({"apiVersion": "quorate.dev/v1", "kind": "Image", "metadata": {"name": "web"}, "spec": spec});
            let variants = Variants::from_record(&Object::from_value(record).unwrap());
            assert_eq!([variants.id_for("amd64"), variants.id_for("arm64")], expected, "{spec}");
        }
    }
}
