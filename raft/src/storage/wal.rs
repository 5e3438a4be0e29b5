//! The log on disk: a row of files that are written from their beginning to their end, and used again.
//!
//! Each file but the last is full. It begins with all that is known about the log as a whole, so that the files before it may go once nothing
//! in them is of use any more. Their room is written over then: as the size of a file does not change, and all of it was written before, the
//! file system has nothing to note at a sync but the bytes themselves.
//!
//! Where entries are is known in memory, and is what reading the files comes to: what was written is read by the same function that reads
//! them when they are opened.
//!
//! Invariant: a frame is written only after all before it are durable or in the same file, and a file is used again only after the frame that
//! lets go of its last entry is durable. So what a crash leaves is all up to some frame, and whatever was synced.

use std::{
    collections::{BTreeSet, VecDeque},
    fs::{self, File, OpenOptions},
    hash::{BuildHasher as _, Hasher as _, RandomState},
    io,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use super::Op;
use crate::record;

mod direct_io;
pub(crate) mod frame;
mod index;
pub(crate) mod migrate;

use self::direct_io::Direct;
pub(crate) use index::Rows;

/// A file that has come to so many bytes is followed by the next one.
const FULL: u64 = 4 << 20;

/// A file grows by so many bytes at once, which are written as zeros.
const GROWTH: u64 = 64 << 10;
const PAGE: usize = 4 << 10;

/// So many files that are no longer of use are kept to be used again: about as many as are let go of at once.
const SPARES: usize = 3;

/// One that is larger is removed: a single frame may be.
const LARGEST_SPARE: u64 = 2 * FULL;

/// Bytes at the beginning of a file: what it is, and its salt.
const HEADER: usize = 16;
const MAGIC: [u8; 8] = *b"quorlog\x01";

/// Bytes that a disk writes as a whole or not at all. The first of a file have its first frame, too, which is small.
const SECTOR: usize = 512;

/// The log of a store.
pub(crate) struct Journal {
    directory: PathBuf,
    rows: Mutex<Rows>,
    writer: Mutex<Writer>,
}

/// A file of the log. The number is that of its first frame.
pub(crate) struct Segment {
    number: u64,
    file: File,
}

/// Where the next frame goes.
#[derive(Default)]
struct Writer {
    segments: VecDeque<Arc<Segment>>,
    /// The way into the last file.
    direct: Direct,
    spares: BTreeSet<PathBuf>,
    /// The number of the next frame.
    next: u64,
    /// Where the last file's frames end.
    end: u64,
    /// How far it was ever written.
    size: u64,
    salt: u64,
    /// From where on the last file may not be durable, if anywhere.
    unsynced: Option<u64>,
}

impl Journal {
    /// Reads the files in a directory, which is made if it is not there.
    ///
    /// # Errors
    /// If something in them is damaged or missing, or of another version. An end that is missing shows only to who knows how far the log had
    /// come.
    pub(crate) fn open(directory: &Path) -> io::Result<Self> {
        fs::create_dir_all(directory)?;
        let (mut writer, mut rows) = (Writer::default(), Rows::default());
        let mut numbers = Vec::new();
        for file in fs::read_dir(directory)? {
            let path = file?.path();
            match (path.extension().and_then(|kind| kind.to_str()), number(&path)) {
                (Some("log"), Some(number)) => numbers.push(number),
                (Some("spare"), _) => {
                    writer.spares.insert(path);
                }
                _ => {}
            }
        }
        numbers.sort_unstable();
        writer.next = numbers.first().copied().unwrap_or_default();
        let mut begun = None;
        for number in numbers {
            if number != writer.next {
                return Err(record::damaged(format!("the log lacks all between frames {} and {number}", writer.next)));
            }
            let path = directory.join(name(number));
            let segment = Arc::new(Segment { number, file: OpenOptions::new().read(true).write(true).open(&path)? });
            writer.read(segment, &path, &mut rows)?;
            if writer.next == number {
                begun = Some(path);
            }
        }
        if let Some(path) = begun {
            // The power failed before its first frame was durable, unless the mark says more: then nothing is written any more, and what is
            // in the file stays.
            let spare = path.with_extension("spare");
            fs::rename(path, &spare)?;
            writer.spares.insert(spare);
        }
        writer.secure()?;
        Ok(Self { directory: directory.to_owned(), rows: Mutex::new(rows), writer: Mutex::new(writer) })
    }

    /// What is in the log.
    pub(crate) fn rows(&self) -> Rows {
        self.rows.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Writes a batch; it is durable after the next [`Journal::sync`].
    pub(crate) fn write(&self, ops: &[Op]) -> io::Result<()> {
        self.append(&frame::body(ops)?)
    }

    /// The number that the next frame gets, and how a batch would be written in it. All before it is durable.
    pub(crate) fn plan(&self, ops: &[Op]) -> io::Result<(u64, Vec<u8>)> {
        if self.writer().is_full() {
            // The next file begins with a frame of its own, which could be all that a power cut leaves of the two.
            self.append(&[])?;
        }
        self.sync()?;
        Ok((self.writer().next, frame::body(ops)?))
    }

    /// Writes what was planned as a frame, unless that was done.
    ///
    /// # Errors
    /// If it cannot be written, or frames before it are gone.
    pub(crate) fn carry_out(&self, number: u64, body: &[u8]) -> io::Result<()> {
        let next = self.writer().next;
        match next.cmp(&number) {
            std::cmp::Ordering::Less => {
                Err(record::damaged(format!("the log ends before frame {next}, and had come to {number}")))
            }
            std::cmp::Ordering::Equal => self.append(body),
            std::cmp::Ordering::Greater => Ok(()),
        }
    }

    /// Makes everything written before durable.
    pub(crate) fn sync(&self) -> io::Result<()> {
        self.writer().sync()
    }

    /// Lets go of files that hold nothing of use any more, unless what says so is not durable yet.
    pub(crate) fn trim(&self) -> io::Result<()> {
        let mut writer = self.writer();
        writer.trim(&self.directory, self.rows().oldest())
    }

    /// Gives the disk back what it can have, at any time: whoever asks is not the one who writes.
    pub(crate) fn shrink(&self) -> io::Result<()> {
        let mut writer = self.writer();
        writer.trim(&self.directory, self.rows().oldest())?;
        std::mem::take(&mut writer.spares).into_iter().try_for_each(fs::remove_file)
    }

    fn append(&self, body: &[u8]) -> io::Result<()> {
        let mut writer = self.writer();
        let mut number = writer.next;
        let mut bytes = Vec::with_capacity(body.len() + 2 * frame::HEADER + HEADER);
        if writer.is_full() {
            writer.begin(&self.directory)?;
            bytes.extend(header(writer.salt));
            let known = frame::body(&self.rows().known())?;
            frame::write(&mut bytes, writer.salt, number, &known)?;
            number += 1;
        }
        frame::write(&mut bytes, writer.salt, number, body)?;
        // Whoever reads meanwhile does not wait for the disk.
        let rows = writer.put(&bytes, self.rows())?;
        writer.next = number + 1;
        *self.rows.lock().unwrap_or_else(PoisonError::into_inner) = rows;
        Ok(())
    }

    fn writer(&self) -> MutexGuard<'_, Writer> {
        self.writer.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Writer {
    /// Whether the next frame goes into another file.
    fn is_full(&self) -> bool {
        self.segments.is_empty() || self.end >= FULL
    }

    /// Takes over a file as it was found: frames follow behind its last one.
    fn read(&mut self, segment: Arc<Segment>, path: &Path, rows: &mut Rows) -> io::Result<()> {
        let bytes = fs::read(path)?;
        let (first, mut last, mut end) = (self.next, 0, HEADER);
        let Some(salt) = salt(&bytes, first)? else { return Ok(()) };
        while let Some((body, size)) = frame::read(&bytes[end..], salt, self.next) {
            rows.take(body, &segment, (end + frame::HEADER) as u64)?;
            // The first two are written at once, with the beginning of the file.
            last = if self.next > first + 1 { end as u64 } else { 0 };
            self.next += 1;
            end += size;
        }
        // No frame is begun before the one before it is durable, but for the second, whose salt is in one sector with the first.
        if let Some(later) = frame::later(&bytes[end..], salt, self.next) {
            let name = name(first);
            return Err(record::damaged(format!("frame {} in {name} is damaged, and {later} follows it", self.next)));
        }
        // One that is used again may still begin as it did before, with a frame of that time.
        if self.next == first && frame::number(&bytes[HEADER..]) == Some(first) {
            return Err(record::damaged(format!("the beginning of {} is damaged", name(first))));
        }
        if self.next > first {
            (self.salt, self.end, self.size, self.unsynced) = (salt, end as u64, bytes.len() as u64, Some(last));
            self.segments.push_back(segment);
            self.direct = Direct::open(path, &bytes[..end]);
        }
        Ok(())
    }

    /// Makes what was found durable: a process that was killed, or that its disk failed, may have left the last frame in
    /// memory alone. A sync passes over what could not be written before, unless that is written again.
    fn secure(&mut self) -> io::Result<()> {
        if let (Some(segment), Some(from)) = (self.segments.back(), self.unsynced) {
            let mut frames = vec![0; usize::try_from(self.end - from).map_err(io::Error::other)?];
            segment.file.read_exact_at(&mut frames, from)?;
            segment.file.write_all_at(&frames, from)?;
        }
        self.sync()
    }

    /// Begins a new file, in the room of one that is no longer of use if there is any.
    fn begin(&mut self, directory: &Path) -> io::Result<()> {
        self.sync()?;
        let path = directory.join(name(self.next));
        let mut options = OpenOptions::new();
        options.read(true).write(true);
        let file = match self.spares.pop_last() {
            Some(spare) => {
                fs::rename(spare, &path)?;
                options.open(&path)?
            }
            None => options.create_new(true).open(&path)?,
        };
        // Before it is written to: by its old name, it would be a damaged file of the log.
        File::open(directory)?.sync_all()?;
        (self.end, self.size) = (0, file.metadata()?.len());
        self.direct = Direct::open(&path, &[]);
        self.salt = RandomState::new().build_hasher().finish();
        self.segments.push_back(Arc::new(Segment { number: self.next, file }));
        self.unsynced = Some(0);
        Ok(())
    }

    /// Writes frames behind the last one, unless they contradict what is there. What is in the log then.
    fn put(&mut self, bytes: &[u8], mut rows: Rows) -> io::Result<Rows> {
        let segment = self.segments.back().ok_or_else(|| io::Error::other("the log has no file"))?;
        let (start, length) = (self.end, bytes.len());
        let frames = if start == 0 { HEADER..length } else { 0..length };
        for (at, body) in frame::bodies(bytes, frames) {
            rows.take(body, segment, start + at as u64)?;
        }
        let end = start + length as u64;
        self.unsynced.get_or_insert(start);
        let grows = self.size < end.next_multiple_of(GROWTH);
        // One page at a time: the kernel takes pages that were first written together for one, and notes all of it whenever a byte changes.
        while self.size < end.next_multiple_of(GROWTH) {
            segment.file.write_all_at(&[0; PAGE], self.size)?;
            self.size += PAGE as u64;
        }
        // These zeros are in the cache until the next sync.
        if grows || !self.direct.write(bytes, start)? {
            segment.file.write_all_at(bytes, start)?;
        }
        self.direct.note(bytes);
        self.end = end;
        Ok(rows)
    }

    fn sync(&mut self) -> io::Result<()> {
        if let Some(segment) = self.segments.back().filter(|_| self.unsynced.is_some()) {
            segment.file.sync_data()?;
            self.unsynced = None;
        }
        Ok(())
    }

    /// Lets go of the files before the one with the oldest entry, or before the last one.
    fn trim(&mut self, directory: &Path, oldest: Option<u64>) -> io::Result<()> {
        while self.unsynced.is_none()
            && self.segments.len() > 1
            && let Some(segment) = self.segments.front()
            && oldest.is_none_or(|oldest| segment.number < oldest)
        {
            let path = directory.join(name(segment.number));
            // Whoever still reads in it holds on to it: it goes with that one, and nothing else is written there.
            let is_read = Arc::strong_count(segment) > 1;
            if !is_read && self.spares.len() < SPARES && segment.file.metadata()?.len() <= LARGEST_SPARE {
                let spare = path.with_extension("spare");
                fs::rename(path, &spare)?;
                self.spares.insert(spare);
            } else {
                fs::remove_file(path)?;
            }
            // Only now: a file that stayed while those behind it went would pass for damage.
            self.segments.pop_front();
        }
        Ok(())
    }
}

/// The beginning of a file.
fn header(salt: u64) -> Vec<u8> {
    [MAGIC, salt.to_be_bytes()].concat()
}

/// The salt of a file, by its beginning; none if the power failed before that was written.
///
/// # Errors
/// If it is damaged, or of another version.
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
            let what =
                format!("{} is of version {version}, and this version of quorate reads version {ours}", name(number));
            Err(io::Error::new(io::ErrorKind::Unsupported, what))
        }
        _ => Err(record::damaged(format!("the beginning of {} is damaged", name(number)))),
    }
}

/// A file with one frame, the first, whatever is in it.
#[cfg(any(test, feature = "fuzz"))]
pub(crate) fn file_of(body: &[u8]) -> io::Result<Vec<u8>> {
    let mut file = header(0);
    frame::write(&mut file, 0, 0, body)?;
    Ok(file)
}

fn name(number: u64) -> String {
    format!("{number:016x}.log")
}

fn number(path: &Path) -> Option<u64> {
    u64::from_str_radix(path.file_stem()?.to_str()?, 16).ok()
}

#[cfg(test)]
mod tests;
