//! Rounds without a pause, beside a writer that tries to escape them. `ROUNDS` and `SEED` in the environment override the
//! defaults.

use std::{
    env,
    fs::File,
    io::{BufRead as _, BufReader},
    os::fd::AsFd as _,
    path::{Path, PathBuf},
    process::{Child, Stdio},
    sync::Arc,
};

use quorate_host::clock::SystemClock;
use quorate_process::Program;
use tempfile::TempDir;

use super::{Pair, describe, shell};
use crate::{
    tracker::Safeguard,
    written_ranges::{FileChanges, WrittenRanges},
};

/// The number of rounds within which the lack of a safeguard must show.
const MUTANT_ROUNDS: u64 = 300;

/// A file system on a partition of a loop device, with the writer at work on it.
struct Disk {
    directory: TempDir,
    device: String,
    writer: Option<Child>,
}

fn setting(name: &str, default: u64) -> u64 {
    env::var(name).map_or(default, |value| value.parse().unwrap())
}

impl Disk {
    fn new(file_system: &str) -> Self {
        let directory = TempDir::new().unwrap();
        let device = shell(directory.path(), "truncate -s 400M image; losetup --find --show --partscan image");
        let mut disk = Self { directory, device: device.trim().to_owned(), writer: None };
        let script = format!(
            "addpart {0} 1 2048 800000; mknod partition b $(tr : ' ' </sys/class/block/$(basename {0})p1/dev)
             mkfs.{file_system} -q partition; mkdir mount; mount partition mount; mkdir mount/data",
            disk.device
        );
        shell(disk.directory.path(), &script);
        let python = Program::new("python3").args(["-c", include_str!("writer.py"), &setting("SEED", 1).to_string()]);
        let mut writer =
            python.current_dir(disk.volume()).stdout(Stdio::piped()).stderr(Stdio::inherit()).spawn_detached().unwrap();
        BufReader::new(writer.stdout.take().unwrap()).read_line(&mut String::new()).unwrap();
        disk.writer = Some(writer);
        disk
    }

    fn volume(&self) -> PathBuf {
        self.directory.path().join("mount/data")
    }

    fn pair(&self, tracks_writes: bool) -> Pair {
        Pair::new(&self.volume(), tracks_writes, Arc::new(SystemClock::start()))
    }

    /// Makes a round. Returns whether the copy equals the volume, and how many files its frozen pass has tracked.
    fn round(&self, pair: &mut Pair) -> (bool, u64) {
        let writer = self.writer.as_ref().unwrap().id();
        pair.pass();
        let stop =
            format!("kill -STOP {writer}; until grep -q '^State:.T' /proc/{writer}/status; do kill -0 {writer}; done");
        shell(Path::new("/"), &format!("! grep -q '^State:.Z' /proc/{writer}/status || exit 1; {stop}"));
        let tracked = pair.pass().tracked_files;
        let expected = describe(&self.volume());
        shell(Path::new("/"), &format!("kill -CONT {writer}"));
        pair.commit();
        let copy = pair.copy();
        for path in copy.keys().chain(expected.keys()).filter(|path| copy.get(*path) != expected.get(*path)) {
            println!("{} is {:?} instead of {:?}", path.display(), copy.get(path), expected.get(path));
        }
        (copy == expected, tracked)
    }

    /// Runs a script in the tracer's instance of a pair.
    fn tamper(&self, pair: &Pair, script: &str) {
        let enter = format!(
            "mkdir -p tracing; mount -t tracefs none tracing; cd tracing/instances/quorate-{:x}-*",
            pair.settings.seed
        );
        let program = Program::new("unshare").args(["--mount", "bash", "-euc", &format!("{enter}; {script}")]);
        program.current_dir(self.directory.path()).run_blocking().unwrap();
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        if let Some(mut writer) = self.writer.take() {
            writer.kill().unwrap();
            writer.wait().unwrap();
        }
        shell(self.directory.path(), &format!("umount mount || true; losetup --detach {}", self.device));
    }
}

