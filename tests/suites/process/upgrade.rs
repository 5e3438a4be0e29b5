//! `quorate upgrade` with real daemons on loopback.

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use nix::sys::signal::Signal;
use quorate_launcher::package::local_architecture;
use quorate_tests::{
    e2e::{
        output::CommandOutput,
        wait::{ensure, wait_for},
    },
    file_search::SECRET,
    launch::{self, LaunchOptions},
    loopback::{LoopbackCluster, WAIT_TIMEOUT},
    packages::{self, Behavior, HANG_MESSAGE, TestPackage},
    stores::process::Process,
};
use serde_json::Value;

use crate::users::add_user;

const MEMBERS: [&str; 3] = ["n1", "n2", "n3"];

/// Every node verifies and unpacks a large program, on a machine that runs other tests too.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(600);

/// What the launcher logs when it starts a staged program.
const LAUNCH_MESSAGE: &str = "launching a staged version";

fn package(cluster: &LoopbackCluster, behavior: Behavior, build: u8) -> TestPackage {
    packages::build(cluster.directory(), behavior, build).unwrap()
}

fn installed_version() -> String {
    packages::installed_version().unwrap()
}

/// Returns the command line of an upgrade. Its backup is in a directory of its own.
fn upgrade_line(cluster: &LoopbackCluster, package: &TestPackage, flags: &str) -> String {
    let backup = tempfile::tempdir_in(cluster.directory()).unwrap().keep();
    format!("upgrade {} --backup {} {flags}", package.path.display(), backup.display()).trim_end().to_owned()
}

/// Runs a command with the administrator's context, which tries every member.
fn run(cluster: &LoopbackCluster, line: &str) -> CommandOutput {
    cluster.run(&line.split(' ').collect::<Vec<_>>())
}

/// Starts an upgrade in the background, because the cluster may stop responding to the command.
fn start_upgrade(cluster: &LoopbackCluster, package: &TestPackage, flags: &str) -> Process {
    let mut command = launch::command(cluster.directory(), &LaunchOptions::default()).unwrap();
    command.args(upgrade_line(cluster, package, flags).split(' ')).stdout(Stdio::null());
    Process::start(&mut command).unwrap()
}

fn logs(cluster: &LoopbackCluster) -> String {
    let tail = |name: &str| {
        let log = cluster.read_log(name);
        let lines: Vec<_> = log.lines().collect();
        format!("\n--- {name}\n{}", lines[lines.len().saturating_sub(30)..].join("\n"))
    };
    ["n1", "n2", "n3", "w1"].map(tail).concat()
}

fn run_ok(cluster: &LoopbackCluster, line: &str) -> String {
    let output = run(cluster, line);
    assert_eq!(output.code, Some(0), "{output}{}", logs(cluster));
    output.stdout
}

/// Waits until the upgrade is in this phase, and returns its status.
fn wait_for_phase(cluster: &LoopbackCluster, phase: &str) -> Value {
    wait_for(&format!("the upgrade to be {phase}"), UPGRADE_TIMEOUT, || {
        let output = run(cluster, "upgrade status -o json");
        let status: Value = serde_json::from_str(&output.stdout).unwrap_or_default();
        ensure(status["phase"] == phase, format!("{output}{}", logs(cluster)))?;
        Ok(status)
    })
}

/// Waits until each node reports this version.
fn wait_for_version(cluster: &LoopbackCluster, nodes: &[&str], version: &str) {
    for node in nodes {
        wait_for(&format!("{node} to run {version}"), UPGRADE_TIMEOUT, || {
            let output = run(cluster, &format!("get node {node} -o json"));
            let object: Value = serde_json::from_str(&output.stdout).unwrap_or_default();
            let reported = object["status"]["nodeInfo"]["kubeletVersion"].as_str().unwrap_or_default();
            ensure(reported.ends_with(version), format!("{output}{}", logs(cluster)))
        });
    }
}

fn leader(cluster: &LoopbackCluster) -> &'static str {
    wait_for("a leader", WAIT_TIMEOUT, || {
        let status = run(cluster, "status").stdout;
        let leads = |name: &&str| status.lines().any(|line| line.split_whitespace().take(2).eq([*name, "leader"]));
        MEMBERS.into_iter().find(leads).ok_or_else(|| status.clone())
    })
}

