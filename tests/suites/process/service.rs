//! `quorate daemon` as systemd runs it, and the commands that root runs beside it.

use std::{
    fs,
    os::unix::net::UnixDatagram,
    path::PathBuf,
    process::{Command, Stdio},
};

use nix::sys::signal::Signal;
use quorate_tests::{
    e2e::{output::CommandOutput, wait::wait_for},
    launch::{self, LaunchOptions},
    loopback::{LoopbackCluster, WAIT_TIMEOUT},
    packages::{self, Behavior},
    stores::process::Process,
};

/// Writes the config file of a simulated node.
fn write_config(cluster: &LoopbackCluster, name: &str, listen: &str) -> PathBuf {
    let path = cluster.directory().join(format!("{name}.toml"));
    fs::write(&path, format!("data-dir = {:?}\nlisten = {listen:?}\nsimulated = true\n", cluster.data_dir(name)))
        .unwrap();
    path
}

/// `quorate daemon`, and the socket on which systemd would receive its notifications.
struct Service {
    process: Process,
    socket: UnixDatagram,
}

impl Service {
    /// Starts the service of a stopped node.
    fn start(cluster: &LoopbackCluster, name: &str) -> Self {
        let path = cluster.directory().join(format!("{name}.notify"));
        let socket = UnixDatagram::bind(&path).unwrap();
        socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        let mut command = launch::command(cluster.directory(), &LaunchOptions::default()).unwrap();
        command.args(["daemon", "--config"]).arg(write_config(cluster, name, &cluster.address(name)));
        command.env("NOTIFY_SOCKET", path).env("WATCHDOG_USEC", "4000000").env_remove("WATCHDOG_PID");
        Self { process: Process::start(command.stdout(Stdio::null())).unwrap(), socket }
    }

    /// Receives notifications until `expected` arrives.
    fn expect(&self, expected: &str) {
        wait_for(expected, WAIT_TIMEOUT, || {
            let mut buffer = [0; 1024];
            // A receive with a timeout is not restarted after an interruption.
            let size = self.socket.recv(&mut buffer).map_err(|error| error.to_string())?;
            let received = String::from_utf8_lossy(&buffer[..size]).trim().to_owned();
            if received == expected { Ok(()) } else { Err(received) }
        });
    }

    /// Waits for the exit code, and discards notifications so that the daemon never blocks on one.
    fn exit_code(mut self) -> Option<i32> {
        self.socket.set_nonblocking(true).unwrap();
        let status = wait_for("the daemon to exit", WAIT_TIMEOUT, || {
            while self.socket.recv(&mut [0; 1024]).is_ok() {}
            self.process.try_wait().unwrap().ok_or_else(|| "it is running".to_owned())
        });
        status.code()
    }
}

#[test]
fn daemon_exits_with_78_until_it_is_configured() {
    let cluster = LoopbackCluster::new();
    let config = write_config(&cluster, "n1", "127.0.0.1:0");
    let daemon = || cluster.run(&["daemon", "--config", config.to_str().unwrap()]);
    daemon().assert_error(78, &["this machine is not a node", "quorate init", "quorate join --service TOKEN"]);
    assert!(!cluster.data_dir("n1").exists());
    for (text, because) in [("lisen = 'a'", "n1.toml:1: unknown key `lisen`"), ("docker = 'a'", "Engine socket `a`")] {
        fs::write(&config, text).unwrap();
        daemon().assert_error(78, &[because]);
    }
}

#[test]
fn node_without_quorum_is_started_and_pings_the_watchdog() {
    let mut cluster = LoopbackCluster::new();
    cluster.start("n1", None);
    let token = cluster.token("n1");
    cluster.start("n2", Some(&token));
    cluster.wait_for_output("n2", "get node n2", |_| true);
    cluster.stop("n2");
    cluster.stop("n1");

    let service = Service::start(&cluster, "n2");
    for expected in ["STATUS=node n2 is waiting for a quorum", "READY=1", "WATCHDOG=1", "WATCHDOG=1"] {
        service.expect(expected);
    }
    cluster.start("n1", None);
    service.expect("STATUS=node n2 is Ready");
    service.process.terminate().unwrap();
    service.expect("STOPPING=1");
    assert_eq!(service.exit_code(), Some(0));
}

