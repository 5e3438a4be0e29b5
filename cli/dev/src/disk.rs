//! The disks of dev hosts: a sparse ext4 image for each, mounted on the host's directory.
//!
//! With a file system of its own, a host can lose its unsynced writes while the machine keeps its
//! own. The kernel frees the loop device together with the last mount, so none is ever left behind.
//! A host of release 0.2, or on a machine without loop devices, is a plain directory.
//!
//! Invariant: a file system is shut down only if it is mounted on the host's directory and its device is
//! backed by the host's image. Neither may be a symbolic link.

use std::{
    fs::{self, File},
    io,
    os::{
        fd::AsRawFd as _,
        unix::fs::{MetadataExt as _, OpenOptionsExt as _, symlink},
    },
    path::{Path, PathBuf},
    time::Duration,
};

use nix::{
    errno::Errno,
    mount::{MntFlags, umount2},
    sys::stat::{major, minor},
    unistd::syncfs,
};
use quorate_proto::error::{ApiError, Reason};
use tokio::time::{Instant, sleep, timeout};

use crate::{error::file_error, host, processes, shell, topology::Host};

/// The size of a disk. A new image occupies 5 MiB.
const SIZE: u64 = 64 << 30;

/// The options of `mkfs.ext4`. They and `noinit_itable` avoid writing zeros to the sparse image.
const FORMAT_OPTIONS: [&str; 8] =
    ["-q", "-F", "-m", "0", "-J", "size=32", "-E", "lazy_itable_init=1,lazy_journal_init=1"];

/// Time that one program may take.
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(60);

/// Time for the kernel to free the loop device of an unmounted disk.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(20);

/// The processes whose logs are kept outside the disk, so that they show the time before a power cut.
const LOGGED_PROCESSES: [&str; 3] = ["init", "docker", "daemon"];

/// Issues `EXT4_IOC_SHUTDOWN` with `EXT4_GOING_FLAGS_NOLOGFLUSH` on each disk, after which
/// neither data nor the journal reaches it. An ioctl needs unsafe code, which this workspace
/// forbids, and Perl is part of every Debian system.
///
/// The arguments are pairs of a path and its device number. The script checks what it has opened,
/// because the path names another process's file if `/proc` belongs to another PID namespace.
const SHUTDOWN_SCRIPT: &str = r#"
my @directories;
while (my ($path, $device) = splice(@ARGV, 0, 2)) {
    open(my $directory, "<", $path) or die "$path: $!\n";
    (stat $directory)[0] eq $device or die "$path is not on the disk of a host\n";
    push @directories, $directory;
}
for my $directory (@directories) {
    my $flags = pack("L", 2);
    ioctl($directory, 0x8004587D, $flags) or die "failed to shut down a disk: $!\n";
}"#;

/// A host's own file system, held open so that no other can take its place.
#[derive(Debug)]
pub(crate) struct Disk {
    directory: File,
    device: u64,
}

impl Disk {
    /// Opens the disk of a host.
    ///
    /// # Errors
    /// Fails with the summary `what` if the host's directory is on any other file system.
    pub(crate) fn open(host: &Host, what: &str) -> Result<Self, ApiError> {
        let failed = |error: io::Error| file_error(what, &host.directory, &error);
        if !image(host).exists() {
            let cause = fs::read_to_string(failure_note(host))
                .unwrap_or_else(|_| "its directory existed before, for example from an earlier release".to_owned());
            let because = format!("{} has no disk of its own: {cause}", host.name);
            return Err(ApiError::new(Reason::Conflict, what, because).hint(
                "omit --power, or run `quorate dev down` and `quorate dev up` on a machine with loop devices and e2fsprogs",
            ));
        }
        let directory = File::open(&host.directory).map_err(failed)?;
        let device = directory.metadata().map_err(failed)?.dev();
        if !is_disk_of(host, device).map_err(failed)? {
            let because = format!("{} is not on the disk of {}", host.directory.display(), host.name);
            return Err(ApiError::new(Reason::Conflict, what, because)
                .hint("unmount any other file system there, and run `quorate dev up`"));
        }
        Ok(Self { directory, device })
    }
}

