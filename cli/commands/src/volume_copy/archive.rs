//! The tar archives that populate a volume. Each has one top-level directory, `root`, which stands for it.
//!
//! Invariant: entries keep their numeric owners, modes, modification times and links, and an
//! archive that was written without an error has every file in full.

use std::{
    collections::BTreeSet,
    io::{self, BufWriter, Read, Write},
    os::unix::ffi::OsStringExt as _,
    path::{Path, PathBuf},
};

use quorate_proto::rpc::streaming::MAX_DATA;
use quorate_tar::{
    Dialect, Kind, Metadata, Reader, Writer, as_path,
    pack::{Fidelity, Source},
};

use super::attributes::{AttributeFilter, Destination};
use crate::copy::{plain_path, with_path};

/// Archives a local directory. Returns the sockets and devices, which are left out.
pub(crate) fn pack(directory: &Path, root: &str, to: impl Write) -> io::Result<Vec<PathBuf>> {
    open_directory(directory, root)?.pack(BufWriter::with_capacity(MAX_DATA, to))
}

/// Like [`pack`], with the extended attributes and ACLs that a volume may get.
pub(crate) fn pack_with_attributes(
    directory: &Path,
    root: &str,
    to: impl Write,
) -> io::Result<(Vec<PathBuf>, AttributeFilter)> {
    let mut filter = AttributeFilter::new(Destination::Volume);
    let output = BufWriter::with_capacity(MAX_DATA, to);
    let skipped = open_directory(directory, root)?.pack_with_attributes(output, |entry| {
        let below_root = as_path(&entry.path).components().skip(Path::new(root).components().count());
        let path: PathBuf = below_root.collect();
        filter.apply(&path, entry);
    })?;
    Ok((skipped, filter))
}

fn open_directory(directory: &Path, root: &str) -> io::Result<Source> {
    let path = directory.canonicalize().map_err(|error| with_path(directory, &error))?;
    if !path.is_dir() {
        return Err(with_path(directory, &io::ErrorKind::NotADirectory.into()));
    }
    Source::local(&path, Path::new(root), Fidelity::Exact)
}

/// Like [`pack`], but archives only the file or directory `sub_path` of the directory.
pub(crate) fn pack_part(directory: &Path, sub_path: &str, root: &str, to: impl Write) -> io::Result<Vec<PathBuf>> {
    let part = directory.join(sub_path);
    let path = part.canonicalize().map_err(|error| with_path(&part, &error))?;
    Source::local(&path, &Path::new(root).join(sub_path), Fidelity::Exact)?.pack(BufWriter::with_capacity(MAX_DATA, to))
}

/// Returns a name in the engine's archive of `DIRECTORY/.` without its leading dot.
pub(crate) fn relative(name: &[u8]) -> io::Result<PathBuf> {
    let path = as_path(name);
    plain_path(path).ok_or_else(|| io::Error::other(format!("{} is outside the directory", path.display())))
}

