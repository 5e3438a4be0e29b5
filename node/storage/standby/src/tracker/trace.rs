//! A private instance of the kernel's tracer, which reports the writes to one file system's disk.
//!
//! The tracer records each write both when it is queued and when it completes, because a direct write changes the file
//! in between.

use std::{
    fs::{self, File},
    io::{self, Read as _},
    mem,
    ops::Range,
    os::{
        fd::{AsRawFd as _, BorrowedFd, OwnedFd},
        unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _},
    },
    path::{Path, PathBuf},
    sync::{Arc, Weak},
    thread,
    time::Duration,
};

use parking_lot::Mutex;
use quorate_fs::if_exists;
use rustix::{
    fs::{Mode, OFlags, fstatfs, major, minor, openat},
    mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen},
};

use super::extents::{Extents, write_back};
use crate::{blocks::BLOCK, ranges::Ranges};

/// The magic numbers of ext4 and XFS, whose FIEMAP gives offsets in one block device.
const FILE_SYSTEMS: [i64; 2] = [0xEF53, 0x5846_5342];

/// A disk completes requests, and a stacked device such as LVM's completes bios.
const EVENTS: [&str; 3] = ["block_bio_queue", "block_rq_complete", "block_bio_complete"];

const INSTANCE_PREFIX: &str = "quorate-";
const SECTOR_BYTES: u64 = 512;

/// The kernel's buffer for each CPU. It holds about 15,000 events.
const BUFFER_KIB: &str = "1024";

/// The interval at which the kernel's buffer is emptied.
const DRAIN_INTERVAL: Duration = Duration::from_millis(250);

/// Maximum number of written ranges between two passes, which bounds the memory. Further writes count as lost events.
const MAX_RANGES: usize = 1 << 20;

pub(super) struct Trace {
    log: Arc<Mutex<Log>>,
}

pub(super) struct Writes {
    pub(super) ranges: Ranges,
    /// Whether no event has been lost.
    pub(super) is_complete: bool,
}

struct Log {
    pipe: File,
    /// The start of a line whose end has not been read.
    text: Vec<u8>,
    /// The offset of the file system on the traced disk.
    offset: u64,
    /// The bytes of the file system that were written since the start of this pass.
    written: Ranges,
    /// The bytes that were written in the previous pass. A direct write completes just before it invalidates the page
    /// cache, so a read in that pass may have missed the write.
    previous: Ranges,
    has_lost_events: bool,
    /// The instance is dropped last, because an instance with an open file cannot be removed.
    _instance: Instance,
}

struct Instance {
    path: PathBuf,
    /// The instance's `free_buffer` file. Closing it frees the kernel's buffer, also if this process is killed.
    buffer: Option<File>,
    /// A mount of tracefs that no mount table lists.
    _mount: OwnedFd,
}

impl Trace {
    /// Starts to trace the disk that has a file.
    pub(super) fn start(file: &File, seed: u64) -> io::Result<Self> {
        if !FILE_SYSTEMS.contains(&fstatfs(file)?.f_type) {
            return Err(io::Error::other("the file system is neither ext4 nor XFS"));
        }
        let device = file.metadata()?.dev();
        let (disk, offset) = find_disk(device)?;
        let instance = Instance::create(&format!("{INSTANCE_PREFIX}{seed:x}-{device:x}"))?;
        let mut options = File::options();
        options.read(true).custom_flags(OFlags::NONBLOCK.bits().cast_signed());
        let pipe = options.open(instance.path.join("trace_pipe"))?;
        instance.enable(disk)?;
        let log = Arc::new(Mutex::new(Log {
            pipe,
            text: Vec::new(),
            offset,
            written: Ranges::default(),
            previous: Ranges::default(),
            has_lost_events: false,
            _instance: instance,
        }));
        let weak: Weak<Mutex<Log>> = Arc::downgrade(&log);
        thread::Builder::new().spawn(move || {
            while weak.upgrade().inspect(|log| log.lock().drain()).is_some() {
                thread::park_timeout(DRAIN_INTERVAL);
            }
        })?;
        Ok(Self { log })
    }

    /// Starts a pass. Returns the bytes that were written during the last two.
    pub(super) fn take_writes(&self) -> Writes {
        let mut log = self.log.lock();
        log.drain();
        let written = mem::take(&mut log.written);
        let mut both = mem::replace(&mut log.previous, written);
        both.extend(log.previous.iter());
        Writes { ranges: both, is_complete: !mem::take(&mut log.has_lost_events) }
    }

    /// Returns the blocks of a file that were written during this pass.
    pub(super) fn blocks_written_in(&self, extents: &Extents) -> Writes {
        let mut log = self.log.lock();
        log.drain();
        Writes { ranges: extents.blocks_in(&log.written).into_iter().collect(), is_complete: !log.has_lost_events }
    }

