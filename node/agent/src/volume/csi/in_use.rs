//! The node's side of "one writer per volume": its entries in `status.volumesInUse` (pure).
//!
//! The leader revokes a grant only from a node that does not list the volume. A snapshot that shows
//! the grant and the entry may be stale, though: after a reboot, or just after the entry was
//! withdrawn. So the node first sees its entry absent, then reports it, and then sees it present.
//!
//! Invariant: every report lists all volumes that may be mounted.

use std::collections::BTreeSet;

use quorate_objects::{
    csi::{is_granted, is_in_use},
    object::Object,
};
use serde_json::Value;

use super::{
    error::CsiError,
    layout::record_name,
    state::{InUseEntry, State, VolumeState},
};

/// Checks that the node may stage or publish a persistent volume. `node` is its Node object.
pub(super) fn check(key: &str, volume: &VolumeState, node: Option<&Object>) -> Result<(), CsiError> {
    let node = node.filter(|node| is_granted(node, key)).ok_or(CsiError::NotGranted)?;
    if volume.entry != InUseEntry::Reported || !is_in_use(node, key) {
        return Err(CsiError::NotInUse);
    }
    Ok(())
}

/// Notes the entries that are absent, and returns the list to report if a report is needed.
pub(super) fn next_report(state: &mut State, node: &Object) -> Option<BTreeSet<String>> {
    let stored: BTreeSet<&str> = node.items(&["status", "volumesInUse"]).iter().filter_map(Value::as_str).collect();
    let mut listed = BTreeSet::new();
    let mut awaits_acknowledgement = false;
    for (key, volume) in &mut state.volumes {
        let is_stored = stored.contains(key.as_str());
        if volume.entry == InUseEntry::Unknown && !is_stored {
            volume.entry = InUseEntry::Absent;
        }
        let is_wanted = !volume.consumers.is_empty();
        let is_listed = match volume.entry {
            // Nothing is mounted. The entry stays until the driver has cleaned up, unless a pod needs a new one.
            InUseEntry::Unknown => !is_wanted,
            InUseEntry::Absent => is_wanted && is_granted(node, key),
            InUseEntry::Reported => true,
        };
        if is_listed {
            awaits_acknowledgement |= volume.entry == InUseEntry::Absent;
            listed.insert(key.clone());
        }
    }
    if !state.damaged.is_empty() {
        let damaged = stored.iter().filter(|key| state.damaged.contains_key(&record_name(key)));
        listed.extend(damaged.map(|key| (*key).to_owned()));
    }
    // The API server drops a new entry without a grant, so such an entry is no reason to report.
    let storable = listed.iter().map(String::as_str).filter(|key| stored.contains(key) || is_granted(node, key));
    let differs = !storable.eq(stored.iter().copied());
    (differs || awaits_acknowledgement).then_some(listed)
}

/// Notes that the cluster has accepted a report with these entries.
pub(super) fn acknowledge(state: &mut State, listed: &BTreeSet<String>) {
    for (key, volume) in &mut state.volumes {
        if volume.entry == InUseEntry::Absent && listed.contains(key) {
            volume.entry = InUseEntry::Reported;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::{
        InUseEntry::{Absent, Reported, Unknown},
        *,
    };
    use crate::{
        runtime::{CsiVolume, PodRef},
        volume::csi::state::Consumer,
    };

    const KEY: &str = "kubernetes.io/csi/d^h";

    #[test]
    fn entry_is_trusted_only_after_it_was_absent_and_then_reported() {
        // The last two columns are whether a report lists the volume, and whether it may be staged.
        for (entry, is_wanted, has_grant, is_stored, report, may_stage) in [
            (Unknown, true, true, true, Some(false), false),
            (Unknown, false, true, true, None, false),
            (Unknown, true, true, false, Some(true), false),
            (Unknown, true, false, false, None, false),
            (Absent, true, true, true, Some(true), false),
            (Reported, true, true, false, Some(true), false),
            (Reported, true, true, true, None, true),
            (Reported, true, false, true, None, false),
            (Reported, false, false, false, None, false),
        ] {
            let attached = if has_grant { json!([{"name": KEY, "devicePath": ""}]) } else { json!([]) };
            let in_use = if is_stored { json!([KEY]) } else { json!([]) };
            let status = json!({"volumesAttached": attached, "volumesInUse": in_use});
            let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}, "status": status});
            let node = Object::from_value(node).unwrap();
            let mut volume = VolumeState { entry, ..VolumeState::default() };
            if is_wanted {
                let pod = PodRef { namespace: "shop".into(), name: "db".into(), uid: "u".into() };
                let consumer = Consumer { pod, volume: CsiVolume::default(), group: None, names: Vec::new() };
                volume.consumers.insert(consumer.target(), Arc::new(consumer));
            }
            let mut state = State { volumes: [(KEY.to_owned(), volume)].into(), ..State::default() };
            let case = format!("{entry:?}, wanted: {is_wanted}, {status}");
            assert_eq!(next_report(&mut state, &node).map(|listed| listed.contains(KEY)), report, "{case}");
            assert_eq!(check(KEY, &state.volumes[KEY], Some(&node)).is_ok(), may_stage, "{case}");
        }
    }
}
