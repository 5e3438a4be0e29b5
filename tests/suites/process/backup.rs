//! Tests of encrypted and scheduled backups with real daemons on loopback.

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use quorate_tests::{
    e2e::wait::{ensure, wait_for},
    loopback::{LoopbackCluster, WAIT_TIMEOUT},
};

const PASSWORD: &str = "q7Zx0Kp2Vw9Rj4Ty6Bn1Mc8H";
const PASSWORD_BASE64: &str = "cTdaeDBLcDJWdzlSajRUeTZCbjFNYzhI";

/// Starts a single node with a Secret that holds [`PASSWORD`].
fn cluster_with_secret() -> LoopbackCluster {
    let mut machines = LoopbackCluster::new();
    machines.start("n1", None);
    let manifest =
        format!("apiVersion: v1\nkind: Secret\nmetadata: {{name: db}}\nstringData: {{password: {PASSWORD}}}\n");
    machines.apply("n1", "db", &manifest);
    machines
}

fn path(machines: &LoopbackCluster, name: &str) -> String {
    machines.directory().join(name).display().to_string()
}

/// Generates an identity. Returns its path and its recipient.
fn keygen(machines: &LoopbackCluster, name: &str) -> (String, String) {
    let identity = path(machines, name);
    let recipient = machines.run(&["backup", "keygen", &identity]).expect_success();
    (identity, recipient.trim().to_owned())
}

fn contains(file: &str, text: &str) -> bool {
    let bytes = fs::read(file).unwrap_or_else(|error| panic!("failed to read {file}: {error}"));
    String::from_utf8_lossy(&bytes).contains(text)
}

/// Checks that the file does not show the Secret, and that a new node restored from it serves it.
fn assert_restores_secret(machines: &mut LoopbackCluster, node: &str, file: &str, key: &[&str]) {
    assert!(!contains(file, PASSWORD) && !contains(file, PASSWORD_BASE64), "{file} contains the Secret's value");
    let data = machines.data_dir(node).display().to_string();
    let restore = ["backup", "restore", file, "--data-dir", &data, "--name", node, "--context", node];
    let _ = machines.run(&[&restore[..], key].concat()).expect_success();
    // The second start no longer has the data keys that the backup carried unsealed.
    for _ in 0..2 {
        machines.start(node, None);
        machines.wait_for_output(node, "get secret db -o yaml", |secret| secret.contains(PASSWORD_BASE64));
        machines.stop(node);
    }
}

/// Lists a node's completed scheduled backups, oldest first.
fn scheduled_backups(directory: &Path) -> Vec<PathBuf> {
    let mut files: Vec<_> = fs::read_dir(directory).into_iter().flatten().flatten().map(|file| file.path()).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "age"));
    files.sort();
    files
}

#[test]
fn unencrypted_backup_warns_and_restores_secrets() {
    let mut machines = cluster_with_secret();
    let file = path(&machines, "plain.backup");
    let saved = machines.run_on("n1", &format!("backup save {file}"));
    assert!(saved.code == Some(0) && saved.stderr.contains("warning: the backup is not encrypted"), "{saved}");
    assert!(contains(&file, "kube-system"), "the search must be able to find clear text");
    assert_restores_secret(&mut machines, "m1", &file, &[]);
}

#[test]
fn stolen_backup_opens_only_with_its_key() {
    let mut machines = cluster_with_secret();
    let ((identity, recipient), (other_identity, _)) = (keygen(&machines, "identity"), keygen(&machines, "other"));
    let [for_recipient, for_passphrase, passphrase, other_passphrase] =
        ["recipient.age", "passphrase.age", "right.txt", "wrong.txt"].map(|name| path(&machines, name));
    fs::write(&passphrase, "\u{feff}correct horse\r\n").unwrap();
    fs::write(&other_passphrase, "battery staple\n").unwrap();
    let _ = machines.run_on("n1", &format!("backup save {for_recipient} --recipient {recipient}")).expect_success();
    let save = format!("backup save {for_passphrase} --passphrase-file -");
    let _ = machines.run_with_stdin("n1", &save, "correct horse\n").expect_success();

    let data = machines.data_dir("thief").display().to_string();
    let attempts: [(&str, &[&str], &str); 4] = [
        (&for_recipient, &[], "encrypted to age recipients"),
        (&for_recipient, &["--identity", &other_identity], "does not match any recipient"),
        (&for_passphrase, &[], "encrypted with a passphrase"),
        (&for_passphrase, &["--passphrase-file", &other_passphrase], "wrong passphrase"),
    ];
    for (file, key, cause) in attempts {
        assert!(!contains(file, "kube-system"), "{file} contains clear text");
        machines.run(&[&["backup", "inspect", file][..], key].concat()).assert_error(1, &[cause]);
        let restore = ["backup", "restore", file, "--data-dir", &data, "--context", "thief"];
        machines.run(&[&restore[..], key].concat()).assert_error(1, &[cause]);
        assert!(!Path::new(&data).exists());
    }

    assert_restores_secret(&mut machines, "m1", &for_recipient, &["--identity", &identity]);
    assert_restores_secret(&mut machines, "m2", &for_passphrase, &["--passphrase-file", &passphrase]);
}

#[test]
fn scheduled_backups_are_pruned_and_restore() {
    let mut machines = cluster_with_secret();
    let (identity, recipient) = keygen(&machines, "identity");
    assert_eq!(machines.run_on("n1", "backup schedule").expect_success(), "Scheduled backups are off\n");
    machines.run_on("n1", "backup schedule --every 1s").assert_error(2, &["no recipient", "backup keygen"]);
    let schedule = format!("backup schedule --every 1s --keep 2 --recipient {recipient}");
    let set = machines.run_on("n1", &schedule).expect_success();
    assert_eq!(machines.run_on("n1", "backup schedule").expect_success(), set);

    let directory = machines.data_dir("n1").join("backups");
    let first = wait_for("the first backup", WAIT_TIMEOUT, || {
        scheduled_backups(&directory).into_iter().next().ok_or_else(|| machines.read_log("n1"))
    });
    wait_for("the first backup to be pruned", WAIT_TIMEOUT, || {
        ensure(!first.exists() && scheduled_backups(&directory).len() == 2, machines.read_log("n1"))
    });
    assert_eq!(fs::metadata(&directory).unwrap().permissions().mode() & 0o777, 0o700);

    // A backup that became due while the node was down is saved at its start.
    let changed = machines.run_on("n1", "backup schedule --every 24h").expect_success();
    assert!(changed.contains("Keep:       2") && changed.contains(&recipient), "{changed}");
    machines.stop("n1");
    let files = scheduled_backups(&directory);
    let cluster = files[0].file_name().unwrap().to_str().unwrap().split('-').next().unwrap();
    let old = directory.join(format!("{cluster}-2001-01-01T00-00-00Z.backup.age"));
    files.iter().for_each(|file| fs::rename(file, &old).unwrap());
    machines.start("n1", None);
    let newest = wait_for("the missed backup", WAIT_TIMEOUT, || {
        scheduled_backups(&directory).into_iter().find(|file| *file != old).ok_or_else(|| machines.read_log("n1"))
    });

    machines.wait_for_output("n1", "backup schedule --off", |output| output == "Scheduled backups are off\n");
    assert_restores_secret(&mut machines, "m1", newest.to_str().unwrap(), &["--identity", &identity]);
}