/// Returns whether `device` is the host's disk, and not one of the machine's own file systems.
fn is_disk_of(host: &Host, device: u64) -> io::Result<bool> {
    // The machine may run from a loop device too, and a link could lead to its image.
    let (file, directory) = (fs::symlink_metadata(image(host))?, fs::symlink_metadata(&host.directory)?);
    let is_direct = file.is_file() && directory.is_dir();
    let is_machine_device = device == file.dev() || device == fs::metadata("/")?.dev();
    if !is_direct || is_machine_device || !is_mount_point(&host.directory)? {
        return Ok(false);
    }
    // Only a loop device has this file.
    let backing_file = format!("/sys/dev/block/{}:{}/loop/backing_file", major(device), minor(device));
    let Ok(backing_file) = fs::read_to_string(backing_file) else { return Ok(false) };
    Ok(Path::new(backing_file.trim_end_matches('\n')) == fs::canonicalize(image(host))?)
}

fn image(host: &Host) -> PathBuf {
    host.directory.with_extension("img")
}

/// Returns the file that says why a host could not get a disk.
fn failure_note(host: &Host) -> PathBuf {
    host.directory.with_extension("no-disk")
}

async fn run(what: &str, program: &str, arguments: &[&str]) -> Result<String, ApiError> {
    timeout(PROGRAM_TIMEOUT, shell::run(what, program, arguments)).await.map_err(|_| {
        let because = format!("`{program}` did not finish within {} s", PROGRAM_TIMEOUT.as_secs());
        ApiError::new(Reason::Timeout, what, because)
    })?
}

fn is_mount_point(directory: &Path) -> io::Result<bool> {
    let parent = directory.parent().unwrap_or(directory);
    Ok(fs::metadata(directory)?.dev() != fs::metadata(parent)?.dev())
}

/// Gives a new host a disk. If the machine cannot provide one, the host remains a plain directory,
/// and the cause is returned.
pub(crate) async fn create(host: &Host) -> Result<Option<String>, ApiError> {
    let what = format!("failed to create the disk of {}", host.name);
    let failed = |error: io::Error| file_error(&what, &host.directory, &error);
    let has_files = fs::read_dir(&host.directory).map_err(failed)?.next().is_some();
    if image(host).exists() || has_files || is_mount_point(&host.directory).map_err(failed)? {
        return Ok(None);
    }
    let unfinished = host.directory.with_extension("img.new");
    let Err(error) = format_and_mount(host, &unfinished, &what).await else { return Ok(None) };
    if is_mount_point(&host.directory).map_err(failed)? {
        return Err(error);
    }
    for path in [unfinished, image(host)] {
        if path.exists() {
            fs::remove_file(&path).map_err(|error| file_error(&what, &path, &error))?;
        }
    }
    fs::write(failure_note(host), &error.because).map_err(failed)?;
    Ok(Some(error.because))
}

async fn format_and_mount(host: &Host, unfinished: &Path, what: &str) -> Result<(), ApiError> {
    let failed = |error: io::Error| file_error(what, unfinished, &error);
    // The image holds the host's keys.
    let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(unfinished).map_err(failed)?;
    file.set_len(SIZE).map_err(failed)?;
    let path = unfinished.display().to_string();
    let mut arguments = FORMAT_OPTIONS.to_vec();
    arguments.push(&path);
    run(what, "mkfs.ext4", &arguments).await?;
    fs::rename(unfinished, image(host)).map_err(failed)?;
    mount(host, what).await
}

/// Mounts the host's disk, if it has one and that is not in working order: after a power cut, and
/// after a reboot of the machine.
pub(crate) async fn attach(host: &Host) -> Result<(), ApiError> {
    if !image(host).exists() {
        return Ok(());
    }
    let what = format!("failed to mount the disk of {}", host.name);
    let failed = |error: io::Error| file_error(&what, &host.directory, &error);
    fs::create_dir_all(&host.directory).map_err(failed)?;
    let is_mounted = is_mount_point(&host.directory).map_err(failed)?;
    if is_mounted && !is_shut_down(&host.directory) {
        return Ok(());
    }
    processes::kill_host(host, false).await?;
    if is_mounted {
        umount2(&host.directory, MntFlags::MNT_DETACH).map_err(|errno| failed(errno.into()))?;
    }
    // The mount namespaces of other hosts have copies of the mount. Removing a mount point
    // detaches it in all of them.
    fs::remove_dir(&host.directory).and_then(|()| fs::create_dir(&host.directory)).map_err(failed)?;
    wait_for_release(host, &what).await?;
    mount(host, &what).await
}

