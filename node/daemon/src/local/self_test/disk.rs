//! The check of the disk on which volumes live.

use std::{
    io::{self, Write as _},
    path::{Path, PathBuf},
    time::Duration,
};

use quorate_proto::rpc::self_test::Outcome;
use tokio::{
    sync::Mutex,
    task::{JoinHandle, spawn_blocking},
    time::timeout,
};

/// A sync can wait for all other writes to an SD card.
const SYNC_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct DiskCheck {
    directory: PathBuf,
    /// A write that has not returned. It is awaited again, so a disk that hangs costs one thread.
    pending: Mutex<Option<JoinHandle<io::Result<()>>>>,
}

impl DiskCheck {
    pub(super) fn new(directory: PathBuf) -> Self {
        Self { directory, pending: Mutex::default() }
    }

    pub(super) async fn run(&self) -> Outcome {
        let mut pending = self.pending.lock().await;
        let directory = self.directory.clone();
        let write = pending.get_or_insert_with(|| spawn_blocking(move || write_and_sync(&directory)));
        let written = match timeout(SYNC_TIMEOUT, write).await {
            Ok(joined) => {
                *pending = None;
                joined.map_err(io::Error::other).flatten().map_err(|error| error.kind().to_string())
            }
            Err(_) => Err(format!("the disk has not responded within {} s", SYNC_TIMEOUT.as_secs())),
        };
        let directory = self.directory.display();
        match written {
            Ok(()) => Outcome::Passed(format!("a file in {directory} was written and synced")),
            Err(cause) => Outcome::failed(
                format!("it cannot write to {directory}, where volumes live: {cause}"),
                "see `dmesg` and `df` on the machine, and repair that file system or free space on it",
            ),
        }
    }
}

/// Uses a file without a name, which a power cut cannot leave behind.
fn write_and_sync(directory: &Path) -> io::Result<()> {
    // The first volume creates the directory.
    let existing = directory.ancestors().find(|path| !matches!(path.try_exists(), Ok(false)));
    let mut file = tempfile::tempfile_in(existing.unwrap_or(directory))?;
    file.write_all(&[1; 4096])?;
    file.sync_data()
}
