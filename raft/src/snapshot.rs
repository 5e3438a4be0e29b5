//! Raft snapshot files: the entire state as a sequence of checksummed blocks.
//!
//! Each block is `length | crc32 | bytes` (big endian), and all but the last are full, so any block
//! can be read and sent independently. The concatenated blocks contain a header, then rows of the
//! form `column | key length | value length | key | value`, then the byte `0xff` and the row count.
//!
//! Invariant: a snapshot is saved only after it has been read back and verified, and it is
//! published by an atomic rename. Snapshots exist only for other nodes and duplicate the state, so
//! an unreadable one is simply removed.

pub(crate) mod log_retention;

use std::{
    fs::{self, File},
    io::{self, Read, Write},
    ops::ControlFlow,
    os::unix::fs::FileExt,
    path::PathBuf,
    sync::Arc,
};

use bytes::{BufMut, Bytes, BytesMut};
use parking_lot::Mutex;
pub(crate) use quorate_store_format::rows::{BLOCK, BLOCK_HEADER, read};
use quorate_store_format::rows::{END, Rows};
use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;

use crate::{
    mvcc, record,
    storage::{MemoryEngine, Row, View, columns::Column, format},
    testing::mutants::{self, Mutant},
};

/// Maximum snapshot size in blocks (16 GiB).
pub(crate) const MAX_BLOCKS: u64 = 65_536;

/// Maximum size of all data in the store. A larger store cannot be sent to a node that needs a copy of it. From
/// {SIZE_WARNING_BYTES:bytes} on, the members warn once a day.
/// Manual: limits/store; unit: bytes
pub(crate) const MAX_BYTES: u64 = MAX_BLOCKS * BLOCK as u64;

/// Size of a row header, which precedes the key and the value.
pub(crate) const ROW_HEADER: usize = 9;

/// Snapshot metadata.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Header {
    /// The last log entry that the snapshot includes.
    pub(crate) last: Option<record::LogId>,
    /// The membership at that entry.
    pub(crate) membership: record::StoredMembership,
    /// The rows of `sm_meta`, which installation writes last, and one row with the format version
    /// of all rows.
    pub(crate) meta: Vec<(Vec<u8>, Bytes)>,
}

/// A complete snapshot. It stays readable while a handle to it exists.
#[derive(Debug, Clone)]
pub(crate) struct SnapshotFile {
    data: Data,
    blocks: u64,
    /// The path of the saved snapshot, if it is on disk.
    path: Option<PathBuf>,
}

#[derive(Debug, Clone)]
enum Data {
    Disk(Arc<File>),
    Memory(Arc<Vec<Bytes>>),
}

/// Storage for the latest snapshot and for partial ones. Clones share the same storage.
#[derive(Clone)]
pub(crate) struct SnapshotStore {
    location: Location,
    /// Held while the latest snapshot is replaced.
    save_lock: Arc<Mutex<()>>,
}

#[derive(Clone)]
enum Location {
    /// A directory, in which the latest snapshot is the file `current`.
    Disk(PathBuf),
    /// The in-memory engine that also holds the rows.
    Memory(MemoryEngine),
}

/// A snapshot that is being written, block by block.
pub(crate) struct PartialSnapshot {
    target: Target,
    blocks: u64,
}

enum Target {
    Disk(NamedTempFile),
    Memory(Vec<Bytes>),
}

impl SnapshotStore {
    /// Uses a dedicated directory, which is created with the first snapshot.
    pub(crate) fn disk(directory: PathBuf) -> Self {
        Self { location: Location::Disk(directory), save_lock: Arc::default() }
    }

    /// Stores snapshots in an in-memory engine.
    pub(crate) fn memory(memory: MemoryEngine) -> Self {
        Self { location: Location::Memory(memory), save_lock: Arc::default() }
    }

    /// Returns whether writing a snapshot blocks on disk I/O.
    pub(crate) const fn is_blocking(&self) -> bool {
        matches!(self.location, Location::Disk(_))
    }

    /// Starts a new snapshot.
    pub(crate) fn begin(&self) -> io::Result<PartialSnapshot> {
        let target = match &self.location {
            Location::Disk(directory) => {
                fs::create_dir_all(directory)?;
                Target::Disk(tempfile::Builder::new().prefix("partial-").tempfile_in(directory)?)
            }
            Location::Memory(_) => Target::Memory(Vec::new()),
        };
        Ok(PartialSnapshot { target, blocks: 0 })
    }

