//! Detection of a Docker Engine that cannot see the data directory, as is the case with Docker's snap.

use std::{
    fs, io,
    os::unix::{fs::MetadataExt as _, net::UnixStream},
    path::Path,
};

use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use quorate_fs::if_exists;

/// Returns whether the process behind `socket` finds something else at the path of `data`, or of its nearest
/// existing ancestor. Blocks.
pub(super) fn hides(socket: &Path, data: &Path) -> bool {
    compare_views(socket, data).unwrap_or_else(|error| {
        // The engine may be stopped or in another PID namespace. Neither shows that it is confined.
        tracing::debug!(%error, "failed to compare the Docker Engine's view of the data directory");
        false
    })
}

fn compare_views(socket: &Path, data: &Path) -> io::Result<bool> {
    let data = std::path::absolute(data)?;
    let existing = data.ancestors().find(|path| path.is_dir()).unwrap_or(Path::new("/")).canonicalize()?;
    let engine = getsockopt(&UnixStream::connect(socket)?, PeerCredentials)?.pid();
    let engine_root = format!("/proc/{engine}/root");
    // A process that is not visible must not pass for a directory that is missing.
    fs::metadata(&engine_root)?;
    let own = fs::metadata(&existing)?;
    let seen_by_engine = if_exists(fs::metadata(format!("{engine_root}{}", existing.display())))?;
    Ok(seen_by_engine.is_none_or(|seen| seen.dev() != own.dev() || seen.ino() != own.ino()))
}
