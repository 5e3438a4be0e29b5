//! The checks that keep a copy in a work directory out of its disk's reserve.

use std::time::Duration;

pub use crate::disk::Space;
use crate::{error::VolumeError, layout::WorkDir};

const WATCH_INTERVAL: Duration = Duration::from_millis(200);

/// Checks that the file system of `work` can take `needed` more bytes.
///
/// # Errors
/// Fails if they do not leave its reserve free.
pub async fn check(work: &WorkDir, needed: u64) -> Result<(), VolumeError> {
    let space = Space::measure(work.path()).await?;
    if work.is_on_other_disk && space.admit_to_volume(needed).is_err() {
        let directory = work.path().ancestors().nth(3).unwrap_or(work.path()).to_owned();
        return Err(VolumeError::NoRoomBeside { directory, free: space.free_bytes, needed });
    }
    if work.is_on_other_disk {
        return Ok(());
    }
    if work.is_replicated() { space.admit_to_volume(needed) } else { space.admit(needed) }
}

/// Runs `copy`, and cancels it when the file system of `work` is down to its reserve.
///
/// # Errors
/// Fails like `copy` or [`check`].
pub async fn watch<T, E: From<VolumeError>>(work: &WorkDir, copy: impl Future<Output = Result<T, E>>) -> Result<T, E> {
    let exhausted = async {
        loop {
            tokio::time::sleep(WATCH_INTERVAL).await;
            if let Err(error) = check(work, 0).await {
                return error;
            }
        }
    };
    tokio::select! {
        result = copy => result,
        error = exhausted => Err(error.into()),
    }
}
