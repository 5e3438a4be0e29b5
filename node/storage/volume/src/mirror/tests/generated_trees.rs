//! Property test: generated names, trees and changes survive the real rsync and the real restic.
//!
//! Each call of restic takes up to two seconds, so all cases are in two volumes, and those in one backup.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    fs::{self, Metadata},
    os::unix::{
        ffi::OsStringExt as _,
        fs::{MetadataExt as _, symlink},
    },
    path::{Path, PathBuf},
    slice,
    time::{Duration, SystemTime},
};

use nix::{sys::stat::Mode, unistd::mkfifo};
use proptest::{
    collection::vec,
    prelude::{Strategy, any},
    prop_oneof,
    sample::{Index, select},
    strategy::ValueTree as _,
    test_runner::TestRunner,
};
use quorate_proto::rpc::volume::TargetCredentials;
use quorate_storage::backup_target::location::Location;
use tokio::time::{sleep, timeout};

use super::{connect, write_at};
use crate::{
    capture::{Capture, Original},
    layout::{Layout, WorkDir},
    manifest::{self, Activity},
    mirror::Mirror,
    repository::{Repository, Source},
};

/// The parts of names that mean something to rsync's filters and lists, to a shell, or to a decoder.
const SPECIAL_PARTS: &[&[u8]] = &[
    b"\\",
    b"\\[",
    b"\\]",
    b"[2019]",
    b"[",
    b"]",
    b"*",
    b"**",
    b"?",
    b"\n",
    b"\r",
    b"\t",
    b" ",
    b"#",
    b";",
    b"-",
    b"--delete",
    b"+ ",
    b"- ",
    b".",
    b"..",
    b"~",
    b"::",
    b"%s",
    b"$HOME",
    b"'",
    b"\"",
    b"\\#012",
    b"\xff",
    b"\xc3",
    b"\xc3\xa9",
    b"e\xcc\x81",
];

/// Nothing is created in a directory with a longer path, which leaves room below `PATH_MAX` for every copy.
const MAX_DIRECTORY_PATH: usize = 3000;

const TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Debug, Clone, Copy)]
enum Action {
    Create,
    Replace,
    Remove,
    Link,
    Rename,
    /// Changes a file, but neither its size nor its mtime.
    Overwrite,
}

const GROWTH: &[Action] = &[Action::Create, Action::Create, Action::Create, Action::Link];
const CHANGES: &[Action] =
    &[Action::Create, Action::Replace, Action::Remove, Action::Link, Action::Rename, Action::Overwrite];

#[derive(Debug, Clone, Copy)]
enum Kind {
    /// A file with a hole at its start.
    File {
        hole: u64,
        bytes: usize,
    },
    /// Nested directories, with a file in the innermost.
    Directories {
        depth: usize,
    },
    Symlink,
    SymlinkToParent,
    Fifo,
}

/// The sizes of files cover each way of copying.
const KINDS: &[Kind] = &[
    Kind::File { hole: 0, bytes: 0 },
    Kind::File { hole: 0, bytes: 1 },
    Kind::File { hole: 0, bytes: 10 },
    Kind::File { hole: 0, bytes: 100 },
    Kind::File { hole: 0, bytes: 200 << 10 },
    Kind::File { hole: 64 << 10, bytes: 1 },
    Kind::File { hole: 4 << 20, bytes: 1 },
    Kind::Directories { depth: 1 },
    Kind::Directories { depth: 2 },
    Kind::Directories { depth: 12 },
    Kind::Symlink,
    Kind::SymlinkToParent,
    Kind::Fifo,
];

/// One change of a tree. Each action uses the fields that it needs.
#[derive(Debug)]
struct Edit {
    action: Action,
    kind: Kind,
    name: OsString,
    /// The directory of a new name, if that is not the root.
    parent: Option<Index>,
    /// The existing entry.
    subject: Index,
    fill: u8,
}

fn names() -> impl Strategy<Value = OsString> {
    let any_byte = (1_u8..=255).prop_map(|byte| vec![if byte == b'/' { b'_' } else { byte }]);
    let special = select(SPECIAL_PARTS).prop_map(|part: &[u8]| part.to_vec());
    let parts = vec(prop_oneof![4 => special, 1 => any_byte], 1..5);
    (parts, proptest::bool::weighted(0.15)).prop_map(|(parts, is_longest): (Vec<Vec<u8>>, bool)| {
        let mut name = parts.concat();
        if is_longest || name == b"." || name == b".." {
            name = name.repeat(255);
            name.truncate(255);
        }
        OsString::from_vec(name)
    })
}