/// Returns the log line of a node's first start of a staged program. It begins with the time.
fn first_launch(cluster: &LoopbackCluster, node: &str) -> Option<String> {
    cluster.read_log(node).lines().find(|line| line.contains(LAUNCH_MESSAGE)).map(str::to_owned)
}

fn single_node(verb: &[&str]) -> LoopbackCluster {
    let mut cluster = LoopbackCluster::new();
    cluster.start_with("n1", verb);
    cluster.wait_until_ready("n1", "n1");
    cluster
}

fn members_and_worker() -> LoopbackCluster {
    let mut cluster = LoopbackCluster::new();
    cluster.bootstrap();
    cluster.join_worker("n1", "w1");
    for member in MEMBERS {
        cluster.wait_until_ready("n1", member);
    }
    cluster.apply("n1", "secret", &SECRET.manifest());
    cluster
}

#[test]
fn cluster_upgrades_with_the_leader_last_and_rolls_back() {
    let cluster = members_and_worker();
    let next = package(&cluster, Behavior::Works, 1);
    let leader = leader(&cluster);

    run_ok(&cluster, &upgrade_line(&cluster, &next, ""));
    wait_for_version(&cluster, &["n1", "n2", "n3", "w1"], &next.version);
    assert_eq!(wait_for_phase(&cluster, "Upgraded")["version"], next.version.as_str());
    let last = MEMBERS.into_iter().max_by_key(|member| first_launch(&cluster, member).unwrap());
    assert_eq!(last, Some(leader));
    cluster.run_pod("n1", "upgraded", "w1", &SECRET);

    run_ok(&cluster, "upgrade rollback");
    wait_for_version(&cluster, &["n1", "n2", "n3", "w1"], &installed_version());
    wait_for_phase(&cluster, "RolledBack");
    cluster.run_pod("n1", "rolled-back", "w1", &SECRET);
}

#[test]
fn upgrade_survives_the_cli_the_leader_and_an_offline_node() {
    let mut cluster = members_and_worker();
    let next = package(&cluster, Behavior::Works, 1);
    cluster.kill("w1");
    cluster.wait_for_output("n1", "get node w1", |table| !table.contains(" Ready "));
    let leader = leader(&cluster);

    let cli = start_upgrade(&cluster, &next, "");
    wait_for("the first member to restart", UPGRADE_TIMEOUT, || {
        ensure(MEMBERS.iter().any(|member| first_launch(&cluster, member).is_some()), logs(&cluster))
    });
    cli.kill().unwrap();
    cluster.kill(leader);
    cluster.start(leader, None);
    wait_for_version(&cluster, &MEMBERS, &next.version);
    wait_for_phase(&cluster, "Upgraded");

    cluster.start("w1", None);
    wait_for_version(&cluster, &["w1"], &next.version);
    cluster.run_pod("n1", "web", "w1", &SECRET);
}

#[test]
fn node_rolls_back_a_crashing_version_and_the_upgrade_stops() {
    let cluster = members_and_worker();
    let crashing = package(&cluster, Behavior::Crashes, 1);

    let output = run(&cluster, &upgrade_line(&cluster, &crashing, ""));
    let tried: Vec<_> =
        ["n1", "n2", "n3", "w1"].into_iter().filter(|node| first_launch(&cluster, node).is_some()).collect();
    assert_eq!((output.code, tried.len()), (Some(1), 1), "{output}{}", logs(&cluster));
    assert!(output.stderr.contains(tried[0]) && output.stderr.contains("killed by SIGABRT"), "{output}");
    assert!(wait_for_phase(&cluster, "Stopped")["reason"].as_str().unwrap().contains("killed by SIGABRT"));
    wait_for_version(&cluster, &["n1", "n2", "n3", "w1"], &installed_version());
    cluster.run_pod("n1", "web", tried[0], &SECRET);
}

#[test]
fn version_that_never_becomes_ready_is_abandoned_after_its_timeout() {
    let cluster = single_node(&["up"]);
    let hanging = package(&cluster, Behavior::Hangs, 1);
    let _cli = start_upgrade(&cluster, &hanging, "--ready-timeout 10s");
    let status = wait_for_phase(&cluster, "Stopped");
    assert!(status["reason"].as_str().unwrap().contains("did not become Ready within 10 s"), "{status}");
    wait_for_version(&cluster, &["n1"], &installed_version());
}

