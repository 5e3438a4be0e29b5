//! Data corruption tests with real daemons on loopback.
//!
//! A node that detects corruption fences itself, logs the cause, and is resynchronised from its
//! peers.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use quorate_tests::{
    e2e::wait::{ensure, wait_for},
    loopback::{LoopbackCluster, WAIT_TIMEOUT, config_map},
};

/// Returns the store's newest WAL segment.
fn newest_wal_segment(data: &Path) -> PathBuf {
    let files = fs::read_dir(data.join("store/log")).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|path| path.extension().is_some_and(|ending| ending == "log")).max().unwrap()
}

/// A description of the corrupted data, and a function that corrupts it.
type Corruption<'a> = (&'static str, &'a dyn Fn(&Path));

/// Flips one bit in the middle of a file's data, ignoring the trailing zeros.
fn flip_bit(path: &Path) {
    let mut bytes = fs::read(path).unwrap();
    let middle = bytes.iter().rposition(|byte| *byte != 0).unwrap() / 2;
    bytes[middle] ^= 1;
    fs::write(path, bytes).unwrap();
}

/// Returns a member's ID as `quorate status` on the node `via` reports it.
fn member_id(cluster: &LoopbackCluster, via: &str, name: &str) -> String {
    let shown = cluster.run_on(via, "status -o json").expect_success();
    let shown: serde_json::Value = serde_json::from_str(&shown).unwrap();
    let member = shown["members"].as_array().unwrap().iter().find(|member| member["name"] == name).unwrap();
    member["id"].to_string()
}

