//! Packs files and directories of this machine, as they are sent to a container.
//!
//! Invariant: an archive that was packed to its end holds every file whole.

use std::{
    fs::{self, File, Metadata},
    io::{self, BufWriter, Read as _, Write},
    path::Path,
};

use quorate_proto::rpc::streaming::MAX_DATA;
use tar::{Builder, Header, HeaderMode};

/// To whom the files belong there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Owner {
    pub(super) user: u64,
    pub(super) group: u64,
}

/// Packs what is at a path under another name, and returns what was left out, and why.
pub(super) fn pack(to: impl Write, from: &Path, name: &Path, owner: Owner) -> io::Result<Vec<String>> {
    let mut archive = Builder::new(BufWriter::with_capacity(MAX_DATA, to));
    let (mut waiting, mut left_out) = (vec![(from.to_owned(), name.to_owned())], Vec::new());
    while let Some((path, name)) = waiting.pop() {
        let failed = |error: io::Error| at(&path, &error);
        let metadata = fs::symlink_metadata(&path).map_err(failed)?;
        let mut header = header(&metadata, owner);
        if metadata.is_dir() {
            archive.append_data(&mut header, &name, io::empty()).map_err(failed)?;
            for entry in fs::read_dir(&path).map_err(failed)? {
                let entry = entry.map_err(failed)?;
                waiting.push((entry.path(), name.join(entry.file_name())));
            }
        } else if metadata.is_symlink() {
            let target = fs::read_link(&path).map_err(failed)?;
            archive.append_link(&mut header, &name, target).map_err(failed)?;
        } else if metadata.is_file() {
            let mut content = File::open(&path).map_err(failed)?.take(metadata.len());
            archive.append_data(&mut header, &name, &mut content).map_err(failed)?;
            if content.limit() > 0 {
                return Err(failed(io::Error::other("it became shorter while it was read")));
            }
        } else {
            left_out.push(format!("{} was left out: it is neither a file nor a directory", path.display()));
        }
    }
    archive.into_inner()?.flush()?;
    Ok(left_out)
}

fn header(metadata: &Metadata, owner: Owner) -> Header {
    let mut header = Header::new_gnu();
    header.set_metadata_in_mode(metadata, HeaderMode::Complete);
    header.set_uid(owner.user);
    header.set_gid(owner.group);
    header
}

/// An error with where it happened.
pub(super) fn at(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}
