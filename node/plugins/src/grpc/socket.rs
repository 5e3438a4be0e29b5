//! Unix sockets at paths of any length.

use std::{
    fs::{self, File},
    io,
    os::{fd::AsRawFd as _, unix::fs::FileTypeExt as _},
    path::{Path, PathBuf},
};

use nix::{
    errno::Errno,
    sys::socket::{self as sockets, AddressFamily, SockFlag, SockType, UnixAddr},
};
use tokio::net::{UnixListener, UnixStream};

/// The longest path that fits in a socket address.
const MAX_PATH_BYTES: usize = 107;

/// A path that fits in a socket address. A long directory is replaced by its descriptor in `/proc`.
struct ShortPath {
    path: PathBuf,
    /// Keeps the descriptor in `path` valid.
    _directory: Option<File>,
}

impl ShortPath {
    fn new(socket: &Path) -> io::Result<Self> {
        match (socket.parent(), socket.file_name()) {
            (Some(parent), Some(name)) if socket.as_os_str().len() > MAX_PATH_BYTES => {
                let directory = File::open(parent)?;
                let path = Path::new("/proc/self/fd").join(directory.as_raw_fd().to_string()).join(name);
                Ok(Self { path, _directory: Some(directory) })
            }
            _ => Ok(Self { path: socket.to_owned(), _directory: None }),
        }
    }
}

pub(super) async fn connect(socket: &Path) -> io::Result<UnixStream> {
    let short = ShortPath::new(socket)?;
    UnixStream::connect(&short.path).await
}

/// Listens on `socket`, and replaces a stale socket there. Must be called within a Tokio runtime.
///
/// # Errors
/// Fails with [`io::ErrorKind::AddrInUse`] if a server listens on the socket, or if another kind of
/// file has its path.
pub fn bind(socket: &Path) -> io::Result<UnixListener> {
    let short = ShortPath::new(socket)?;
    let is_socket = fs::symlink_metadata(socket).is_ok_and(|file| file.file_type().is_socket());
    if is_socket && !has_listener(&short.path)? {
        fs::remove_file(socket)?;
    }
    UnixListener::bind(&short.path)
}

/// Does not block, which the standard library's `connect` does if the server's backlog is full.
fn has_listener(socket: &Path) -> io::Result<bool> {
    let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
    let probe = sockets::socket(AddressFamily::Unix, SockType::Stream, flags, None)?;
    match sockets::connect(probe.as_raw_fd(), &UnixAddr::new(socket)?) {
        Ok(()) | Err(Errno::EAGAIN) => Ok(true),
        Err(Errno::ECONNREFUSED) => Ok(false),
        Err(errno) => Err(errno.into()),
    }
}
