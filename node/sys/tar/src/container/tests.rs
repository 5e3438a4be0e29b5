//! Tests of copies to and from a directory that stands for a container's root.

use std::{
    fs::{self, File, Permissions},
    io,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink},
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, SystemTime},
};

use rustix::fs::{CWD, FileType, Mode, RenameFlags, XattrFlags};
use tempfile::TempDir;

use super::{extract_into, fill_volume};
use crate::{attributes::COMPLETE_MARKER, pack::Source, root::Root};

/// A root with the directory `data`, beside the directory `outside` with the file `secret`.
struct Fixture {
    _directory: TempDir,
    inside: PathBuf,
    outside: PathBuf,
    root: Root,
}

impl Fixture {
    fn new() -> Self {
        let directory = TempDir::new().unwrap();
        let (inside, outside) = (directory.path().join("root"), directory.path().join("outside"));
        fs::create_dir_all(inside.join("data")).unwrap();
        fs::create_dir(&outside).unwrap();
        fs::write(outside.join("secret"), "of the host").unwrap();
        let root = Root::new(File::open(&inside).unwrap().into());
        Self { _directory: directory, inside, outside, root }
    }

    fn pack(&self, path: &str) -> io::Result<Vec<u8>> {
        let mut archive = Vec::new();
        Source::find(&self.root, path)?.pack(&mut archive)?;
        Ok(archive)
    }

    fn names(&self, path: &str) -> Vec<String> {
        let archive = self.pack(path).unwrap();
        let mut archive = tar::Archive::new(archive.as_slice());
        let entries = archive.entries().unwrap();
        entries.map(|entry| String::from_utf8(entry.unwrap().path_bytes().into_owned()).unwrap()).collect()
    }

    fn assert_outside_is_unchanged(&self) {
        assert_eq!(fs::read_dir(&self.outside).unwrap().count(), 1);
        assert_eq!(fs::read_to_string(self.outside.join("secret")).unwrap(), "of the host");
    }
}

/// Returns an archive of `data` with the file `secret`.
fn upload() -> Vec<u8> {
    let source = Fixture::new();
    fs::write(source.inside.join("data/secret"), "uploaded").unwrap();
    source.pack("/data/.").unwrap()
}

#[test]
fn names_follow_the_form_of_the_path() {
    let fixture = Fixture::new();
    fs::write(fixture.inside.join("data/file"), "text").unwrap();
    symlink("/data", fixture.inside.join("link")).unwrap();
    assert_eq!(fixture.names("/data"), ["data/", "data/file"]);
    assert_eq!(fixture.names("/link"), ["link"]);
    assert_eq!(fixture.names("/link/"), ["link/", "link/file"]);
    assert_eq!(fixture.names("/link/."), ["./", "./file"]);
    assert_eq!(fixture.names("/../link/file"), ["file"]);
    assert_eq!(fixture.pack("/gone").unwrap_err().kind(), io::ErrorKind::NotFound);
}

#[test]
fn root_copy_keeps_types_and_metadata() {
    let (from, to) = (Fixture::new(), Fixture::new());
    let (data, long_name) = (from.inside.join("data"), "n".repeat(200));
    // Permits `CAP_DAC_OVERRIDE` and `CAP_FOWNER`, which makes one byte a line feed.
    let capability = [1, 0, 0, 2, b'\n', 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    fs::write(data.join("program"), "text").unwrap();
    std::os::unix::fs::chown(data.join("program"), Some(70), Some(71)).unwrap();
    fs::set_permissions(data.join("program"), Permissions::from_mode(0o4750)).unwrap();
    rustix::fs::setxattr(data.join("program"), "security.capability", &capability, XattrFlags::empty()).unwrap();
    fs::hard_link(data.join("program"), data.join(&long_name)).unwrap();
    symlink(format!(".//{long_name}"), data.join("link")).unwrap();
    rustix::fs::mknodat(CWD, data.join("fifo"), FileType::Fifo, Mode::RUSR, 0).unwrap();
    File::open(&data).unwrap().set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(1000)).unwrap();

    let archive = from.pack("/data").unwrap();
    let describe = |path: &Path| {
        let found = path.symlink_metadata().unwrap();
        (found.mode(), found.uid(), found.gid(), found.mtime(), found.nlink(), path.read_link().ok())
    };
    // The second copy replaces the first.
    for _ in 0..2 {
        extract_into(&to.root, "/", archive.as_slice(), None).unwrap();
        for name in [".", "program", &long_name, "link", "fifo"] {
            assert_eq!(describe(&to.inside.join("data").join(name)), describe(&data.join(name)), "{name}");
        }
    }
    let (program, mut copied) = (to.inside.join("data/program"), [0; 20]);
    rustix::fs::getxattr(&program, "security.capability", &mut copied[..]).unwrap();
    assert_eq!(copied, capability);
    extract_into(&to.root, "/", archive.as_slice(), Some((5, 6))).unwrap();
    assert_eq!((program.metadata().unwrap().uid(), program.metadata().unwrap().gid()), (5, 6));
}

