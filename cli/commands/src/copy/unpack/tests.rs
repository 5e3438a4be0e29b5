use std::{collections::BTreeMap, fmt::Write as _, os::unix::fs::MetadataExt as _};

use tar::{Archive, Builder, EntryType, Header};

use super::*;
use crate::copy::pack::{self, Owner};

/// An archive entry: its raw name, its type, and its contents or link target.
type TestEntry<'a> = (&'a str, EntryType, &'a str);

/// Builds an archive without validating names, as a malicious container could.
fn archive(entries: &[TestEntry<'_>]) -> Vec<u8> {
    let mut archive = Builder::new(Vec::new());
    for (name, kind, text) in entries {
        let mut header = Header::new_gnu();
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.set_entry_type(*kind);
        header.set_mode(if *kind == EntryType::Directory { 0o755 } else { 0o640 });
        let content = if *kind == EntryType::Regular { text.as_bytes() } else { b"" };
        if content.is_empty() {
            header.as_old_mut().linkname[..text.len()].copy_from_slice(text.as_bytes());
        }
        header.set_size(content.len() as u64);
        header.set_cksum();
        archive.append(&header, content).unwrap();
    }
    archive.into_inner().unwrap()
}

/// Lists a directory tree: each path with its mode and its contents or link target.
fn tree(root: &Path) -> String {
    let (mut pending, mut found) = (vec![root.to_owned()], BTreeMap::new());
    while let Some(path) = pending.pop() {
        let metadata = fs::symlink_metadata(&path).unwrap();
        let shown = if metadata.is_dir() {
            pending.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
            String::new()
        } else if metadata.is_symlink() {
            format!("-> {}", fs::read_link(&path).unwrap().display())
        } else {
            fs::read_to_string(&path).unwrap()
        };
        let name = path.strip_prefix(root).unwrap().display().to_string();
        found.insert(name, format!("{:o} {shown}", metadata.mode() & 0o7777));
    }
    found.iter().fold(String::new(), |mut text, (name, shown)| {
        writeln!(text, "{name}: {shown}").unwrap();
        text
    })
}

const DIR: EntryType = EntryType::Directory;
const FILE: EntryType = EntryType::Regular;
const LINK: EntryType = EntryType::Symlink;

#[test]
fn pack_and_unpack_round_trip() {
    let directory = tempfile::tempdir().unwrap();
    let from = directory.path().join("from");
    fs::create_dir_all(from.join("a/closed")).unwrap();
    fs::write(from.join("a/run"), "#!/bin/sh\n").unwrap();
    fs::write(from.join("a/closed/secret"), "x").unwrap();
    fs::write(from.join("a").join("long".repeat(40)), "a long name").unwrap();
    fs::write(from.join("empty"), "").unwrap();
    symlink("a/run", from.join("link")).unwrap();
    for (path, mode) in [("a/run", 0o751), ("a/closed/secret", 0o400), ("a/closed", 0o500), ("empty", 0o600)] {
        fs::set_permissions(from.join(path), Permissions::from_mode(mode)).unwrap();
    }
    let mut packed = Vec::new();
    let owner = Owner { user: 1000, group: 50 };
    assert!(pack::pack(&mut packed, &from, Path::new("there"), owner).unwrap().is_empty());
    for entry in Archive::new(&packed[..]).entries().unwrap() {
        let header = entry.unwrap().header().clone();
        assert_eq!((header.uid().unwrap(), header.gid().unwrap()), (1000, 50));
    }
    let to = directory.path().join("new/to");
    let unpacked = unpack(&packed[..], &to, Some(OsStr::new("from"))).unwrap();
    assert_eq!((unpacked, tree(&to)), (Unpacked::All { skipped: Vec::new() }, tree(&from)));
}

#[test]
fn file_name_in_archive_is_ignored() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    fs::set_permissions(root, Permissions::from_mode(0o700)).unwrap();
    let sent = archive(&[("../.bashrc", FILE, "evil")]);
    unpack(&sent[..], root, Some(OsStr::new("report"))).unwrap();
    unpack(&sent[..], &root.join("mine"), Some(OsStr::new("report"))).unwrap();
    assert_eq!(tree(root), ": 700 \nmine: 640 evil\nreport: 640 evil\n");
    // A special file is written to, not replaced.
    unpack(&sent[..], Path::new("/dev/null"), Some(OsStr::new("report"))).unwrap();
    assert!(!Path::new("/dev/null").is_file());
}

