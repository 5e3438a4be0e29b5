//! The labels, annotations and class of a claim that its backups record.

use quorate_objects::{
    compose::{POPULATION_SOURCE, RESTORED_FROM, release::KEPT_COPY},
    object::Object,
};
use quorate_proto::rpc::volume::ClaimMetadata;
use serde_json::Value;

use super::{
    history::{FAILURE, LAST_BACKUP},
    restores::RESTORES,
    verification::VERIFICATION,
};
use crate::{
    in_place::{HOST_FILES, HOST_PATH},
    persistent_volume::{HOLD, LOCK},
    standby::LEFT_DATA,
};

/// Maximum size of the recorded keys and values in JSON. restic takes them as an argument, and lists them with
/// every snapshot.
const MAX_BYTES: usize = 8 << 10;

/// The annotations that describe one claim's volume or history, and would be false on another claim.
const STATE: [&str; 11] = [
    FAILURE,
    KEPT_COPY,
    POPULATION_SOURCE,
    HOLD,
    LAST_BACKUP,
    LEFT_DATA,
    LOCK,
    RESTORED_FROM,
    RESTORES,
    VERIFICATION,
    "kubectl.kubernetes.io/last-applied-configuration",
];

/// The domains of the annotations that bind a claim.
const BINDING_DOMAINS: [&str; 3] = ["pv.kubernetes.io/", "volume.kubernetes.io/", "volume.beta.kubernetes.io/"];

/// Returns whether an annotation belongs on a claim that is created again.
#[must_use]
pub fn is_portable(annotation: &str) -> bool {
    !STATE.contains(&annotation) && !BINDING_DOMAINS.iter().any(|domain| annotation.starts_with(domain))
}

/// Describes a claim for its backup. If its labels and annotations exceed the limit, the largest are left out.
#[must_use]
pub fn describe(claim: &Object) -> ClaimMetadata {
    struct Entry<'a> {
        is_label: bool,
        key: &'a str,
        value: &'a str,
        bytes: usize,
    }
    let entry = |is_label, (key, value)| {
        let bytes = str::len(key) + Value::from(value).to_string().len() + r#""":,"#.len();
        Entry { is_label, key, value, bytes }
    };
    let mut entries: Vec<Entry<'_>> = claim.labels().into_iter().map(|label| entry(true, label)).collect();
    let annotations = claim.strings(&["metadata", "annotations"]).into_iter();
    entries.extend(annotations.filter(|(key, _)| is_portable(key)).map(|annotation| entry(false, annotation)));
    // The place comes first, and its files before its path: without them, the path would stand for its whole directory.
    entries.sort_by_key(|entry| (entry.key != HOST_FILES, entry.key != HOST_PATH, entry.bytes));

    let modes = claim.as_storage().access_modes().iter().filter_map(Value::as_str);
    let mut metadata = ClaimMetadata {
        class: claim.as_storage().class_name().map(str::to_owned),
        access_modes: modes.map(str::to_owned).collect(),
        ..ClaimMetadata::default()
    };
    metadata.access_modes.sort();
    metadata.access_modes.dedup();
    let mut total = 0;
    for Entry { is_label, key, value, bytes } in entries {
        total += bytes;
        if total > MAX_BYTES {
            metadata.omitted += 1;
            continue;
        }
        let map = if is_label { &mut metadata.labels } else { &mut metadata.annotations };
        map.insert(key.to_owned(), value.to_owned());
    }
    metadata
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::volume_backup::EVERY;

    #[test]
    fn schedule_and_labels_are_recorded_without_state_or_huge_values() {
        let annotations =
            json!({EVERY: "1h", LOCK: "a1", "pv.kubernetes.io/bind-completed": "yes", "huge": "x".repeat(MAX_BYTES)});
        let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
            "metadata": {"name": "data", "labels": {"app": "db"}, "annotations": annotations},
            "spec": {"storageClassName": "kept", "accessModes": ["ReadWriteOncePod"]}});
        let expected = json!({"labels": {"app": "db"}, "annotations": {EVERY: "1h"}, "class": "kept",
            "accessModes": ["ReadWriteOncePod"], "omitted": 1});
        assert_eq!(json!(describe(&Object::from_value(claim).unwrap())), expected);
    }
}
