//! An idle pod whose volume has every kind of file and attribute.

use std::path::Path;

use quorate_tests::e2e::cluster::DevCluster;

use super::{directory, shell};

const WORKLOAD: &str = "
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: CLAIM}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}, SOURCE}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: CLAIM}
spec:
  selector: {matchLabels: {app: CLAIM}}
  strategy: {type: Recreate}
  template:
    metadata: {labels: {app: CLAIM}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: main, image: 'shop/hello:1', volumeMounts: [{name: data, mountPath: /data}]}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: CLAIM}}]
";

const FILL: &str = r#"
mkdir -m 2750 private empty
echo text >private/file
ln private/file hard-link
ln -s /etc/passwd absolute-link
mkfifo pipe
echo odd >"$(printf -- '-caf\351\n*')"
head -c 3M /dev/urandom >random
truncate -s 64M sparse
echo end >>sparse
python3 -c 'import os; os.setxattr("random", "user.origin", b"test")'
chown -R 1234:5678 private
chmod 4711 random
chown 999:999 .
chmod 750 .
sync -f .
"#;

const DESCRIBE: &str = r#"
find . -printf '%p %y %m %U:%G %n %l\n' | sort | cat -v
find . -type f -printf '%p %T@\n' -exec md5sum {} + | sort | cat -v
python3 -c 'import os; print(os.getxattr("random", "user.origin"))'
"#;

/// Gives the root a default ACL, which the existing files must not inherit in a copy. The user 10 is a line feed.
const ADD_ATTRIBUTES: &str = r#"
python3 - <<'END'
import os, struct
entries = [(1, 7, -1), (2, 6, 10), (4, 0, -1), (16, 6, -1), (32, 0, -1)]
acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)
os.setxattr(".", "system.posix_acl_default", acl)
os.setxattr(".", "user.root", b"\0\n\xff")
os.setxattr("private/file", "system.posix_acl_access", acl)
os.setxattr("random", "trusted.note", b"of the host")
END
"#;

const DESCRIBE_ATTRIBUTES: &str = r#"
python3 - <<'END'
import os
for path in [".", "empty", "hard-link", "pipe", "private", "private/file", "random"]:
    names = sorted(name for name in os.listxattr(path) if not name.startswith("security."))
    for name in names:
        print(path, name, os.getxattr(path, name))
END
"#;

/// Deploys a claim with further fields in its spec, and waits for its pod.
pub(super) fn deploy(cluster: &DevCluster, claim: &str, fields: &str) {
    apply(cluster, claim, fields);
    wait_for_pod(cluster, claim);
}

/// Like [`deploy`], without waiting.
pub(super) fn apply(cluster: &DevCluster, claim: &str, fields: &str) {
    cluster.apply(&WORKLOAD.replace("CLAIM", claim).replace("SOURCE", fields));
}

pub(super) fn wait_for_pod(cluster: &DevCluster, claim: &str) {
    let _ = cluster.run_ok(&format!("rollout status deployment/{claim} --timeout 180s"));
}

/// Deploys and fills a claim. Returns the description of its files.
pub(super) fn deploy_filled(cluster: &DevCluster, claim: &str) -> String {
    deploy(cluster, claim, "");
    let volume = directory(cluster, claim);
    shell(&volume, FILL);
    describe(&volume)
}

/// Returns the names, attributes and digests of the files in a directory.
pub(super) fn describe(volume: &Path) -> String {
    shell(volume, DESCRIBE)
}

/// Adds ACLs and attributes to a filled volume. Returns the description of those that a pod could have set.
pub(super) fn add_attributes(volume: &Path) -> String {
    shell(volume, ADD_ATTRIBUTES);
    let described = describe_attributes(volume);
    described.split_inclusive('\n').filter(|line| !line.contains(" trusted.")).collect()
}

pub(super) fn describe_attributes(volume: &Path) -> String {
    shell(volume, DESCRIBE_ATTRIBUTES)
}

pub(super) fn assert_sparse(volume: &Path) {
    let blocks: u64 = shell(volume, "stat -c %b sparse").trim().parse().unwrap();
    assert!(blocks < 4096, "the file of 64 MiB has {blocks} blocks");
}
