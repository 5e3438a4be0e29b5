//! Moves, backups and restores of local volumes, on hosts whose disks lose unsynced writes.

mod backups;
mod files;
mod ledger;
mod moves;
mod recovery;
mod remote_targets;
mod replicated;
mod site;
mod site_loss;
mod slow_link;

use std::{fs, path::PathBuf, process::Command};

use quorate_tests::e2e::{
    cluster::{DevCluster, WAIT_TIMEOUT},
    output::CommandOutput,
    wait::{ensure, wait_for},
};
use serde_json::Value;

/// The password of the backup target.
const PASSWORD: &str = "correct horse battery";

/// Returns a claim's row in `quorate volume list`.
fn summary(cluster: &DevCluster, claim: &str) -> Value {
    wait_for("the claim to be listed with its volume", WAIT_TIMEOUT, || {
        let list = cluster.json("volume list")?;
        let mut items = list["items"].as_array().unwrap().iter();
        let item = items.find(|item| item["claim"] == claim && item["node"].is_string());
        item.cloned().ok_or_else(|| list.to_string())
    })
}

fn node_of(cluster: &DevCluster, claim: &str) -> String {
    summary(cluster, claim)["node"].as_str().unwrap().to_owned()
}

/// Returns the place of a claim's data on a host, whether or not it is there.
fn directory_on(cluster: &DevCluster, claim: &str, host: &str) -> PathBuf {
    cluster.data_dir(host).join("pods/volumes").join(summary(cluster, claim)["volume"].as_str().unwrap())
}

fn directory(cluster: &DevCluster, claim: &str) -> PathBuf {
    directory_on(cluster, claim, &node_of(cluster, claim))
}

/// Returns the newest operation of the default namespace.
fn last_operation(cluster: &DevCluster) -> Result<Value, String> {
    let operations = cluster.json("volume operations")?;
    operations.as_array().unwrap().last().cloned().ok_or_else(|| "no operation".to_owned())
}

/// Waits until no operation runs, and returns the newest one.
fn wait_for_operations(cluster: &DevCluster) -> Value {
    wait_for("all operations to end", WAIT_TIMEOUT * 3, || {
        let operations = cluster.json("volume operations")?;
        let has_ended = |operation: &Value| operation["phase"] == "Succeeded" || operation["phase"] == "Failed";
        ensure(operations.as_array().unwrap().iter().all(has_ended), operations.to_string())?;
        last_operation(cluster)
    })
}

/// Creates a directory that all hosts share, and the file `password`. Returns the directory.
fn create_directory_target(cluster: &DevCluster) -> PathBuf {
    let target = cluster.directory().join("target");
    fs::create_dir(&target).unwrap();
    // As an editor on Windows saves it.
    fs::write(cluster.directory().join("password"), format!("\u{feff}{PASSWORD}\r\n")).unwrap();
    target
}

/// Makes a directory that all hosts share the backup target. Returns it.
fn set_directory_target(cluster: &DevCluster) -> PathBuf {
    let target = create_directory_target(cluster);
    let _ = cluster.run_ok(&format!("volume target set {} --password-file password", target.display()));
    target
}

fn power_cycle(cluster: &DevCluster, host: &str) {
    let _ = cluster.run_ok(&format!("dev kill --power {host}"));
    let _ = cluster.run_ok(&format!("dev start {host}"));
}

/// Runs a shell script on this machine, and returns its output.
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn shell(directory: &std::path::Path, script: &str) -> String {
    CommandOutput::capture(Command::new("bash").args(["-euc", script]).current_dir(directory), b"").expect_success()
}