#[test]
fn trial_is_abandoned_after_three_power_failures() {
    let mut cluster = single_node(&["up"]);
    let hanging = package(&cluster, Behavior::Hangs, 1);
    let _cli = start_upgrade(&cluster, &hanging, "--ready-timeout 30m");
    for attempt in 1..=3 {
        wait_for(&format!("attempt {attempt}"), UPGRADE_TIMEOUT, || {
            let log = cluster.read_log("n1");
            ensure(log.matches(HANG_MESSAGE).count() == attempt, &log)
        });
        cluster.kill("n1");
        cluster.start("n1", None);
    }
    let status = wait_for_phase(&cluster, "Stopped");
    assert!(status["reason"].as_str().unwrap().contains("started 3 times"), "{status}");
    wait_for_version(&cluster, &["n1"], &installed_version());
}

#[test]
fn finalized_version_stays_and_is_the_rollback_from_the_next() {
    // The node has no peer, so each restart locks it unless the passphrase is handed over.
    let directory = tempfile::tempdir().unwrap();
    let passphrase = directory.path().join("passphrase");
    fs::write(&passphrase, "open sesame").unwrap();
    let mut cluster = single_node(&["up", "--autolock", "--autolock-passphrase-file", passphrase.to_str().unwrap()]);
    let start_and_unlock = |cluster: &mut LoopbackCluster| {
        cluster.start("n1", None);
        wait_for("n1 to be unlocked", WAIT_TIMEOUT, || {
            let output = cluster.run_with_stdin("n1", "unlock", "open sesame");
            ensure(output.code == Some(0), format!("{output}{}", logs(cluster)))
        });
        cluster.wait_until_ready("n1", "n1");
    };
    cluster.stop("n1");
    start_and_unlock(&mut cluster);

    let next = package(&cluster, Behavior::Works, 1);
    let backup = directory.path().join("backup");
    let encryption = format!("--passphrase-file {}", passphrase.display());
    run_ok(&cluster, &format!("upgrade {} --backup {} {encryption}", next.path.display(), backup.display()));
    assert!(fs::read(&backup).unwrap().starts_with(b"age-encryption.org/"));
    assert_eq!(fs::metadata(&backup).unwrap().permissions().mode() & 0o777, 0o600);
    assert!(kept_backup(&cluster).iter().all(|path| fs::read(path).unwrap().starts_with(b"age-encryption.org/")));
    run_ok(&cluster, "upgrade finalize");
    wait_for_phase(&cluster, "Finalized");
    assert_eq!(run(&cluster, "upgrade rollback").code, Some(1));

    // Both signals reach the daemon through its launcher, and the daemon dies with the launcher.
    for signal in [Some(Signal::SIGTERM), Some(Signal::SIGUSR1), None] {
        match signal {
            Some(signal) => cluster.stop_with("n1", signal),
            None => cluster.kill("n1"),
        }
        let launches = cluster.read_log("n1").matches(LAUNCH_MESSAGE).count();
        start_and_unlock(&mut cluster);
        assert_eq!(cluster.read_log("n1").matches(LAUNCH_MESSAGE).count(), launches + 1);
    }

    let crashing = package(&cluster, Behavior::Crashes, 2);
    let _cli = start_upgrade(&cluster, &crashing, "");
    wait_for_phase(&cluster, "Stopped");
    wait_for_version(&cluster, &["n1"], &next.version);
}

/// Returns the paths of n1's backup from before the last upgrade, in order.
fn kept_backup(cluster: &LoopbackCluster) -> Vec<String> {
    let entries = fs::read_dir(cluster.data_dir("n1").join("backups/before-upgrade")).unwrap();
    let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path().display().to_string()).collect();
    paths.sort();
    paths
}

#[test]
fn member_keeps_the_backup_and_autolock_seals_it() {
    let mut cluster = single_node(&["up"]);
    let next = package(&cluster, Behavior::Crashes, 1);
    let working_directory = tempfile::tempdir().unwrap();
    let mut command = launch::command(cluster.directory(), &LaunchOptions::default()).unwrap();
    command.arg("upgrade").arg(&next.path).arg("--detach").current_dir(working_directory.path());
    let _ = CommandOutput::capture(&mut command, b"").expect_success();
    wait_for_phase(&cluster, "Stopped");
    assert_eq!(fs::read_dir(working_directory.path()).unwrap().count(), 0);
    let [clear] = kept_backup(&cluster).try_into().unwrap();
    assert!(run_ok(&cluster, &format!("backup inspect {clear}")).contains("Revision"));

    cluster.stop("n1");
    let passphrase = cluster.directory().join("passphrase");
    fs::write(&passphrase, "open sesame").unwrap();
    let (passphrase, data) = (passphrase.display(), cluster.data_dir("n1"));
    run_ok(&cluster, &format!("autolock enable --data-dir {} --new-passphrase-file {passphrase}", data.display()));
    let [sealed, _key] = kept_backup(&cluster).try_into().unwrap();
    run(&cluster, &format!("backup inspect {sealed}")).assert_error(1, &["is encrypted"]);
    let target = format!("--data-dir {} --fresh --context restored", data.display());
    run_ok(&cluster, &format!("backup restore {sealed} --passphrase-file {passphrase} {target}"));
    assert!(Path::new(&sealed).exists());
}

