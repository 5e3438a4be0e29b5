//! The two ends of an rsync copy, and their confinement.
//!
//! The sender is an rsync daemon on a private socket, with one read-only module in a chroot. Neither
//! the receiver's arguments nor a pod that swaps a directory for a symbolic link can make it read
//! anything but the volume. The receiver of a remote sender writes through a mount that follows no
//! symbolic links and opens no devices. That mount is what limits a hostile sender, which can name any
//! file in the copy.

use std::{
    fs::{self, File},
    io::{self, Read, Write},
    os::{
        fd::{AsFd as _, AsRawFd as _, OwnedFd},
        unix::net::UnixStream as BlockingStream,
    },
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use futures_util::future::BoxFuture;
use nix::mount::{MsFlags, mount};
use quorate_fs::if_exists;
use quorate_process::{Program, ProgramError, is_installed};
use tempfile::NamedTempFile;
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader},
    net::{UnixListener, UnixStream},
};

use crate::{
    error::VolumeError,
    files,
    files::WORKSPACE,
    layout::WorkDir,
    manifest::{Activity, still::StillDirectory},
};

/// The options of every copy. They keep all metadata, and compare times to the nanosecond.
const OPTIONS: &[&str] = &[
    "--archive",
    "--hard-links",
    "--acls",
    "--xattrs",
    "--numeric-ids",
    "--one-file-system",
    "--modify-window=-1",
    "--force",
    "--info=progress2",
    "--blocking-io",
    "--timeout=600",
];

/// Maximum length of a file's path in a move, in a clone, or in a backup that copies a volume while it is in use.
/// Manual: limits/volumes; unit: bytes
///
/// rsync and the kernel accept no longer path.
pub(crate) const MAX_PATH: usize = 4095;

/// The size of the largest file that a live copy writes without a list, in bytes.
pub(crate) const SMALL_FILE: u64 = 128 << 10;

/// The exit code for files that could not be copied, for example because they shrank meanwhile.
const PARTIAL: i32 = 23;
/// The exit code for files that have vanished.
const VANISHED: i32 = 24;
/// The exit codes for a connection that has failed or timed out.
const CONNECTION_FAILURES: [i32; 4] = [5, 10, 12, 30];

/// The deadline of a sender, which also ends by itself when its connection is idle.
const SENDER_LIMIT: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// The socket in the work directory that [`relay`] connects to.
const SOCKET: &str = "relay.sock";
/// The mount point in the work directory through which a remote sender's files are written.
const CONFINED: &str = "confined";
/// `MS_NOSYMFOLLOW`, which nix lacks. Kernels before 5.10 ignore it, and leave the checks to rsync.
const NO_SYMLINK_FOLLOW: MsFlags = MsFlags::from_bits_retain(256);

const BUFFER_SIZE: usize = 128 << 10;

/// A connection between a receiver and the sender on another node.
pub struct Connection {
    /// The bytes from the other node.
    pub reader: Box<dyn AsyncRead + Send + Unpin>,
    /// The bytes to the other node.
    pub writer: Box<dyn AsyncWrite + Send + Unpin>,
}

/// The way to a volume's sender, for one copy.
pub enum Route {
    /// The volume is this directory.
    Local(PathBuf),
    /// Another node runs [`serve`].
    Remote {
        /// The connection to that node.
        connection: Connection,
        /// The command that runs [`relay`], with spaces between its words. It gets the socket as its
        /// next argument, and must ignore those after it.
        relay: String,
    },
}

/// The files that one copy covers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Selection {
    /// All but the files above [`SMALL_FILE`], into an empty directory. It needs no list and no renames.
    Initial,
    /// All whose size or mtime differs. It also sets all metadata, and deletes what the source lacks. A
    /// live copy leaves files above [`SMALL_FILE`] to the next list, which can update them in place.
    Tree,
    /// Those in a list, whatever their size and mtime.
    Listed { list: PathBuf, is_in_place: bool, is_sparse: bool },
}

/// One copy into the staged directory of a volume.
pub(crate) struct Pull<'a> {
    /// The directories whose contents are left out.
    pub skipped: &'a [StillDirectory],
    pub work: &'a WorkDir,
    pub name: &'a str,
    pub selection: Selection,
    pub activity: Activity,
}

