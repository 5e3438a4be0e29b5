//! Tests with a full data directory.

use std::{
    fs::{self, File},
    io::Write as _,
    path::{Path, PathBuf},
    thread,
};

use nix::{
    errno::Errno,
    mount::{MntFlags, MsFlags, mount, umount2},
};
use quorate_proto::join_token::{Secret, Token, TokenId, TokenKind};
use quorate_tests::e2e::{
    cluster::{DevCluster, ExtraDaemon, WAIT_TIMEOUT},
    pods,
    wait::{ensure, wait_for},
};

use super::assert_data_dir_empty;

/// A small tmpfs that is unmounted on drop.
struct Disk(PathBuf);

impl Disk {
    fn new(path: PathBuf, size: &str) -> Self {
        fs::create_dir(&path).unwrap();
        mount(Some("tmpfs"), &path, Some("tmpfs"), MsFlags::empty(), Some(format!("size={size}").as_str())).unwrap();
        Self(path)
    }

    fn data(&self) -> PathBuf {
        self.0.join("data")
    }

    fn ballast(&self) -> PathBuf {
        self.0.join("ballast")
    }

    /// Fills the disk completely.
    fn fill(&self) {
        let mut file = File::create(self.ballast()).unwrap();
        let error = loop {
            if let Err(error) = file.write_all(&[0; 4096]) {
                break error;
            }
        };
        assert_eq!(error.raw_os_error(), Some(Errno::ENOSPC as i32), "{error}");
    }

    fn free_space(&self) {
        fs::remove_file(self.ballast()).unwrap();
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let removed = umount2(&self.0, MntFlags::MNT_DETACH);
        if !thread::panicking() {
            removed.unwrap();
        }
    }
}

fn start(cluster: &DevCluster, data: &Path, log: &Path) -> ExtraDaemon {
    cluster.spawn_extra_daemon(&daemon_args("up", data), log)
}

fn daemon_args(verb: &str, data: &Path) -> String {
    let listen = "--listen 127.0.0.1:7610 --advertise 127.0.0.1:7610";
    format!("{verb} --context small --simulated --name s1 {listen} --data-dir {}", data.display())
}

#[test]
fn startup_on_full_disk_fails_and_leaves_no_files() {
    let cluster = DevCluster::without_hosts();
    let disk = Disk::new(cluster.directory().join("disk"), "1m");
    disk.fill();
    // The token points to an unused port. A valid token would be consumed.
    let (id, secret, addresses) = (TokenId([1; 5]), Secret([7; 16]), vec!["127.0.0.1:9".to_owned()]);
    let token = Token { kind: TokenKind::Node, pin: [1; 32], id, secret, addresses };
    for verb in ["up", &format!("join {}", token.reveal())] {
        let output = cluster.start_expecting_failure(None, &daemon_args(verb, &disk.data()));
        output.assert_error(1, &["No space left on device", "free up space"]);
        assert_data_dir_empty(&disk.data());
    }
    cluster.run("get nodes --context small").assert_error(1, &["context `small` does not exist"]);
}

#[test]
fn full_disk_rejects_writes_and_recovers_without_loss() {
    let cluster = DevCluster::without_hosts();
    let disk = Disk::new(cluster.directory().join("disk"), "256m");
    let log = cluster.directory().join("small.log");
    let logged = || fs::read_to_string(&log).unwrap();
    let put = |name: &str, bytes: usize| {
        let manifest = pods::config_map(name, "text", &"x".repeat(bytes));
        cluster.run_with_stdin("apply --context small --request-timeout 2s -f -", &manifest)
    };
    let mut daemon = start(&cluster, &disk.data(), &log);
    wait_for("a ready node", WAIT_TIMEOUT, || {
        let output = cluster.run("get nodes --context small --request-timeout 1s");
        ensure(output.stdout.contains(" Ready "), format!("{output}\n{}", logged()))
    });
    disk.fill();
    wait_for("an alarm", WAIT_TIMEOUT, || {
        let output = cluster.run("cluster status --context small --request-timeout 1s");
        ensure(
            output.stdout.lines().any(|line| line.starts_with("Alarm:") && line.contains("the disk of")),
            output.to_string(),
        )
    });
    // Writes still succeed until the WAL's preallocated space is used up.
    let mut acknowledged = Vec::new();
    let rejected = (0..200).find_map(|number| {
        let name = format!("object-{number}");
        let output = put(&name, 200 << 10);
        if output.code != Some(0) {
            return Some(output);
        }
        acknowledged.push(name);
        None
    });
    println!("a full disk accepted {} more objects of 200 KiB", acknowledged.len());
    let rejected = rejected.expect("a full disk must eventually reject writes");
    assert!(matches!(rejected.code, Some(1 | 3)), "{rejected}");

    disk.free_space();
    wait_for("writes to resume automatically", WAIT_TIMEOUT, || {
        let output = put("after", 10);
        ensure(output.code == Some(0), format!("{output}\n{}", logged()))
    });
    assert!(daemon.exit_status().is_none(), "the daemon must keep running\n{}", logged());
    let shown = cluster.run_ok("get configmaps --context small -o name");
    for name in &acknowledged {
        assert!(
            shown.lines().any(|line| line == format!("configmap/{name}")),
            "acknowledged object {name} is missing\n{shown}"
        );
    }
}