#[test]
fn corrupt_node_is_fenced_and_rejoins_with_new_id() {
    let mut cluster = LoopbackCluster::new();
    cluster.bootstrap();
    let log = |data: &Path| flip_bit(&newest_wal_segment(data));
    let current = |data: &Path| fs::remove_file(data.join("store/db/CURRENT")).unwrap();
    let mark = |data: &Path| {
        let mark = fs::File::options().write(true).open(data.join("store/mark")).unwrap();
        mark.set_len(7).unwrap();
    };
    let corruptions: [Corruption<'_>; 3] =
        [("a bit of the log", &log), ("the file CURRENT", &current), ("the end of the high-water mark file", &mark)];
    for (round, (description, corrupt)) in corruptions.into_iter().enumerate() {
        let kept = format!("kept-{round}");
        cluster.apply("n1", &kept, &config_map(&kept));
        cluster.wait_for_output("n3", &format!("get configmap {kept} --stale"), |_| true);
        let before = member_id(&cluster, "n1", "n3");
        cluster.kill("n3");
        corrupt(&cluster.data_dir("n3"));
        cluster.start("n3", None);
        let log = wait_for(&format!("n3 to report corruption of {description}"), WAIT_TIMEOUT, || {
            let log = cluster.read_log("n3");
            let reports = log.matches("moved the corrupt store aside").count();
            ensure(reports == round + 1, log.clone()).map(|()| log)
        });
        assert!(log.contains("node is fenced: it does not vote"), "{description}: {log}");
        // The new ID inherits no vote or acknowledgement from the old one.
        cluster.wait_for_output("n1", "status -o json", |status| !status.contains(&before));
        cluster.wait_for_voters("n1", 3);
        for round in 0..=round {
            cluster.wait_for_output("n3", &format!("get configmap kept-{round}"), |_| true);
        }
    }
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn rolled_back_data_dir_is_detected_and_resynchronised() {
    let mut cluster = LoopbackCluster::new();
    cluster.bootstrap();
    let before = member_id(&cluster, "n1", "n3");
    let (data, older) = (cluster.data_dir("n3"), cluster.data_dir("n3-older"));
    let kept = ["kept-0", "kept-1", "kept-2"];
    for name in kept {
        cluster.apply("n1", name, &config_map(name));
        cluster.wait_for_output("n3", &format!("get configmap {name} --stale"), |_| true);
        cluster.stop("n3");
        if !older.exists() {
            assert!(Command::new("cp").arg("-a").args([&data, &older]).status().unwrap().success());
        }
        if name != kept[2] {
            cluster.start("n3", None);
        }
    }
    fs::remove_dir_all(&data).unwrap();
    fs::rename(&older, &data).unwrap();
    cluster.start("n3", None);
    let log = wait_for("n3 to detect that its data directory was rolled back", WAIT_TIMEOUT, || {
        let log = cluster.read_log("n3");
        ensure(log.contains("moved the corrupt store aside"), log.clone()).map(|()| log)
    });
    assert!(log.contains("store data is an older copy"), "{log}");
    cluster.wait_for_output("n1", "status -o json", |status| !status.contains(&before));
    cluster.wait_for_voters("n1", 3);
    for name in kept {
        cluster.wait_for_output("n3", &format!("get configmap {name}"), |_| true);
    }
}

/// Bootstraps a cluster and copies the data directory of n3 while it is stopped.
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn bootstrap_and_copy_n3(cluster: &mut LoopbackCluster) {
    cluster.bootstrap();
    cluster.wait_for_voters("n3", 3);
    cluster.stop("n3");
    let (data, copy) = (cluster.data_dir("n3"), cluster.data_dir("n3-copy"));
    assert!(Command::new("cp").arg("-a").args([&data, &copy]).status().unwrap().success());
}

/// Waits until a daemon reports on its local socket why it has stopped participating.
fn wait_until_stepped_aside(cluster: &LoopbackCluster, name: &str, because: &str) {
    wait_for(&format!("{name} to report a duplicate identity"), WAIT_TIMEOUT, || {
        let output = cluster.run_on(name, "get configmap kept --request-timeout 5s");
        ensure(output.stderr.contains(because), format!("{output}\n{}", cluster.read_log(name)))?;
        assert!(output.stderr.contains("join TOKEN --fresh"), "{output}");
        Ok(())
    });
    assert_eq!(cluster.read_log(name).matches("no longer participates in the cluster").count(), 1);
}

#[test]
fn copied_node_does_not_start_while_original_runs() {
    let mut cluster = LoopbackCluster::new();
    bootstrap_and_copy_n3(&mut cluster);
    cluster.start("n3", None);
    cluster.apply("n3", "kept", &config_map("kept"));
    cluster.start("n3-copy", None);
    wait_until_stepped_aside(&cluster, "n3-copy", &format!("runs at {}", cluster.address("n3")));
    cluster.wait_for_output("n3", "get configmap kept", |_| true);
    assert!(!cluster.read_log("n3").contains("no longer participates in the cluster"), "{}", cluster.read_log("n3"));
    cluster.stop("n3-copy");
}

#[test]
fn earlier_daemon_with_duplicate_identity_steps_aside() {
    let mut cluster = LoopbackCluster::new();
    bootstrap_and_copy_n3(&mut cluster);
    // Move the original, so that the copy cannot find it.
    cluster.change_port("n3");
    cluster.start("n3", None);
    cluster.apply("n3", "kept", &config_map("kept"));
    cluster.start("n3-copy", None);
    wait_until_stepped_aside(&cluster, "n3", "was started later");
    // The copy may lack acknowledged entries. It is then resynchronised under a new ID.
    cluster.wait_for_output("n3-copy", "get configmap kept", |_| true);
    cluster.wait_for_voters("n1", 3);
    cluster.stop("n3");
}

#[test]
fn corrupt_single_node_suggests_restoring_a_backup() {
    let mut cluster = LoopbackCluster::new();
    cluster.start("n1", None);
    cluster.apply("n1", "kept", &config_map("kept"));
    cluster.kill("n1");
    flip_bit(&newest_wal_segment(&cluster.data_dir("n1")));
    cluster.start("n1", None);
    wait_for("n1 to report that it is fenced", WAIT_TIMEOUT, || {
        let output = cluster.run_on("n1", "get configmap kept --request-timeout 5s");
        ensure(output.stderr.contains("this node has been fenced"), format!("{output}\n{}", cluster.read_log("n1")))?;
        assert!(output.stderr.contains("restore a backup"), "{output}");
        Ok(())
    });
    let log = cluster.read_log("n1");
    assert!(log.contains("the only node of its cluster") && !log.contains("no member answered"), "{log}");
}