    /// Verifies a fully written snapshot and saves it as the latest, unless a newer one exists.
    pub(crate) fn save(&self, partial: PartialSnapshot) -> io::Result<SnapshotFile> {
        let PartialSnapshot { target, blocks } = partial;
        let data = match &target {
            Target::Disk(file) => {
                file.as_file().sync_all()?;
                Data::Disk(Arc::new(file.reopen()?))
            }
            Target::Memory(bytes) => Data::Memory(Arc::new(bytes.clone())),
        };
        let mut snapshot = SnapshotFile { data, blocks, path: None };
        let header = snapshot.verify()?;
        // A local build and a transfer can finish concurrently. The lock prevents the older
        // snapshot from replacing the newer one.
        let _one_at_a_time = self.save_lock.lock();
        if let Some(current) = self.current()?
            && let Ok((saved, _)) = current.read()
            && saved.last > header.last
        {
            return Ok(current);
        }
        match (&self.location, target) {
            (Location::Disk(directory), Target::Disk(file)) => {
                let path = directory.join("current");
                file.persist(&path).map_err(|error| error.error)?;
                File::open(directory)?.sync_all()?;
                snapshot.path = Some(path);
            }
            (Location::Memory(memory), Target::Memory(blocks)) => memory.set_snapshot(Some(Arc::new(blocks))),
            _ => return Err(io::Error::other("a snapshot must be saved in the store that created it")),
        }
        Ok(snapshot)
    }

    /// Returns the latest snapshot.
    pub(crate) fn current(&self) -> io::Result<Option<SnapshotFile>> {
        match &self.location {
            Location::Disk(directory) => {
                let path = directory.join("current");
                match File::open(&path) {
                    Ok(file) => {
                        let blocks = file.metadata()?.len().div_ceil((BLOCK + BLOCK_HEADER) as u64);
                        Ok(Some(SnapshotFile { data: Data::Disk(Arc::new(file)), blocks, path: Some(path) }))
                    }
                    Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
                    Err(error) => Err(error),
                }
            }
            Location::Memory(memory) => Ok(memory.stored_snapshot().map(|blocks| SnapshotFile {
                blocks: blocks.len() as u64,
                data: Data::Memory(blocks),
                path: None,
            })),
        }
    }

