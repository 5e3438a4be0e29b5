//! Members that boot older copies of their disks, with real daemons on loopback.

use std::{fs, process::Command};

use quorate_tests::{
    e2e::{
        output::CommandOutput,
        wait::{ensure, wait_for},
    },
    loopback::{LoopbackCluster, WAIT_TIMEOUT},
};

const MEMBERS: [&str; 3] = ["n1", "n2", "n3"];

/// Copies the data directory of a stopped node.
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn take_image(cluster: &LoopbackCluster, node: &str) {
    let mut copy = Command::new("cp");
    copy.arg("-a").arg(cluster.data_dir(node)).arg(cluster.data_dir(&format!("{node}-image")));
    let _ = CommandOutput::capture(&mut copy, b"").expect_success();
}

fn boot_image(cluster: &mut LoopbackCluster, node: &str) {
    fs::remove_dir_all(cluster.data_dir(node)).unwrap();
    fs::rename(cluster.data_dir(&format!("{node}-image")), cluster.data_dir(node)).unwrap();
    cluster.start(node, None);
}

fn put(cluster: &LoopbackCluster, node: &str, name: &str) {
    cluster.wait_for_output(node, &format!("kv put /kv/shop/_/{name} x"), |_| true);
}

/// Waits until a command prints all of these texts, whatever its exit code.
fn wait_for_texts(cluster: &LoopbackCluster, node: &str, line: &str, texts: &[&str]) {
    wait_for(&format!("{texts:?} from `{line}` on {node}"), WAIT_TIMEOUT, || {
        let output = cluster.run_on(node, line).to_string();
        ensure(texts.iter().all(|text| output.contains(text)), &output)
    });
}

/// Returns a cluster with images of n1 and n2, which lack the key `newer`.
fn cluster_with_images() -> LoopbackCluster {
    let mut cluster = LoopbackCluster::new();
    cluster.bootstrap();
    put(&cluster, "n1", "shared");
    for node in ["n1", "n2"] {
        cluster.kill(node);
        take_image(&cluster, node);
        cluster.start(node, None);
        cluster.wait_for_output(node, "kv get /kv/shop/_/shared", |_| true);
    }
    put(&cluster, "n3", "newer");
    for node in MEMBERS {
        cluster.wait_for_output(node, "kv get /kv/shop/_/newer", |value| value.contains('x'));
    }
    cluster
}

#[test]
fn two_histories_are_kept_and_reported_until_one_is_chosen() {
    let mut cluster = cluster_with_images();
    for node in ["n1", "n2"] {
        cluster.kill(node);
    }
    // A member that is killed forgets which entries of its last second were committed, and `newer` is that young.
    cluster.stop("n3");
    for node in ["n1", "n2"] {
        boot_image(&mut cluster, node);
    }
    put(&cluster, "n1", "reverted");
    cluster.start("n3", None);
    for node in MEMBERS {
        let texts = ["TwoHistories", "that of n3 has been written since", "quorate cluster recover"];
        wait_for_texts(&cluster, node, "problems -o json", &texts);
    }
    assert_ne!(cluster.run_on("n3", "kv get /kv/shop/_/newer --request-timeout 3s").code, Some(0));

    for node in MEMBERS {
        cluster.stop(node);
    }
    let data_dir = cluster.data_dir("n3").display().to_string();
    let _ = cluster.run(&["cluster", "recover", "--data-dir", &data_dir, "--yes"]).expect_success();
    cluster.start("n3", None);
    let keys = cluster.wait_for_output("n3", "kv get /kv/shop/_/ --prefix --keys-only", |_| true);
    assert!(keys.contains("newer") && !keys.contains("reverted"), "{keys}");
    cluster.start("n1", None);
    wait_for_texts(&cluster, "n1", "status", &["recovered without this node"]);
}

#[test]
fn node_that_is_fenced_while_it_runs_rejects_clients() {
    let mut cluster = cluster_with_images();
    for node in ["n1", "n2"] {
        cluster.kill(node);
    }
    for node in ["n1", "n2"] {
        boot_image(&mut cluster, node);
    }
    for line in ["status", "cluster status", "problems"] {
        wait_for_texts(&cluster, "n1", line, &["has been fenced", "older copy"]);
    }
}

#[test]
fn deleted_store_is_repaired_and_a_store_that_was_set_aside_is_reported() {
    let mut cluster = LoopbackCluster::new();
    cluster.bootstrap();
    fs::remove_dir_all(cluster.data_dir("n3").join("store/log")).unwrap();
    put(&cluster, "n1", "written");
    wait_for_texts(&cluster, "n1", "problems -o json", &["StoreSetAside", "has been deleted"]);
    cluster.wait_for_output("n3", "kv get /kv/shop/_/written", |value| value.contains('x'));

    for entry in fs::read_dir(cluster.data_dir("n3")).unwrap().map(Result::unwrap) {
        if entry.file_name().to_string_lossy().starts_with("damaged-") {
            fs::remove_dir_all(entry.path()).unwrap();
        }
    }
    cluster.wait_for_output("n1", "problems -o json", |problems| !problems.contains("StoreSetAside"));
}

#[test]
fn members_that_joined_after_the_image_are_another_history() {
    let mut cluster = LoopbackCluster::new();
    cluster.start("n1", None);
    cluster.wait_for_output("n1", "upgrade status", |status| status.contains("Release:"));
    put(&cluster, "n1", "shared");
    cluster.kill("n1");
    take_image(&cluster, "n1");
    cluster.bootstrap();
    put(&cluster, "n1", "newer");
    for node in MEMBERS {
        cluster.kill(node);
    }
    boot_image(&mut cluster, "n1");
    for number in 0..30 {
        put(&cluster, "n1", &format!("reverted-{number}"));
    }
    for node in ["n2", "n3"] {
        cluster.start(node, None);
    }
    for node in ["n1", "n2"] {
        wait_for_texts(&cluster, node, "problems -o json", &["TwoHistories", "n1 started from an older copy"]);
    }
    assert!(cluster.wait_for_output("n2", "kv get /kv/shop/_/newer", |_| true).contains('x'));
}
