//! Tests of passes with the real rsync, on one machine and through a connection.

mod generated_trees;

use std::{
    ffi::OsStr,
    os::unix::{
        ffi::OsStrExt as _,
        fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, chown, symlink},
        net::UnixListener,
    },
    time::{Duration, UNIX_EPOCH},
};

use nix::mount::{MsFlags, mount};
use quorate_process::Program;
use tokio::sync::mpsc;

use super::*;
use crate::{
    capture::Original,
    layout::{Fate, Layout},
    rsync::{self, Connection},
};

/// Does what [`rsync::relay`] does in the `quorate` executable, which these tests lack.
const RELAY: &str = r"
    use IO::Socket::UNIX;
    my $socket = IO::Socket::UNIX->new(Peer => $ARGV[0]) or die;
    my ($from, $to) = fork ? ($socket, \*STDOUT) : (\*STDIN, $socket);
    close STDOUT if $to == $socket;
    binmode $to; $to->autoflush(1);
    while (sysread $from, my $bytes, 65536) { print $to $bytes }
    shutdown $socket, 1;
";

struct Remote {
    original: Original,
    relay: PathBuf,
    connections: mpsc::UnboundedSender<Connection>,
}

#[async_trait]
impl Source for Remote {
    async fn scan(&self, work: &WorkDir, activity: Activity, file: &Path) -> Result<(), VolumeError> {
        self.original.scan(work, activity, file).await
    }

    async fn route(&self) -> Result<Route, VolumeError> {
        let (near, far) = tokio::io::duplex(1 << 16);
        let [near, far] = [near, far].map(|stream| {
            let (reader, writer) = tokio::io::split(stream);
            Connection { reader: Box::new(reader), writer: Box::new(writer) }
        });
        assert!(self.connections.send(far).is_ok());
        Ok(Route::Remote { connection: near, relay: format!("perl {}", self.relay.display()) })
    }
}

/// Returns a source that reaches `original` through a connection, and its server, which runs as long as it exists.
fn connect(sending: &WorkDir, original: Original) -> (Remote, BoxFuture<'_, ()>) {
    let relay = sending.path().join("relay.pl");
    fs::write(&relay, RELAY).unwrap();
    let (connections, mut accepted) = mpsc::unbounded_channel();
    let path = original.path.clone();
    let remote = Remote { original, relay, connections };
    let server = async move {
        while let Some(connection) = accepted.recv().await {
            rsync::serve(sending, &path, Activity::Live, connection).await.unwrap();
        }
    };
    (remote, Box::pin(server))
}

/// Writes to a file, and gives it the same mtime as all others.
fn write_at(path: &Path, offset: u64, bytes: &[u8]) {
    let file = File::options().create(true).write(true).truncate(false).open(path).unwrap();
    file.write_all_at(bytes, offset).unwrap();
    file.set_modified(UNIX_EPOCH + Duration::from_secs(1000)).unwrap();
}

fn populate(root: &Path) {
    for name in ["left", "right"] {
        fs::create_dir(root.join(name)).unwrap();
        write_at(&root.join(name).join("rows"), 0, &name.as_bytes()[..4]);
    }
    for name in [b"#small".as_slice(), b"\xff\n* x".as_slice(), b"deleted".as_slice()] {
        write_at(&root.join(OsStr::from_bytes(name)), 0, b"1");
    }
    write_at(&root.join("large"), 0, &vec![1; 5 << 20]);
    write_at(&root.join("linked"), 0, &vec![2; 5 << 20]);
    fs::hard_link(root.join("linked"), root.join("separated")).unwrap();
    fs::hard_link(root.join("#small"), root.join("link")).unwrap();
    write_at(&root.join("sparse"), 32 << 20, b"1");
    symlink("/etc/passwd", root.join("symlink")).unwrap();
    UnixListener::bind(root.join("socket")).unwrap();
    chown(root, Some(1234), Some(4321)).unwrap();
    fs::set_permissions(root, fs::Permissions::from_mode(0o2750)).unwrap();
}

/// Makes changes that sizes and mtimes do not show.
fn change(root: &Path) {
    for (from, to) in [("left", "swapped"), ("right", "left"), ("swapped", "right")] {
        fs::rename(root.join(from), root.join(to)).unwrap();
    }
    for name in ["#small", "large", "sparse"] {
        write_at(&root.join(name), 0, b"3");
    }
    for name in ["deleted", "separated"] {
        fs::remove_file(root.join(name)).unwrap();
    }
    write_at(&root.join("separated"), 0, &vec![4; 5 << 20]);
}