/// Checks that rsync is installed.
///
/// # Errors
/// Fails with the name of its package.
pub fn check_installed() -> Result<(), VolumeError> {
    if is_installed("rsync") { Ok(()) } else { Err(VolumeError::RsyncMissing) }
}

impl Pull<'_> {
    /// Copies, and reports the bytes that are done. Returns whether all files that still exist were
    /// copied, which only a live copy may fail to do.
    pub(crate) async fn run(&self, route: Route, on_bytes: &(dyn Fn(u64) + Sync)) -> Result<bool, VolumeError> {
        check_installed()?;
        match route {
            Route::Local(volume) => {
                let config = write_config(self.work, &volume).await?;
                let name = config.path().file_name().unwrap_or_default().to_string_lossy();
                // rsync appends a host and a command, which the daemon ignores after `--`.
                let sender = format!("rsync --server --daemon --config={name} . --");
                let receiver = self.receiver(&sender, &self.work.staged(self.name)?);
                // On one machine, comparing two files takes longer than copying one.
                Ok(run_receiver(receiver.arg("--whole-file"), on_bytes).await?)
            }
            Route::Remote { connection, relay } => Box::pin(self.run_remote(connection, &relay, on_bytes)).await,
        }
    }

    async fn run_remote(
        &self,
        connection: Connection,
        relay: &str,
        on_bytes: &(dyn Fn(u64) + Sync),
    ) -> Result<bool, VolumeError> {
        let confined = self.work.path().join(CONFINED);
        confine(self.work.staging(), &confined).await?;
        let listener = listen(self.work.scratch()).await?;
        let receiver = self.receiver(&format!("{relay} {SOCKET}"), &confined.join(self.name));
        let forwarded = async {
            let (socket, _) = listener.accept().await?;
            forward(socket, connection).await
        };
        let copied = run_receiver(receiver, on_bytes);
        tokio::pin!(copied);
        let result = tokio::select! {
            result = &mut copied => result,
            // rsync sees the socket close, and knows whether the copy was complete by then.
            ended = forwarded => {
                tracing::debug!(?ended, "the connection of rsync has ended");
                copied.await
            }
        };
        files::detach_mounts(&confined).await?;
        result.map_err(|error| match &error {
            ProgramError::Failed { status, .. }
                if status.code().is_none_or(|code| CONNECTION_FAILURES.contains(&code)) =>
            {
                VolumeError::Interrupted(error.to_string())
            }
            _ => error.into(),
        })
    }

    fn receiver(&self, remote_shell: &str, destination: &Path) -> Program {
        let mut rsync = self.work.program("rsync", OPTIONS).args(["--rsh", remote_shell]);
        rsync = rsync.arg(format!("--exclude=/{WORKSPACE}"));
        for directory in self.skipped {
            rsync = rsync.arg(format!("--exclude={}", Path::new("/").join(&directory.path).join("*").display()));
        }
        let only_small_files = format!("--max-size={SMALL_FILE}");
        match &self.selection {
            Selection::Initial => rsync = rsync.args(["--inplace", "--whole-file"]).arg(only_small_files),
            Selection::Tree => {
                rsync = rsync.args(["--delete", "--sparse"]);
                rsync = rsync.args((self.activity == Activity::Live).then_some(only_small_files));
            }
            Selection::Listed { list, is_in_place, is_sparse } => {
                // Otherwise rsync turns each listed name into a pattern, and checks each received name against
                // all of them. That is quadratic, and rejects names such as `a\[b]`. It protects nothing, because
                // the copy of the tree accepts every name. Releases without the check ignore this variable, but
                // would refuse `--trust-sender`.
                rsync = rsync.env("RSYNC_OLD_ARGS", "1");
                rsync = rsync.args(["--ignore-times", "--ignore-missing-args", "--from0", "--files-from"]).arg(list);
                rsync = rsync.args(update_options(*is_in_place, *is_sparse).iter().copied());
            }
        }
        if self.activity == Activity::Live {
            rsync = rsync.accept(&[PARTIAL, VANISHED]).low_priority();
        }
        rsync.arg("source::volume/").arg(destination.join("")).current_dir(self.work.scratch()).isolate_env()
    }
}

