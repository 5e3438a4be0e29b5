//! Extraction of a volume's untrusted archive into a local directory, with its owners, modes, links,
//! extended attributes and ACLs.
//!
//! Invariant: every entry is created anew, in a directory that this extraction has created. No symbolic
//! link is therefore followed, wherever it points.

use std::{
    collections::BTreeMap,
    fs::{self, File, Permissions},
    io::{self, Read},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use nix::unistd::{geteuid, syncfs};
use quorate_fs::{atomic_file::directory_of, if_exists};
use quorate_tar::{
    Attribute, Dialect, Entry, Kind, Metadata, Reader, attributes,
    extract::{Options, create_at, finish_directory},
};
use tempfile::TempDir;

use super::export::TEMPORARY_PREFIX;
use crate::{
    copy::with_path,
    volume_copy::{
        archive,
        attributes::{AttributeFilter, Destination},
    },
};

/// The name of the volume's root in the temporary directory, which only its owner can enter.
const TREE: &str = "volume";

/// A temporary directory on the file system of the destination. Dropping it deletes its contents.
pub(super) struct Staging {
    directory: TempDir,
    destination: PathBuf,
    /// Whether the destination has files of its own, and so keeps its owner and mode.
    is_merged: bool,
}

impl Staging {
    pub(super) fn create(destination: &Path) -> io::Result<Self> {
        // An existing directory may be a mount point, or the only one that the user can write to.
        let exists = destination.is_dir();
        let destination = if exists { destination.canonicalize()? } else { destination.to_owned() };
        let is_merged = exists && fs::read_dir(&destination)?.next().is_some();
        let place = if exists { destination.as_path() } else { directory_of(&destination) };
        let directory = TempDir::with_prefix_in(TEMPORARY_PREFIX, place)?;
        fs::set_permissions(directory.path(), Permissions::from_mode(0o700))?;
        Ok(Self { directory, destination, is_merged })
    }
}

/// What an extraction has not kept.
pub(super) struct Omissions {
    pub(super) notes: Vec<String>,
    pub(super) attributes: AttributeFilter,
}

impl Omissions {
    /// Sets attributes on the file at `place`, and records those that its file system refuses.
    fn add_attributes(&mut self, place: &Path, path: &Path, added: &[Attribute]) -> io::Result<()> {
        attributes::add(place, added, |attribute, error| {
            self.attributes.record_loss(path, &attribute.name, &format!("the destination refused them: {error}"));
        })
    }
}

/// A complete copy of a volume that is not yet in its place.
pub(super) struct Extracted {
    staging: Staging,
    options: Options,
    /// The directories by relative path. Their metadata is set last, because it may forbid writing.
    directories: BTreeMap<PathBuf, Metadata>,
    omissions: Omissions,
}

/// Extracts the engine's archive of `DIRECTORY/.`, in which a directory precedes its entries.
pub(super) fn extract(from: impl Read, staging: Staging) -> io::Result<Extracted> {
    let keeps_owners = geteuid().is_root();
    let options = Options { keeps_owners, requires_capabilities: false };
    let omissions = Omissions { notes: Vec::new(), attributes: AttributeFilter::new(Destination::Directory) };
    let mut extracted = Extracted { staging, options, directories: BTreeMap::new(), omissions };
    let mut reader = Reader::new(from, Dialect::Gnu);
    fs::create_dir(extracted.tree())?;
    while let Some(mut entry) = reader.next_entry()? {
        let path = archive::relative(&entry.path)?;
        extracted.omissions.attributes.apply(&path, &mut entry);
        extracted.add(entry, &mut reader, &path).map_err(|error| with_path(&path, &error))?;
    }
    archive::expect_end(reader)?;
    if !keeps_owners {
        let note = "the files belong to you; export as root or to an archive to keep their owners";
        extracted.omissions.notes.push(note.to_owned());
    }
    Ok(extracted)
}

impl Extracted {
    fn tree(&self) -> PathBuf {
        self.staging.directory.path().join(TREE)
    }

    /// Returns where an entry is written, if its parent is a directory of this extraction.
    fn place_of(&self, path: &Path) -> io::Result<PathBuf> {
        match path.parent() {
            Some(parent) if parent.as_os_str().is_empty() || self.directories.contains_key(parent) => {
                Ok(self.tree().join(path))
            }
            _ => Err(io::Error::other("the entry is not in a directory of the volume")),
        }
    }

    fn add(&mut self, mut entry: Entry, reader: &mut Reader<impl Read>, path: &Path) -> io::Result<()> {
        match &entry.kind {
            Kind::Directory => {
                if !path.as_os_str().is_empty() {
                    fs::create_dir(self.place_of(path)?)?;
                }
                self.directories.insert(path.to_owned(), entry.metadata);
            }
            Kind::File { .. } | Kind::Symlink { .. } | Kind::Fifo => {
                let place = self.place_of(path)?;
                let added = std::mem::take(&mut entry.metadata.attributes);
                create_at(&place, &entry, reader, self.options)?;
                self.omissions.add_attributes(&place, path, &added)?;
            }
            Kind::HardLink { target } => {
                fs::hard_link(self.place_of(&archive::relative(target)?)?, self.place_of(path)?)?;
            }
            Kind::Device { .. } | Kind::Unknown(_) => {
                self.omissions.notes.push(format!("skipped {}: a device", path.display()));
            }
        }
        Ok(())
    }

    /// Moves the files to their destination, durably.
    pub(super) fn persist(self) -> io::Result<Omissions> {
        let tree = self.tree();
        let Self { staging, options, directories, mut omissions } = self;
        let Staging { directory, destination, is_merged } = staging;
        // The handle is opened first, because a mode may forbid reading.
        let file_system = File::open(&tree)?;
        syncfs(&file_system)?;
        check_merge(&tree, &destination)?;
        merge(&tree, &destination)?;
        directory.close()?;
        // Entries come before their directories.
        for (path, mut metadata) in directories.into_iter().rev() {
            let added = std::mem::take(&mut metadata.attributes);
            if is_merged && path.as_os_str().is_empty() {
                for attribute in &added {
                    omissions.attributes.record_loss(&path, &attribute.name, "a directory with files keeps its own");
                }
                continue;
            }
            let place = destination.join(&path);
            finish_directory(&place, &metadata, options).map_err(|error| with_path(&path, &error))?;
            omissions.add_attributes(&place, &path, &added).map_err(|error| with_path(&path, &error))?;
        }
        syncfs(&file_system)?;
        Ok(omissions)
    }
}

/// Fails if a merge would replace a directory with a file, or the reverse. A link counts as a file.
fn check_merge(from: &Path, to: &Path) -> io::Result<()> {
    let Some(existing) = if_exists(fs::symlink_metadata(to))? else { return Ok(()) };
    if existing.is_dir() != fs::symlink_metadata(from)?.is_dir() {
        return Err(with_path(to, &io::Error::other("only one of it and the volume's entry is a directory")));
    }
    if existing.is_dir() {
        for entry in fs::read_dir(from)? {
            let entry = entry?;
            check_merge(&entry.path(), &to.join(entry.file_name()))?;
        }
    }
    Ok(())
}

/// Renames `from` to `to`, or its entries if that is a directory.
fn merge(from: &Path, to: &Path) -> io::Result<()> {
    if !if_exists(fs::symlink_metadata(to))?.is_some_and(|existing| existing.is_dir()) {
        return fs::rename(from, to).map_err(|error| with_path(to, &error));
    }
    let entries = fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()?;
    entries.iter().try_for_each(|entry| merge(&entry.path(), &to.join(entry.file_name())))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, symlink};

    use quorate_tar::{
        Writer, acl,
        pack::{Fidelity, Source},
    };
    use tar::{Builder, EntryType, Header};

    use super::*;

    /// Exports entries below the root. Each is a name, a type, and a content or target.
    fn export(entries: &[(&str, EntryType, &str)], to: &Path) -> io::Result<Omissions> {
        let mut builder = Builder::new(Vec::new());
        for (name, kind, text) in [("./", EntryType::Directory, "")].iter().chain(entries) {
            let mut header = Header::new_gnu();
            header.set_entry_type(*kind);
            header.set_mode(0o750);
            header.set_uid(geteuid().as_raw().into());
            header.set_gid(nix::unistd::getegid().as_raw().into());
            header.set_mtime(7);
            let content = if kind.is_file() { text.as_bytes() } else { &[] };
            header.set_size(content.len() as u64);
            if kind.is_symlink() || kind.is_hard_link() {
                header.set_link_name_literal(text).unwrap();
            }
            builder.append_data(&mut header, name, content).unwrap();
        }
        extract(builder.into_inner().unwrap().as_slice(), Staging::create(to)?)?.persist()
    }

    #[test]
    fn modes_times_and_links_are_kept() {
        let parent = tempfile::tempdir().unwrap();
        let to = parent.path().join("data");
        let entries = [
            ("./sub", EntryType::Directory, ""),
            ("./sub/a", EntryType::Regular, "text"),
            ("./hard", EntryType::Link, "./sub/a"),
            ("./soft", EntryType::Symlink, "/nowhere"),
            ("./pipe", EntryType::Fifo, ""),
        ];
        export(&entries, &to).unwrap();
        for path in ["", "sub", "sub/a"] {
            let metadata = fs::metadata(to.join(path)).unwrap();
            assert_eq!((metadata.mode() & 0o777, metadata.mtime()), (0o750, 7), "{path}");
        }
        assert_eq!(fs::metadata(to.join("hard")).unwrap().nlink(), 2);
        assert_eq!(fs::read_link(to.join("soft")).unwrap(), Path::new("/nowhere"));
        assert!(fs::metadata(to.join("pipe")).unwrap().file_type().is_fifo());
        assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 1);
    }

    #[test]
    fn attributes_and_acls_are_kept_or_named_in_one_warning() {
        let text = "user::r-x,user:4321:rw-,group::---,mask::rw-,other::---";
        let oversized = "x".repeat(65 << 10);
        let root = [("quorate.complete", "1"), ("SCHILY.acl.default", text)];
        let file =
            [("SCHILY.acl.access", text), ("user.a", "\0\n"), ("user.large", oversized.as_str()), ("trusted.b", "1")];
        let mut writer = Writer::new(Vec::new());
        for (name, kind, mode, records) in
            [("./", Kind::Directory, 0o750, root.as_slice()), ("./a", Kind::File { size: 0 }, 0o560, file.as_slice())]
        {
            let mut entry = Entry::new(name, kind, mode);
            for (name, value) in records {
                entry.metadata.attributes.push(Attribute { name: (*name).into(), value: (*value).into() });
            }
            acl::convert_text(&mut entry.metadata, |_| None);
            writer.append(&entry, io::empty()).unwrap();
        }
        let parent = tempfile::tempdir().unwrap();
        let to = parent.path().join("data");
        let extracted = extract(writer.finish().unwrap().as_slice(), Staging::create(&to).unwrap()).unwrap();
        let warning = extracted.persist().unwrap().attributes.warning().unwrap();
        assert!(warning.contains("trusted.b, first on ./a: only an export to an archive"), "{warning}");
        assert!(warning.contains("user.large, first on ./a: the destination refused them"), "{warning}");

        let mut stored = Vec::new();
        let source = Source::local(&to, Path::new("top"), Fidelity::Exact).unwrap();
        source.pack_with_attributes(io::sink(), |entry| stored.push(entry.metadata.clone())).unwrap();
        let [root, file] = stored.as_slice() else { panic!("{stored:?}") };
        assert!(root.attribute(acl::DEFAULT).is_some());
        assert_eq!(file.attribute(acl::ACCESS), root.attribute(acl::DEFAULT));
        assert_eq!((file.attribute(b"user.a"), file.mode), (Some(b"\0\n".as_slice()), 0o560));
    }

    #[test]
    fn no_entry_passes_through_a_link() {
        let (parent, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        fs::write(outside.path().join("mine"), "mine").unwrap();
        let link = ("./out", EntryType::Symlink, outside.path().to_str().unwrap());
        for entry in [
            ("./out/new", EntryType::Regular, "text"),
            ("./out", EntryType::Directory, ""),
            ("./out", EntryType::Regular, "text"),
            ("./hard", EntryType::Link, "./out/mine"),
            ("./hard", EntryType::Link, "../mine"),
        ] {
            assert!(export(&[link, entry], &parent.path().join("data")).is_err(), "{entry:?}");
            assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 0);
            assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 1);
        }
    }

    #[test]
    fn existing_directory_keeps_its_other_files_and_follows_none_of_its_links() {
        let (to, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        fs::write(to.path().join("other"), "other").unwrap();
        fs::write(to.path().join("same"), "old").unwrap();
        symlink(outside.path(), to.path().join("sub")).unwrap();
        let same = ("./same", EntryType::Regular, "new");
        let through_link = [same, ("./sub", EntryType::Directory, ""), ("./sub/a", EntryType::Regular, "")];
        assert!(export(&through_link, to.path()).is_err());
        assert_eq!(fs::read_to_string(to.path().join("same")).unwrap(), "old");
        assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);

        export(&[same], to.path()).unwrap();
        assert_eq!(fs::read_to_string(to.path().join("same")).unwrap(), "new");
        assert_eq!(fs::read_dir(to.path()).unwrap().count(), 3);
    }
}
