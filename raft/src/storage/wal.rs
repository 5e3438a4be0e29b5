//! Write-ahead log (WAL) for Raft entries: a sequence of append-only segment files that are
//! recycled.
//!
//! Every segment but the last is full or sealed. Each starts with a copy of the log's metadata, so
//! earlier segments can be released once they hold no live entries. Released files are overwritten
//! in place, unless they are sealed. Their size does not change and their blocks are already
//! allocated, so a sync writes no file system metadata.
//!
//! The in-memory index of entry locations always equals the result of replaying the files, because
//! appends update it with the same function that parses the files on open.
//!
//! Invariant: a frame is written only when all earlier frames are durable or in the same file. A
//! file is recycled only after the frame that purges its last entry is durable. A crash therefore
//! leaves a prefix of the frames that includes everything synced.

use std::{
    collections::{BTreeSet, VecDeque},
    fs::{self, File, OpenOptions},
    hash::{BuildHasher as _, Hasher as _, RandomState},
    io,
    os::unix::fs::{FileExt as _, MetadataExt as _},
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::{Mutex, MutexGuard};

use super::Op;
use crate::record;

mod direct_io;
pub(crate) mod frame;
mod index;

use self::direct_io::DirectWriter;
pub(crate) use index::WalIndex;

/// Size at which a segment is full and the next one starts, in bytes.
const SEGMENT_SIZE: u64 = 4 << 20;

/// A segment grows in zero-filled steps of this many bytes.
const GROWTH_STEP: u64 = 64 << 10;
const PAGE: usize = 4 << 10;

/// Maximum number of released files retained for recycling, which is about the number that one
/// purge releases.
const MAX_SPARES: usize = 3;

/// Larger files are deleted instead of recycled. A single frame can exceed this size.
const MAX_SPARE_SIZE: u64 = 2 * SEGMENT_SIZE;

/// Size of a segment's header, which holds the magic bytes and the salt.
const HEADER: usize = 16;
const MAGIC: [u8; 8] = *b"quorlog\x01";

/// The unit that a disk writes atomically. A segment's first sector also holds its first frame,
/// which is small.
const SECTOR: usize = 512;

/// The write-ahead log of a store.
pub(crate) struct Wal {
    directory: PathBuf,
    index: Mutex<WalIndex>,
    writer: Mutex<Writer>,
}

/// A WAL file, numbered by its first frame.
pub(crate) struct Segment {
    number: u64,
    file: File,
}

/// The append state of the WAL.
#[derive(Default)]
struct Writer {
    segments: VecDeque<Arc<Segment>>,
    /// Direct I/O handle for the last segment.
    direct: DirectWriter,
    spares: BTreeSet<PathBuf>,
    /// The number of the next frame.
    next: u64,
    /// Offset at which the frames of the last segment end.
    end: u64,
    /// Allocated size of the last segment.
    size: u64,
    salt: u64,
    /// Offset from which the last segment may not be durable, if any.
    unsynced: Option<u64>,
    /// Segments with a lower number are sealed.
    sealed_below: u64,
}

impl Wal {
    /// Opens the WAL in `directory`, creating the directory if necessary.
    ///
    /// # Errors
    /// Fails if data is corrupt, missing or of another version. A missing tail can only be detected
    /// by a caller that knows how far the log had reached.
    pub(crate) fn open(directory: &Path) -> io::Result<Self> {
        fs::create_dir_all(directory)?;
        let (mut writer, mut index) = (Writer::default(), WalIndex::default());
        let mut numbers = Vec::new();
        for file in fs::read_dir(directory)? {
            let path = file?.path();
            match (path.extension().and_then(|kind| kind.to_str()), segment_number(&path)) {
                (Some("log"), Some(number)) => numbers.push(number),
                (Some("spare"), _) => {
                    writer.spares.insert(path);
                }
                _ => {}
            }
        }
        numbers.sort_unstable();
        writer.next = numbers.first().copied().unwrap_or_default();
        let mut empty_segment = None;
        for number in numbers {
            if number != writer.next {
                return Err(record::corruption_error(format!("the WAL is missing frames {} to {number}", writer.next)));
            }
            let path = directory.join(segment_name(number));
            let segment = Arc::new(Segment { number, file: OpenOptions::new().read(true).write(true).open(&path)? });
            writer.replay_segment(segment, &path, &mut index)?;
            if writer.next == number {
                empty_segment = Some(path);
            }
        }
        if let Some(path) = empty_segment {
            // The power failed before this segment's first frame was durable. If the high-water
            // mark shows otherwise, the store writes nothing further, so the file's contents are
            // preserved.
            let spare = path.with_extension("spare");
            fs::rename(path, &spare)?;
            writer.spares.insert(spare);
        }
        writer.resync_tail()?;
        Ok(Self { directory: directory.to_owned(), index: Mutex::new(index), writer: Mutex::new(writer) })
    }

    /// Returns a snapshot of the index.
    pub(crate) fn index(&self) -> WalIndex {
        self.index.lock().clone()
    }

    /// Writes a batch, which is durable after the next [`Wal::sync`].
    pub(crate) fn write(&self, ops: &[Op]) -> io::Result<()> {
        self.append(&frame::encode_body(ops)?)
    }

    /// Returns the next frame's number and the encoded body for `ops`. All earlier frames are
    /// durable on return.
    pub(crate) fn prepare_frame(&self, ops: &[Op]) -> io::Result<(u64, Vec<u8>)> {
        if self.writer().is_full() {
            // A new segment starts with its own metadata frame, and a power loss could leave only
            // that one of the two.
            self.append(&[])?;
        }
        self.sync()?;
        Ok((self.writer().next, frame::encode_body(ops)?))
    }

    /// Appends a prepared frame, unless it is already present.
    ///
    /// # Errors
    /// Fails if the write fails or earlier frames are missing.
    pub(crate) fn append_prepared(&self, number: u64, body: &[u8]) -> io::Result<()> {
        let next = self.writer().next;
        match next.cmp(&number) {
            std::cmp::Ordering::Less => Err(record::corruption_error(format!(
                "the WAL ends before frame {next}, but had reached frame {number}"
            ))),
            std::cmp::Ordering::Equal => self.append(body),
            std::cmp::Ordering::Greater => Ok(()),
        }
    }

    /// Makes everything written before durable.
    pub(crate) fn sync(&self) -> io::Result<()> {
        self.writer().sync()
    }

    /// Releases segments without live entries, provided that the purge is durable.
    pub(crate) fn trim(&self) -> io::Result<()> {
        let mut writer = self.writer();
        writer.trim(&self.directory, self.index().oldest_segment())
    }

    /// Frees as much disk space as possible. Safe to call at any time from a thread other than the
    /// writer.
    pub(crate) fn shrink(&self) -> io::Result<()> {
        let mut writer = self.writer();
        writer.trim(&self.directory, self.index().oldest_segment())?;
        std::mem::take(&mut writer.spares).into_iter().try_for_each(fs::remove_file)
    }

    /// Seals all segments and deletes the spare files, whose old contents would otherwise survive
    /// in the unwritten part of a new segment. Writes nothing, so any thread may call it.
    pub(crate) fn seal(&self) -> io::Result<()> {
        let mut writer = self.writer();
        while let Some(spare) = writer.spares.last() {
            fs::remove_file(spare)?;
            writer.spares.pop_last();
        }
        writer.sealed_below = writer.next;
        Ok(())
    }

    /// Deletes the sealed segments without live entries. Returns `true` once all are durably gone.
    pub(crate) fn delete_sealed(&self) -> io::Result<bool> {
        self.trim()?;
        let remains = {
            let writer = self.writer();
            writer.segments.front().is_some_and(|segment| writer.is_sealed(segment))
        };
        if !remains {
            File::open(&self.directory)?.sync_all()?;
        }
        Ok(!remains)
    }

    fn append(&self, body: &[u8]) -> io::Result<()> {
        let mut writer = self.writer();
        let mut number = writer.next;
        let mut bytes = Vec::with_capacity(body.len() + 2 * frame::HEADER + HEADER);
        if writer.is_full() {
            writer.start_segment(&self.directory)?;
            bytes.extend(header(writer.salt));
            let metadata = frame::encode_body(&self.index().metadata_ops())?;
            frame::write(&mut bytes, writer.salt, number, &metadata)?;
            number += 1;
        }
        frame::write(&mut bytes, writer.salt, number, body)?;
        // The index lock is not held during the write, so readers do not wait for the disk.
        let index = writer.write_frames(&bytes, self.index())?;
        writer.next = number + 1;
        *self.index.lock() = index;
        Ok(())
    }

    fn writer(&self) -> MutexGuard<'_, Writer> {
        self.writer.lock()
    }
}

