//! The health of background tasks, in `quorate status` and `/metrics` of real daemons on loopback.

use std::{fs, process::Command};

use quorate_proto::rpc::cluster_status::{ClusterHealth, TaskStatus};
use quorate_tests::{
    e2e::{
        output::CommandOutput,
        wait::{ensure, wait_for},
    },
    loopback::{LoopbackCluster, WAIT_TIMEOUT},
};

/// Returns the task `name` of `node` from the JSON status that `asked` prints.
fn task(machines: &LoopbackCluster, asked: &str, node: &str, name: &str) -> Result<TaskStatus, String> {
    let json = machines.run_on(asked, "status -o json").expect_success();
    let health: ClusterHealth = serde_json::from_str(&json).unwrap();
    health.tasks.into_iter().find(|task| task.node == node && task.name == name).ok_or(json)
}

/// Returns the metrics of n2.
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
pub(crate) fn metrics_of_n2(machines: &LoopbackCluster) -> String {
    let kubeconfig = machines.directory().join("kubeconfig");
    fs::write(&kubeconfig, machines.run_on("n2", "kubeconfig").expect_success()).unwrap();
    let mut command = Command::new("kubectl");
    command.env("HOME", machines.directory()).arg("--kubeconfig").arg(kubeconfig);
    command.args(["get", "--raw", "/api/v1/nodes/n2/proxy/metrics"]);
    CommandOutput::capture(&mut command, b"").expect_success()
}

/// Returns the value of a metric of the task `scheduled_backup` on n2.
fn backup_metric(machines: &LoopbackCluster, name: &str) -> f64 {
    let metrics = metrics_of_n2(machines);
    let prefix = format!("{name}{{task=\"scheduled_backup\"}} ");
    let value = metrics.lines().find_map(|line| line.strip_prefix(&prefix));
    value.unwrap_or_else(|| panic!("{name} is missing:\n{metrics}")).parse().unwrap()
}

#[test]
fn idle_tasks_of_a_healthy_cluster_have_a_last_success() {
    let mut machines = LoopbackCluster::new();
    // The only member is the leader, so it also runs the leader's tasks.
    machines.start("n1", None);
    machines.wait_until_ready("n1", "n1");

    // Simulated pods need no DNS listener and no pod network, so their tasks do not run here.
    for name in [
        "ingress_certificates",
        "leader",
        "mesh_listener",
        "peer_maintenance",
        "seed_probe",
        "store_auto_compaction",
        "store_lease_expiry",
        "store_rollback_check",
        "store_space_reclamation",
        "workers",
    ] {
        let reported = wait_for(&format!("a success of the task {name}"), WAIT_TIMEOUT, || {
            let task = task(&machines, "n1", "n1", name)?;
            ensure(task.last_success_time.is_some(), format!("{task:?}"))?;
            Ok(task)
        });
        assert_eq!(reported.errors, 0, "{reported:?}");
    }

    // The first scrub is a day away.
    let scrub = task(&machines, "n1", "n1", "store_scrub").unwrap();
    assert!(scrub.running && scrub.errors == 0, "{scrub:?}");
}

#[test]
fn failing_task_is_shown_on_other_nodes_until_it_recovers() {
    let mut machines = LoopbackCluster::new();
    machines.start("n1", None);
    let token = machines.token("n1");
    machines.start("n2", Some(&token));
    machines.wait_until_ready("n1", "n2");
    machines.join_worker("n1", "w1");

    // A file in place of the directory makes every backup on n2 fail, also for root.
    let directory = machines.data_dir("n2").join("backups");
    fs::write(&directory, "").unwrap();
    let identity = machines.directory().join("identity").display().to_string();
    let recipient = machines.run(&["backup", "keygen", &identity]).expect_success();
    let schedule = format!("backup schedule --every 1s --keep 2 --recipient {}", recipient.trim());
    let _ = machines.run_on("n1", &schedule).expect_success();

    for asked in ["n1", "n2"] {
        let status =
            machines.wait_for_output(asked, "status", |status| status.contains("Failing:    scheduled_backup on n2"));
        assert!(status.contains("Not a directory") && !status.contains("scheduled_backup on n1"), "{status}");
    }
    // Root on a worker is no administrator.
    let status = machines.wait_for_output("w1", "status -o json", |status| status.contains("\"n2\""));
    assert!(!status.contains("Not a directory") && !status.contains("scheduled_backup"), "{status}");
    assert_eq!(backup_metric(&machines, "quorate_task_failing"), 1.0);
    let errors = backup_metric(&machines, "quorate_task_errors_total");
    assert!(errors >= 2.0, "{errors}");

    fs::remove_file(&directory).unwrap();
    let recovered = wait_for("the backup task to recover", WAIT_TIMEOUT, || {
        let task = task(&machines, "n1", "n2", "scheduled_backup")?;
        ensure(task.failing_seconds.is_none(), format!("{task:?}"))?;
        Ok(task)
    });
    assert!(recovered.errors as f64 >= errors && recovered.last_error.is_some(), "{recovered:?}");
    assert!(recovered.last_success_time >= recovered.last_error_time, "{recovered:?}");
    assert_eq!(backup_metric(&machines, "quorate_task_failing"), 0.0);
    assert!(backup_metric(&machines, "quorate_task_last_success_timestamp_seconds") > 0.0);
    machines.wait_for_output("n1", "status", |status| !status.contains("Failing:"));

    // A worker shows its own tasks.
    let subscription = wait_for("the worker's tasks", WAIT_TIMEOUT, || task(&machines, "w1", "w1", "subscription"));
    assert!(subscription.running && subscription.last_success_time.is_some(), "{subscription:?}");
}
