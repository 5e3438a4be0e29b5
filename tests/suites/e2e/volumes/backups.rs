//! Backups to a directory, and restores from it.

use std::fs;

use quorate_tests::e2e::{
    cluster::{DevCluster, WAIT_TIMEOUT},
    output::CommandOutput,
    wait::{ensure, wait_for},
};

use super::{
    PASSWORD, directory, files, last_operation,
    ledger::{self, CLAIM, LOG_CLAIM, Ledger},
    node_of, power_cycle, set_directory_target, shell, summary, wait_for_operations,
};

#[test]
fn files_are_restored_in_place_to_a_new_claim_and_by_plain_restic() {
    let cluster = DevCluster::single_node();
    cluster.load_images();
    let expected = files::deploy_filled(&cluster, "files");
    cluster.run("volume backup files").assert_error(1, &["backup setup"]);
    let target = set_directory_target(&cluster);
    let mistyped = format!("volume target set {}/share --password-file password", target.display());
    cluster.run(&mistyped).assert_error(1, &["mount or create the directory"]);
    let _ = cluster.run_ok("volume backup files");
    assert!(summary(&cluster, "files")["lastBackup"].is_i64());

    let restic = format!("RESTIC_PASSWORD='{PASSWORD}' restic --no-cache -r namespaces/default");
    shell(&target, &format!("{restic} restore latest --target ../plain"));
    let volume = summary(&cluster, "files")["volume"].as_str().unwrap().to_owned();
    assert_eq!(files::describe(&cluster.directory().join("plain").join(volume)), expected);

    // Only the ctime shows this change.
    let first = last_operation(&cluster).unwrap()["snapshot"].as_str().unwrap().to_owned();
    shell(
        &directory(&cluster, "files"),
        "cp -p hard-link ../time; echo next >hard-link; touch -r ../time hard-link; rm ../time",
    );
    let _ = cluster.run_ok("volume backup files");
    let _ = cluster.run_ok("volume restore copy --from files");
    assert_eq!(fs::read_to_string(directory(&cluster, "copy").join("hard-link")).unwrap(), "next\n");

    fs::write(directory(&cluster, "files").join("later"), "").unwrap();
    let _ = cluster.run_ok(&format!("volume restore files --snapshot {} --yes", &first[..8]));
    power_cycle(&cluster, "n1");
    assert_eq!(files::describe(&directory(&cluster, "files")), expected);
    files::assert_sparse(&directory(&cluster, "files"));
    files::wait_for_pod(&cluster, "files");
}

#[test]
fn tenant_reaches_only_its_own_backups_and_sees_their_failures() {
    let cluster = DevCluster::single_node();
    cluster.load_images();
    files::deploy(&cluster, "files", "");
    let target = set_directory_target(&cluster);
    let _ = cluster.run_ok("volume schedule files --every 1h");
    wait_for("a scheduled backup", WAIT_TIMEOUT * 3, || {
        let snapshots = cluster.json("volume snapshots files")?;
        ensure(snapshots[0]["isScheduled"] == true, snapshots.to_string())
    });
    wait_for_operations(&cluster);

    let _ = cluster.run_ok("create namespace lab");
    let context = cluster.run_ok("user add tenant --role admin -n lab -o context");
    fs::write(cluster.directory().join("context"), context).unwrap();
    shell(cluster.directory(), "install -D -m 600 context tenant/quorate/config.toml");
    let config = cluster.directory().join("tenant");
    let as_tenant = |args: &str| CommandOutput::capture(cluster.command(args).env("XDG_CONFIG_HOME", &config), b"");
    assert_eq!(as_tenant("volume snapshots -n lab -o json").expect_success().trim(), "[]");
    for args in [
        "snapshots -n default",
        "backup files -n default",
        "restore copy --from files -n default",
        "verify -n default",
        "verify --site",
        "target reset --yes",
        "target remove",
    ] {
        as_tenant(&format!("volume {args}")).assert_error_hint_optional(1, &["forbidden"]);
    }
    as_tenant("volume restore files -n lab").assert_error_hint_optional(1, &["no backup"]);

    // An unmounted share is an empty directory on the node's own disk.
    fs::rename(&target, cluster.directory().join("unmounted")).unwrap();
    fs::create_dir(&target).unwrap();
    assert_eq!(cluster.run("volume backup files --timeout 180s").code, Some(1));
    assert_eq!(fs::read_dir(&target).unwrap().count(), 0);
    wait_for("the problem", WAIT_TIMEOUT, || {
        let problems = cluster.run("problems");
        ensure(problems.stdout.contains("BackupFailed"), problems.to_string())
    });
}

#[test]
fn database_is_backed_up_under_load_and_across_a_power_cut() {
    let cluster = DevCluster::up();
    cluster.load_guestbook_images();
    let ledger = Ledger::start(&cluster);
    set_directory_target(&cluster);

    let node = node_of(&cluster, CLAIM);
    let _ = cluster.run_ok(&format!("volume backup {CLAIM} --no-wait"));
    wait_for("the copy to begin", WAIT_TIMEOUT, || {
        let operation = last_operation(&cluster)?;
        ensure(operation["phase"] != "Pending" && operation["phase"] != "Opening", operation.to_string())
    });
    power_cycle(&cluster, &node);
    wait_for_operations(&cluster);
    ledger.check();

    let before = ledger.acknowledged();
    let _ = cluster.run_ok(&format!("volume backup {CLAIM}"));
    let backup = last_operation(&cluster).unwrap();
    assert_eq!(backup["claims"].as_array().unwrap().len(), 2, "{backup}");
    assert!(backup["frozenMillis"].is_u64(), "{backup}");
    ledger.check();

    let all = ledger.finish();
    let _ = cluster.run_ok(&format!("volume restore {CLAIM} {LOG_CLAIM} --yes"));
    ledger::check_restored(&before, &all);
}