/// Returns the options that say how listed files are written. Only sparse files are searched for holes,
/// because that makes a copy up to three times slower.
const fn update_options(is_in_place: bool, is_sparse: bool) -> &'static [&'static str] {
    match (is_in_place, is_sparse) {
        (true, false) => &["--inplace"],
        // With both options, rsync 3.2 silently keeps the old bytes where a file now ends in zeros.
        // Only the differences are still sent, but they are applied to a new file.
        (true, true) => &["--sparse"],
        (false, false) => &["--whole-file"],
        (false, true) => &["--whole-file", "--sparse"],
    }
}

async fn run_receiver(receiver: Program, on_bytes: &(dyn Fn(u64) + Sync)) -> Result<bool, ProgramError> {
    let report = |line: &str| parse_progress(line).map(on_bytes).is_some();
    Ok(receiver.run_lines(report).await?.code != PARTIAL)
}

/// Returns the bytes in a line such as `1,024 50% 1.00MB/s 0:00:01`.
fn parse_progress(line: &str) -> Option<u64> {
    line.split_whitespace().next()?.replace(',', "").parse().ok()
}

/// Mounts `staging` at `mount_point`, in place of what an earlier attempt has left there.
async fn confine(staging: PathBuf, mount_point: &Path) -> Result<(), VolumeError> {
    files::detach_mounts(mount_point).await?;
    files::blocking("mount", mount_point, move |mount_point| {
        fs::create_dir_all(mount_point)?;
        mount(Some(&staging), mount_point, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
        let limits = MsFlags::MS_NODEV | MsFlags::MS_NOSUID | NO_SYMLINK_FOLLOW;
        let flags = MsFlags::MS_BIND | MsFlags::MS_REMOUNT | limits;
        Ok(mount(None::<&str>, mount_point, None::<&str>, flags, None::<&str>)?)
    })
    .await
}

async fn listen(directory: &Path) -> Result<UnixListener, VolumeError> {
    files::blocking("listen in", directory, |directory| {
        if_exists(fs::remove_file(directory.join(SOCKET)))?;
        // The full path can exceed the 108 bytes of a socket address.
        let opened = File::open(directory)?;
        UnixListener::bind(format!("/proc/self/fd/{}/{SOCKET}", opened.as_raw_fd()))
    })
    .await
}

/// Sends `volume` to the receiver at the other end of `connection`, for one copy.
///
/// # Errors
/// Fails if rsync is missing or fails, or the connection breaks.
pub fn serve<'a>(
    work: &'a WorkDir,
    volume: &'a Path,
    activity: Activity,
    connection: Connection,
) -> BoxFuture<'a, Result<(), VolumeError>> {
    Box::pin(async move {
        check_installed()?;
        let config = write_config(work, volume).await?;
        let (near, stdin, stdout) = socket_pair().map_err(VolumeError::io("create a socket for", volume))?;
        let mut sender = work
            .program("rsync", &["--server", "--daemon", "--config"])
            .arg(config.path())
            .arg(".")
            .stdin(stdin)
            .stdout(stdout)
            // The receiver gets the same code, and judges it.
            .accept(&[PARTIAL, VANISHED])
            .timeout(SENDER_LIMIT)
            .isolate_env();
        if activity == Activity::Live {
            sender = sender.low_priority();
        }
        let sent = async { sender.run().await.map_err(VolumeError::from) };
        let forwarded =
            async { forward(near, connection).await.map_err(|error| VolumeError::Interrupted(error.to_string())) };
        tokio::try_join!(sent, forwarded).map(drop)
    })
}

/// Returns a socket, and two descriptors of its peer for a child.
fn socket_pair() -> io::Result<(UnixStream, OwnedFd, OwnedFd)> {
    let (near, far) = BlockingStream::pair()?;
    near.set_nonblocking(true)?;
    Ok((UnixStream::from_std(near)?, far.try_clone()?.into(), far.into()))
}

