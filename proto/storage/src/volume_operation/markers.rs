//! The markers by which a restore outdates the copy of a lost local volume.
//!
//! The lost node cannot be asked to mark its copy. So a volume lists every marker that an operation may
//! have given its copy, and the restore declares those stale, together with a copy that has no marker.
//! Listing the valid markers would be simpler, but an old backup of the store would then reject a newer copy.

use quorate_objects::object::Object;

use crate::persistent_volume;

/// The annotation of a volume with the markers that its copy may have, separated by commas and oldest first.
pub const COPY_MARKERS: &str = "quorate.dev/copy-markers";

/// Maximum number of [`COPY_MARKERS`].
const MAX_MARKERS: usize = 16;

/// Stands for a copy that no operation has touched.
const UNMARKED: &str = "unmarked";

const RESTORED: &str = "-restored";

/// Returns the marker of the copy that a restore creates.
#[must_use]
pub fn restored_marker(operation: &str) -> String {
    format!("{operation}{RESTORED}")
}

/// Returns whether a marker is that of a restore.
#[must_use]
pub fn is_restored(marker: &str) -> bool {
    marker.ends_with(RESTORED)
}

/// Returns the marker of the copy that a clone creates.
#[must_use]
pub fn clone_marker(operation: &str) -> String {
    format!("{operation}-clone")
}

/// Records that a volume's copy may get this marker.
pub fn record(volume: &mut Object, marker: &str) {
    let mut markers: Vec<&str> = recorded(volume).filter(|known| *known != marker).collect();
    markers.push(marker);
    let listed = markers[markers.len().saturating_sub(MAX_MARKERS)..].join(",");
    volume.set(&["metadata", "annotations", COPY_MARKERS], listed);
}

/// Returns the marker that an operation has last given a volume's copy.
#[must_use]
pub fn latest(volume: &Object) -> Option<&str> {
    recorded(volume).last()
}

/// Declares every copy stale that the volume has had so far.
pub fn outdate_copies(volume: &mut Object) {
    let markers: Vec<String> = recorded(volume).chain([UNMARKED]).map(str::to_owned).collect();
    for marker in &markers {
        persistent_volume::add_stale_copy(volume, marker);
    }
    volume.unset(&["metadata", "annotations", COPY_MARKERS]);
}

/// Returns whether a copy with this marker, or without one, is known to be outdated.
#[must_use]
pub fn is_outdated(volume: &Object, marker: Option<&str>) -> bool {
    persistent_volume::is_stale_copy(volume, marker.unwrap_or(UNMARKED))
}

fn recorded(volume: &Object) -> impl Iterator<Item = &str> {
    volume.annotation(COPY_MARKERS).into_iter().flat_map(|listed| listed.split(','))
}
