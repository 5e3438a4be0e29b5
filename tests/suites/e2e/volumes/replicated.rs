//! The class `replicated` on development hosts, which cannot use DRBD.

use quorate_tests::e2e::{
    cluster::{DevCluster, WAIT_TIMEOUT},
    wait::{ensure, wait_for},
};

use super::files;

/// The ways in which a host names what it lacks. Which one applies depends on the machine.
const REQUIREMENTS: [&str; 3] = ["the kernel has no module", "install the package", "the module drbd"];

#[test]
fn replicated_claim_stays_pending_and_names_what_the_hosts_lack() {
    let cluster = DevCluster::up();
    cluster.load_images();
    files::apply(&cluster, "replicated", "storageClassName: replicated");
    wait_for("the claim to name a missing module or package", WAIT_TIMEOUT, || {
        let conditions = cluster.json("get pvc replicated")?["status"]["conditions"].to_string();
        ensure(REQUIREMENTS.iter().any(|requirement| conditions.contains(requirement)), &conditions)
    });

    // The default class still works, which also gives the controller time to bind the other claim.
    files::deploy(&cluster, "local", "");
    let claim = cluster.json("get pvc replicated").unwrap();
    assert_eq!(claim["status"]["phase"], "Pending", "{claim}");
    assert!(claim["spec"]["volumeName"].is_null(), "{claim}");
}
