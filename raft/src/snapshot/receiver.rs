//! A Raft snapshot on its way in: its blocks, until all are there, and then until it is the state.
//!
//! One at a time. A transfer that broke off goes on where it stopped, if the leader still has the same snapshot. So does an installation: a
//! large state takes longer to write than the leader waits for an answer.
//!
//! Invariant: a block is kept only in its place and with its checksum right; a snapshot is handed on only whole, and once.

use std::io;

use bytes::Bytes;
use futures_util::future::{BoxFuture, Shared};

use crate::{
    record::{self, Vote},
    snapshot::{self, BLOCK, Draft, Header, MAX_BLOCKS, Sink, Vault},
    storage::format,
    transport::rpc::{Refused, SnapshotId},
};

/// Makes a snapshot the state while anybody waits for that; each of them gets the vote of this node then.
pub(crate) type Installing = Shared<BoxFuture<'static, Result<Vote, Refused>>>;

/// What has arrived so far.
pub(crate) struct Inbound {
    vault: Vault,
    arriving: Option<(SnapshotId, Draft)>,
    /// One that has arrived whole, and by whose vote it becomes the state.
    installing: Option<(SnapshotId, Vote, Installing)>,
    /// Why the last one was not taken, as the log says.
    refused: Option<String>,
}

impl Inbound {
    pub(crate) const fn new(vault: Vault) -> Self {
        Self { vault, arriving: None, installing: None, refused: None }
    }

    /// How many more bytes a snapshot takes until it is the state: it comes as a file, whose rows are then written beside the present ones.
    pub(crate) fn needs(&self, id: &SnapshotId) -> u64 {
        if self.is_installing(id) {
            // It has taken that already, or does so now.
            return 0;
        }
        let here = self.arriving.as_ref().filter(|(arriving, _)| arriving == id).map_or(0, |(_, draft)| draft.blocks());
        id.blocks.saturating_mul(2).saturating_sub(here).saturating_mul(BLOCK as u64)
    }

    /// Has the log say why a snapshot is not taken: once, however often it is sent again.
    pub(crate) fn refuse(&mut self, because: &io::Error) {
        let because = because.to_string();
        if self.refused.as_ref() != Some(&because) {
            tracing::warn!(because, "a Raft snapshot is not taken");
            self.refused = Some(because);
        }
    }

    /// How many blocks of a snapshot are here. One that was not heard of before takes the place of any other.
    ///
    /// # Errors
    /// If it is too large, or cannot be stored.
    pub(crate) fn announce(&mut self, id: SnapshotId) -> io::Result<u64> {
        if self.is_installing(&id) {
            return Ok(id.blocks);
        }
        if let Some((arriving, draft)) = &self.arriving
            && *arriving == id
        {
            return Ok(draft.blocks());
        }
        if id.blocks > MAX_BLOCKS {
            return Err(record::damaged(format!(
                "a snapshot of {} blocks is beyond the limit of {MAX_BLOCKS}",
                id.blocks
            )));
        }
        self.arriving = Some((id, self.vault.draft()?));
        Ok(0)
    }

    /// Lets go of what has arrived: it takes room that others need more.
    pub(crate) fn clear(&mut self) {
        self.arriving = None;
    }

    /// Takes a block; how many are here then. One that is not the next changes nothing.
    ///
    /// # Errors
    /// If the block is damaged, or cannot be stored; or if the snapshot was written by a newer version.
    pub(crate) fn block(&mut self, id: &SnapshotId, index: u64, crc: u32, bytes: Bytes) -> io::Result<u64> {
        let Some((_, draft)) = self.arriving.as_mut().filter(|(arriving, _)| arriving == id) else {
            return self.announce(id.clone());
        };
        if crc32fast::hash(&bytes) != crc {
            return Err(record::damaged(format!("block {index} of a snapshot was damaged on its way")));
        }
        // What cannot be read here need not come whole, again and again. A header that is longer than a block is looked at in the end.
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

    /// Has a snapshot become the state, unless that has begun already. By whose vote it does.
    ///
    /// # Errors
    /// If not all of it is here.
    pub(crate) fn install(
        &mut self,
        id: &SnapshotId,
        vote: Vote,
        begin: impl FnOnce(Draft) -> Installing,
    ) -> io::Result<(Vote, Installing)> {
        if let Some((installing, by, installed)) = &self.installing
            && installing == id
        {
            return Ok((*by, installed.clone()));
        }
        let installed = begin(self.finish(id)?);
        self.installing = Some((id.clone(), vote, installed.clone()));
        Ok((vote, installed))
    }

    /// A snapshot has become the state, or has not.
    pub(crate) fn installed(&mut self, id: &SnapshotId) {
        if self.is_installing(id) {
            self.installing = None;
        }
    }

    fn is_installing(&self, id: &SnapshotId) -> bool {
        self.installing.as_ref().is_some_and(|(installing, ..)| installing == id)
    }

    /// The snapshot, if all of it is here.
    fn finish(&mut self, id: &SnapshotId) -> io::Result<Draft> {
        match self.arriving.take() {
            Some((arriving, draft)) if arriving == *id && draft.blocks() == id.blocks => {
                self.refused = None;
                Ok(draft)
            }
            other => {
                self.arriving = other;
                Err(record::damaged("a snapshot that has not arrived whole".to_owned()))
            }
        }
    }
}