#[test]
fn malicious_archives_cannot_write_outside_destination() {
    let directory = tempfile::tempdir().unwrap();
    let (root, outside) = (directory.path().join("root"), directory.path().join("outside"));
    let all: [&[TestEntry<'_>]; 9] = [
        &[("d/", DIR, ""), ("d/../../outside/evil", FILE, "x")],
        &[("d/", DIR, ""), ("/outside/evil", FILE, "x")],
        &[("d/", DIR, ""), ("elsewhere/evil", FILE, "x")],
        &[("d/", DIR, ""), ("d/link", LINK, "../outside"), ("d/link/evil", FILE, "x")],
        &[("d/", DIR, ""), ("d/link", LINK, "../outside/evil"), ("d/link", FILE, "x")],
        &[("d/", DIR, ""), ("d/copy", EntryType::Link, "d/../../outside/mine")],
        &[("d/", DIR, ""), ("d/there", DIR, ""), ("d/there/evil", FILE, "x")],
        &[("d/", DIR, ""), ("d/kept", FILE, "x")],
        &[("d/", DIR, ""), ("d/.", LINK, "/"), ("d/pipe", EntryType::Fifo, ""), ("d/out", LINK, "/etc")],
    ];
    let mut outcomes = Vec::new();
    for entries in all {
        let _ = fs::remove_dir_all(&outside);
        let _ = fs::remove_dir_all(&root);
        fs::create_dir_all(&outside).unwrap();
        fs::create_dir_all(&root).unwrap();
        fs::write(outside.join("mine"), "mine").unwrap();
        // Existing symlinks below the root must not be written through either.
        symlink(&outside, root.join("there")).unwrap();
        symlink(outside.join("mine"), root.join("kept")).unwrap();
        let result = unpack(&archive(entries)[..], &root, Some(OsStr::new("d")));
        assert_eq!(tree(&outside), ": 755 \nmine: 644 mine\n", "{entries:?}");
        outcomes.push(match result {
            Ok(Unpacked::All { skipped }) => format!("done; {}", skipped.join("; ")),
            Ok(other) => format!("{other:?}"),
            Err(error) => error.to_string().replace(&directory.path().display().to_string(), "/DIR"),
        });
    }
    insta::assert_snapshot!(outcomes.join("\n"));
}

#[test]
fn symlinks_must_resolve_inside_destination() {
    for (link, target, stays) in [
        ("a", "b", true),
        ("a/b", "../c", true),
        ("a/b", "./../c/./d", true),
        ("a", "../c", false),
        ("a/b", "../../c", false),
        ("a", "/etc", false),
        // `b` may be a symlink, in which case `b/..` is a different directory.
        ("a", "b/../c", false),
    ] {
        assert_eq!(stays_inside(Path::new(link), Path::new(target)), stays, "{link} -> {target}");
    }
}

#[test]
fn truncated_archive_leaves_no_partial_file() {
    let directory = tempfile::tempdir().unwrap();
    let sent = archive(&[("d/", DIR, ""), ("d/one", FILE, &"1".repeat(1000)), ("d/two", FILE, &"2".repeat(1000))]);
    let to = directory.path().join("to");
    // Truncate inside the second file.
    let error = unpack(&sent[..512 + 512 + 1024 + 512 + 700], &to, None).unwrap_err();
    assert!(error.to_string().contains("truncated") || error.kind() == io::ErrorKind::UnexpectedEof, "{error}");
    let names: Vec<_> = fs::read_dir(&to).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(names, ["one"]);
}
