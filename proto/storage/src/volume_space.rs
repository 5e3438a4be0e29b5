//! The free space for volumes on each node, and the usage of the volumes that are short of space.
//!
//! Both are coarse. A node reports a figure only when it differs widely from the stored one, so that
//! an idle cluster writes nothing.

use std::time::Duration;

use quorate_objects::{meta::quantity::Quantity, object::Object};

/// The reason of the event with which a node reports that it cannot measure a claim's volume.
pub const UNMEASURED_REASON: &str = "VolumeNotMeasured";
/// The interval at which the node repeats that event.
pub const UNMEASURED_INTERVAL: Duration = Duration::from_secs(600);

/// The annotation of a Node with the free bytes of the file system that holds its volumes.
pub const FREE_BYTES: &str = "quorate.dev/volume-free-bytes";
/// The annotation of a PersistentVolume with the bytes that it uses, while it exceeds its request or, if it
/// is replicated, while it is nearly full.
pub const USED_BYTES: &str = "quorate.dev/used-bytes";

/// The smallest change of the free space that is reported.
const MIN_FREE_CHANGE: u64 = 128 << 20;

/// The percentage of its file system from which a replicated volume is nearly full.
const NEARLY_FULL_PERCENT: u64 = 85;
/// The percentage below which it no longer is. The gap keeps a volume from being reported again and again.
const RELIEVED_PERCENT: u64 = 80;

/// Returns a node's free space for volumes, within about 10%. A node that has just joined has reported none.
#[must_use]
pub fn free_bytes(node: &Object) -> Option<u64> {
    node.annotation(FREE_BYTES)?.parse().ok()
}

/// Returns the space that a volume uses, within about 10%, if it has outgrown its request or is nearly full.
#[must_use]
pub fn used_bytes(volume: &Object) -> Option<u64> {
    volume.annotation(USED_BYTES)?.parse().ok()
}

/// Returns a claim's storage request in bytes, or 0 if it has none.
#[must_use]
pub fn requested_bytes(claim: &Object) -> u64 {
    storage_bytes(claim.as_claim().requested_storage())
}

/// Returns a PersistentVolume's capacity in bytes, or 0 if it has none.
#[must_use]
pub fn capacity_bytes(volume: &Object) -> u64 {
    storage_bytes(volume.as_volume().storage_capacity().and_then(|size| size.as_str()))
}

fn storage_bytes(size: Option<&str>) -> u64 {
    let quantity = size.and_then(|text| text.parse::<Quantity>().ok());
    quantity.and_then(|quantity| u64::try_from(quantity.units()).ok()).unwrap_or_default()
}

/// Returns whether a node should report the free space that it has measured.
#[must_use]
pub fn is_free_space_stale(stored: Option<u64>, measured: u64) -> bool {
    stored.is_none_or(|stored| stored.abs_diff(measured) > MIN_FREE_CHANGE.max(stored / 10))
}

/// Returns the value that [`USED_BYTES`] should have after a measurement.
#[must_use]
pub fn next_used_bytes(stored: Option<u64>, measured: u64, requested: u64) -> Option<u64> {
    let Some(stored) = stored.filter(|stored| *stored > requested) else {
        return (measured > requested).then_some(measured);
    };
    // The margin keeps a volume that hovers at its request from being reported again and again.
    if measured < requested - requested / 20 {
        return None;
    }
    let has_changed = measured > requested && stored.abs_diff(measured) > stored / 10;
    Some(if has_changed { measured } else { stored })
}

/// Returns the value that [`USED_BYTES`] should have for a replicated volume, whose file system can hold `total`.
#[must_use]
pub fn next_replicated_used_bytes(stored: Option<u64>, measured: u64, total: u64) -> Option<u64> {
    let percent = measured.saturating_mul(100).checked_div(total)?;
    match stored {
        None => (percent >= NEARLY_FULL_PERCENT).then_some(measured),
        Some(_) if percent < RELIEVED_PERCENT => None,
        Some(stored) if stored.abs_diff(measured) > total / 20 => Some(measured),
        Some(stored) => Some(stored),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn small_changes_of_the_free_space_are_not_reported() {
        for (stored, measured, is_stale) in [
            (None, 0, true),
            (Some(100 * GIB), 91 * GIB, false),
            (Some(100 * GIB), 109 * GIB, false),
            (Some(100 * GIB), 89 * GIB, true),
            (Some(100 * GIB), 111 * GIB, true),
            (Some(100 << 20), 0, false),
            (Some(0), GIB, true),
        ] {
            assert_eq!(is_free_space_stale(stored, measured), is_stale, "{stored:?} {measured}");
        }
    }

    #[test]
    fn usage_of_a_replicated_volume_is_stored_from_85_percent_and_with_hysteresis() {
        for (stored, measured, next) in [
            (None, 849, None),
            (None, 850, Some(850)),
            (Some(850), 800, Some(850)),
            (Some(850), 900, Some(850)),
            (Some(850), 990, Some(990)),
            (Some(850), 799, None),
        ] {
            assert_eq!(next_replicated_used_bytes(stored, measured, 1000), next, "{stored:?} {measured}");
            assert_eq!(next_replicated_used_bytes(next, measured, 1000), next, "a repetition changes nothing");
        }
    }

    #[test]
    fn usage_is_stored_only_above_the_request_and_with_hysteresis() {
        for (stored, measured, next) in [
            (None, 1000, None),
            (None, 1001, Some(1001)),
            (Some(1001), 990, Some(1001)),
            (Some(1001), 1090, Some(1001)),
            (Some(1001), 1200, Some(1200)),
            (Some(5000), 1200, Some(1200)),
            (Some(1001), 900, None),
            // The request was raised.
            (Some(990), 990, None),
        ] {
            assert_eq!(next_used_bytes(stored, measured, 1000), next, "{stored:?} {measured}");
            assert_eq!(next_used_bytes(next, measured, 1000), next, "a repeated measurement changes nothing");
        }
    }
}