#[test]
fn root_volume_gets_the_attributes_that_a_pod_could_set() {
    let (from, to) = (Fixture::new(), Fixture::new());
    fs::write(from.inside.join("data/file"), "text").unwrap();
    // The user 10 may write, which makes one byte a line feed.
    let acl: &[u8] = b"\x02\0\0\0\x01\0\x07\0\xff\xff\xff\xff\x02\0\x06\0\n\0\0\0\x04\0\0\0\xff\xff\xff\xff\
        \x10\0\x06\0\xff\xff\xff\xff\x20\0\0\0\xff\xff\xff\xff";
    let attributes = [
        ("data", "system.posix_acl_default", acl, true),
        ("data", "user.empty", b"".as_slice(), true),
        ("data", "trusted.overlay.opaque", b"y".as_slice(), false),
        ("data/file", "system.posix_acl_access", acl, true),
        ("data/file", "user.a=b%25", b"\0\n\xff".as_slice(), true),
        ("data/file", "trusted.note", b"1".as_slice(), false),
        ("data/file", "security.note", b"1".as_slice(), false),
    ];
    for (path, name, value, _) in attributes {
        rustix::fs::setxattr(from.inside.join(path), name, value, XattrFlags::empty()).unwrap();
    }
    assert!(!String::from_utf8_lossy(&from.pack("/data").unwrap()).contains("SCHILY"));

    let mut archive = Vec::new();
    Source::find(&from.root, "/data").unwrap().pack_volume(&mut archive).unwrap();
    assert_eq!(archive.windows(COMPLETE_MARKER.len()).filter(|bytes| *bytes == COMPLETE_MARKER).count(), 1);
    fill_volume(&to.root, "/", archive.as_slice()).unwrap();
    for (path, name, value, is_kept) in attributes {
        let mut stored = [0_u8; 64];
        let length = rustix::fs::getxattr(to.inside.join(path), name, &mut stored[..]).ok();
        assert_eq!(length.map(|length| &stored[..length]), is_kept.then_some(value), "{name}");
    }
}

#[test]
fn file_does_not_replace_a_directory_with_contents() {
    let fixture = Fixture::new();
    fs::create_dir_all(fixture.inside.join("data/secret/kept")).unwrap();
    assert!(extract_into(&fixture.root, "/data", upload().as_slice(), None).is_err());
    assert!(fixture.inside.join("data/secret/kept").exists());
}

#[test]
fn links_resolve_inside_the_root() {
    let fixture = Fixture::new();
    symlink(&fixture.outside, fixture.inside.join("absolute")).unwrap();
    symlink("../outside", fixture.inside.join("relative")).unwrap();
    for directory in ["/absolute", "/relative"] {
        assert_eq!(fixture.pack(&format!("{directory}/secret")).unwrap_err().kind(), io::ErrorKind::NotFound);
        assert!(extract_into(&fixture.root, directory, upload().as_slice(), None).is_err());
    }
    symlink(fixture.outside.join("secret"), fixture.inside.join("data/secret")).unwrap();
    extract_into(&fixture.root, "/data", upload().as_slice(), None).unwrap();
    assert_eq!(fs::read_to_string(fixture.inside.join("data/secret")).unwrap(), "uploaded");
    fixture.assert_outside_is_unchanged();
}

#[test]
fn copies_stay_inside_while_a_directory_is_swapped_with_a_link() {
    let fixture = Fixture::new();
    let (data, link) = (fixture.inside.join("data"), fixture.inside.join("link"));
    symlink(&fixture.outside, &link).unwrap();
    let (archive, is_done) = (upload(), AtomicBool::new(false));
    let (mut writes, mut has_leaked) = (0, false);
    thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                rustix::fs::renameat_with(CWD, &data, CWD, &link, RenameFlags::EXCHANGE).unwrap();
            }
        });
        for directory in ["/data", "/link"].repeat(250) {
            writes += usize::from(extract_into(&fixture.root, directory, archive.as_slice(), None).is_ok());
            let read = fixture.pack("/").unwrap_or_default();
            has_leaked |= String::from_utf8_lossy(&read).contains("of the host");
        }
        is_done.store(true, Ordering::Relaxed);
    });
    assert!(writes > 0 && !has_leaked);
    fixture.assert_outside_is_unchanged();
}