#[test]
fn root_copy_is_equal_after_each_round_with_either_method() {
    let rounds = setting("ROUNDS", 100);
    for (file_system, tracks_writes) in [("ext4", true), ("xfs", true), ("ext4", false)] {
        let disk = Disk::new(file_system);
        let (mut pair, mut tracked_rounds) = (disk.pair(tracks_writes), 0);
        for round in 0..rounds {
            let (is_equal, tracked) = disk.round(&mut pair);
            assert!(is_equal, "round {round} on {file_system}");
            assert!(round % 10 != 0 || !pair.differs(), "round {round} on {file_system}");
            tracked_rounds += u64::from(tracked > 0);
        }
        assert_eq!(tracked_rounds > rounds / 2, tracks_writes, "{tracked_rounds}: {:?}", pair.pass().tracking_error);
    }
}

#[test]
fn root_each_safeguard_of_the_tracker_is_needed() {
    let silence =
        "for event in block_bio_queue block_rq_complete; do echo 'dev == 1' >events/block/$event/filter; done";
    // The smallest buffer overflows between two reads.
    let overflow = "echo 1 >buffer_size_kb; sync -f $OLDPWD/mount; for n in $(seq 2000); do echo 1 >trace_marker; done";
    for (safeguard, fault) in [
        (Safeguard::WriteBack, None),
        (Safeguard::Remapping, None),
        (Safeguard::Trace, None),
        (Safeguard::Proof, Some(silence)),
        (Safeguard::LossCheck, Some(overflow)),
    ] {
        let disk = Disk::new("ext4");
        let tampered = |is_removed: bool| {
            let mut pair = disk.pair(true);
            (0..2).for_each(|_| assert!(disk.round(&mut pair).0));
            fault.inspect(|script| disk.tamper(&pair, script));
            if is_removed {
                pair.source.remove(safeguard);
            }
            pair
        };
        if fault.is_some() {
            let mut guarded = tampered(false);
            assert!((0..30).all(|_| disk.round(&mut guarded).0), "{safeguard:?} does not help");
        }
        let mut mutant = tampered(true);
        let mut misses_a_write = |_| {
            // Whether an overflow swallows a write depends on when the tracer's buffer is read.
            fault.filter(|script| *script == overflow).inspect(|script| disk.tamper(&mutant, script));
            !disk.round(&mut mutant).0
        };
        assert!((0..MUTANT_ROUNDS).any(&mut misses_a_write), "{safeguard:?} is not needed");
    }
}

#[test]
fn root_range_that_moves_during_a_read_and_back_is_read_again() {
    let disk = Disk::new("ext4");
    let directory = disk.directory.path().join("mount");
    shell(&directory, "head -c 1M /dev/urandom >shifted");
    let [file, parent] = [directory.join("shifted"), directory.clone()].map(|path| File::open(path).unwrap());
    let mut written = WrittenRanges::new(disk.writer.as_ref().unwrap().id().into());
    let observe = |written: &mut WrittenRanges| {
        written.begin_pass();
        written.observe(1, &file, parent.as_fd()).unwrap()
    };
    (0..3).for_each(|_| drop(observe(&mut written)));
    shell(&directory, "fallocate --insert-range -o 0 -l 8192 shifted");
    written.end_read(1, &file).unwrap();
    shell(&directory, "fallocate --collapse-range -o 0 -l 8192 shifted");
    let FileChanges::Changed(ranges) = observe(&mut written) else { panic!("the file is not tracked") };
    assert!(ranges.iter().any(|range| range.contains(&500_000)), "{ranges:?}");
}

#[test]
fn root_comparison_finds_a_write_that_the_tracker_has_missed() {
    let disk = Disk::new("ext4");
    let mut pair = disk.pair(true);
    (0..2).for_each(|_| assert!(disk.round(&mut pair).0));
    pair.source.remove(Safeguard::Trace);
    let is_found = (0..MUTANT_ROUNDS).any(|_| {
        disk.round(&mut pair);
        pair.differs() || pair.pass().differs
    });
    assert!(is_found);
}