/// Returns whether the engine's archive of `DIRECTORY/.` has a file. Stops at the first one.
pub(crate) fn has_files(from: impl Read) -> io::Result<bool> {
    let mut reader = Reader::new(from, Dialect::Gnu);
    while let Some(entry) = reader.next_entry()? {
        let path = relative(&entry.path)?;
        // The root of a new file system has `lost+found`.
        if !path.as_os_str().is_empty() && path != Path::new("lost+found") {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the metadata of an archive's first entry, and reads no further.
pub(crate) fn first_metadata(from: impl Read) -> io::Result<Metadata> {
    let entry = Reader::new(from, Dialect::Gnu).next_entry()?;
    entry.map(|entry| entry.metadata).ok_or_else(|| io::Error::other("the archive is empty"))
}

/// Copies an archive of `DIRECTORY/.` to one of `root`, without the `excluded` paths. The copy has only
/// what the engine can extract, so the holes of a sparse file are written out. The root of an export is `.`.
pub(crate) fn rename_root(
    from: impl Read,
    root: &str,
    to: impl Write,
    excluded: &[PathBuf],
) -> io::Result<AttributeFilter> {
    let is_export = root == ".";
    let mut filter = AttributeFilter::new(if is_export { Destination::Archive } else { Destination::Volume });
    let mut reader = Reader::new(from, Dialect::Gnu);
    let mut writer = Writer::new(BufWriter::with_capacity(MAX_DATA, to));
    let below_root = |path: &Path| Path::new(root).join(path).into_os_string().into_vec();
    let mut symlinks: BTreeSet<PathBuf> = BTreeSet::new();
    while let Some(mut entry) = reader.next_entry()? {
        let path = relative(&entry.path)?;
        let failed = |error: io::Error| with_path(&path, &error);
        if path.as_os_str().is_empty() && entry.kind != Kind::Directory {
            return Err(io::Error::other("the archive's top level is not a directory"));
        }
        // The engine would follow the link, and the file would not end up in the volume.
        if is_behind_symlink(&path, &symlinks) {
            return Err(failed(io::Error::other("its directory is a symbolic link")));
        }
        let mut is_symlink = matches!(entry.kind, Kind::Symlink { .. });
        // The writer refuses a link without a target.
        if let Kind::HardLink { target } = &mut entry.kind
            && !target.is_empty()
        {
            let target_path = relative(target).map_err(failed)?;
            if is_behind_symlink(&target_path, &symlinks) {
                return Err(failed(io::Error::other("its target's directory is a symbolic link")));
            }
            // A hard link to a symbolic link is one too.
            is_symlink = symlinks.contains(&target_path);
            *target = below_root(&target_path);
        }
        if !excluded.iter().any(|excluded| path.starts_with(excluded)) {
            // In an export, only the root's own name has a dot.
            let is_bare = is_export && !path.as_os_str().is_empty();
            entry.path = if is_bare { path.clone().into_os_string().into_vec() } else { below_root(&path) };
            filter.apply(&path, &mut entry);
            writer.append(&entry, &mut reader).map_err(|error| failed(error.into()))?;
        }
        if is_symlink {
            symlinks.insert(path);
        }
    }
    expect_end(reader)?;
    writer.finish()?;
    Ok(filter)
}

fn is_behind_symlink(path: &Path, symlinks: &BTreeSet<PathBuf>) -> bool {
    path.ancestors().skip(1).any(|parent| symlinks.contains(parent))
}

/// Reads the rest of an archive whose entries have been read. An error of the stream may follow them.
pub(crate) fn expect_end(mut reader: Reader<impl Read>) -> io::Result<()> {
    reader.drain()?;
    if !reader.has_end_marker() {
        return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the archive is truncated: it has no end marker"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::{
        ffi::OsStr,
        fs::{self, File},
        os::unix::{
            ffi::OsStrExt as _,
            fs::{MetadataExt as _, PermissionsExt as _, symlink},
            net::UnixListener,
        },
    };

    use quorate_tar::{Attribute, attributes, container::fill_volume, root::Root};
    use tar::{Archive, Builder, EntryType, Header};

    use super::*;

    const ROOT: &str = "volume";

    /// Returns an archive as the engine writes it. An entry is a name, a type, and a content or target.
    fn engine_archive(entries: &[(&str, EntryType, &str)]) -> Vec<u8> {
        let mut archive = Builder::new(Vec::new());
        for (name, kind, text) in entries {
            let mut header = Header::new_gnu();
            header.set_entry_type(*kind);
            header.set_mode(0o2750);
            header.set_uid(999);
            header.set_gid(3_000_000);
            header.set_mtime(7);
            header.set_size(if kind.is_file() { text.len() as u64 } else { 0 });
            if kind.is_hard_link() || kind.is_symlink() {
                header.set_link_name_literal(text).unwrap();
                archive.append_data(&mut header, name, io::empty()).unwrap();
            } else {
                archive.append_data(&mut header, name, text.as_bytes()).unwrap();
            }
        }
        archive.into_inner().unwrap()
    }

    #[test]
    fn local_directory_keeps_odd_files() {
        let (source, destination) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let from = source.path().canonicalize().unwrap();
        let odd_name = Path::new(&"long".repeat(40)).join(OsStr::from_bytes(b"new\nline \xff"));
        fs::create_dir(from.join(odd_name.parent().unwrap())).unwrap();
        fs::write(from.join(&odd_name), "odd").unwrap();
        fs::hard_link(from.join(&odd_name), from.join("hard")).unwrap();
        symlink("/nowhere//x", from.join("dangling")).unwrap();
        File::create(from.join("sparse")).unwrap().set_len(1 << 20).unwrap();
        fs::set_permissions(from.join("sparse"), fs::Permissions::from_mode(0o640)).unwrap();
        let _socket = UnixListener::bind(from.join("socket")).unwrap();

        let mut bytes = Vec::new();
        assert_eq!(pack(&from, ROOT, &mut bytes).unwrap(), [from.join("socket")]);
        Archive::new(bytes.as_slice()).unpack(destination.path()).unwrap();
        let to = destination.path().join(ROOT);
        assert_eq!(fs::read_to_string(to.join(&odd_name)).unwrap(), "odd");
        assert_eq!(fs::metadata(to.join("hard")).unwrap().nlink(), 2);
        assert_eq!(fs::read_link(to.join("dangling")).unwrap().as_os_str(), "/nowhere//x");
        let sparse = fs::metadata(to.join("sparse")).unwrap();
        assert_eq!((sparse.len(), sparse.mode() & 0o777), (1 << 20, 0o640));
    }

    #[test]
    fn renamed_archive_keeps_owners_and_omits_other_mounts() {
        let source = engine_archive(&[
            ("./", EntryType::Directory, ""),
            ("./a", EntryType::Regular, "text"),
            ("./hard", EntryType::Link, "./a"),
            ("./soft", EntryType::Symlink, "./a"),
            ("./photos/1", EntryType::Regular, "other"),
            ("./photos.db", EntryType::Regular, ""),
        ]);
        let mut bytes = Vec::new();
        rename_root(source.as_slice(), ROOT, &mut bytes, &[PathBuf::from("photos")]).unwrap();
        let mut listed = Vec::new();
        let mut archive = Archive::new(bytes.as_slice());
        for entry in archive.entries().unwrap() {
            let entry = entry.unwrap();
            let header = entry.header();
            assert_eq!(
                (header.uid().unwrap(), header.gid().unwrap(), header.mode().unwrap()),
                (999, 3_000_000, 0o2750)
            );
            let target = entry.link_name().unwrap().unwrap_or_default();
            listed.push(format!("{} {} {}", entry.path().unwrap().display(), entry.size(), target.display()));
        }
        assert_eq!(
            listed,
            ["volume/ 0 ", "volume/a 4 ", "volume/hard 0 volume/a", "volume/soft 0 ./a", "volume/photos.db 0 "]
        );
    }

    #[test]
    fn truncated_file_is_an_error() {
        let source = engine_archive(&[("./a", EntryType::Regular, "text")]);
        let error = rename_root(&source[..514], ROOT, io::sink(), &[]).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
    }

    #[test]
    fn archive_that_ends_between_two_entries_is_an_error() {
        let source = engine_archive(&[("./a", EntryType::Regular, "text"), ("./b", EntryType::Regular, "text")]);
        for length in [0, 1024, 2048] {
            let error = rename_root(&source[..length], ROOT, io::sink(), &[]).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof, "{length}");
        }
    }

    #[test]
    fn entry_behind_a_symbolic_link_is_an_error() {
        let source = engine_archive(&[("./a", EntryType::Symlink, "/etc"), ("./a/b", EntryType::Regular, "text")]);
        let error = rename_root(source.as_slice(), ROOT, io::sink(), &[]).unwrap_err();
        assert_eq!(error.to_string(), "a/b: its directory is a symbolic link");
    }

    #[test]
    fn hard_link_gives_no_way_through_a_symbolic_link() {
        let symlink = ("./a", EntryType::Symlink, "/etc");
        let source = engine_archive(&[symlink, ("./b", EntryType::Link, "./a"), ("./b/c", EntryType::Regular, "")]);
        assert_eq!(refusal(&source), "b/c: its directory is a symbolic link");
        let source = engine_archive(&[symlink, ("./b", EntryType::Link, "./a/c")]);
        assert_eq!(refusal(&source), "b: its target's directory is a symbolic link");
    }

    fn refusal(source: &[u8]) -> String {
        rename_root(source, ROOT, io::sink(), &[]).unwrap_err().to_string()
    }

    /// Returns the header of an entry of the given type that links to `target`.
    fn header_of(kind: u8) -> Header {
        let mut header = Header::new_gnu();
        header.set_entry_type(EntryType::new(kind));
        header.set_mode(0o750);
        header.set_uid(0);
        header.set_gid(0);
        header.set_link_name_literal("target").unwrap();
        header
    }

    fn single_entry(mut header: Header, name: &str, records: &[(&str, &str)], contents: &str) -> Vec<u8> {
        let mut archive = Builder::new(Vec::new());
        archive.append_pax_extensions(records.iter().map(|(key, value)| (*key, value.as_bytes()))).unwrap();
        header.set_size(contents.len() as u64);
        archive.append_data(&mut header, name, contents.as_bytes()).unwrap();
        archive.into_inner().unwrap()
    }

    fn renamed(source: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::new();
        rename_root(source, ROOT, &mut bytes, &[]).unwrap();
        bytes
    }

    #[test]
    fn only_regular_files_have_contents() {
        for kind in *b"1256" {
            let with_contents = single_entry(header_of(kind), "a", &[], "text");
            let without = single_entry(header_of(kind), "a", &[], "");
            assert_eq!(renamed(&with_contents), renamed(&without), "{}", char::from(kind));
        }
    }

    #[test]
    fn incremental_and_old_directories_become_plain_ones() {
        let expected = renamed(&single_entry(header_of(b'5'), "a/", &[], ""));
        assert_eq!(renamed(&single_entry(header_of(b'D'), "a/", &[], "Yfile\0\0")), expected);
        assert_eq!(renamed(&single_entry(header_of(b'0'), "a/", &[], "")), expected);
    }

    #[test]
    fn label_is_left_out() {
        // GNU tar leaves the size, the mode and the owner blank.
        let mut label = Header::new_old();
        label.set_path("Monday").unwrap();
        label.set_entry_type(EntryType::new(b'V'));
        label.set_cksum();
        let unlabelled = single_entry(header_of(b'0'), "a", &[], "text");
        let labelled = [label.as_bytes().as_slice(), unlabelled.as_slice()].concat();
        assert_eq!(renamed(&labelled), renamed(&unlabelled));
    }

    #[test]
    fn entry_that_the_engine_cannot_extract_is_an_error() {
        let continued = single_entry(header_of(b'M'), "a", &[], "text");
        assert_eq!(refusal(&continued), "a: entries of the type 'M' are not supported; extract the archive first");
        let name = format!("{}\0b", "a".repeat(200));
        assert!(refusal(&single_entry(header_of(b'0'), "a", &[("path", name.as_str())], "")).contains("zero byte"));
        assert_eq!(refusal(&single_entry(header_of(b'2'), "a", &[("linkpath", "")], "")), "a: the link has no target");
    }

    #[test]
    fn time_before_1970_becomes_the_epoch() {
        let mut header = header_of(b'0');
        // GNU tar writes this for the start of 1960.
        header.as_old_mut().mtime = *b"\xff\xff\xff\xff\xff\xff\xff\xff\xed\x30\x08\x80";
        let bytes = renamed(&single_entry(header, "a", &[], ""));
        assert_eq!(Header::from_byte_slice(&bytes[..512]).mtime().unwrap(), 0);
    }

    #[test]
    fn only_attributes_that_linux_can_store_are_kept() {
        let records = [("SCHILY.xattr.com.apple.provenance", "1"), ("SCHILY.xattr.user.note", "2")];
        let bytes = renamed(&single_entry(header_of(b'0'), "a", &records, ""));
        let mut archive = Archive::new(bytes.as_slice());
        let mut entry = archive.entries().unwrap().next().unwrap().unwrap();
        let kept = entry.pax_extensions().unwrap().unwrap();
        let keys: Vec<&str> = kept.map(|record| record.unwrap().key().unwrap()).collect();
        assert_eq!(keys, ["SCHILY.xattr.user.note"]);
    }

    /// Returns the attributes of a directory and of its entries.
    fn attributes_below(directory: &Path) -> BTreeSet<String> {
        let mut found = BTreeSet::new();
        let source = Source::local(directory, Path::new("top"), Fidelity::Exact).unwrap();
        let packed = source.pack_with_attributes(io::sink(), |entry| {
            for Attribute { name, value } in &entry.metadata.attributes {
                found.insert(format!("{} {} {value:?}", entry.path.escape_ascii(), name.escape_ascii()));
            }
        });
        packed.unwrap();
        found
    }

    #[test]
    fn directory_and_archive_of_tar_give_a_volume_the_same_attributes() {
        let source = tempfile::tempdir().unwrap();
        let from = source.path();
        fs::create_dir(from.join("plain")).unwrap();
        for name in ["plain/file", "other", "shared"] {
            fs::write(from.join(name), "text").unwrap();
        }
        let text = "user::rwx,user:4321:rw-,group::---,mask::rw-,other::---";
        let record = |name: &str| Attribute { name: name.into(), value: text.into() };
        let note = Attribute { name: b"user.a=b".to_vec(), value: b"\0\n\xff".to_vec() };
        for (path, added) in
            [("", vec![record("SCHILY.acl.default"), note]), ("shared", vec![record("SCHILY.acl.access")])]
        {
            let mut metadata = Metadata { attributes: added, ..Metadata::default() };
            quorate_tar::acl::convert_text(&mut metadata, |_| None);
            attributes::add(&from.join(path), &metadata.attributes, |_, error| panic!("{error}")).unwrap();
        }
        let expected = attributes_below(from);
        assert_eq!(expected.len(), 3, "{expected:?}");

        let mut packed = Vec::new();
        assert_eq!(pack_with_attributes(from, ROOT, &mut packed).unwrap().1.warning(), None);
        // Without the binary form, the ACLs come from their text.
        let flags = ["--acls", "--xattrs", "--xattrs-exclude=system.*", "-cf", "-", "."];
        #[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
        let written = std::process::Command::new("tar").args(flags).current_dir(from).output().unwrap();
        for upload in [packed, renamed(&written.stdout)] {
            let to = tempfile::tempdir().unwrap();
            fill_volume(&Root::new(File::open(to.path()).unwrap().into()), "/", upload.as_slice()).unwrap();
            assert_eq!(attributes_below(&to.path().join(ROOT)), expected);
        }
    }

    #[test]
    fn new_file_system_has_no_files() {
        let mut entries = vec![("./", EntryType::Directory, ""), ("./lost+found/", EntryType::Directory, "")];
        assert!(!has_files(engine_archive(&entries).as_slice()).unwrap());
        entries.push(("./.hidden", EntryType::Regular, ""));
        assert!(has_files(engine_archive(&entries).as_slice()).unwrap());
    }

    #[test]
    fn part_of_a_directory_is_packed_alone_under_its_own_path() {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join("conf")).unwrap();
        for name in ["conf/new", "conf/old"] {
            fs::write(directory.path().join(name), "text").unwrap();
        }
        let mut bytes = Vec::new();
        pack_part(directory.path(), "conf/new", ROOT, &mut bytes).unwrap();
        let mut archive = Archive::new(bytes.as_slice());
        let names: Vec<_> = archive.entries().unwrap().map(|it| it.unwrap().path().unwrap().into_owned()).collect();
        assert_eq!(names, [PathBuf::from("volume/conf/new")]);
    }
}