async fn check_passes(work: &WorkDir, source: &dyn Source, root: &Path) {
    let mirror = Mirror { work, name: "data", source, is_durable: true, updater: None };
    populate(root);
    // Recent files are copied by every pass, which would hide a change that is not detected.
    let settled = async { while mirror.pass(Activity::Live, &|_| {}).await.unwrap() > 0 {} };
    tokio::time::timeout(Duration::from_secs(300), settled).await.unwrap();
    change(root);
    mirror.pass(Activity::Quiet, &|_| {}).await.unwrap();

    let copy = work.staged("data").unwrap();
    let compare = Program::new("rsync").args(["-aHAX", "--dry-run", "--checksum", "--itemize-changes", "--delete"]);
    assert_eq!(compare.arg(root.join("")).arg(&copy).run().await.unwrap().stdout, "");
    assert!(fs::metadata(copy.join("sparse")).unwrap().blocks() < 2048);
    assert_eq!(fs::metadata(copy.join("separated")).unwrap().nlink(), 1);
}

#[tokio::test]
async fn root_local_copy_equals_its_source_after_hidden_changes() {
    let dir = tempfile::tempdir().unwrap();
    let layout = Layout::new(dir.path());
    let work = layout.open_work("op").await.unwrap();
    let original = Original::local("data", layout.existing("data").await.unwrap());
    Box::pin(check_passes(&work, &original, &original.path)).await;
}

#[tokio::test]
async fn root_remote_copy_equals_its_source_after_hidden_changes() {
    let dir = tempfile::tempdir().unwrap();
    let layout = Layout::new(dir.path());
    let (sending, receiving) = (layout.open_work("source").await.unwrap(), layout.open_work("target").await.unwrap());
    let path = layout.existing("data").await.unwrap();
    let original = Original::local("data", path.clone());
    let (remote, server) = connect(&sending, original);
    tokio::select! {
        () = Box::pin(check_passes(&receiving, &remote, &path)) => {}
        () = server => unreachable!("the source outlives the passes"),
    }
}

#[tokio::test]
async fn root_quiet_pass_updates_a_large_file_by_block_and_keeps_the_baseline() {
    let dir = tempfile::tempdir().unwrap();
    let layout = Layout::new(dir.path());
    let work = layout.open_work("op").await.unwrap();
    let original = Original::local("data", layout.existing("data").await.unwrap());
    let mirror = Mirror { work: &work, name: "data", source: &original, is_durable: false, updater: None };
    let (disk, copy) = (original.path.join("disk"), work.staged("data").unwrap().join("disk"));
    write_at(&disk, 8 << 20, b"1");
    mirror.pass(Activity::Live, &|_| {}).await.unwrap();
    let opened = File::open(&copy).unwrap();
    let baseline = fs::read(mirror.state().join("baseline")).unwrap();

    File::options().write(true).open(&disk).unwrap().write_all_at(b"2", 100).unwrap();
    mirror.pass(Activity::Quiet, &|_| {}).await.unwrap();

    assert!(fs::read(&copy).unwrap().eq(&fs::read(&disk).unwrap()));
    assert_eq!(opened.metadata().unwrap().nlink(), 1, "rsync has replaced the file");
    assert_eq!(fs::read(mirror.state().join("baseline")).unwrap(), baseline);
}

#[tokio::test]
async fn file_that_vanishes_does_not_end_the_update_of_the_others() {
    let dir = tempfile::tempdir().unwrap();
    let work = Layout::new(dir.path()).open_work("op").await.unwrap();
    let [volume, copy, list] = ["volume", "copy", "list"].map(|name| dir.path().join(name));
    for (directory, contents) in [(&volume, "new"), (&copy, "old")] {
        fs::create_dir(directory).unwrap();
        fs::write(directory.join("table"), contents).unwrap();
    }
    fs::write(&list, "./recycled\0./table\0").unwrap();
    let update = Update { volume: &volume, copy: &copy, list: &list, activity: Activity::Live };
    assert!(!Updater::default().update(&work, update, &|_| {}).await.unwrap());
    assert_eq!(fs::read(copy.join("table")).unwrap(), b"new");
}