impl Writer {
    /// Returns `true` if the next frame starts a new segment.
    fn is_full(&self) -> bool {
        self.segments.back().is_none_or(|last| self.is_sealed(last)) || self.end >= SEGMENT_SIZE
    }

    const fn is_sealed(&self, segment: &Segment) -> bool {
        segment.number < self.sealed_below
    }

    /// Replays an existing segment and positions the writer after its last frame.
    fn replay_segment(&mut self, segment: Arc<Segment>, path: &Path, index: &mut WalIndex) -> io::Result<()> {
        let bytes = fs::read(path)?;
        let (first, mut last, mut end) = (self.next, 0, HEADER);
        let Some(salt) = salt(&bytes, first)? else { return Ok(()) };
        while let Some((body, size)) = frame::read(&bytes[end..], salt, self.next) {
            index.apply_frame(body, &segment, (end + frame::HEADER) as u64)?;
            // The first two frames are written together with the header.
            last = if self.next > first + 1 { end as u64 } else { 0 };
            self.next += 1;
            end += size;
        }
        // A frame is only started once its predecessor is durable, so a later frame proves
        // corruption. The second frame is the exception, but its salt shares a sector with the
        // first.
        if let Some(later) = frame::find_later(&bytes[end..], salt, self.next) {
            let name = segment_name(first);
            return Err(record::corruption_error(format!(
                "WAL frame {} in {name} is corrupt, and frame {later} follows it",
                self.next
            )));
        }
        // A recycled file may still start with its old header and a frame from its previous use.
        if self.next == first && frame::number(&bytes[HEADER..]) == Some(first) {
            return Err(record::corruption_error(format!(
                "the start of WAL segment {} is corrupt",
                segment_name(first)
            )));
        }
        if self.next > first {
            (self.salt, self.end, self.size, self.unsynced) = (salt, end as u64, bytes.len() as u64, Some(last));
            self.segments.push_back(segment);
            self.direct = DirectWriter::open(path, &bytes[..end]);
        }
        Ok(())
    }