#[test]
fn signature_that_does_not_fit_is_refused_without_a_trusted_key() {
    let cluster = single_node(&["up"]);
    let next = package(&cluster, Behavior::Crashes, 1);
    let check = |package: &Path| run(&cluster, &format!("upgrade --dry-run {}", package.display()));
    let beside = |name: &str| next.path.with_file_name(name);
    fs::copy(sign(&next.path, "maker"), beside("release-key.pub")).unwrap();
    let _ = check(&next.path).expect_success();

    let unlisted = package(&cluster, Behavior::Crashes, 2);
    fs::rename(&unlisted.path, beside("unlisted.tar.gz")).unwrap();
    check(&beside("unlisted.tar.gz")).assert_error(1, &["not in the signed SHA256SUMS"]);
    sign(&next.path, "stranger");
    check(&next.path).assert_error(1, &["not the key in its release-key.pub"]);
    fs::remove_file(beside("SHA256SUMS")).unwrap();
    check(&next.path).assert_error(1, &["does not match SHA256SUMS"]);
    fs::write(beside("SHA256SUMS.sig"), "").unwrap();
    check(&next.path).assert_error(1, &["is not a signature"]);
}

#[test]
fn dry_run_and_bad_packages_change_nothing() {
    let cluster = single_node(&["up"]);
    let next = package(&cluster, Behavior::Crashes, 1);
    let plan = run_ok(&cluster, &upgrade_line(&cluster, &next, "--dry-run"));
    assert!(plan.contains("n1") && plan.contains(&next.version), "{plan}");

    let bytes = fs::read(&next.path).unwrap();
    for (contents, because) in [(&bytes[..bytes.len() / 2], "truncated"), (&b"<html>"[..], "not a Quorate package")] {
        fs::write(&next.path, contents).unwrap();
        run(&cluster, &upgrade_line(&cluster, &next, "")).assert_error(1, &[because]);
    }
    assert!(!run(&cluster, "upgrade status -o json").stdout.contains(&next.version));
    assert!(!cluster.data_dir("n1").join("upgrade/programs").exists());
}

#[test]
fn abort_starts_no_further_node() {
    let mut cluster = LoopbackCluster::new();
    cluster.bootstrap();
    for member in MEMBERS {
        cluster.wait_until_ready("n1", member);
    }
    let hanging = package(&cluster, Behavior::Hangs, 1);
    run_ok(&cluster, &upgrade_line(&cluster, &hanging, "--detach --ready-timeout 30m"));
    let tried = || MEMBERS.into_iter().filter(|member| first_launch(&cluster, member).is_some()).count();
    wait_for("the first trial", UPGRADE_TIMEOUT, || ensure(tried() > 0, logs(&cluster)));

    run_ok(&cluster, "upgrade abort");
    wait_for_phase(&cluster, "Stopped");
    assert_eq!(tried(), 1);
}

#[test]
fn node_that_opts_out_is_not_touched() {
    let cluster = single_node(&["up", "--allow-upgrades=false"]);
    let next = package(&cluster, Behavior::Crashes, 1);
    let output = run(&cluster, &upgrade_line(&cluster, &next, ""));
    assert!(format!("{}{}", output.stdout, output.stderr).contains("allow-upgrades"), "{output}");
    assert!(!cluster.data_dir("n1").join("upgrade/programs").exists());
    assert_eq!(first_launch(&cluster, "n1"), None);
}