fn is_shut_down(directory: &Path) -> bool {
    tempfile::tempfile_in(directory).is_err_and(|error| error.raw_os_error() == Some(Errno::EIO as i32))
}

/// Waits until no loop device uses the image. `mount` would reuse that device, and with it the file
/// system that was shut down.
async fn wait_for_release(host: &Host, what: &str) -> Result<(), ApiError> {
    let image = image(host).display().to_string();
    let deadline = Instant::now() + RELEASE_TIMEOUT;
    while !run(what, "losetup", &["--associated", &image]).await?.trim().is_empty() {
        if Instant::now() >= deadline {
            let because = format!("a process outside the host still uses a file in {}", host.directory.display());
            return Err(ApiError::new(Reason::Conflict, what, because)
                .hint(format!("end that process, then run `quorate dev start {}`", host.name)));
        }
        sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

async fn mount(host: &Host, what: &str) -> Result<(), ApiError> {
    let image = image(host).display().to_string();
    let directory = host.directory.display().to_string();
    run(what, "mount", &["-t", "ext4", "-o", "loop,noinit_itable", &image, &directory]).await?;
    host::create_directory(host)?;
    link_logs(host).map_err(|error| file_error(what, &host.directory, &error))
}

fn link_logs(host: &Host) -> io::Result<()> {
    for process in LOGGED_PROCESSES {
        match symlink(host.directory.with_extension(format!("{process}.log")), host.log(process)) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Makes everything on the host's disk durable, if it has one.
pub(crate) fn sync(host: &Host, what: &str) -> Result<(), ApiError> {
    if !image(host).exists() {
        return Ok(());
    }
    let synced = File::open(&host.directory).and_then(|directory| syncfs(directory).map_err(io::Error::from));
    synced.map_err(|error| file_error(what, &host.directory, &error))
}

/// Checks that [`shut_down`] can run on this machine.
pub(crate) async fn check_shutdown_program(what: &str) -> Result<(), ApiError> {
    shut_down(Vec::new(), what).await.map_err(|error| error.hint("apt-get install perl-base"))
}

/// Discards the unsynced writes of all disks at once. They fail every request until [`attach`]
/// mounts them again.
pub(crate) async fn shut_down(disks: Vec<Disk>, what: &str) -> Result<(), ApiError> {
    let path = |disk: &Disk| format!("/proc/{}/fd/{}", std::process::id(), disk.directory.as_raw_fd());
    let pairs: Vec<String> = disks.iter().flat_map(|disk| [path(disk), disk.device.to_string()]).collect();
    let mut arguments = vec!["-e", SHUTDOWN_SCRIPT, "--"];
    arguments.extend(pairs.iter().map(String::as_str));
    let result = run(what, "perl", &arguments).await;
    // An open directory would keep its loop device in use.
    drop(disks);
    result.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::Topology;

    #[test]
    fn plain_directory_is_never_opened_as_a_disk() {
        let base = tempfile::tempdir().unwrap();
        let host = Topology::new(Some(1), None, false, None).unwrap().hosts(base.path()).remove(0);
        fs::create_dir(&host.directory).unwrap();
        let because = || Disk::open(&host, "failed to kill n1").unwrap_err().because;
        assert!(because().ends_with("for example from an earlier release"), "{}", because());
        fs::write(failure_note(&host), "no loop device").unwrap();
        assert_eq!(because(), "n1 has no disk of its own: no loop device");
        fs::write(image(&host), "").unwrap();
        assert!(because().ends_with("is not on the disk of n1"), "{}", because());
    }
}
