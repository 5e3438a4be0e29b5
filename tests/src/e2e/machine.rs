//! The machine that runs the dev hosts: prerequisite checks and detection of leftover cluster
//! resources.
//!
//! Invariant: only one test uses the machine at a time, and a pre-existing cluster is removed only
//! if `QUORATE_TEST_REPLACE=1`.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

use parking_lot::{Mutex, MutexGuard};

use super::output::CommandOutput;
use crate::launch;

/// State directory of `quorate dev`.
pub const DEV_STATE_DIR: &str = "/var/lib/quorate-dev";

/// Environment variable that permits removing an existing cluster.
const REPLACE_ENV_VAR: &str = "QUORATE_TEST_REPLACE";

/// Required programs and their Debian packages.
const REQUIRED_TOOLS: [(&str, &str); 8] = [
    ("dockerd", "docker.io"),
    ("docker", "docker.io"),
    ("ip", "iproute2"),
    ("iptables", "iptables"),
    ("nsenter", "util-linux"),
    ("busybox", "busybox-static"),
    ("tar", "tar"),
    ("kubectl", "kubernetes-client"),
];

/// Held by the test that uses the machine.
static IN_USE: Mutex<()> = Mutex::new(());

/// Exclusive access to the machine for one test.
#[derive(Debug)]
pub struct MachineGuard {
    /// The `quorate` binary from the same build profile as the tests.
    pub binary: PathBuf,
    _lock: MutexGuard<'static, ()>,
}

impl MachineGuard {
    /// Waits for exclusive access.
    ///
    /// # Panics
    /// If the tests do not run as root, or a required program is missing.
    #[must_use]
    pub fn acquire() -> Self {
        let lock = IN_USE.lock();
        assert!(
            nix::unistd::geteuid().is_root(),
            "these tests create network namespaces and Docker Engines: run them as root"
        );
        let path = env::var_os("PATH").unwrap_or_default();
        let missing: Vec<_> = REQUIRED_TOOLS
            .iter()
            .filter(|(tool, _)| !env::split_paths(&path).any(|directory| directory.join(tool).is_file()))
            .map(|(tool, package)| format!("{tool} (Debian package {package})"))
            .collect();
        assert!(
            missing.is_empty(),
            "missing required programs: {}; install them with tools/install",
            missing.join(", ")
        );
        Self { binary: launch::binary().expect("run `make build-tests` first"), _lock: lock }
    }

    /// Checks that no cluster exists, or removes the existing one if that is permitted.
    ///
    /// # Panics
    /// If a cluster exists and may not be removed.
    #[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
    pub fn ensure_no_cluster(&self) {
        if !Path::new(DEV_STATE_DIR).exists() && cluster_resources().is_empty() {
            return;
        }
        assert!(
            env::var_os(REPLACE_ENV_VAR).is_some_and(|value| value == "1"),
            "a dev cluster already exists and these tests would remove it: run `quorate dev down`, or set {REPLACE_ENV_VAR}=1\n{}",
            cluster_resources().join("\n")
        );
        let _ = CommandOutput::capture(Command::new(&self.binary).args(["dev", "down"]), b"").expect_success();
    }
}

/// Lists every resource of a dev cluster that exists on this machine, one per line.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
pub fn cluster_resources() -> Vec<String> {
    let is_dev_resource = |text: &str| text.contains("quorate-") || text.contains("qdev") || text.contains("10.99.0.");
    let mut found = Vec::new();
    let mut collect = |kind: &str, lines: Vec<String>| {
        found.extend(lines.into_iter().filter(|line| is_dev_resource(line)).map(|line| format!("{kind}: {line}")));
    };
    let lines = |program: &str, arguments: &[&str]| -> Vec<String> {
        CommandOutput::capture(Command::new(program).args(arguments), b"")
            .expect_success()
            .lines()
            .map(str::to_owned)
            .collect()
    };
    let names = |directory: &str| -> Vec<String> {
        let entries = fs::read_dir(directory).into_iter().flatten().flatten();
        entries.map(|entry| entry.path().display().to_string()).collect()
    };
    collect("network namespace", names("/run/netns"));
    collect("link", names("/sys/class/net"));
    collect("route", lines("ip", &["-4", "route", "show", "table", "all"]));
    collect("firewall rule", lines("iptables", &["-w", "-S"]));
    // The mounts of a checkout or of another test may have "quorate-" in their paths too.
    let mounts = fs::read_to_string("/proc/self/mounts").expect("/proc must be mounted");
    let mounts = mounts.lines().filter(|line| line.contains(DEV_STATE_DIR) || line.contains(" /run/netns/"));
    collect("mount", mounts.map(str::to_owned).collect());
    collect("state", names("/var/lib"));
    let hierarchies = names("/sys/fs/cgroup").into_iter().chain(["/sys/fs/cgroup".to_owned()]);
    collect("control group", hierarchies.flat_map(|hierarchy| names(&hierarchy)).collect());
    let processes = names("/proc").into_iter().filter_map(|path| path.rsplit('/').next()?.parse().ok());
    let processes = processes.map(|pid| format!("{pid} {}", super::process::command_line(pid)));
    collect("process", processes.filter(|line| line.contains(DEV_STATE_DIR) || line.contains("dev-init")).collect());
    found
}
