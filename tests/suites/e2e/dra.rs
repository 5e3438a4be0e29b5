//! ResourceClaims with a real DRA driver in a DaemonSet. The only device is on a worker.

use std::{path::Path, process::Command};

use quorate_tests::e2e::{
    cluster::{DevCluster, WAIT_TIMEOUT},
    output::CommandOutput,
    process,
    wait::{ensure, wait_for},
};

use crate::workers::demote;

const WORKER: &str = "n2";

/// A pod with a claim of its own, which only the container `main` refers to.
const POD: &str = "
apiVersion: v1
kind: Pod
metadata: {name: POD_NAME}
spec:
  terminationGracePeriodSeconds: 1
  resourceClaims: [{name: card, resourceClaimTemplateName: card}]
  containers:
    - {name: main, image: 'test/dra:1', resources: {claims: [{name: card}]}}
    - {name: other, image: 'test/dra:1'}
";

#[test]
fn dra_device_passes_from_pod_to_pod_and_leaves_with_its_driver() {
    let cluster = start_cluster();
    cluster.apply(&POD.replace("POD_NAME", "first"));
    let first = wait_for_claim(&cluster, "first");
    assert_eq!(claim_in(&cluster, "first", "other"), Ok(String::new()), "this container names no claim");

    cluster.apply(&POD.replace("POD_NAME", "second"));
    wait_for("the second pod to find no free device", WAIT_TIMEOUT, || {
        let pod = cluster.json("get pod second")?;
        let mut conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
        ensure(conditions.any(|condition| condition["reason"] == "Unschedulable"), pod.to_string())
    });
    assert_eq!(cdi_specs(&cluster), [format!("{first}.json")]);

    // The daemon that unprepares the claim knows it only from the checkpoint.
    process::kill_and_wait(cluster.daemon_pid(WORKER));
    let _ = cluster.run_ok("delete pod first --force --wait=false");
    let _ = cluster.run_ok(&format!("dev start {WORKER}"));
    let second = wait_for_claim(&cluster, "second");
    assert_eq!(cdi_specs(&cluster), [format!("{second}.json")], "the first claim must be unprepared");

    let _ = cluster.run_ok("delete pod second --timeout 60s");
    assert!(cdi_specs(&cluster).is_empty(), "a pod must stay until its claim is unprepared");

    let _ = cluster.run_ok("delete daemonset driver -n kube-system --wait=false");
    wait_for("the driver's ResourceSlice to be deleted", WAIT_TIMEOUT * 2, || {
        let slices = cluster.json("get resourceslices")?;
        ensure(slices["items"][0].is_null(), slices.to_string())
    });
}

#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn start_cluster() -> DevCluster {
    let cluster = DevCluster::without_hosts();
    let _ = cluster.run_ok("dev up --nodes 2");
    demote(&cluster, WORKER);
    let archive = cluster.directory().join("dra.tar");
    let mut build = Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("suites/e2e/csi/image"));
    build.arg(env!("CARGO_BIN_EXE_dra-test-driver")).arg(&archive).arg("test/dra:1");
    let _ = CommandOutput::capture(&mut build, b"").expect_success();
    let _ = cluster.run_ok(&format!("dev load {}", archive.display()));
    cluster.apply(include_str!("dra/driver.yaml"));
    cluster
}

/// Returns the variable that the driver's CDI device sets in a container.
fn claim_in(cluster: &DevCluster, pod: &str, container: &str) -> Result<String, String> {
    let mut command = cluster.command(&format!("exec {pod} -c {container} -- sh -c"));
    let output = CommandOutput::capture(command.arg("echo \"$CLAIM\""), b"");
    ensure(output.code == Some(0), output.to_string()).map(|()| output.stdout.trim().to_owned())
}

/// Waits until both containers of a pod run and the first has its device. Returns the name of its claim.
fn wait_for_claim(cluster: &DevCluster, name: &str) -> String {
    wait_for(&format!("the pod {name} to get its device"), WAIT_TIMEOUT, || {
        let pod = cluster.json(&format!("get pod {name}"))?;
        claim_in(cluster, name, "other").map_err(|error| format!("{error}\n{}", pod["status"]))?;
        let claim = claim_in(cluster, name, "main")?;
        let generated = &pod["status"]["resourceClaimStatuses"][0]["resourceClaimName"];
        ensure(*generated == claim, format!("the container has `{claim}`: {pod}")).map(|()| claim)
    })
}

/// Returns the files that the driver has written on the worker.
fn cdi_specs(cluster: &DevCluster) -> Vec<String> {
    cluster.exec_on(WORKER, "ls /var/run/cdi").expect_success().lines().map(str::to_owned).collect()
}
