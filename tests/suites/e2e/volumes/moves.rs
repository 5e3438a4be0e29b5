//! Moves, clones, imports and exports.

use std::fs;

use quorate_tests::e2e::{
    cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
    wait::{ensure, wait_for},
};

use super::{
    directory, directory_on, files, last_operation,
    ledger::{CLAIM, LOG_CLAIM, Ledger},
    node_of, power_cycle, set_directory_target, shell, summary, wait_for_operations,
};

fn other_host(host: &str) -> &'static str {
    HOSTS.into_iter().find(|other| *other != host).unwrap()
}

/// Checks that only the claim's node has its data, in the volumes or in a work directory.
fn wait_for_single_copy(cluster: &DevCluster, claim: &str) {
    let row = summary(cluster, claim);
    let volume = row["volume"].as_str().unwrap();
    wait_for("a single copy", WAIT_TIMEOUT, || {
        let search = format!("find pods/volumes -maxdepth 5 -type d -name {volume} 2>/dev/null || true");
        let copies = HOSTS.map(|host| shell(&cluster.data_dir(host), &search).lines().count());
        ensure(copies == HOSTS.map(|host| usize::from(row["node"] == host)), format!("{copies:?} for {row}"))
    });
}

#[test]
fn files_keep_their_attributes_in_moves_clones_and_archives() {
    let cluster = DevCluster::up();
    cluster.load_images();
    let expected = files::deploy_filled(&cluster, "files");
    let source = node_of(&cluster, "files");
    let target = other_host(&source);
    cluster.run(&format!("volume move files {source}")).assert_error_hint_optional(1, &["already"]);
    cluster.run("volume move files nowhere").assert_error_hint_optional(1, &["nowhere"]);

    let _ = cluster.run_ok(&format!("volume move files {target}"));
    assert_eq!(node_of(&cluster, "files"), target);
    assert_eq!(files::describe(&directory(&cluster, "files")), expected);
    files::assert_sparse(&directory(&cluster, "files"));
    assert!(!directory_on(&cluster, "files", &source).exists());
    files::wait_for_pod(&cluster, "files");
    assert_eq!(cluster.run_ok("exec deploy/files -- cat /data/hard-link"), "text\n");

    files::deploy(&cluster, "clone", "dataSource: {kind: PersistentVolumeClaim, name: files}");
    assert_eq!(files::describe(&directory(&cluster, "clone")), expected);
    assert!(summary(&cluster, "clone")["usedBytes"].as_u64().unwrap() > 3 << 20);

    let attributes = files::add_attributes(&directory(&cluster, "files"));
    let _ = cluster.run_ok("volume export files files.tar");
    cluster.apply(
        "{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: imported}, \
         spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}",
    );
    let import = cluster.run("volume import imported files.tar");
    assert!(import.code == Some(0) && import.stderr.contains("kept: trusted.note, first on ./random"), "{import}");
    power_cycle(&cluster, &node_of(&cluster, "imported"));
    let imported = directory(&cluster, "imported");
    assert_eq!(shell(&imported, "stat -c '%u %h' private/file"), "1234 2\n");
    assert_eq!(
        fs::read(imported.join("random")).unwrap(),
        fs::read(directory(&cluster, "files").join("random")).unwrap()
    );
    assert_eq!(files::describe_attributes(&imported), attributes);
    cluster.run("volume import imported files.tar").assert_error(1, &["--force"]);

    // Its pod keeps the claim.
    files::wait_for_pod(&cluster, "files");
    let _ = cluster.run_ok("delete pvc files --wait=false");
    cluster.run("volume import files files.tar --force").assert_error_hint_optional(1, &["being deleted"]);
    let _ = cluster.run_ok("volume export files exported");
    assert_eq!(files::describe_attributes(&cluster.directory().join("exported")), attributes);
    let _ = cluster.run_ok("delete deployment files clone");

    let _ = cluster.run_ok("volume import imported exported --force");
    assert_eq!(files::describe_attributes(&imported), attributes);
    check_drain_of_retained_volume(&cluster, "imported");
}

