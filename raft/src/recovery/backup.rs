//! The writer of backups. `raft/format/src/backup.rs` has their format and their reader.

use std::io;

use bytes::Bytes;
use quorate_proto::ids::ClusterId;
pub use quorate_store_format::backup::{Backup, BackupError, BackupOrigin, BackupSummary};
use quorate_store_format::backup::{Header, MAGIC, VERSION};
use ring::digest::{Context, SHA256};

use crate::{
    mvcc::Meta,
    recovery::force_new_cluster::MEMBERSHIP_ROWS,
    snapshot::{BLOCK, BLOCK_HEADER, BlockSink, SnapshotWriter},
    storage::{View, format},
};

mod restore;
mod rewrite;

pub use restore::{RestoreError, restore};
pub use rewrite::Rewrite;

/// Maximum size of the chunks in which a backup is streamed, in bytes.
pub const MAX_CHUNK_SIZE: usize = BLOCK + BLOCK_HEADER;

/// Writes the state as a backup, passing it to `send` in chunks of at most [`MAX_CHUNK_SIZE`]
/// bytes.
pub(crate) fn write(
    view: &dyn View,
    cluster: ClusterId,
    taken: i64,
    send: &mut dyn FnMut(Bytes) -> io::Result<()>,
) -> io::Result<()> {
    let meta = Meta::load(view)?;
    let build = env!("CARGO_PKG_VERSION").to_owned();
    let origin = BackupOrigin { cluster, revision: meta.revision, hash: meta.hash, taken, build };
    let mut meta_rows = meta.rows()?;
    meta_rows.retain(|(name, _)| !MEMBERSHIP_ROWS.contains(&name.as_slice()));
    meta_rows.push(format::row()?);
    let mut file = BackupSink { send, digest: Context::new(&SHA256) };
    file.send([MAGIC.as_slice(), &[VERSION]].concat().into())?;
    let mut writer = SnapshotWriter::new(file, &Header::V1(origin, meta_rows))?;
    writer.write_state(view)?;
    let mut file = writer.finish()?;
    file.send(Bytes::from_static(&[0; BLOCK_HEADER]))?;
    let sum = Bytes::copy_from_slice(file.digest.clone().finish().as_ref());
    file.send(sum)
}

/// Streams a backup while computing the digest of the bytes sent.
struct BackupSink<'a> {
    send: &'a mut dyn FnMut(Bytes) -> io::Result<()>,
    digest: Context,
}

impl BackupSink<'_> {
    fn send(&mut self, bytes: Bytes) -> io::Result<()> {
        self.digest.update(&bytes);
        (self.send)(bytes)
    }
}

impl BlockSink for BackupSink<'_> {
    fn push(&mut self, block: Bytes) -> io::Result<()> {
        let length = u32::try_from(block.len()).map_err(io::Error::other)?;
        let header = [length.to_be_bytes(), crc32fast::hash(&block).to_be_bytes()].concat();
        self.send([header.as_slice(), &block].concat().into())
    }
}

#[cfg(test)]
mod tests;
