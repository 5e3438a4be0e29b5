//! Receiver for Raft snapshots: collects the blocks, then tracks the installation.
//!
//! One snapshot is received at a time. An interrupted transfer resumes where it stopped if the
//! leader still has the same snapshot. An installation also survives retries, because writing a
//! large state takes longer than the leader's request timeout.
//!
//! Invariant: a block is stored only in sequence and with a valid checksum. A snapshot is installed
//! only when complete, and only once.

use std::io;

use bytes::Bytes;
use futures_util::future::{BoxFuture, Shared};

use crate::{
    record::{self, Vote},
    snapshot::{self, BLOCK, BlockSink, Header, MAX_BLOCKS, PartialSnapshot, SnapshotStore},
    storage::format,
    transport::rpc::{RpcRejection, SnapshotId},
};

/// A shared future that installs a snapshot while any request awaits it, and yields this node's
/// vote to each.
pub(crate) type InstallFuture = Shared<BoxFuture<'static, Result<Vote, RpcRejection>>>;

/// The state of the incoming snapshot.
pub(crate) struct SnapshotReceiver {
    files: SnapshotStore,
    receiving: Option<(SnapshotId, PartialSnapshot)>,
    /// The complete snapshot that is being installed, with the vote that authorised it.
    installing: Option<(SnapshotId, Vote, InstallFuture)>,
    /// The last logged reason for rejecting a snapshot.
    last_rejection: Option<String>,
}

impl SnapshotReceiver {
    pub(crate) const fn new(files: SnapshotStore) -> Self {
        Self { files, receiving: None, installing: None, last_rejection: None }
    }

    /// Returns the additional bytes needed to install a snapshot. It arrives as a file, and its
    /// rows are then written next to the current state.
    pub(crate) fn space_needed(&self, id: &SnapshotId) -> u64 {
        if self.is_installing(id) {
            // The installation has already taken its space, or is doing so.
            return 0;
        }
        let received =
            self.receiving.as_ref().filter(|(current_id, _)| current_id == id).map_or(0, |(_, draft)| draft.blocks());
        id.blocks.saturating_mul(2).saturating_sub(received).saturating_mul(BLOCK as u64)
    }

    /// Logs why a snapshot is rejected, once per reason however often it is resent.
    pub(crate) fn log_rejection(&mut self, because: &io::Error) {
        let because = because.to_string();
        if self.last_rejection.as_ref() != Some(&because) {
            tracing::warn!(because, "rejected Raft snapshot");
            self.last_rejection = Some(because);
        }
    }

    /// Returns the number of blocks already received for a snapshot. A new snapshot replaces any
    /// partial one.
    ///
    /// # Errors
    /// Fails if the snapshot is too large or cannot be stored.
    pub(crate) fn announce(&mut self, id: SnapshotId) -> io::Result<u64> {
        if self.is_installing(&id) {
            return Ok(id.blocks);
        }
        if let Some((current_id, draft)) = &self.receiving
            && *current_id == id
        {
            return Ok(draft.blocks());
        }
        if id.blocks > MAX_BLOCKS {
            return Err(record::corruption_error(format!(
                "snapshot of {} blocks exceeds the limit of {MAX_BLOCKS}",
                id.blocks
            )));
        }
        self.receiving = Some((id, self.files.begin()?));
        Ok(0)
    }

    /// Discards the partial snapshot to free disk space.
    pub(crate) fn clear(&mut self) {
        self.receiving = None;
    }

    /// Stores a block and returns the number of blocks received. An out-of-sequence block is
    /// ignored.
    ///
    /// # Errors
    /// Fails if the block is corrupt or cannot be stored, or if a newer version wrote the snapshot.
    pub(crate) fn receive_block(&mut self, id: &SnapshotId, index: u64, crc: u32, bytes: Bytes) -> io::Result<u64> {
        let Some((_, draft)) = self.receiving.as_mut().filter(|(current_id, _)| current_id == id) else {
            return self.announce(id.clone());
        };
        if crc32fast::hash(&bytes) != crc {
            return Err(record::corruption_error(format!("snapshot block {index} was corrupted in transit")));
        }
        // Reject an unreadable format early, to avoid repeated full transfers. A header longer than
        // one block is checked at the end.
        if index == 0
            && let Ok((header, _)) = snapshot::read::<Header, _>(&bytes[..])
        {
            format::check_snapshot(&header.meta)?;
        }
        if index == draft.blocks() && index < id.blocks {
            draft.push(bytes)?;
        }
        Ok(draft.blocks())
    }

    /// Starts installing a snapshot, unless that has already started. Returns the vote that
    /// authorised the installation, and its future.
    ///
    /// # Errors
    /// Fails if the snapshot is incomplete.
    pub(crate) fn install(
        &mut self,
        id: &SnapshotId,
        vote: Vote,
        begin: impl FnOnce(PartialSnapshot) -> InstallFuture,
    ) -> io::Result<(Vote, InstallFuture)> {
        if let Some((installing, by, installed)) = &self.installing
            && installing == id
        {
            return Ok((*by, installed.clone()));
        }
        let installed = begin(self.finish(id)?);
        self.installing = Some((id.clone(), vote, installed.clone()));
        Ok((vote, installed))
    }

    /// Records that an installation has finished, successfully or not.
    pub(crate) fn finish_install(&mut self, id: &SnapshotId) {
        if self.is_installing(id) {
            self.installing = None;
        }
    }

    fn is_installing(&self, id: &SnapshotId) -> bool {
        self.installing.as_ref().is_some_and(|(installing, ..)| installing == id)
    }

    /// Takes the received snapshot, if it is complete.
    fn finish(&mut self, id: &SnapshotId) -> io::Result<PartialSnapshot> {
        match self.receiving.take() {
            Some((current_id, draft)) if current_id == *id && draft.blocks() == id.blocks => {
                self.last_rejection = None;
                Ok(draft)
            }
            other => {
                self.receiving = other;
                Err(record::corruption_error("the snapshot is incomplete".to_owned()))
            }
        }
    }
}