/// Deletes a claim but retains its volume, and drains the volume's node.
fn check_drain_of_retained_volume(cluster: &DevCluster, claim: &str) {
    let source = node_of(cluster, claim);
    let expected = files::describe(&directory(cluster, claim));
    let name = summary(cluster, claim)["volume"].as_str().unwrap().to_owned();
    let _ = cluster.run_ok(&format!(r#"patch pv {name} -p {{"spec":{{"persistentVolumeReclaimPolicy":"Retain"}}}}"#));
    let _ = cluster.run_ok(&format!("delete pvc {claim}"));
    let released = || {
        wait_for("the volume to be released", WAIT_TIMEOUT, || {
            let volume = cluster.json(&format!("get pv {name}"))?;
            ensure(volume["status"]["phase"] == "Released", volume.to_string())?;
            Ok(volume)
        })
    };
    let before = released();

    let _ = cluster.run_ok(&format!("drain {source} --move-volumes"));
    let after = released();
    for field in ["claimRef", "persistentVolumeReclaimPolicy"] {
        assert_eq!(after["spec"][field], before["spec"][field]);
    }
    let target = after.pointer("/spec/nodeAffinity/required/nodeSelectorTerms/0/matchExpressions/0/values/0");
    let target = target.unwrap().as_str().unwrap();
    assert_ne!(target, source);
    assert_eq!(files::describe(&cluster.data_dir(target).join("pods/volumes").join(&name)), expected);
    assert!(!cluster.run_ok("get pvc -n kube-system").contains(&name));
}

#[test]
fn node_accepts_a_move_after_a_power_cut_that_follows_the_deletion_of_its_last_volume() {
    let cluster = DevCluster::up();
    cluster.load_images();
    files::deploy_filled(&cluster, "deleted");
    let target = node_of(&cluster, "deleted");
    let volume = summary(&cluster, "deleted")["volume"].as_str().unwrap().to_owned();
    let _ = cluster.run_ok(&format!("cordon {target}"));
    let expected = files::deploy_filled(&cluster, "files");
    let _ = cluster.run_ok(&format!("uncordon {target}"));

    let _ = cluster.run_ok("delete deployment/deleted pvc/deleted");
    let _ = cluster.run_ok(&format!("wait pv/{volume} --for delete --timeout 120s"));
    power_cycle(&cluster, &target);
    let _ = cluster.run_ok(&format!("wait node/{target} --for condition=Ready --timeout 120s"));

    let _ = cluster.run_ok(&format!("volume move files {target}"));
    assert_eq!(files::describe(&directory(&cluster, "files")), expected);
}

#[test]
fn drain_moves_a_database_with_all_acknowledged_commits() {
    let cluster = DevCluster::up();
    cluster.load_guestbook_images();
    let ledger = Ledger::start(&cluster);
    let source = node_of(&cluster, CLAIM);

    let _ = cluster.run_ok(&format!("drain {source} --move-volumes"));
    let target = node_of(&cluster, CLAIM);
    assert_ne!(target, source);
    assert_eq!(node_of(&cluster, LOG_CLAIM), target);
    ledger.check();
    wait_for_single_copy(&cluster, CLAIM);

    // A worker has no store, but sends and receives volumes like a member.
    let _ = cluster.run_ok(&format!("uncordon {source}"));
    let _ = cluster.run_ok(&format!("node demote {source}"));
    let _ = cluster.run_ok(&format!("wait node/{source} --for condition=Ready --timeout 120s"));
    let move_to = |node: &str| {
        let _ = cluster.run_ok(&format!("volume move {CLAIM} {node} --timeout 180s"));
        assert_eq!(node_of(&cluster, CLAIM), node);
        ledger.check();
    };
    move_to(&source);

    // It also writes backups and tests their restore, with only the namespace's password.
    set_directory_target(&cluster);
    let _ = cluster.run_ok(&format!("volume backup {CLAIM}"));
    let _ = cluster.run_ok(&format!("volume verify {CLAIM} --restore"));
    let operations = cluster.json("volume operations").unwrap();
    for action in ["Backup", "TestRestore"] {
        let operation = operations.as_array().unwrap().iter().find(|operation| operation["action"] == action);
        assert_eq!(operation.unwrap()["node"], source.as_str(), "{operations}");
    }
    assert!(summary(&cluster, CLAIM)["lastVerified"].is_i64());
    move_to(&target);
}

#[test]
fn power_cuts_during_a_move_leave_one_copy_with_all_commits() {
    const PHASES: [&str; 5] = ["Pending", "Copying", "Stopping", "Finishing", "Cleaning"];
    let cluster = DevCluster::up();
    cluster.load_guestbook_images();
    let ledger = Ledger::start(&cluster);
    // The operation runs on while the power is cut, so the exact point varies, and every point must be safe.
    for (phase, cuts_source) in [(1, true), (2, false), (3, true), (3, false), (4, false)] {
        let source = node_of(&cluster, CLAIM);
        let target = other_host(&source);
        let _ = cluster.run_ok(&format!("volume move {CLAIM} {target} --no-wait"));
        wait_for(PHASES[phase], WAIT_TIMEOUT, || {
            let operation = last_operation(&cluster)?;
            ensure(!PHASES[..phase].contains(&operation["phase"].as_str().unwrap()), operation.to_string())
        });
        power_cycle(&cluster, if cuts_source { &source } else { target });

        let operation = wait_for_operations(&cluster);
        let expected = if operation["phase"] == "Succeeded" { target } else { &source };
        assert_eq!(node_of(&cluster, CLAIM), expected, "{operation}");
        ledger.check();
        wait_for_single_copy(&cluster, CLAIM);
        wait_for_single_copy(&cluster, LOG_CLAIM);
        cluster.wait_for_voters();
    }
}
