//! The digests by which a local directory and its copy in a volume are compared.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Read},
    os::unix::{ffi::OsStrExt as _, fs::MetadataExt as _},
    path::{Path, PathBuf},
    thread,
};

use data_encoding::HEXLOWER;
use quorate_compose::LFS_POINTER;
use quorate_tar::{Dialect, Kind, Reader};
use ring::digest::{Context, SHA256};

use super::archive;
use crate::copy::with_path;

/// The state of a directory with everything below it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TreeDigests {
    /// The digest of the names, the modes and the contents of all entries.
    pub exact: String,
    /// The digest of the names and the contents of the links and the files that are not empty. A node creates empty
    /// entries as mount points, and many programs change owners and modes as they start, none of which is data.
    pub contents: String,
    /// The last change of an entry that [`Self::contents`] covers, as a Unix timestamp. `None` if there is none.
    pub last_modified: Option<i64>,
    /// A file that only points to its contents in Git LFS.
    pub lfs_pointer: Option<PathBuf>,
}

/// Reads a directory of this machine.
pub fn of_directory(directory: &Path) -> io::Result<TreeDigests> {
    let (reader, writer) = io::pipe()?;
    thread::scope(|scope| {
        let packing = scope.spawn(|| archive::pack(directory, ".", writer));
        let digests = of_archive(reader);
        packing.join().map_err(|_| io::Error::other("the reader of the directory has failed"))??;
        digests
    })
}

/// Reads an archive of `DIRECTORY/.`, in whatever order it has its entries.
pub(super) fn of_archive(from: impl Read) -> io::Result<TreeDigests> {
    let mut reader = Reader::new(from, Dialect::Gnu);
    let (mut modes, mut contents) = (BTreeMap::new(), BTreeMap::<PathBuf, Vec<u8>>::new());
    let (mut last_modified, mut lfs_pointer) = (None, None);
    while let Some(entry) = reader.next_entry()? {
        let path = archive::relative(&entry.path)?;
        let digest = match &entry.kind {
            Kind::File { size } if *size > 0 => {
                let mut start = Vec::new();
                (&mut reader).take(LFS_POINTER.len() as u64).read_to_end(&mut start)?;
                if start == LFS_POINTER {
                    lfs_pointer = Some(path.clone());
                }
                Some(digest_of(&mut start.as_slice().chain(&mut reader))?)
            }
            Kind::Symlink { target } => Some(target.clone()),
            Kind::HardLink { target } => contents.get(&archive::relative(target)?).cloned(),
            _ => None,
        };
        if let Some(digest) = digest {
            last_modified = last_modified.max(Some(entry.metadata.modified.tv_sec));
            contents.insert(path.clone(), digest);
        }
        modes.insert(path, entry.metadata.mode.to_be_bytes().to_vec());
    }
    archive::expect_end(reader)?;
    Ok(TreeDigests {
        exact: combine(modes.iter().chain(&contents)),
        contents: combine(&contents),
        last_modified,
        lfs_pointer,
    })
}

/// Returns a digest of the names, sizes, modes and times below a local directory. It reads no file, and changes with
/// every edit.
pub fn stamp(directory: &Path) -> io::Result<String> {
    let mut entries = BTreeMap::new();
    let mut pending = vec![directory.to_owned()];
    while let Some(parent) = pending.pop() {
        for entry in fs::read_dir(&parent).map_err(|error| with_path(&parent, &error))? {
            let entry = entry?;
            let metadata = entry.metadata()?;
            let state =
                format!("{} {} {} {}", metadata.len(), metadata.mode(), metadata.ctime(), metadata.ctime_nsec());
            entries.insert(entry.path(), state.into_bytes());
            pending.extend(metadata.is_dir().then(|| entry.path()));
        }
    }
    Ok(combine(&entries))
}

fn digest_of(file: &mut impl Read) -> io::Result<Vec<u8>> {
    let (mut context, mut buffer) = (Context::new(&SHA256), [0; 16 << 10]);
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(context.finish().as_ref().to_vec()),
            length => context.update(&buffer[..length]),
        }
    }
}

fn combine<'a>(entries: impl IntoIterator<Item = (&'a PathBuf, &'a Vec<u8>)>) -> String {
    let mut context = Context::new(&SHA256);
    for part in entries.into_iter().flat_map(|(path, value)| [path.as_os_str().as_bytes(), value]) {
        context.update(&part.len().to_be_bytes());
        context.update(part);
    }
    HEXLOWER.encode(context.finish().as_ref())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_and_links_are_contents() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        assert_eq!(of_directory(path).unwrap().last_modified, None);
        fs::write(path.join("page"), "one").unwrap();
        let (first, first_stamp) = (of_directory(path).unwrap(), stamp(path).unwrap());

        fs::create_dir(path.join("mount-point")).unwrap();
        fs::write(path.join("mount-point/empty"), "").unwrap();
        let second = of_directory(path).unwrap();
        assert!(
            second.contents == first.contents && second.exact != first.exact && stamp(path).unwrap() != first_stamp
        );

        fs::write(path.join("page"), "two").unwrap();
        assert_ne!(of_directory(path).unwrap().contents, first.contents);
        fs::hard_link(path.join("page"), path.join("other")).unwrap();
        let linked = of_directory(path).unwrap();
        fs::remove_file(path.join("other")).unwrap();
        fs::write(path.join("other"), "two").unwrap();
        assert_eq!(of_directory(path).unwrap().contents, linked.contents);
    }
}