#[test]
fn only_administrators_upgrade_and_it_is_audited() {
    let cluster = single_node(&["up"]);
    let next = package(&cluster, Behavior::Crashes, 1);
    cluster.wait_for_output("n1", "get clusterrole admin -o yaml", |role| role.contains("configmaps"));
    let ada = add_user(&cluster, "ada", "--role admin -A");
    for line in [upgrade_line(&cluster, &next, "").as_str(), "upgrade abort", "upgrade rollback", "upgrade finalize"] {
        let output = CommandOutput::capture(&mut ada("n1", line), b"");
        assert!(output.code == Some(1) && output.stderr.contains("ada"), "{output}");
    }
    assert!(!cluster.data_dir("n1").join("upgrade/programs").exists());

    let _cli = start_upgrade(&cluster, &next, "");
    wait_for("the audit events", WAIT_TIMEOUT, || {
        let log = fs::read_to_string(cluster.data_dir("n1").join("audit/audit.log")).unwrap_or_default();
        let has_event = |is_ada: bool, code: &str| {
            let about_upgrades = log.lines().filter(|line| line.contains("\"resource\":\"upgrades\""));
            about_upgrades.filter(|line| line.contains("\"ada\"") == is_ada).any(|line| line.contains(code))
        };
        ensure(has_event(true, "\"code\":403") && has_event(false, "\"code\":20"), &log)
    });
}

/// Writes the checksums of a package, and signs them with a new key. Returns the path of the public key.
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn sign(package: &Path, key_name: &str) -> String {
    let script = r#"
        set -e
        rm -f SHA256SUMS.sig
        ssh-keygen -q -t ed25519 -N '' -f "$1"
        sha256sum "$0" >SHA256SUMS
        ssh-keygen -q -Y sign -f "$1" -n quorate-release SHA256SUMS"#;
    let mut shell = Command::new("sh");
    shell.args(["-c", script]).arg(package.file_name().unwrap()).arg(key_name).current_dir(package.parent().unwrap());
    let _ = CommandOutput::capture(&mut shell, b"").expect_success();
    format!("{}.pub", package.with_file_name(key_name).display())
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn cluster_that_trusts_a_key_accepts_only_its_releases() {
    let cluster = single_node(&["up"]);
    let release = cluster.directory().join("release");
    fs::create_dir(&release).unwrap();
    let signed = release.join(format!("quorate-1-linux-{}.tar.gz", local_architecture()));
    fs::rename(package(&cluster, Behavior::Crashes, 1).path, &signed).unwrap();
    let check = |argument: &str| run(&cluster, &format!("upgrade --dry-run {argument}"));

    let mut server = Command::new("python3");
    server.args(["-u", "-m", "http.server", "--bind", "127.0.0.1", "0"]).current_dir(&release);
    let log = cluster.directory().join("server.log");
    let _server = Process::start(server.stdout(fs::File::create(&log).unwrap()).stderr(Stdio::null())).unwrap();
    let url = wait_for("the server's address", WAIT_TIMEOUT, || {
        let text = fs::read_to_string(&log).unwrap();
        text.split(['(', ')']).nth(1).map(str::to_owned).ok_or(text)
    });
    check(&url).assert_error(2, &["over HTTP", "upgrade trust"]);

    let key = sign(&signed, "maker");
    assert!(run_ok(&cluster, &format!("upgrade trust {key}")).starts_with("ssh-ed25519 "));
    for argument in [&url, &release.display().to_string(), &signed.display().to_string()] {
        assert!(check(argument).expect_success().contains("can be upgraded"), "{argument}");
    }

    let unsigned = package(&cluster, Behavior::Crashes, 2);
    run(&cluster, &upgrade_line(&cluster, &unsigned, "")).assert_error(1, &["accepts only signed packages"]);
    let beside = release.join("other.tar.gz");
    fs::copy(&unsigned.path, &beside).unwrap();
    check(&beside.display().to_string()).assert_error(1, &["not in the signed SHA256SUMS"]);
    sign(&signed, "stranger");
    check(&release.display().to_string()).assert_error(1, &["which the cluster does not trust"]);
    // The refusal must precede the download, which would fail.
    fs::remove_file(&signed).unwrap();
    check(&url).assert_error(1, &["which the cluster does not trust"]);
    check(&format!("{url}missing")).assert_error(1, &["failed to download SHA256SUMS", "404"]);
    run(&cluster, &format!("upgrade trust {}", key.trim_end_matches(".pub"))).assert_error(1, &["not a public key"]);

    assert_eq!(run_ok(&cluster, "upgrade trust --any"), "");
    let _ = check(&unsigned.path.display().to_string()).expect_success();
}