fn edits(actions: &'static [Action]) -> impl Strategy<Value = Edit> {
    let parent = proptest::option::weighted(0.7, any::<Index>());
    (select(actions), select(KINDS), names(), parent, any::<Index>(), 1_u8..=255)
        .prop_map(|(action, kind, name, parent, subject, fill)| Edit { action, kind, name, parent, subject, fill })
}

/// Returns all entries below a directory, without following symbolic links.
fn list(directory: &Path) -> BTreeMap<PathBuf, Metadata> {
    let mut entries = BTreeMap::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let metadata = fs::symlink_metadata(&path).unwrap();
        if metadata.is_dir() {
            entries.extend(list(&path));
        }
        entries.insert(path, metadata);
    }
    entries
}

fn length(path: &Path) -> usize {
    path.as_os_str().len()
}

impl Edit {
    /// Changes the tree, unless it has no entry that suits the action.
    fn apply(&self, root: &Path) {
        let entries = list(root);
        let pick = |index: &Index, suits: fn(&Path, &Metadata) -> bool| {
            let suitable: Vec<_> = entries.iter().filter(|(path, metadata)| suits(path, metadata)).collect();
            (!suitable.is_empty()).then(|| suitable[index.index(suitable.len())].0.clone())
        };
        let has_room = |path: &Path, metadata: &Metadata| metadata.is_dir() && length(path) < MAX_DIRECTORY_PATH;
        let parent = self.parent.as_ref().and_then(|index| pick(index, has_room));
        let new = parent.as_deref().unwrap_or(root).join(&self.name);
        if entries.contains_key(&new) {
            return;
        }
        let subject = match self.action {
            Action::Link | Action::Overwrite => pick(&self.subject, |_, found| found.is_file() && found.size() > 0),
            _ => pick(&self.subject, |_, _| true),
        };
        match (self.action, subject) {
            (Action::Create, _) => self.create(&new),
            (_, None) => {}
            (Action::Replace, Some(old)) => {
                remove(&old);
                self.create(&old);
            }
            (Action::Remove, Some(old)) => remove(&old),
            (Action::Link, Some(old)) => fs::hard_link(old, new).unwrap(),
            (Action::Overwrite, Some(old)) => write_at(&old, 0, &[self.fill]),
            (Action::Rename, Some(old)) => {
                let moved = entries.keys().filter(|path| path.starts_with(&old));
                let longest = moved.map(|path| length(path) - length(&old) + length(&new)).max().unwrap();
                if !new.starts_with(&old) && longest < MAX_DIRECTORY_PATH {
                    fs::rename(old, new).unwrap();
                }
            }
        }
    }

    fn create(&self, path: &Path) {
        match self.kind {
            Kind::File { hole, bytes } => write_at(path, hole, &vec![self.fill; bytes]),
            Kind::Directories { depth } => {
                let mut path = path.to_owned();
                for _ in 0..depth {
                    if length(&path) < MAX_DIRECTORY_PATH {
                        fs::create_dir(&path).unwrap();
                        path.push(&self.name);
                    }
                }
                write_at(&path, 0, &[self.fill]);
            }
            // restic 0.14 saves a target only as UTF-8.
            Kind::Symlink => symlink(self.name.to_string_lossy().into_owned(), path).unwrap(),
            Kind::SymlinkToParent => symlink("..", path).unwrap(),
            Kind::Fifo => mkfifo(path, Mode::S_IRWXU).unwrap(),
        }
    }
}

fn remove(path: &Path) {
    if fs::symlink_metadata(path).unwrap().is_dir() {
        fs::remove_dir_all(path).unwrap();
    } else {
        fs::remove_file(path).unwrap();
    }
}

fn edit_volumes(runner: &mut TestRunner, volumes: &[&Path], actions: &'static [Action], count: usize) {
    for volume in volumes {
        for edit in vec(edits(actions), count).new_tree(runner).unwrap().current() {
            edit.apply(volume);
        }
        fs::write(volume.join(format!(r"photos\[2019] trip {count}.jpg")), "picture").unwrap();
    }
}

/// Waits until no file is recent. Every pass copies those, which would hide a change that is not detected.
async fn settle(work: &WorkDir, volumes: &[&Path]) {
    let file = work.scratch().join("settled");
    for volume in volumes {
        loop {
            Box::pin(manifest::scan(work, volume, Activity::Quiet, &file)).await.unwrap();
            if manifest::settled_at(&file).await.unwrap().is_none() {
                break;
            }
            sleep(Duration::from_millis(100)).await;
        }
    }
}