/// systemd kills a service soon after it reports that it is stopping, and pods may need longer.
#[test]
fn launcher_does_not_report_stopping_while_pods_shut_down() {
    let mut cluster = LoopbackCluster::new();
    cluster.start("n1", None);
    cluster.wait_until_ready("n1", "n1");
    let next = packages::build(cluster.directory(), Behavior::Works, 1).unwrap();
    let upgrade = format!("upgrade {} --backup {}", next.path.display(), cluster.directory().display());
    let _ = cluster.run(&upgrade.split(' ').collect::<Vec<_>>()).expect_success();
    cluster.stop("n1");

    let mut service = Service::start(&cluster, "n1");
    service.expect("STATUS=node n1 is Ready");
    service.process.signal(Signal::SIGUSR1).unwrap();
    service.socket.set_nonblocking(true).unwrap();
    let status = wait_for("the launcher to exit", WAIT_TIMEOUT, || {
        let status = service.process.try_wait().unwrap();
        let mut buffer = [0; 1024];
        while let Ok(size) = service.socket.recv(&mut buffer) {
            assert_ne!(String::from_utf8_lossy(&buffer[..size]).trim(), "STOPPING=1");
        }
        status.ok_or_else(|| "it is running".to_owned())
    });
    assert_eq!(status.code(), Some(0));
}

#[test]
fn daemon_exits_with_0_after_leaving_and_then_with_78() {
    let mut cluster = LoopbackCluster::new();
    cluster.start("n1", None);
    let token = cluster.token("n1");
    cluster.start("n2", Some(&token));
    cluster.wait_for_output("n2", "get node n2", |_| true);
    cluster.stop("n2");

    let service = Service::start(&cluster, "n2");
    service.expect("STATUS=node n2 is Ready");
    cluster.wait_for_output("n1", "leave n2 --wait=false", |_| true);
    assert_eq!(service.exit_code(), Some(0));
    let config = write_config(&cluster, "n2", "127.0.0.1:0");
    cluster.run(&["daemon", "--config", config.to_str().unwrap()]).assert_error(78, &["node n2 has left"]);
}

#[test]
fn version_and_kubeconfig_need_no_context() {
    let mut cluster = LoopbackCluster::new();
    let own = cluster.run(&["--version"]).expect_success();
    assert_eq!(cluster.run(&["version", "--client"]).expect_success(), own);
    cluster.start("n1", None);
    let versions = cluster.wait_for_output("n1", "version", |versions| versions.contains("server"));
    assert_eq!(versions, format!("{own}{} (node n1)\n", own.trim().replace("quorate", "server")));

    fs::remove_file(cluster.directory().join("quorate/config.toml")).unwrap();
    let server = format!("server: \"https://{}\"", cluster.address("n1"));
    cluster.wait_for_output("n1", "kubeconfig", |text| text.contains(&server) && text.contains("client-key-data"));
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn progress_is_drawn_only_on_a_terminal() {
    let mut cluster = LoopbackCluster::new();
    cluster.start("n1", None);
    cluster.wait_for_output("n1", "wait --for=condition=Ready node/n1", |_| true);
    let directory = cluster.directory();
    let manifest = "{apiVersion: v1, kind: Pod, metadata: {name: web}, spec: {containers: [{name: web, image: web}]}}";
    cluster.apply("n1", "web", manifest);
    cluster.wait_for_output("n1", "wait --for=condition=Ready pod/web", |_| true);
    assert!(!cluster.run_on("n1", &format!("backup save {}/plain", directory.display())).stderr.contains("Saving"));
    for (line, label, result) in [
        ("backup save saved", "Saving the backup", "SHA-256:"),
        ("backup restore saved --data-dir restored --name n1 --context new", "Verifying and restoring", "first node"),
        ("drain n1 --force", "Draining n1", "node/n1 drained"),
    ] {
        // `script` runs the command on a pseudo-terminal.
        let mut command = Command::new("script");
        command.args(["-qec", &format!("'{}' {line}", launch::binary().unwrap().display()), "/dev/null"]);
        command.current_dir(directory).env("XDG_CONFIG_HOME", directory).env("TERM", "xterm");
        let screen = CommandOutput::capture(command.env_remove("QUORATE_CONTEXT"), b"").expect_success();
        assert!(screen.contains(label) && screen.contains(result), "{screen}");
    }
}