    /// Durably deletes the latest snapshot, for use when its history is no longer valid.
    pub(crate) fn discard(&self) -> io::Result<()> {
        let directory = match &self.location {
            Location::Disk(directory) => directory,
            Location::Memory(memory) => {
                memory.set_snapshot(None);
                return Ok(());
            }
        };
        match fs::remove_file(directory.join("current")) {
            Ok(()) => File::open(directory)?.sync_all(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Removes partial files left by an interrupted build or transfer.
    pub(crate) fn remove_partial_files(&self) -> io::Result<()> {
        let Location::Disk(directory) = &self.location else { return Ok(()) };
        if !directory.exists() {
            return Ok(());
        }
        for file in fs::read_dir(directory)? {
            let path = file?.path();
            let partial = path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("partial-"));
            if partial {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }
}

impl PartialSnapshot {
    /// Returns the number of blocks written so far.
    pub(crate) const fn blocks(&self) -> u64 {
        self.blocks
    }
}

impl BlockSink for PartialSnapshot {
    fn push(&mut self, block: Bytes) -> io::Result<()> {
        if block.is_empty() || block.len() > BLOCK {
            let (index, length) = (self.blocks, block.len());
            return Err(record::corruption_error(format!(
                "snapshot block {index} has {length} bytes, expected 1 to {BLOCK}"
            )));
        }
        // This is not corruption. The node that builds the snapshot can continue to use its state.
        if self.blocks >= MAX_BLOCKS {
            let because = format!("snapshot exceeds the limit of {MAX_BLOCKS} blocks");
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, because));
        }
        self.blocks += 1;
        match &mut self.target {
            Target::Disk(file) => {
                let length = u32::try_from(block.len()).map_err(io::Error::other)?;
                file.write_all(&length.to_be_bytes())?;
                file.write_all(&crc32fast::hash(&block).to_be_bytes())?;
                file.write_all(&block)
            }
            Target::Memory(blocks) => {
                blocks.push(block);
                Ok(())
            }
        }
    }
}

impl SnapshotFile {
    /// Returns the number of blocks.
    pub(crate) const fn blocks(&self) -> u64 {
        self.blocks
    }

    /// Returns a checksum of all block checksums. It is cheap to compute and distinguishes two
    /// snapshots of the same state.
    pub(crate) fn digest(&self) -> io::Result<u32> {
        let mut digest = crc32fast::Hasher::new();
        match &self.data {
            Data::Memory(blocks) => {
                blocks.iter().for_each(|block| digest.update(&crc32fast::hash(block).to_be_bytes()));
            }
            Data::Disk(file) => {
                for index in 0..self.blocks {
                    let mut checksum = [0; 4];
                    let at = index * (BLOCK + BLOCK_HEADER) as u64 + 4;
                    self.remove_on_error(file.read_exact_at(&mut checksum, at))?;
                    digest.update(&checksum);
                }
            }
        }
        Ok(digest.finalize())
    }

    /// Reads and verifies one block.
    pub(crate) fn block(&self, index: u64) -> io::Result<Bytes> {
        self.remove_on_error(self.read_verified_block(index))
    }

    /// Removes the snapshot file if `read` failed, so that a new one is built when it is next
    /// needed.
    fn remove_on_error<T>(&self, read: io::Result<T>) -> io::Result<T> {
        read.inspect_err(|error| {
            if let Some(path) = &self.path
                && fs::remove_file(path).is_ok()
            {
                let path = path.display();
                tracing::warn!(%error, %path, "removed corrupt Raft snapshot file; the state is unaffected");
            }
        })
    }

    fn read_verified_block(&self, index: u64) -> io::Result<Bytes> {
        let torn = || record::corruption_error(format!("snapshot block {index} is corrupt"));
        match &self.data {
            Data::Memory(blocks) => {
                let index = usize::try_from(index).map_err(io::Error::other)?;
                blocks.get(index).cloned().ok_or_else(torn)
            }
            Data::Disk(file) => {
                let at = index * (BLOCK + BLOCK_HEADER) as u64;
                let cut = |error: io::Error| match error.kind() {
                    io::ErrorKind::UnexpectedEof => {
                        record::corruption_error(format!("snapshot block {index} is truncated"))
                    }
                    _ => error,
                };
                let mut header = [0; BLOCK_HEADER];
                file.read_exact_at(&mut header, at).map_err(cut)?;
                let [l0, l1, l2, l3, c0, c1, c2, c3] = header;
                let length = u32::from_be_bytes([l0, l1, l2, l3]) as usize;
                if length > BLOCK {
                    return Err(torn());
                }
                let mut block = vec![0; length];
                file.read_exact_at(&mut block, at + BLOCK_HEADER as u64).map_err(cut)?;
                if crc32fast::hash(&block) == u32::from_be_bytes([c0, c1, c2, c3]) {
                    Ok(block.into())
                } else {
                    Err(torn())
                }
            }
        }
    }

    /// Returns the header and an iterator over the rows. Fails if a newer version wrote the
    /// snapshot.
    pub(crate) fn read(&self) -> io::Result<(Header, Rows<BlockReader>)> {
        let blocks = BlockReader { snapshot: self.clone(), next: 0, block: Bytes::new() };
        let (header, rows) = self.remove_on_error(read::<Header, _>(blocks))?;
        format::check_snapshot(&header.meta)?;
        Ok((header, rows))
    }

    /// Reads the entire snapshot. Fails if any part is corrupt or missing.
    pub(crate) fn verify(&self) -> io::Result<Header> {
        let (header, mut rows) = self.read()?;
        self.remove_on_error(rows.try_for_each(|row| row.map(drop)))?;
        Ok(header)
    }
}

/// Destination for blocks. All blocks but the last are full.
pub(crate) trait BlockSink {
    fn push(&mut self, block: Bytes) -> io::Result<()>;
}

/// Encodes a header and rows as blocks, into a [`PartialSnapshot`] or any other [`BlockSink`].
pub(crate) struct SnapshotWriter<S = PartialSnapshot> {
    sink: S,
    buffer: BytesMut,
    count: u64,
}

impl<S: BlockSink> SnapshotWriter<S> {
    pub(crate) fn new(sink: S, header: &impl Serialize) -> io::Result<Self> {
        let mut writer = Self { sink, buffer: BytesMut::with_capacity(BLOCK * 2), count: 0 };
        let header = record::encode(header)?;
        writer.buffer.put_u32(u32::try_from(header.len()).map_err(io::Error::other)?);
        writer.buffer.extend_from_slice(&header);
        writer.flush_full_blocks()?;
        Ok(writer)
    }

    pub(crate) fn write_row(&mut self, column: Column, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.buffer.put_u8(column.number());
        self.buffer.put_u32(u32::try_from(key.len()).map_err(io::Error::other)?);
        self.buffer.put_u32(u32::try_from(value.len()).map_err(io::Error::other)?);
        self.buffer.extend_from_slice(key);
        self.buffer.extend_from_slice(value);
        self.count += 1;
        self.flush_full_blocks()
    }

    /// Writes the entire state. The current version of each key is written twice, because the
    /// reader of a backup takes its objects from `Column::Current`.
    pub(crate) fn write_state(&mut self, view: &dyn View) -> io::Result<()> {
        mvcc::for_each_current(view, &mut |key, row| {
            self.write_row(Column::Current, key.as_str().as_bytes(), &record::encode(row)?)?;
            Ok(ControlFlow::Continue(()))
        })?;
        for column in Column::STATE {
            if column == Column::History && mutants::is(Mutant::SnapshotForgetsHistory) {
                continue;
            }
            view.scan(column, &[], None, &mut |key, value| {
                self.write_row(column, key, value)?;
                Ok(ControlFlow::Continue(()))
            })?;
        }
        Ok(())
    }

    pub(crate) fn finish(mut self) -> io::Result<S> {
        self.buffer.put_u8(END);
        self.buffer.put_u64(self.count);
        self.flush_full_blocks()?;
        if !self.buffer.is_empty() {
            self.sink.push(self.buffer.split().freeze())?;
        }
        Ok(self.sink)
    }

    fn flush_full_blocks(&mut self) -> io::Result<()> {
        while self.buffer.len() >= BLOCK {
            self.sink.push(self.buffer.split_to(BLOCK).freeze())?;
        }
        Ok(())
    }
}

/// Reader over the concatenated blocks of a snapshot.
pub(crate) struct BlockReader {
    snapshot: SnapshotFile,
    next: u64,
    block: Bytes,
}

impl Read for BlockReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.block.is_empty() && self.next < self.snapshot.blocks {
            self.block = self.snapshot.block(self.next)?;
            self.next += 1;
        }
        let count = buffer.len().min(self.block.len());
        buffer[..count].copy_from_slice(&self.block.split_to(count));
        Ok(count)
    }
}