/// What a copy must keep of an entry.
#[derive(PartialEq, Eq)]
struct Description {
    mode: u32,
    /// It is left out for symbolic links.
    modified: Option<SystemTime>,
    /// The first path of the same inode.
    first_link: PathBuf,
    /// The data of a file, or the target of a symbolic link.
    contents: Vec<u8>,
}

fn describe(root: &Path) -> BTreeMap<PathBuf, Description> {
    let mut first_links = BTreeMap::new();
    let mut descriptions = BTreeMap::new();
    for (path, metadata) in list(root) {
        let contents = if metadata.is_file() {
            fs::read(&path).unwrap()
        } else if metadata.is_symlink() {
            fs::read_link(&path).unwrap().into_os_string().into_vec()
        } else {
            Vec::new()
        };
        let name = path.strip_prefix(root).unwrap().to_owned();
        let first_link = first_links.entry(metadata.ino()).or_insert_with(|| name.clone()).clone();
        let modified = (!metadata.is_symlink()).then(|| metadata.modified().unwrap());
        descriptions.insert(name, Description { mode: metadata.mode(), modified, first_link, contents });
    }
    descriptions
}

fn assert_same_tree(volume: &Path, copy: &Path) {
    let (expected, found) = (describe(volume), describe(copy));
    assert!(expected.len() > 20, "the tree has only {} entries", expected.len());
    let paths = expected.keys().chain(found.keys());
    let differing: Vec<_> = paths.filter(|path| expected.get(*path) != found.get(*path)).collect();
    assert!(differing.is_empty(), "{} differs in {differing:?}", copy.display());
}

/// Copies `local` as a backup does and `remote` as a move does, and changes both between the passes.
async fn copy_while_editing(work: &WorkDir, local: &Original, remote: &Mirror<'_>, volumes: &[&Path]) {
    let mut runner = TestRunner::deterministic();
    edit_volumes(&mut runner, volumes, GROWTH, 70);
    settle(work, volumes).await;
    let mut capture = Capture::prepare(work, slice::from_ref(local), &|_| {}).await.unwrap();
    remote.pass(Activity::Live, &|_| {}).await.unwrap();

    edit_volumes(&mut runner, volumes, CHANGES, 50);
    settle(work, volumes).await;
    capture.prepare_again(TIMEOUT, &|_| {}).await.unwrap();
    remote.pass(Activity::Live, &|_| {}).await.unwrap();

    edit_volumes(&mut runner, volumes, CHANGES, 40);
    capture.finish().await.unwrap();
    remote.pass(Activity::Quiet, &|_| {}).await.unwrap();
}

#[tokio::test]
async fn root_generated_trees_are_copied_backed_up_and_restored() {
    let dir = tempfile::tempdir().unwrap();
    let layout = Layout::new(dir.path());
    let (sending, work) = (layout.open_work("source").await.unwrap(), layout.open_work("target").await.unwrap());
    let (local_path, remote_path) = (layout.existing("local").await.unwrap(), layout.existing("remote").await.unwrap());
    let volumes = [local_path.as_path(), remote_path.as_path()];
    let original = |name: &str| Original::local(name, layout.volume(name).unwrap());
    let local = original("local");
    let (source, server) = connect(&sending, original("remote"));
    let remote = Mirror { work: &work, name: "remote", source: &source, is_durable: false, updater: None };
    let location = Location::parse(dir.path().join("repository").to_str().unwrap()).unwrap();
    let credentials = TargetCredentials { password: "secret".to_owned(), ..TargetCredentials::default() };
    let repository = Repository::new(location, credentials, &dir.path().join("cache"));

    let copied = timeout(TIMEOUT, Box::pin(copy_while_editing(&work, &local, &remote, &volumes)));
    let prepared = async { tokio::join!(copied, Box::pin(repository.create())) };
    tokio::select! {
        (copied, created) = prepared => {
            copied.unwrap();
            created.unwrap();
        }
        () = server => unreachable!("the source outlives the passes"),
    }
    let (staging, restored) = (work.staging(), dir.path().join("restored"));
    let directories = ["local".to_owned(), "remote".to_owned()];
    for (name, volume) in directories.iter().zip(volumes) {
        assert_same_tree(volume, &staging.join(name));
    }

    let copies = Source { root: &staging, directories: &directories, tags: &[], parent: None, includes_mounts: false };
    let written = repository.back_up(copies, &|_| {}).await.unwrap();
    let id = Box::pin(repository.mark_complete(&written, &[])).await.unwrap();
    fs::create_dir(&restored).unwrap();
    repository.restore(&id, &directories, &restored, &|_| {}).await.unwrap();
    for (name, volume) in directories.iter().zip(volumes) {
        assert_same_tree(volume, &restored.join(name));
    }
}
