//! Tests of a source and a pool together, on real files.

mod tracking;

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::Write as _,
    os::unix::fs::{FileExt as _, MetadataExt as _, symlink},
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use quorate_host::clock::SystemClock;
use quorate_process::Program;
use quorate_proto::clock::{Clock, Instant, Timestamp};
use tempfile::TempDir;

use crate::{
    blocks::Hasher,
    frames,
    pool::Pool,
    protocol::{Findings, PoolRequest, Round, Scope, SourceRequest, SourceSettings, Volume},
    source::Source,
    tree::{Entry, Id, Kind, Operation},
};

const LARGE: usize = 1 << 20;

/// A clock by which every file has settled. A test with it must let the kernel's clock tick before it changes a file again.
struct Later;

impl Clock for Later {
    fn now(&self) -> Instant {
        Instant::default()
    }

    fn wall(&self) -> Timestamp {
        Timestamp::MAX
    }
}

/// A volume with its standby.
struct Pair {
    directory: TempDir,
    settings: SourceSettings,
    clock: Arc<dyn Clock>,
    source: Source,
    pool: Pool,
    /// The size of all segments.
    sent: usize,
}

fn shell(directory: &Path, script: &str) -> String {
    Program::new("bash").args(["-euc", script]).current_dir(directory).run_blocking().unwrap().stdout
}

/// Describes a tree by path, with everything that a copy must keep.
fn describe(root: &Path) -> BTreeMap<PathBuf, String> {
    let (mut described, mut pending, mut links) = (BTreeMap::new(), vec![root.to_owned()], BTreeMap::new());
    while let Some(path) = pending.pop() {
        let found = fs::symlink_metadata(&path).unwrap();
        let mut names: Vec<PathBuf> = Vec::new();
        if found.is_dir() {
            names.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        }
        names.sort();
        pending.extend(names);
        let contents = found.is_file().then(|| Hasher(1).bytes(&fs::read(&path).unwrap()));
        let mut note = [0; 16];
        let note = rustix::fs::lgetxattr(&path, "user.note", &mut note[..]).ok().map(|length| note[..length].to_vec());
        let relative = path.strip_prefix(root).unwrap().to_owned();
        let first_link = links.entry(found.ino()).or_insert_with(|| relative.clone());
        let attributes = (found.mode(), found.uid(), found.gid(), found.mtime(), found.mtime_nsec(), note);
        described
            .insert(relative, format!("{attributes:?} {contents:?} {:?} {first_link:?}", fs::read_link(&path).ok()));
    }
    described
}

impl Pair {
    fn new(volume: &Path, tracks_writes: bool, clock: Arc<dyn Clock>) -> Self {
        let directory = TempDir::new().unwrap();
        let volumes = vec![Volume { name: "data".to_owned(), directory: volume.to_owned(), files: None }];
        let seed = Hasher(0).bytes(directory.path().as_os_str().as_encoded_bytes());
        let settings = SourceSettings { volumes, origin: "n1 1".to_owned(), seed, tracks_writes, is_restored: false };
        let (source, pool) = Self::start(directory.path(), &settings, &clock);
        Self { directory, settings, clock, source, pool, sent: 0 }
    }

    fn start(directory: &Path, settings: &SourceSettings, clock: &Arc<dyn Clock>) -> (Source, Pool) {
        let mut pool = Pool::recover(&directory.join("pool")).unwrap();
        pool.answer(PoolRequest::Open { seed: settings.seed }).unwrap();
        let mut description = tempfile::tempfile().unwrap();
        while let Some(part) = Some(pool.answer(PoolRequest::Describe).unwrap().description).filter(|it| !it.is_empty())
        {
            description.write_all(&part).unwrap();
        }
        let notes = TempDir::new_in(directory).unwrap().keep();
        (Source::new(settings.clone(), &notes, description, Arc::clone(clock)).unwrap(), pool)
    }

    /// Starts both sides again, with nothing but the pool's files.
    fn restart(&mut self) {
        (self.source, self.pool) = Self::start(self.directory.path(), &self.settings, &self.clock);
        self.sent = 0;
    }

