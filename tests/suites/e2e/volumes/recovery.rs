//! The recovery of a namespace's data from ordinary mistakes and from damaged backups.

use std::{fs, path::PathBuf};

use quorate_tests::e2e::{
    cluster::{DevCluster, WAIT_TIMEOUT},
    output::CommandOutput,
    wait::{ensure, wait_for},
};
use serde_json::Value;

use super::{PASSWORD, create_directory_target, shell};

/// A claim whose pod writes all the time, so that its backups need a copy.
const WORKLOAD: &str = "
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {namespace: shop, name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {namespace: shop, name: app}
spec:
  selector: {matchLabels: {app: app}}
  strategy: {type: Recreate}
  template:
    metadata: {labels: {app: app}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: main
          image: shop/hello:1
          command: [sh, -c, 'trap exit TERM; while :; do echo line >>/data/log; sleep 0.1; done']
          volumeMounts: [{name: data, mountPath: /data}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
";

const CLONE: &str = "
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {namespace: shop, name: renamed}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 1Gi}}
  dataSource: {kind: PersistentVolumeClaim, name: data}
";

const HOST_PATH_WRITER: &str = "
apiVersion: apps/v1
kind: Deployment
metadata: {namespace: default, name: uploads}
spec:
  replicas: 0
  selector: {matchLabels: {app: uploads}}
  template:
    metadata: {labels: {app: uploads}}
    spec:
      containers: [{name: main, image: 'shop/hello:1', volumeMounts: [{name: uploads, mountPath: /uploads}]}]
      volumes: [{name: uploads, hostPath: {path: /srv/uploads}}]
";

/// rsync reads this name as a pattern with an escape.
const PHOTO: &str = r"photos\[2019] trip.jpg";

/// The namespace `shop` of a cluster with one node.
struct Shop {
    cluster: DevCluster,
    target: PathBuf,
}

impl Shop {
    fn run(&self, args: &str) -> CommandOutput {
        self.cluster.run(&format!("{args} -n shop"))
    }

    fn succeed(&self, args: &str) {
        let _ = self.run(args).expect_success();
    }

    fn json(&self, args: &str) -> Value {
        self.cluster.json(&format!("{args} -n shop")).unwrap()
    }

    fn wait_for_pod(&self) {
        self.succeed("rollout status deployment/app --timeout 180s");
    }

    fn wait_for_operations(&self) {
        wait_for("all operations to succeed", WAIT_TIMEOUT * 3, || {
            let operations = self.cluster.json("volume operations -A")?;
            let has_succeeded = |operation: &Value| operation["phase"] == "Succeeded" && operation["error"].is_null();
            ensure(operations.as_array().unwrap().iter().all(has_succeeded), operations.to_string())
        });
    }

    fn directory(&self, claim: &str) -> PathBuf {
        let claim = self.json(&format!("get pvc {claim}"));
        self.cluster.data_dir("n1").join("pods/volumes").join(claim["spec"]["volumeName"].as_str().unwrap())
    }

    fn assert_files(&self, claim: &str, orders: &str) {
        let directory = self.directory(claim);
        assert_eq!(fs::read_to_string(directory.join("orders")).unwrap(), orders);
        assert_eq!(fs::read_to_string(directory.join(PHOTO)).unwrap(), "picture");
    }

    fn assert_label(&self) {
        assert_eq!(self.json("get pvc data")["metadata"]["labels"]["tier"], "gold");
    }
}

/// The steps share a cluster and its backups, because each call of restic takes a second.
#[test]
fn data_survives_mistakes_and_damaged_backups_are_reported() {
    let cluster = DevCluster::single_node();
    cluster.load_images();
    let _ = cluster.run_ok("create namespace shop");
    cluster.apply("{apiVersion: v1, kind: Secret, metadata: {namespace: shop, name: token}, stringData: {key: value}}");
    cluster.apply(WORKLOAD);
    let shop = Shop { target: create_directory_target(&cluster), cluster };
    shop.wait_for_pod();
    shop.succeed("label pvc data tier=gold");
    let directory = shop.directory("data");
    fs::write(directory.join("orders"), "saved").unwrap();
    fs::write(directory.join(PHOTO), "picture").unwrap();
    shell(&directory, "head -c 2M /dev/urandom >random");

    let backup = check_setup(&shop);
    shop.run(&format!("backup delete {backup} --yes")).assert_error(1, &["the last backup", "--force"]);
    check_undo_of_repeated_restore(&shop);
    check_deletion_of_clone_source(&shop);
    check_choice_of_origin(&shop, &backup);
    check_namespace_restore(&shop);
    check_damage(&shop);
    check_reset(&shop);
}

/// Sets backups up twice, and then ends their schedule. Returns the short ID of the claim's only backup.
fn check_setup(shop: &Shop) -> String {
    let cluster = &shop.cluster;
    let setup = format!("backup setup {} --password-file password", shop.target.display());
    let _ = cluster.run_ok(&setup);
    wait_for("the first backups to be verified", WAIT_TIMEOUT * 3, || {
        let (list, target) = (cluster.json("volume list -n shop")?, cluster.json("volume target")?);
        let is_verified = list["items"][0]["lastVerified"].is_i64() && target["lastSiteVerified"].is_i64();
        ensure(is_verified, format!("{list} {target}"))
    });
    shop.wait_for_operations();
    let operations = shop.json("volume operations");
    assert!(operations[0]["frozenMillis"].as_u64() > Some(0), "the volume must be busy: {operations}");

    let before = cluster.json("volume target").unwrap();
    let _ = cluster.run_ok(&setup);
    cluster.settle();
    shop.wait_for_operations();
    assert_eq!(cluster.json("volume target").unwrap(), before);
    let backups = shop.json("volume snapshots");
    assert_eq!(backups.as_array().unwrap().len(), 1, "{backups}");

    // A claim that is created again would get its first backup at any moment.
    let _ = cluster.run_ok("volume schedule --cluster --off");
    backups[0]["id"].as_str().unwrap()[..8].to_owned()
}

fn check_undo_of_repeated_restore(shop: &Shop) {
    fs::write(shop.directory("data").join("orders"), "unsaved").unwrap();
    for _ in 0..2 {
        shop.succeed("restore claim data --yes");
        shop.assert_files("data", "saved");
    }
    for orders in ["saved", "unsaved"] {
        shop.succeed("volume restore data --undo --yes");
        shop.assert_files("data", orders);
    }
    shop.run("volume restore data --undo --yes").assert_error(1, &["left to undo"]);
}

/// Renames the claim as in Kubernetes, and then deletes the new one too.
fn check_deletion_of_clone_source(shop: &Shop) {
    shop.succeed("delete deployment app");
    shop.cluster.apply(CLONE);
    shop.succeed("delete pvc data --timeout 180s");
    wait_for("the clone to have its data", WAIT_TIMEOUT, || {
        let list = shop.cluster.json("volume list -n shop")?;
        let clone = &list["items"][0];
        ensure(clone["phase"] == "Bound" && clone["operation"].is_null(), list.to_string())
    });
    shop.assert_files("renamed", "unsaved");
    shop.succeed("delete pvc renamed");
}

/// Creates the claim again, and backs up its new volume. `backup` is of the earlier one.
fn check_choice_of_origin(shop: &Shop, backup: &str) {
    shop.cluster.apply(WORKLOAD);
    shop.wait_for_pod();
    shop.succeed("volume backup data");
    let refused = shop.run("volume restore data --yes");
    refused.assert_error(1, &["different volumes", "--snapshot ID"]);
    let has_earlier = refused.stderr.lines().any(|row| row.starts_with(backup) && row.contains("earlier volume"));
    assert!(has_earlier && refused.stderr.contains("this volume"), "{refused}");
    assert!(!shop.directory("data").join("orders").exists());

    shop.succeed(&format!("volume restore data --snapshot {backup} --yes"));
    shop.assert_files("data", "saved");
    shop.assert_label();
}

fn check_namespace_restore(shop: &Shop) {
    let cluster = &shop.cluster;
    cluster.apply(HOST_PATH_WRITER);
    fs::write(shop.directory("data").join("orders"), "latest").unwrap();
    let saved = cluster.run("site backup");
    assert!(saved.code == Some(0) && saved.stderr.contains("host path /srv/uploads"), "{saved}");
    assert!(!saved.stdout.contains("The site is backed up"), "{saved}");

    let _ = cluster.run_ok("delete namespace shop --timeout 180s");
    let _ = cluster.run_ok("restore namespace shop --yes");
    shop.wait_for_pod();
    shop.assert_files("data", "latest");
    shop.assert_label();
    assert_eq!(shop.json("get secret token")["data"]["key"], "dmFsdWU=");
}

fn check_damage(shop: &Shop) {
    shell(
        &shop.target.join("namespaces/shop"),
        "printf rotten | dd of=\"$(ls -S data/*/* | head -1)\" bs=1 seek=100000 conv=notrunc",
    );
    shop.run("volume verify").assert_error(1, &["damaged", "backup target reset"]);
    wait_for("the problem", WAIT_TIMEOUT, || {
        let problems = shop.run("problems");
        ensure(problems.stdout.contains("BackupDamaged"), problems.to_string())
    });
}

/// Moves the damaged repository aside, and puts another one in its place.
fn check_reset(shop: &Shop) {
    let repository = shop.target.join("namespaces/shop");
    fs::rename(&repository, shop.cluster.directory().join("damaged")).unwrap();
    shop.run("volume backup data").assert_error_hint_optional(1, &["is missing", "backup target reset"]);
    assert!(!repository.exists());
    shell(&shop.target, &format!("RESTIC_PASSWORD='{PASSWORD}' restic --no-cache -r namespaces/shop init"));
    shop.run("volume backup data").assert_error_hint_optional(1, &["been replaced", "backup target reset"]);

    // The command has reported the node's failure before the leader has cleaned up after it.
    wait_for("the failed backup to end", WAIT_TIMEOUT, || {
        let operations = shop.cluster.json("volume operations -n shop")?;
        let has_ended = |operation: &Value| operation["phase"] == "Succeeded" || operation["phase"] == "Failed";
        ensure(operations.as_array().unwrap().iter().all(has_ended), operations.to_string())
    });
    let _ = shop.cluster.run_ok("volume target reset --yes");
    shop.succeed("volume backup data");
    wait_for("the problems to end", WAIT_TIMEOUT, || {
        let problems = shop.run("problems");
        ensure(!problems.stdout.contains("Backup"), problems.to_string())
    });
}
