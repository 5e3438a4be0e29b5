//! The fuzz target for the rewriting of tar archives in `quorate volume import` and `export`.

use std::{
    collections::BTreeSet,
    io::{self, Cursor, Read as _},
    os::unix::ffi::OsStrExt as _,
    path::{Component, Path, PathBuf},
};

use quorate_tar::{BLOCK_BYTES, Dialect, Kind, Metadata, Reader, as_path};
use tar::{Builder, EntryType, Header};

use crate::volume_copy::archive;

const ROOT: &str = "volume";

/// The limit of a rewritten archive. A short sparse entry can stand for a file of any size.
const MAX_OUTPUT_BYTES: usize = 256 << 10;

/// An entry of a rewritten archive.
#[derive(Debug, PartialEq, Eq)]
struct Listed {
    path: PathBuf,
    /// The target of a hard link has no leading dot.
    kind: Kind,
    metadata: Metadata,
    contents: Vec<u8>,
}

/// Rewrites the input as an import does, and the result as an export does.
///
/// # Panics
/// If the result is unreadable, reaches outside its root, or changes when it is rewritten.
pub fn rewrite_archive(bytes: &[u8]) {
    let Ok(imported) = import(bytes) else { return };
    let entries = list(&imported).unwrap_or_else(|error| panic!("the result is unreadable: {error}"));
    assert_confined(&entries);
    let mut exported = Vec::new();
    let again = archive::rename_root(imported.as_slice(), ".", &mut exported, &[]).and_then(|_| list(&exported));
    assert_eq!(again.map_err(|error| error.to_string()), Ok(entries));
}

fn import(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let mut output = vec![0; MAX_OUTPUT_BYTES];
    let mut cursor = Cursor::new(output.as_mut_slice());
    archive::rename_root(with_checksums(bytes).as_slice(), ROOT, &mut cursor, &[])?;
    let length = usize::try_from(cursor.position()).map_err(io::Error::other)?;
    output.truncate(length);
    Ok(output)
}

/// Corrects the checksums, which would otherwise stop nearly every mutation of a header.
fn with_checksums(bytes: &[u8]) -> Vec<u8> {
    let mut corrected = bytes.to_vec();
    for block in corrected.as_chunks_mut::<BLOCK_BYTES>().0 {
        let mut header = Header::from_byte_slice(block.as_slice()).clone();
        if header.cksum().is_ok() {
            header.set_cksum();
            *block = *header.as_bytes();
        }
    }
    corrected
}

fn list(bytes: &[u8]) -> io::Result<Vec<Listed>> {
    let mut reader = Reader::new(bytes, Dialect::Gnu);
    let mut entries = Vec::new();
    while let Some(mut entry) = reader.next_entry()? {
        let mut contents = Vec::new();
        reader.read_to_end(&mut contents)?;
        if let Kind::HardLink { target } = &mut entry.kind {
            *target = without_dot(as_path(target)).as_os_str().as_bytes().to_vec();
        }
        let path = without_dot(as_path(&entry.path));
        entries.push(Listed { path, kind: entry.kind, metadata: entry.metadata, contents });
    }
    archive::expect_end(reader)?;
    // This dialect takes the data of any other type than a file for headers, as the engine does.
    let mut engine = Reader::new(bytes, Dialect::Go);
    for listed in &entries {
        assert_eq!(engine.next_entry()?.map(|entry| without_dot(as_path(&entry.path))).as_ref(), Some(&listed.path));
    }
    Ok(entries)
}

fn without_dot(path: &Path) -> PathBuf {
    path.components().filter(|component| *component != Component::CurDir).collect()
}

/// Checks that an extraction writes only below the root, and follows no symbolic link.
fn assert_confined(entries: &[Listed]) {
    let mut symlinks: BTreeSet<&Path> = BTreeSet::new();
    for entry in entries {
        assert!(is_confined(&entry.path, &symlinks), "{entry:?}");
        let mut is_symlink = matches!(entry.kind, Kind::Symlink { .. });
        if let Kind::HardLink { target } = &entry.kind {
            assert!(is_confined(as_path(target), &symlinks), "{entry:?}");
            is_symlink = symlinks.contains(as_path(target));
        }
        if is_symlink {
            symlinks.insert(entry.path.as_path());
        }
    }
}

fn is_confined(path: &Path, symlinks: &BTreeSet<&Path>) -> bool {
    let has_only_names = path.components().all(|component| matches!(component, Component::Normal(_)));
    let has_zero_byte = path.as_os_str().as_bytes().contains(&0);
    let is_behind_symlink = symlinks.iter().any(|symlink| path != *symlink && path.starts_with(symlink));
    path.starts_with(ROOT) && has_only_names && !has_zero_byte && !is_behind_symlink
}

/// Returns inputs for [`rewrite_archive`]: the same files with GNU headers and with PAX headers.
///
/// # Panics
/// If the builder refuses one of the files.
#[must_use]
pub fn archive_seeds() -> Vec<Vec<u8>> {
    let records: [(&str, &[u8]); 4] = [
        ("path", b"./new\nline"),
        ("SCHILY.xattr.user.a%3Db", b"\n\xff"),
        ("SCHILY.acl.access", b"user::rwx,user:db:rw-:70,group::r-x,mask::rwx,other::---"),
        ("size", b"4"),
    ];
    let seeds = [seed(&Header::new_gnu(), &[]), seed(&Header::new_ustar(), &records)];
    seeds.into_iter().map(|seed| seed.unwrap_or_else(|error| panic!("a seed is invalid: {error}"))).collect()
}

/// Returns an archive whose headers have the format of `blank`. Its regular file has the PAX `records`.
fn seed(blank: &Header, records: &[(&str, &[u8])]) -> io::Result<Vec<u8>> {
    let long_name = "long/".repeat(25);
    let mut builder = Builder::new(Vec::new());
    for (name, kind) in [
        ("./", EntryType::Directory),
        ("._a", EntryType::Regular),
        ("soft", EntryType::Symlink),
        ("hard", EntryType::Link),
        (long_name.as_str(), EntryType::Directory),
    ] {
        let mut header = blank.clone();
        header.set_entry_type(kind);
        header.set_mode(0o750);
        header.set_uid(999);
        header.set_gid(3_000_000);
        let mut contents = "";
        if kind.is_file() {
            builder.append_pax_extensions(records.iter().copied())?;
            contents = "text";
        } else if !kind.is_dir() {
            header.set_link_name_literal("./._a")?;
        }
        header.set_size(contents.len() as u64);
        builder.append_data(&mut header, name, contents.as_bytes())?;
    }
    builder.into_inner()
}

#[cfg(test)]
mod tests {
    use quorate_proto::testing::run_mutations;

    use super::*;

    #[test]
    fn target_survives_seeds_and_mutations() {
        for seed in archive_seeds() {
            assert_eq!(list(&import(&seed).unwrap()).unwrap().len(), 5);
        }
        run_mutations(rewrite_archive, archive_seeds());
    }
}