    fn ask(&mut self, request: &SourceRequest) -> Findings {
        let mut differs = false;
        let mut send = |segment: Bytes| {
            self.sent += segment.len();
            let is_comparison = matches!(request, SourceRequest::Compare { .. });
            let request = if is_comparison { PoolRequest::Compare(segment) } else { PoolRequest::Append(segment) };
            differs |= self.pool.answer(request).unwrap().differs;
            Ok(())
        };
        let findings = self.source.answer(request, &mut send).unwrap();
        Findings { differs: findings.differs || differs, ..findings }
    }

    fn pass(&mut self) -> Findings {
        self.ask(&SourceRequest::Pass(Scope::All))
    }

    fn commit(&mut self) {
        self.pool.answer(PoolRequest::Commit(Round::default())).unwrap();
        self.ask(&SourceRequest::Committed);
    }

    /// Makes a round, and returns the size of its segments.
    fn round(&mut self) -> usize {
        self.sent = 0;
        assert_eq!(self.pass().emptied, None);
        self.commit();
        self.sent
    }

    fn stage(&mut self) -> TempDir {
        let staged = TempDir::new_in(self.directory.path()).unwrap();
        self.pool
            .answer(PoolRequest::Stage { volume: "data".to_owned(), directory: staged.path().join("data") })
            .unwrap();
        staged
    }

    fn copy(&mut self) -> BTreeMap<PathBuf, String> {
        describe(&self.stage().path().join("data"))
    }

    #[track_caller]
    fn assert_equal(&mut self) {
        assert_eq!(self.copy(), describe(&self.settings.volumes[0].directory));
    }

    /// Compares everything, and returns whether there is a difference.
    fn differs(&mut self) -> bool {
        let mut differs = false;
        loop {
            let findings = self.ask(&SourceRequest::Compare { shares: 1000 });
            differs |= findings.differs;
            if findings.is_complete {
                return differs;
            }
        }
    }

    /// Returns the pool's file for one of the volume.
    fn pooled(&self, name: &str) -> PathBuf {
        let inode = format!("-{:x}", fs::metadata(self.settings.volumes[0].directory.join(name)).unwrap().ino());
        let mut files = fs::read_dir(self.directory.path().join("pool/whole")).unwrap().map(|it| it.unwrap().path());
        files.find(|path| path.to_str().unwrap().ends_with(&inode)).unwrap()
    }
}

/// Returns a volume with a large and a small file, and a pair that has made its first round.
fn shop() -> (TempDir, Pair) {
    let volume = TempDir::new().unwrap();
    shell(volume.path(), "mkdir db; head -c 1M /dev/urandom >db/table; echo small >db/note");
    let mut pair = Pair::new(volume.path(), false, Arc::new(SystemClock::start()));
    assert!(pair.round() > LARGE);
    (volume, pair)
}

#[test]
fn root_every_kind_of_file_survives() {
    let (volume, mut pair) = shop();
    let fill = r#"
        mkdir -m 2750 private empty; ln db/table private/link; ln -s /etc/passwd absolute; mkfifo pipe; ln pipe pipe2
        mknod null c 1 3; echo odd >"$(printf -- '-caf\351\n*')"; truncate -s 1T sparse; echo end >>sparse
        chown -R 1234:5678 private; chmod 4711 db/note; chown -h 7:7 absolute"#;
    shell(volume.path(), fill);
    rustix::fs::setxattr(volume.path().join("empty"), "user.note", b"\0\xff", rustix::fs::XattrFlags::empty()).unwrap();
    assert!(pair.round() < 16 << 10);
    let staged = pair.stage();
    assert_eq!(
        shell(&staged.path().join("data"), "tail -c 4 sparse; du -k sparse; stat -c %t,%T null"),
        "end\n4\tsparse\n1,3\n"
    );
    shell(volume.path(), "rm sparse");
    pair.round();
    pair.assert_equal();
}

#[test]
fn only_changes_are_sent() {
    let (volume, mut pair) = shop();
    assert_eq!(pair.round(), 0);
    for (script, limit) in [
        ("mv db moved", 1000),
        ("printf x | dd of=moved/table bs=1 seek=70000 conv=notrunc status=none", 5000),
        ("mv moved/table table; fallocate --punch-hole -o 8192 -l 500000 table", 5000),
        ("truncate -s 700001 table; truncate -s 900000 table", 5000),
    ] {
        shell(volume.path(), script);
        assert!((1..limit).contains(&pair.round()), "{script}: {}", pair.sent);
        pair.assert_equal();
    }
    pair.restart();
    assert_eq!(pair.round(), 0);
}

