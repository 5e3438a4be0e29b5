//! The named pipe through which the proxy's standard error reaches the daemon's log.
//!
//! An inherited log would stay that of the first daemon, and keep its pipeline from ending. The pipe
//! holds the lines while no daemon runs. Once it is full, further lines are dropped, so the proxy
//! never waits for its log.

use std::{
    fs::{File, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::PathBuf,
};

use nix::{errno::Errno, fcntl::OFlag, sys::stat::Mode, unistd::mkfifo};
use quorate_ingress::process::Directory;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader},
    net::unix::pipe::Receiver,
};

/// Size at which a line is copied without waiting for its end, in bytes.
const MAX_LINE: u64 = 64 << 10;

fn path(directory: &Directory) -> PathBuf {
    directory.path().join("log.fifo")
}

/// Opens the pipe for either side, and creates it if it is missing. Each side both reads and writes,
/// so that neither gets an error or the end of the file while the other is away.
pub(super) fn open(directory: &Directory) -> io::Result<File> {
    match mkfifo(&path(directory), Mode::S_IRUSR | Mode::S_IWUSR) {
        Ok(()) | Err(Errno::EEXIST) => {}
        Err(errno) => return Err(errno.into()),
    }
    OpenOptions::new().read(true).write(true).custom_flags(OFlag::O_NONBLOCK.bits()).open(path(directory))
}

/// Copies lines to this process's log until the future is dropped.
pub(super) async fn copy_to_stderr(pipe: File) -> ! {
    // A log that cannot be written, as on a full disk, has no room for the error either. It may
    // recover, so only that line is lost.
    let Err(error) = copy(pipe, |line| io::stderr().write_all(line).or(Ok(()))).await;
    tracing::warn!(%error, "failed to copy the Ingress proxy's log");
    std::future::pending().await
}

async fn copy(pipe: File, mut write: impl FnMut(&[u8]) -> io::Result<()>) -> io::Result<!> {
    let mut reader = BufReader::new(Receiver::from_file(pipe)?);
    let mut line = Vec::new();
    loop {
        line.clear();
        // Whole lines do not mix with the daemon's own.
        (&mut reader).take(MAX_LINE).read_until(b'\n', &mut line).await?;
        write(&line)?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn lines_wait_for_the_next_daemon_and_never_block_the_proxy() {
        let data = tempfile::tempdir().unwrap();
        let directory = Directory::open(&data.path().join("ingress")).unwrap();
        let mut proxy = open(&directory).unwrap();
        let error = std::iter::repeat_with(|| proxy.write_all(b"a line\n")).find_map(Result::err).unwrap();
        assert_eq!(error.kind(), io::ErrorKind::WouldBlock);

        let mut first = Vec::new();
        let keep_first = |line: &[u8]| {
            first.extend_from_slice(line);
            Err(io::Error::other("enough"))
        };
        copy(open(&directory).unwrap(), keep_first).await.unwrap_err();
        assert_eq!(first, b"a line\n");
    }
}