    /// Makes the replayed tail durable. A killed process or a disk error may have left the last
    /// frame only in the page cache. `fsync` skips pages whose writeback failed, so they are
    /// rewritten first.
    fn resync_tail(&mut self) -> io::Result<()> {
        if let (Some(segment), Some(from)) = (self.segments.back(), self.unsynced) {
            let mut frames = vec![0; usize::try_from(self.end - from).map_err(io::Error::other)?];
            segment.file.read_exact_at(&mut frames, from)?;
            segment.file.write_all_at(&frames, from)?;
        }
        self.sync()
    }

    /// Starts a new segment, recycling a spare file if there is one.
    fn start_segment(&mut self, directory: &Path) -> io::Result<()> {
        self.sync()?;
        let path = directory.join(segment_name(self.next));
        let mut options = OpenOptions::new();
        options.read(true).write(true);
        let file = match self.spares.pop_last() {
            Some(spare) => {
                fs::rename(spare, &path)?;
                options.open(&path)?
            }
            None => options.create_new(true).open(&path)?,
        };
        // Sync the rename before writing. Under its old name, the file would look like a corrupt
        // segment.
        File::open(directory)?.sync_all()?;
        (self.end, self.size) = (0, file.metadata()?.len());
        self.direct = DirectWriter::open(&path, &[]);
        self.salt = RandomState::new().build_hasher().finish();
        self.segments.push_back(Arc::new(Segment { number: self.next, file }));
        self.unsynced = Some(0);
        Ok(())
    }