    /// Writes a block to an unnamed file in `directory`, and fails unless the trace shows a write to the block's
    /// sectors.
    pub(super) fn prove(&self, directory: BorrowedFd<'_>) -> io::Result<()> {
        let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
        let file = File::from(openat(directory, ".", flags, Mode::RUSR)?);
        file.write_all_at(&[1; BLOCK], 0)?;
        write_back(&file)?;
        let seen = self.blocks_written_in(&Extents::read(&file)?.unwrap_or_default());
        // After a loss of events, this pass reads whole files anyway.
        if seen.is_complete && seen.ranges.count() == 0 {
            return Err(io::Error::other("the trace of the disk has missed a known write"));
        }
        Ok(())
    }
}

impl Log {
    fn drain(&mut self) {
        // The pipe ends with an error when it is empty, and without one if the tracer has been turned off.
        let read = self.pipe.read_to_end(&mut self.text);
        self.has_lost_events |= !read.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock);
        let complete = self.text.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1);
        let rest = self.text.split_off(complete);
        let text = mem::replace(&mut self.text, rest);
        for line in String::from_utf8_lossy(&text).lines() {
            match parse_event(line).filter(|_| self.written.count() < MAX_RANGES) {
                Some(disk) => {
                    self.written.insert(disk.start.saturating_sub(self.offset)..disk.end.saturating_sub(self.offset));
                }
                None => self.has_lost_events = true,
            }
        }
    }
}

/// Returns the bytes of the disk in a line such as `block_bio_queue: 8,0 WS 2048 + 8 [postgres]`. Any other line, such
/// as the report of lost events, gives `None`.
pub(crate) fn parse_event(line: &str) -> Option<Range<u64>> {
    // A process chooses its name, which comes last and may contain a line break. The text after the line break cannot
    // have the form of an event.
    let (before, after) = line.strip_prefix("block_")?.split_once(" + ")?;
    let sector: u64 = before.rsplit(' ').next()?.parse().ok()?;
    let count: u64 = after.split(' ').next()?.parse().ok()?;
    Some(sector.checked_mul(SECTOR_BYTES)?..sector.checked_add(count)?.checked_mul(SECTOR_BYTES)?)
}

/// Returns the kernel's number of the disk whose events show the writes to a device, and the device's offset on it.
fn find_disk(device: u64) -> io::Result<(u64, u64)> {
    let number = |text: &str| text.trim().parse::<u64>().map_err(io::Error::other);
    let mut directory = PathBuf::from(format!("/sys/dev/block/{}:{}", major(device), minor(device)));
    let start = if_exists(fs::read_to_string(directory.join("start")))?;
    if start.is_some() {
        directory.push("..");
    }
    let disk = fs::read_to_string(directory.join("dev"))?;
    let (major, minor) = disk.split_once(':').ok_or(io::ErrorKind::InvalidData)?;
    Ok((number(major)? << 20 | number(minor)?, start.as_deref().map_or(Ok(0), number)? * SECTOR_BYTES))
}

impl Instance {
    fn create(name: &str) -> io::Result<Self> {
        let context = fsopen("tracefs", FsOpenFlags::FSOPEN_CLOEXEC)?;
        fsconfig_create(&context)?;
        let mount = fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?;
        let instances = Path::new("/proc/self/fd").join(mount.as_raw_fd().to_string()).join("instances");
        // The lock excludes other sources, to which a new instance looks abandoned until its file is open.
        let turn = File::open(&instances)?;
        turn.lock()?;
        for entry in fs::read_dir(&instances)? {
            let entry = entry?;
            if entry.file_name().as_encoded_bytes().starts_with(INSTANCE_PREFIX.as_bytes()) {
                // This removes the instances of killed processes. The kernel refuses to remove an instance that is in
                // use.
                let _ = fs::remove_dir(entry.path());
            }
        }
        let path = instances.join(name);
        fs::create_dir(&path)?;
        let mut instance = Self { path, buffer: None, _mount: mount };
        instance.buffer = Some(File::options().write(true).open(instance.path.join("free_buffer"))?);
        Ok(instance)
    }

    fn enable(&self, disk: u64) -> io::Result<()> {
        let set = |file: &str, value: &str| fs::write(self.path.join(file), value);
        set("buffer_size_kb", BUFFER_KIB)?;
        set("options/context-info", "0")?;
        set("options/disable_on_free", "1")?;
        for event in EVENTS {
            // The filter selects writes with sectors. It skips reads, flushes, and discards, which concern blocks that
            // no file has.
            set(&format!("events/block/{event}/filter"), &format!("dev == {disk} && rwbs ~ \"*W*\" && nr_sector > 0"))?;
            set(&format!("events/block/{event}/enable"), "1")?;
        }
        Ok(())
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        self.buffer = None;
        // If this fails, the instance has no buffer, and the next source removes it.
        let _ = fs::remove_dir(&self.path);
    }
}
