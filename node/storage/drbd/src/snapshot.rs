//! The commands for a snapshot of a volume, which a backup reads while the pods keep writing.
//!
//! A snapshot is taken on the primary, in the device-mapper layer under DRBD, and is
//! crash-consistent. The order is [`prepare`], [`take`], [`mount`], [`verify`] after the last read,
//! and [`remove`]. After a failure or a restart, the caller starts again with [`prepare`].

use std::ffi::OsString;

use crate::{
    commands::{Action, Layout, MAPPER_SCRIPT, NoLoopDevice, mapper, run},
    step::Image,
};

/// Returns the recommended size of the copy-on-write file. The snapshot overflows when the pods
/// have changed that much of the volume, so a volume of up to 1 GiB cannot overflow.
#[must_use]
pub fn cow_bytes(volume_bytes: u64) -> u64 {
    const MIB: u64 = 1 << 20;
    const GIB: u64 = 1 << 30;
    let fifth = volume_bytes / 5;
    fifth.max(volume_bytes.min(GIB)).next_multiple_of(MIB)
}

/// Returns the actions that replace any earlier snapshot with an inactive one. They block no write.
///
/// # Errors
/// If the data image has no loop device.
pub fn prepare(layout: &Layout, cow_bytes: u64) -> Result<Vec<Action>, NoLoopDevice> {
    let data_loop = layout.data_loop.ok_or(NoLoopDevice(Image::Data))?;
    let mut actions = remove(layout);
    actions.extend([
        run!("fallocate", "--length", cow_bytes.to_string(), layout.snapshot_cow_file()),
        mapper!("load_snapshot", layout.snapshot_name(), data_loop.to_string(), layout.snapshot_cow_file()),
    ]);
    Ok(actions)
}

/// Returns the actions that activate the prepared snapshots of several volumes at one point in time.
///
/// They fail unless this node is the primary of each volume and its own copy is current. One
/// process suspends and resumes all layers. It has its own session, so it finishes even if the
/// caller dies or kills its child. If that process is killed too, [`resume`] ends the suspension.
#[must_use]
pub fn take(layouts: &[Layout]) -> Vec<Action> {
    // A user expects the backup to have the files that were written before it, even without `fsync`.
    let mut actions: Vec<Action> =
        layouts.iter().map(|layout| run!("sync", "--file-system", &layout.mount_point)).collect();
    let minors = layouts.iter().map(|layout| OsString::from(layout.minor.to_string()));
    actions.push(run!("setsid", "--fork", "--wait", "sh", "-c", MAPPER_SCRIPT, "mapper", "activate_snapshots"; minors));
    actions
}

/// Returns the actions that end a suspension that [`take`] has left. They keep the snapshot.
#[must_use]
pub fn resume(layout: &Layout) -> Vec<Action> {
    vec![mapper!("resume_layer", layout.resource())]
}

/// Returns the actions that replay the journal into the snapshot and mount it read-only.
#[must_use]
pub fn mount(layout: &Layout) -> Vec<Action> {
    vec![mapper!("mount_snapshot", layout.snapshot_name(), layout.snapshot_mount_point())]
}

/// Returns the actions that fail, and print why, if the snapshot has overflowed or is not mounted.
/// Neither state ends by itself, so success vouches for every earlier read.
#[must_use]
pub fn verify(layout: &Layout) -> Vec<Action> {
    vec![mapper!("verify_snapshot", layout.snapshot_name(), layout.snapshot_mount_point())]
}

/// Returns the actions that remove whatever exists of a snapshot. They fail while one of its files is open.
#[must_use]
pub fn remove(layout: &Layout) -> Vec<Action> {
    let mut actions = resume(layout);
    actions.push(layout.remove_snapshot());
    actions
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cow_file_holds_a_small_volume_and_a_fifth_of_a_large_one() {
        for (volume_mib, cow_mib) in [(32_u64, 32_u64), (1024, 1024), (4096, 1024), (10_240, 2048), (10_241, 2049)] {
            assert_eq!(cow_bytes(volume_mib << 20), cow_mib << 20, "{volume_mib} MiB");
        }
    }
}