    /// Appends frames, unless they conflict with the index. Returns the updated index.
    fn write_frames(&mut self, bytes: &[u8], mut index: WalIndex) -> io::Result<WalIndex> {
        let segment = self.segments.back().ok_or_else(|| io::Error::other("the WAL has no segment"))?;
        let (start, length) = (self.end, bytes.len());
        let frames = if start == 0 { HEADER..length } else { 0..length };
        for (at, body) in frame::bodies(bytes, frames) {
            index.apply_frame(body, segment, start + at as u64)?;
        }
        let end = start + length as u64;
        self.unsynced.get_or_insert(start);
        let grows = self.size < end.next_multiple_of(GROWTH_STEP);
        // Write one page at a time. The kernel merges pages first written together into one folio,
        // and dirties all of it when any byte changes.
        while self.size < end.next_multiple_of(GROWTH_STEP) {
            segment.file.write_all_at(&[0; PAGE], self.size)?;
            self.size += PAGE as u64;
        }
        // The zeros stay in the page cache until the next sync.
        if grows || !self.direct.write(bytes, start)? {
            segment.file.write_all_at(bytes, start)?;
        }
        self.direct.record_append(bytes);
        self.end = end;
        Ok(index)
    }

    fn sync(&mut self) -> io::Result<()> {
        if let Some(segment) = self.segments.back().filter(|_| self.unsynced.is_some()) {
            segment.file.sync_data()?;
            // Writes to a deleted file succeed, and are gone after the next restart.
            if segment.file.metadata()?.nlink() == 0 {
                return Err(record::corruption_error("the Raft log has been deleted from the disk".to_owned()));
            }
            self.unsynced = None;
        }
        Ok(())
    }

    /// Releases the segments before the one with the oldest entry, or before the last one if the
    /// log is empty.
    fn trim(&mut self, directory: &Path, oldest: Option<u64>) -> io::Result<()> {
        while self.unsynced.is_none()
            && self.segments.len() > 1
            && let Some(segment) = self.segments.front()
            && oldest.is_none_or(|oldest| segment.number < oldest)
        {
            let path = directory.join(segment_name(segment.number));
            // A segment that a reader still references is deleted instead of recycled, so it is
            // never overwritten and is freed when the reader drops it.
            let is_read = Arc::strong_count(segment) > 1;
            let is_reusable = !is_read && !self.is_sealed(segment);
            if is_reusable && self.spares.len() < MAX_SPARES && segment.file.metadata()?.len() <= MAX_SPARE_SIZE {
                let spare = path.with_extension("spare");
                fs::rename(path, &spare)?;
                self.spares.insert(spare);
            } else {
                fs::remove_file(path)?;
            }
            // Pop only after success. A file that outlived its successors would look like a gap in
            // the log.
            self.segments.pop_front();
        }
        Ok(())
    }
}

/// Encodes a segment header.
fn header(salt: u64) -> Vec<u8> {
    [MAGIC, salt.to_be_bytes()].concat()
}

/// Reads the salt from a segment's header. Returns `None` if the power failed before the header was
/// written.
///
/// # Errors
/// Fails if the header is corrupt or of another version.
fn salt(file: &[u8], number: u64) -> io::Result<Option<u64>> {
    let sector = &file[..file.len().min(SECTOR)];
    if sector.iter().all(|byte| *byte == 0) {
        return Ok(None);
    }
    if let Some((salt, _)) = sector.strip_prefix(&MAGIC).and_then(<[u8]>::split_first_chunk) {
        return Ok(Some(u64::from_be_bytes(*salt)));
    }
    let [kind @ .., ours] = MAGIC;
    match sector.strip_prefix(&kind).and_then(<[u8]>::first) {
        Some(version) if *version != ours => {
            let what = format!(
                "WAL segment {} has version {version}, but this version of quorate reads version {ours}",
                segment_name(number)
            );
            Err(io::Error::new(io::ErrorKind::Unsupported, what))
        }
        _ => Err(record::corruption_error(format!("the start of WAL segment {} is corrupt", segment_name(number)))),
    }
}

/// Builds a segment whose only frame has an arbitrary body.
#[cfg(any(test, feature = "fuzz"))]
pub(crate) fn segment_with_frame(body: &[u8]) -> io::Result<Vec<u8>> {
    let mut file = header(0);
    frame::write(&mut file, 0, 0, body)?;
    Ok(file)
}

fn segment_name(number: u64) -> String {
    format!("{number:016x}.log")
}

fn segment_number(path: &Path) -> Option<u64> {
    u64::from_str_radix(path.file_stem()?.to_str()?, 16).ok()
}

#[cfg(test)]
mod tests;