/// Returns whether a row must be installed. Rows of `Column::Current` are skipped, because the
/// history also contains them.
pub(crate) const fn should_install(row: &io::Result<Row>) -> bool {
    !matches!(row, Ok(Row { column: Column::Current, .. }))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use quorate_proto::ids::NodeId;

    use super::*;

    fn header() -> Header {
        header_at(None)
    }

    fn header_at(last: Option<record::LogId>) -> Header {
        let membership = record::Membership { voters: Vec::new(), members: BTreeSet::new() };
        Header { last, membership: record::StoredMembership { log: None, membership }, meta: Vec::new() }
    }

    fn write_snapshot(snapshots: &SnapshotStore, rows: u32) -> SnapshotFile {
        let mut writer = SnapshotWriter::new(snapshots.begin().unwrap(), &header()).unwrap();
        for row in 0..rows {
            writer.write_row(Column::Current, &row.to_be_bytes(), &[7; 100_000]).unwrap();
        }
        snapshots.save(writer.finish().unwrap()).unwrap()
    }

    #[test]
    fn saved_snapshot_returns_header_and_rows() {
        let directory = tempfile::tempdir().unwrap();
        for snapshots in
            [SnapshotStore::disk(directory.path().join("snapshots")), SnapshotStore::memory(MemoryEngine::new())]
        {
            write_snapshot(&snapshots, 20);
            let current = snapshots.current().unwrap().unwrap();
            assert!(current.blocks() > 5);
            let (read, rows) = current.read().unwrap();
            assert_eq!(read, header());
            let keys: Vec<_> = rows.map(|row| row.unwrap().key).collect();
            assert_eq!(keys, (0..20_u32).map(|row| row.to_be_bytes().to_vec()).collect::<Vec<_>>());
        }
    }

    #[test]
    fn newest_snapshot_wins_concurrent_saves() {
        let directory = tempfile::tempdir().unwrap();
        let stores = [
            (SnapshotStore::disk(directory.path().to_path_buf()), 20_u64),
            (SnapshotStore::memory(MemoryEngine::new()), 2_000),
        ];
        for (snapshots, rounds) in stores {
            for round in 0..rounds {
                let last = |step| Some(record::LogId { term: 1, node: NodeId(1), index: round * 10 + step });
                let begin = std::sync::Barrier::new(4);
                std::thread::scope(|scope| {
                    for step in 0..4 {
                        let (snapshots, begin) = (&snapshots, &begin);
                        let partial = SnapshotWriter::new(snapshots.begin().unwrap(), &header_at(last(step)))
                            .unwrap()
                            .finish()
                            .unwrap();
                        scope.spawn(move || {
                            begin.wait();
                            snapshots.save(partial).unwrap();
                        });
                    }
                });
                let (saved, _) = snapshots.current().unwrap().unwrap().read().unwrap();
                assert_eq!(saved.last, last(3), "an older snapshot replaced the newest");
            }
        }
    }

    #[test]
    fn corrupt_or_truncated_snapshot_is_removed() {
        let directory = tempfile::tempdir().unwrap();
        let snapshots = SnapshotStore::disk(directory.path().join("snapshots"));
        write_snapshot(&snapshots, 20);
        let path = directory.path().join("snapshots/current");
        let intact = fs::read(&path).unwrap();
        for step in 0..16 {
            let at = intact.len() * step / 16;
            let mut flipped = intact.clone();
            flipped[at] ^= 1;
            for (what, bytes) in [("flipped", flipped), ("cut", intact[..at].to_vec())] {
                fs::write(&path, bytes).unwrap();
                assert!(snapshots.current().unwrap().unwrap().verify().is_err(), "{what} at {at}");
                assert!(snapshots.current().unwrap().is_none(), "{what} at {at}: the snapshot was not removed");
            }
        }
    }

    #[test]
    fn oversized_length_is_rejected_before_allocation() {
        let longest = u32::MAX.to_be_bytes();
        let error = read::<Header, _>(&longest[..]).err().unwrap();
        assert_eq!(error.to_string(), "snapshot header of 4294967295 bytes exceeds the limit of 1638400");
        let row = [&[Column::Current.number()][..], &longest, &longest].concat();
        let header = record::encode(&()).unwrap();
        let blocks = [&u32::try_from(header.len()).unwrap().to_be_bytes()[..], &header, &row].concat();
        let error = read::<(), _>(blocks.as_slice()).unwrap().1.next().unwrap().unwrap_err();
        assert_eq!(error.to_string(), "snapshot key of 4294967295 bytes exceeds the limit of 2096");
        let error =
            SnapshotStore::memory(MemoryEngine::new()).begin().unwrap().push(vec![0; BLOCK + 1].into()).unwrap_err();
        assert_eq!(error.to_string(), "snapshot block 0 has 262145 bytes, expected 1 to 262144");
    }

    #[test]
    fn oversized_state_is_not_reported_as_corruption() {
        let mut partial = SnapshotStore::memory(MemoryEngine::new()).begin().unwrap();
        for _ in 0..MAX_BLOCKS {
            partial.push(Bytes::from_static(b"x")).unwrap();
        }
        let error = partial.push(Bytes::from_static(b"x")).unwrap_err();
        assert!(!crate::fault::is_corruption(&error), "{error}");
    }

    #[test]
    fn partial_files_are_removed() {
        let directory = tempfile::tempdir().unwrap();
        let snapshots = SnapshotStore::disk(directory.path().to_path_buf());
        fs::write(directory.path().join("partial-x"), b"half").unwrap();
        write_snapshot(&snapshots, 1);
        snapshots.remove_partial_files().unwrap();
        let files: Vec<_> = fs::read_dir(directory.path()).unwrap().map(|file| file.unwrap().file_name()).collect();
        assert_eq!(files, ["current"]);
    }
}
