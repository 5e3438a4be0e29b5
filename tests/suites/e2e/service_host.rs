//! A dev host on which the daemon is set up as a service, by `init` or `join --service`.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use quorate_tests::{
    e2e::{
        cluster::{DevCluster, WAIT_TIMEOUT},
        machine::DEV_STATE_DIR,
        output::CommandOutput,
        process::terminate_and_wait,
        wait::{ensure, wait_for},
    },
    launch,
};

pub(super) fn host_dir(host: &str) -> PathBuf {
    Path::new(DEV_STATE_DIR).join(host)
}

/// A dev host whose `/etc` and home directory are on its own disk.
pub(super) struct Machine<'a> {
    cluster: &'a DevCluster,
    name: &'static str,
    /// The flags that name the host's data directory and Docker Engine.
    pub(super) flags: String,
}

impl<'a> Machine<'a> {
    /// Takes over a host of `quorate dev up`, and removes its node.
    pub(super) fn new(cluster: &'a DevCluster, name: &'static str) -> Self {
        let flags = format!("--data-dir {0}/data --docker unix://{0}/docker.sock", host_dir(name).display());
        let machine = Self { cluster, name, flags };
        terminate_and_wait(cluster.daemon_pid(name));
        machine.prepare();
        machine.succeed("rm -rf /etc/quorate /etc/systemd/system/quorate*");
        machine.reset();
        machine
    }

    /// Mounts `/etc`, and installs the stand-in for systemd.
    fn prepare(&self) {
        let systemctl = Path::new(env!("CARGO_MANIFEST_DIR")).join("suites/e2e/systemctl");
        self.succeed(&format!(
            "mkdir -p /run/systemd/system /run/bin $DISK/etc $DISK/work && \
             mount -t overlay overlay -o lowerdir=/etc,upperdir=$DISK/etc,workdir=$DISK/work /etc && \
             ln -s '{}' /run/bin/systemctl && ln -s '{}' /run/bin/quorate",
            systemctl.display(),
            launch::binary().unwrap().display(),
        ));
    }

    fn command(&self, script: &str) -> Command {
        let disk = host_dir(self.name);
        let mut command = self.cluster.command(&format!("dev exec {} -- sh -c", self.name));
        command.arg(format!("DISK={}; export PATH=/run/bin:$PATH HOME=$DISK/home; {script}", disk.display()));
        command
    }

    pub(super) fn run(&self, script: &str) -> CommandOutput {
        CommandOutput::capture(&mut self.command(script), b"")
    }

    pub(super) fn succeed(&self, script: &str) -> String {
        self.run(script).expect_success()
    }

    pub(super) fn reset(&self) {
        self.succeed(&format!("quorate reset --yes --delete-volumes {}", self.flags));
    }

    pub(super) fn power_cycle(&self) {
        let _ = self.cluster.run_ok(&format!("dev kill --power {}", self.name));
        let _ = self.cluster.run_ok(&format!("dev start --no-daemon {}", self.name));
        self.prepare();
    }

    /// Runs `script`, and cuts the power once the disk has `file` or the script has succeeded.
    pub(super) fn interrupt(&self, script: &str, file: &str) {
        // A cut takes longer than most steps, so the script is frozen until then.
        let marker = self.cluster.directory().join("reached");
        let watcher = format!(
            "{script} & until [ -e $DISK/{file} ] || ! kill -0 $!; do :; done; kill -STOP $!; touch {}; wait",
            marker.display()
        );
        let mut child = self.command(&watcher).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        wait_for(file, WAIT_TIMEOUT, || ensure(marker.exists(), "it does not exist"));
        self.power_cycle();
        child.wait().unwrap();
        fs::remove_file(marker).unwrap();
    }

    /// Waits until `machine` is a Ready node of this machine's cluster.
    pub(super) fn wait_for_node(&self, machine: &Self) {
        let wait = format!("quorate wait node/{} --for condition=Ready --timeout 2s", machine.name);
        wait_for("a Ready node", WAIT_TIMEOUT, || {
            let output = self.run(&wait);
            ensure(output.code == Some(0), output.to_string())
        });
    }
}
