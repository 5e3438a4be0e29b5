//! The socket on which a child process without privileges reaches its parent.

use std::{
    env,
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use nix::unistd::geteuid;
use tempfile::TempDir;
use tokio::net::UnixListener;

/// A socket that admits any user, alone in a directory that only the parent's user can reach. The child makes that
/// directory its root, or mounts the socket, before it drops its privileges.
#[derive(Debug)]
pub struct PrivateSocket {
    /// The listener.
    pub listener: UnixListener,
    path: PathBuf,
    _directory: TempDir,
}

impl PrivateSocket {
    /// Creates a socket, which is removed when it is dropped.
    ///
    /// # Errors
    /// Fails if its directory cannot be written.
    pub fn bind() -> io::Result<Self> {
        // The socket must outlast a child that mounts a `/tmp` of its own.
        let parent = if geteuid().is_root() { PathBuf::from("/run") } else { env::temp_dir() };
        let private = Permissions::from_mode(0o700);
        let directory = tempfile::Builder::new().prefix("quorate-child-").permissions(private).tempdir_in(parent)?;
        let root = directory.path().join("root");
        fs::create_dir(&root)?;
        fs::set_permissions(&root, Permissions::from_mode(0o755))?;
        let path = root.join("api.sock");
        let listener = UnixListener::bind(&path)?;
        fs::set_permissions(&path, Permissions::from_mode(0o666))?;
        Ok(Self { listener, path, _directory: directory })
    }

    /// Returns the path of the socket.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }
}