/// Writes the sender's configuration to a file in the work directory.
async fn write_config(work: &WorkDir, volume: &Path) -> Result<NamedTempFile, VolumeError> {
    // rsync expands variables between `%`, and splits the chroot at `/./`, which this removes.
    let normal: PathBuf = volume.components().collect();
    let path = normal.to_str().filter(|path| !path.contains(|character: char| character == '%' || character < ' '));
    let path = path.ok_or_else(|| VolumeError::InvalidName(volume.display().to_string()))?;
    let text = format!(
        "log file = /dev/null\nreverse lookup = no\nforward lookup = no\n\
         [volume]\npath = {path}\nuse chroot = yes\nread only = yes\nlist = no\nuid = 0\ngid = 0\n\
         numeric ids = yes\nmunge symlinks = no\ntimeout = 600\n\
         refuse options = copy-links copy-dirlinks copy-unsafe-links copy-devices\n"
    );
    files::blocking("write a file in", work.scratch(), move |directory| {
        let mut config = NamedTempFile::new_in(directory)?;
        config.write_all(text.as_bytes())?;
        Ok(config)
    })
    .await
}

/// Copies between a local rsync and the other node, until the local one has closed its socket.
async fn forward(mut socket: UnixStream, connection: Connection) -> io::Result<()> {
    let Connection { reader, mut writer } = connection;
    let (from_rsync, mut to_rsync) = socket.split();
    let outgoing = async {
        tokio::io::copy_buf(&mut BufReader::with_capacity(BUFFER_SIZE, from_rsync), &mut writer).await?;
        writer.shutdown().await
    };
    let incoming = async {
        let copied = tokio::io::copy_buf(&mut BufReader::with_capacity(BUFFER_SIZE, reader), &mut to_rsync).await;
        // Also after a failure, rsync must see the end, and what it has still written must be sent.
        let closed = to_rsync.shutdown().await;
        tracing::debug!(?copied, ?closed, "the input of rsync has ended");
        std::future::pending().await
    };
    tokio::select! {
        result = outgoing => result,
        result = incoming => result,
    }
}

/// Connects the standard streams to a Unix socket, until the socket ends. rsync runs it as its remote
/// shell, because it cannot take a connection in any other way without a shell or a port.
///
/// # Errors
/// Fails if the socket cannot be reached, or a stream breaks.
pub fn relay(socket: &Path) -> io::Result<()> {
    let incoming = BlockingStream::connect(socket)?;
    let outgoing = incoming.try_clone()?;
    let stdin = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    let stdout = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    // The thread ends with the process. If it fails, the other side sees the end and closes the socket.
    thread::Builder::new().spawn(move || {
        let copied = copy(stdin, &outgoing);
        outgoing.shutdown(std::net::Shutdown::Write).and(copied)
    })?;
    copy(incoming, stdout)
}

fn copy(from: impl Read, mut to: impl Write) -> io::Result<()> {
    io::copy(&mut io::BufReader::with_capacity(BUFFER_SIZE, from), &mut to).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_read_from_its_first_column() {
        assert_eq!(parse_progress("  629,145,603  99%  137.99MB/s    0:00:04 (xfr#4, to-chk=0/7)"), Some(629_145_603));
        assert_eq!(parse_progress("cannot delete non-empty directory: a"), None);
    }

    #[test]
    fn sparse_file_is_never_written_in_place() {
        for is_in_place in [false, true] {
            let options = update_options(is_in_place, true);
            assert!(options.contains(&"--sparse") && !options.contains(&"--inplace"));
        }
    }

    #[tokio::test]
    async fn root_confined_mount_follows_no_symbolic_link() {
        let dir = tempfile::tempdir().unwrap();
        let [staging, outside, confined] = ["staging", "outside", "confined"].map(|name| dir.path().join(name));
        fs::create_dir(&staging).unwrap();
        fs::create_dir(&outside).unwrap();
        std::os::unix::fs::symlink(&outside, staging.join("link")).unwrap();
        confine(staging.clone(), &confined).await.unwrap();
        let written = ["file", "link/file"].map(|name| fs::write(confined.join(name), "1").is_ok());
        files::detach_mounts(&confined).await.unwrap();
        assert_eq!(written, [true, false]);
        assert!(staging.join("file").exists());
    }
}