#[test]
fn deleted_file_frees_its_space_and_is_sent_again_when_it_returns() {
    let (volume, mut pair) = shop();
    let (pooled, outside) = (pair.pooled("db/table"), TempDir::new().unwrap());
    fs::rename(volume.path().join("db/table"), outside.path().join("table")).unwrap();
    pair.round();
    assert!(!pooled.exists());
    fs::rename(outside.path().join("table"), volume.path().join("db/table")).unwrap();
    assert!(pair.round() > LARGE);
    pair.assert_equal();
}

#[test]
fn interrupted_round_leaves_the_last_one_or_the_next() {
    let (volume, mut pair) = shop();
    let change =
        "head -c 600K /dev/urandom | dd of=db/table conv=notrunc status=none; mv db/note db/new; date +%N >db/note";
    let before = pair.copy();
    shell(volume.path(), change);
    pair.pass();
    pair.restart();
    assert_eq!(pair.copy(), before);

    pair.pass();
    pair.pool.prepare_commit(Round::default()).unwrap();
    let journal = pair.directory.path().join("pool/journal");
    let (operations, next) = (fs::read(&journal).unwrap(), fs::read(journal.with_file_name("next.json")).unwrap());
    pair.restart();
    pair.assert_equal();

    // The journal is applied over its own result, of which a power cut has lost a part.
    File::options().write(true).open(pair.pooled("db/table")).unwrap().write_all_at(&[7; 9000], 100).unwrap();
    fs::write(&journal, operations).unwrap();
    fs::write(journal.with_file_name("next.json"), next).unwrap();
    pair.restart();
    pair.assert_equal();
}

#[test]
fn first_copy_continues_where_it_broke_off() {
    let volume = TempDir::new().unwrap();
    shell(
        volume.path(),
        "head -c 10M /dev/urandom >large; mkdir a; for n in $(seq 50); do head -c 20K /dev/urandom >a/$n; done",
    );
    let mut pair = Pair::new(volume.path(), false, Arc::new(SystemClock::start()));
    let mut segments = 0;
    let mut send = |segment| {
        segments += 1;
        pair.pool.answer(PoolRequest::Append(segment)).unwrap();
        if segments < 3 { Ok(()) } else { Err(std::io::ErrorKind::BrokenPipe.into()) }
    };
    assert!(pair.source.answer(&SourceRequest::Pass(Scope::All), &mut send).is_err());
    pair.restart();
    let stage = PoolRequest::Stage { volume: "data".to_owned(), directory: volume.path().join("staged") };
    assert!(pair.pool.answer(stage).is_err());
    assert!((LARGE..4 * LARGE).contains(&pair.round()), "{}", pair.sent);
    pair.assert_equal();
}

#[test]
fn new_term_inherits_the_files_at_the_same_paths() {
    let (volume, mut pair) = shop();
    shell(volume.path(), "head -c 60K /dev/urandom >first; ln first second");
    pair.round();
    let moved = TempDir::new().unwrap();
    let script = format!("cp -a {}/. .; rm second; cp first second; echo new >>db/table", volume.path().display());
    shell(moved.path(), &script);
    pair.settings.origin = "n2 2".to_owned();
    pair.settings.volumes[0].directory = moved.path().to_owned();
    let before = pair.copy();
    pair.restart();
    pair.pass();
    pair.restart();
    assert_eq!(pair.copy(), before);
    assert!(pair.round() < 8 << 10, "{}", pair.sent);
    shell(moved.path(), "echo own >>second");
    pair.round();
    pair.assert_equal();
}

#[test]
fn emptied_volume_is_reported_until_a_restore() {
    let (volume, mut pair) = shop();
    shell(volume.path(), "rm -r db; mkdir lost+found");
    assert_eq!(pair.pass().emptied.as_deref(), Some("data"));
    pair.restart();
    assert_eq!(pair.pass().emptied.as_deref(), Some("data"));
    pair.settings.is_restored = true;
    pair.restart();
    pair.round();
    drop(volume);
    assert_eq!(pair.pass().emptied.as_deref(), Some("data"));
}