#[tokio::test]
async fn path_beyond_the_limit_is_refused_before_the_copy() {
    let dir = tempfile::tempdir().unwrap();
    let layout = Layout::new(dir.path());
    let work = layout.open_work("op").await.unwrap();
    let original = Original::local("data", layout.existing("data").await.unwrap());
    let deep = format!("{}/", "d".repeat(255)).repeat(17);
    Program::new("mkdir").arg("--parents").arg(deep).current_dir(&original.path).run().await.unwrap();
    let mirror = Mirror { work: &work, name: "data", source: &original, is_durable: false, updater: None };
    let refused = mirror.pass(Activity::Quiet, &|_| {}).await;
    assert!(matches!(refused, Err(VolumeError::PathTooLong { limit: 4095, .. })), "{refused:?}");
}

#[tokio::test]
async fn root_copy_into_another_file_system_is_installed_only_if_it_fits() {
    let dir = tempfile::tempdir().unwrap();
    let layout = Layout::new(dir.path());
    let local = layout.open_work("op").await.unwrap();
    let path = layout.existing("data").await.unwrap();
    let original = Original::local("data", path);
    let root = dir.path().join("mount");
    fs::create_dir(&root).unwrap();
    mount(Some("tmpfs"), &root, Some("tmpfs"), MsFlags::empty(), Some("size=8m")).unwrap();
    let replicated = Layout::new(&root);
    let data = replicated.volume("data").unwrap();
    fs::create_dir_all(&data).unwrap();
    let work = replicated.open_replicated_work(&local).await.unwrap();
    let mirror = Mirror { work: &work, name: "data", source: &original, is_durable: true, updater: None };

    fs::write(original.path.join("rows"), vec![1; 9 << 20]).unwrap();
    let refused = mirror.pass(Activity::Live, &|_| {}).await;
    fs::write(original.path.join("rows"), vec![2; 7 << 20]).unwrap();
    mirror.pass(Activity::Quiet, &|_| {}).await.unwrap();
    replicated.install(&work, "data", "op-target", Fate::Keep).await.unwrap();
    let copied = fs::read(data.join("rows"));
    let has_lists_in_volume = work.path().join("mirror-data").exists();
    files::remove(&root).await.unwrap();

    assert!(matches!(refused, Err(VolumeError::VolumeFull { .. })), "{refused:?}");
    assert!(copied.unwrap().iter().eq(&vec![2; 7 << 20]));
    assert!(!has_lists_in_volume);
}

#[tokio::test]
async fn checkpoints_share_unchanged_files_and_keep_their_own_contents() {
    let dir = tempfile::tempdir().unwrap();
    let (layout, names) = (Layout::new(dir.path()), ["a".to_owned()]);
    let volume = layout.volume("a").unwrap();
    fs::create_dir_all(&volume).unwrap();
    write_at(&volume.join("media"), 0, b"unchanged");
    write_at(&volume.join("table"), 0, &vec![0; 5 << 20]);
    let mut inodes = Vec::new();
    for release in 0..12 {
        write_at(&volume.join("table"), 0, &[release]);
        let work = layout.open_work(&format!("op{release}")).await.unwrap();
        let source = Original::local("a", volume.clone());
        let mirror = Mirror { work: &work, name: "a", source: &source, is_durable: false, updater: None };
        if let Some(earlier) = layout.earlier_copy("a").await.unwrap() {
            mirror.seed(&earlier).await.unwrap();
        }
        for activity in [Activity::Live, Activity::Quiet] {
            mirror.pass(activity, &|_| {}).await.unwrap();
        }
        inodes.push(fs::metadata(work.staged("a").unwrap().join("media")).unwrap().ino());
        layout.keep_checkpoint(&work, &names, &["op0".to_owned()]).await.unwrap();
    }
    assert_eq!(inodes[10], inodes[11]);

    let work = layout.open_work("restore").await.unwrap();
    assert!(!layout.stage_checkpoint(&work, "op1", "a").await.unwrap(), "ten are kept");
    assert!(layout.stage_checkpoint(&work, "op0", "a").await.unwrap(), "and that of the last good release");
    for release in [2, 11, 2] {
        assert!(layout.stage_checkpoint(&work, &format!("op{release}"), "a").await.unwrap());
        let table = work.staged("a").unwrap().join("table");
        assert_eq!(fs::read(&table).unwrap()[0], release);
        // As the restored service would.
        write_at(&table, 0, &[99]);
    }
}
