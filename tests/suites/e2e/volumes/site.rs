//! The rebuild of a lost site from its backup target.

use quorate_tests::e2e::{
    cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
    images,
    wait::{ensure, wait_for},
};

use super::{
    ledger::{self, Ledger},
    set_directory_target,
};
use crate::service_host::Machine;

#[test]
fn one_command_rebuilds_objects_images_and_volumes_on_new_hosts() {
    let cluster = DevCluster::on_docker().with_three_hosts();
    let _ = cluster.run_ok(&format!("image load {}", images::guestbook(cluster.directory()).display()));
    cluster.apply("{apiVersion: v1, kind: Secret, metadata: {name: token}, stringData: {key: value}}");
    let ledger = Ledger::start(&cluster);
    let target = set_directory_target(&cluster);
    let before = ledger.acknowledged();
    let saved = cluster.run("site backup");
    assert!(saved.code == Some(0) && saved.stdout.contains("The site is backed up"), "{saved}");
    ledger.check();
    let all = ledger.finish();

    let _ = cluster.run_ok("dev down");
    cluster.create_hosts();
    let [first, others @ ..] = HOSTS.map(|name| Machine::new(&cluster, name));
    let password = cluster.directory().join("password");
    let restore = format!("quorate site restore {} --password-file {}", target.display(), password.display());
    let restore = format!("{restore} --nodes 3 {}", first.flags);
    first.succeed(&format!("{restore} --no-wait"));
    for machine in others {
        let token = first.succeed("quorate token create --uses 1");
        machine.succeed(&format!("quorate join --service {} {}", token.trim(), machine.flags));
    }
    // Repeated, the command follows the restore that is under way.
    let restored = first.succeed(&format!("{restore} --timeout 5m"));
    assert!(restored.contains("The site is restored."), "{restored}");
    // The new cluster has another ID, and the volumes of the old one.
    let backups = first.succeed(&format!("quorate volume snapshots {}", ledger::CLAIM));
    assert!(backups.contains("this volume in cluster"), "{backups}");

    ledger::check_restored(&before, &all);
    assert_eq!(first.succeed("quorate get secret token -o 'jsonpath={.data.key}' | base64 -d"), "value");
}

#[test]
fn long_restored_site_resumes_backups_once_the_former_misses_one() {
    let cluster = DevCluster::on_docker().with_three_hosts();
    let target = set_directory_target(&cluster);
    let _ = cluster.run_ok("backup schedule --cluster --every 1m");
    let _ = cluster.run_ok("site backup");
    let password = cluster.directory().join("password");
    let location = format!("{} --password-file {}", target.display(), password.display());
    let copy = Machine::new(&cluster, "n3");
    copy.succeed(&format!("quorate site restore {location} {}", copy.flags));
    let is_suspended = || copy.run("quorate problems").stdout.contains("BackupsSuspended");
    let backup_clusters = || {
        let listed = cluster.json(&format!("site snapshots {location}"))?;
        let clusters = listed.as_array().unwrap().iter().map(|backup| backup["cluster"].to_string());
        Ok::<_, String>(clusters.collect::<Vec<_>>())
    };

    // Without these backups, the copy would resume after 180 s.
    let last_backup = || cluster.json("volume target")?["lastSiteBackup"].as_i64().ok_or("none".to_owned());
    let first = wait_for("the living site", WAIT_TIMEOUT, last_backup);
    wait_for("further backups of the living site", WAIT_TIMEOUT * 6, || {
        ensure(last_backup()? > first + 185, "there are too few")
    });
    let clusters = backup_clusters().unwrap();
    let former = &clusters[0];
    assert!(is_suspended() && clusters.iter().all(|cluster| cluster == former), "{clusters:?}");

    let _ = cluster.run_ok("dev kill n1");
    let _ = cluster.run_ok("dev kill n2");
    wait_for("the copy to resume", WAIT_TIMEOUT * 5, || ensure(!is_suspended(), "it is suspended"));
    wait_for("a backup of the copy", WAIT_TIMEOUT, || {
        let clusters = backup_clusters()?;
        ensure(clusters.last() != Some(former), format!("{clusters:?}"))
    });
}