#[test]
fn list_of_files_has_only_those_and_follows_their_links() {
    let (volume, mut pair) = shop();
    symlink("db/note", volume.path().join(".env")).unwrap();
    pair.settings.volumes[0].files = Some([".env", "db/table", "missing"].map(str::to_owned).into());
    pair.restart();
    pair.round();
    let listed = shell(&pair.stage().path().join("data"), "find . -type f | sort; cat .env");
    assert_eq!(listed, "./.env\n./db/table\nsmall\n");
}

#[test]
fn change_outside_the_busy_entries_is_not_confirmed() {
    let volume = TempDir::new().unwrap();
    shell(volume.path(), "mkdir db photos; touch db/log; for n in $(seq 200); do echo $n >photos/$n; done; sleep 0.02");
    let mut pair = Pair::new(volume.path(), false, Arc::new(Later));
    pair.round();
    let frozen_pass = |pair: &mut Pair, script: &str| {
        shell(volume.path(), &format!("{script}; sleep 0.02"));
        let entries = pair.ask(&SourceRequest::Pass(Scope::Busy)).entries;
        (entries, pair.ask(&SourceRequest::Confirm).differs)
    };
    for script in ["echo 1 >>db/log", "mv photos/7 photos/renamed", "echo 1 >>photos/8"] {
        assert!(frozen_pass(&mut pair, script).1, "{script}");
        pair.round();
    }
    let (entries, differs) = frozen_pass(&mut pair, "echo 2 >>db/log; touch photos/new");
    assert!(entries < 10 && !differs, "{entries}");
    pair.commit();
    pair.assert_equal();
}

#[test]
fn new_files_soon_leave_the_frozen_pass() {
    let volume = TempDir::new().unwrap();
    let mut pair = Pair::new(volume.path(), false, Arc::new(Later));
    pair.round();
    shell(volume.path(), "for n in $(seq 200); do echo $n >$n; done; sleep 0.02");
    for _ in 0..5 {
        pair.round();
    }
    assert!(pair.ask(&SourceRequest::Pass(Scope::Busy)).entries < 10);
}

#[test]
fn comparison_finds_damage_and_a_restart_repairs_it() {
    let (volume, mut pair) = shop();
    shell(volume.path(), "head -c 9M /dev/urandom >db/more");
    pair.round();
    assert!(!pair.differs());
    // Without its listing, nothing leads to the files of a directory, so they are sent again.
    for (name, offset, limit) in [("db/more", 8 << 20, 8 << 10), ("db/note", 1, 8 << 10), ("db", 9, 11 << 20)] {
        File::options().write(true).open(pair.pooled(name)).unwrap().write_all_at(b"rot", offset).unwrap();
        assert!(pair.differs(), "{name}");
        pair.restart();
        assert!(pair.round() < limit, "{name}: {}", pair.sent);
        assert!(!pair.differs());
        pair.assert_equal();
    }
}

#[test]
fn staging_stays_in_its_directory_whatever_a_primary_sends() {
    let outside = TempDir::new().unwrap();
    let entry = |inode, kind, mode, target: &Path| Entry {
        id: Id { origin: 1, inode, kind },
        mode,
        owner: outside.path().metadata().unwrap().uid(),
        group: outside.path().metadata().unwrap().gid(),
        modified_seconds: 0,
        modified_nanoseconds: 0,
        device: 0,
        target: Bytes::copy_from_slice(target.as_os_str().as_encoded_bytes()),
        attributes: Vec::new(),
    };
    let root = entry(1, Kind::Directory, 0o40755, Path::new(""));
    let link = entry(2, Kind::Special, 0o120_777, outside.path());
    let absolute = outside.path().join("planted").display().to_string();
    for name in ["link/planted", "../planted", "link", "", absolute.as_str()] {
        let (_volume, mut pair) = shop();
        let set = |directory, name: &str, entry: &Entry| Operation::SetEntry {
            directory,
            name: Bytes::copy_from_slice(name.as_bytes()),
            entry: Some(entry.clone()),
        };
        let planted = if name == "link" { root.clone() } else { entry(3, Kind::Special, 0o10644, Path::new("")) };
        let operations = [set(Id::TOP, "data", &root), set(root.id, "link", &link), set(root.id, name, &planted)];
        pair.pool.answer(PoolRequest::Append(frames::encode_all(operations).unwrap().into())).unwrap();
        pair.commit();
        let directory = pair.directory.path().join("staged");
        assert!(pair.pool.answer(PoolRequest::Stage { volume: "data".to_owned(), directory }).is_err(), "{name}");
        assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
    }
}
