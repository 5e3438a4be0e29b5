//! Job and CronJob tests on real engines.
//!
//! CronJobs fire only on full minutes, so they are created first and the Job tests run meanwhile.

use std::time::Duration;

use quorate_tests::e2e::{
    cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
    output::CommandOutput,
    wait::{ensure, wait_for},
};

/// Time within which an every-minute schedule fires twice.
const TWO_MINUTES: Duration = Duration::from_secs(120);

/// A command that runs until it is terminated.
const ENDLESS: &str = "sleep 100000";

/// Returns a Job whose pods run `command`.
fn job(name: &str, spec: &str, command: &str) -> String {
    format!(
        "
apiVersion: batch/v1
kind: Job
metadata: {{name: {name}}}
spec:
  {spec}
  template:
    spec:
      restartPolicy: Never
      terminationGracePeriodSeconds: 1
      containers: [{{name: work, image: shop/hello:1, command: [sh, -c, '{command}']}}]
"
    )
}

/// Returns a CronJob whose Jobs run `command`.
fn cron_job(name: &str, schedule: &str, spec: &str, command: &str) -> String {
    format!(
        "
apiVersion: batch/v1
kind: CronJob
metadata: {{name: {name}}}
spec:
  schedule: '{schedule}'
  {spec}
  jobTemplate:
    spec:
      template:
        spec:
          restartPolicy: Never
          terminationGracePeriodSeconds: 1
          containers: [{{name: work, image: shop/hello:1, command: [sh, -c, '{command}']}}]
"
    )
}

/// Returns CronJobs that fire every minute, either always or during the current and the next hour
/// in Tokyo (UTC+9).
fn cron_jobs(hour: u32) -> String {
    let (in_tokyo, always) = (format!("* {},{} * * *", (hour + 9) % 24, (hour + 10) % 24), "* * * * *");
    let all = [
        cron_job("there", &in_tokyo, "timeZone: Asia/Tokyo", "echo it is time"),
        cron_job("here", &in_tokyo, "suspend: false", "echo it is time"),
        cron_job("paused", always, "suspend: true", "echo it is time"),
        // This is created before `after`, so that its first run is not later than that of `after`.
        cron_job("instead", always, "concurrencyPolicy: Replace", ENDLESS),
        cron_job("after", always, "concurrencyPolicy: Forbid", ENDLESS),
    ];
    all.join("---")
}

#[test]
fn jobs_complete_or_fail_and_cron_jobs_follow_schedule() {
    let cluster = DevCluster::on_docker().with_three_hosts();
    cluster.load_images();
    let hour = cluster.exec_on("n1", "date -u +%H").expect_success().trim().parse().unwrap();
    cluster.apply(&cron_jobs(hour));

    let parts = "completions: 4\n  parallelism: 2\n  completionMode: Indexed";
    cluster.apply(&job("numbered", parts, "echo part $JOB_COMPLETION_INDEX"));
    cluster.apply(&job("vain", "backoffLimit: 0", "exit 3"));
    cluster.apply(&job("endless", "completions: 1", ENDLESS));
    check_indexed_job_and_ttl(&cluster);
    wait_until_failed(&cluster, "vain", "BackoffLimitExceeded");
    check_suspend_and_deadline(&cluster);
    let _ = cluster.run_ok("delete jobs vain endless");

    check_cron_jobs(&cluster);
    let _ = cluster.run_ok("delete cronjobs --all");
    wait_for("all Jobs and pods to be deleted", WAIT_TIMEOUT, || {
        let left = cluster.run_ok("get pods,jobs -o name");
        ensure(left.trim().is_empty(), left)
    });
}

/// Patches the spec of a Job.
fn patch_job_spec(cluster: &DevCluster, job: &str, spec: &str) {
    let mut command = cluster.command(&format!("patch job {job} -p"));
    let _ = CommandOutput::capture(command.arg(format!("spec: {spec}")), b"").expect_success();
}

/// Returns the names of the running containers of a Job or CronJob on all engines. Each pod has a
/// sandbox and one container.
fn containers(cluster: &DevCluster, owner: &str) -> Vec<String> {
    let listed = HOSTS.map(|host| cluster.exec_on(host, "docker ps --format {{.Names}}").expect_success());
    let names = listed.iter().flat_map(|listed| listed.lines());
    names.filter(|name| name.contains(&format!("_{owner}-"))).map(str::to_owned).collect()
}

/// Waits until a Job has one failed pod and a `Failed` condition with `reason`.
fn wait_until_failed(cluster: &DevCluster, job: &str, reason: &str) {
    wait_for("the Job to fail", WAIT_TIMEOUT, || {
        let status = cluster.json(&format!("get job {job}"))?["status"].clone();
        let conditions = status["conditions"].as_array().cloned().unwrap_or_default();
        let failed = conditions.iter().any(|condition| condition["type"] == "Failed" && condition["reason"] == reason);
        ensure(failed && status["failed"] == 1, status.to_string())
    });
}

fn check_indexed_job_and_ttl(cluster: &DevCluster) {
    wait_for("the Job to complete", WAIT_TIMEOUT, || {
        let status = cluster.json("get job numbered")?["status"].clone();
        let done =
            status["succeeded"] == 4 && status["completedIndexes"] == "0-3" && status["completionTime"].is_string();
        ensure(done, status.to_string())
    });
    let listed = cluster.json("get pods -l batch.kubernetes.io/job-name=numbered").unwrap();
    let mut output: Vec<String> = listed["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(|pod| cluster.run_ok(&format!("logs {}", pod["metadata"]["name"].as_str().unwrap())).trim().to_owned())
        .collect();
    output.sort();
    assert_eq!(output, ["part 0", "part 1", "part 2", "part 3"]);

    patch_job_spec(cluster, "numbered", "{ttlSecondsAfterFinished: 1}");
    wait_for("the Job and its pods to be deleted", WAIT_TIMEOUT, || {
        let left = cluster.run_ok("get jobs,pods -o name");
        ensure(!left.contains("numbered"), left)
    });
}

fn check_suspend_and_deadline(cluster: &DevCluster) {
    let wait_until_running = || {
        wait_for("a running pod", WAIT_TIMEOUT, || {
            let running = containers(cluster, "endless");
            ensure(running.len() == 2, running.join(" "))
        });
    };
    let wait_until_stopped = |status: &str| {
        wait_for("the Job to report its status and have no containers", WAIT_TIMEOUT, || {
            let (shown, running) = (cluster.run_ok("get job endless"), containers(cluster, "endless"));
            ensure(shown.contains(status) && running.is_empty(), format!("{shown}{running:?}"))
        });
    };
    wait_until_running();
    patch_job_spec(cluster, "endless", "{suspend: true}");
    wait_until_stopped("Suspended");
    patch_job_spec(cluster, "endless", "{suspend: false}");
    wait_until_running();
    patch_job_spec(cluster, "endless", "{activeDeadlineSeconds: 10}");
    wait_until_failed(cluster, "endless", "DeadlineExceeded");
    wait_until_stopped("Failed");
}

/// Returns the scheduled minutes of a CronJob's Jobs, which are the suffixes of their names.
fn scheduled_minutes(cluster: &DevCluster, cron_job: &str) -> Vec<String> {
    let (jobs, start) = (cluster.run_ok("get jobs -o name"), format!("job.batch/{cron_job}-"));
    jobs.lines().filter_map(|name| name.strip_prefix(&start)).map(str::to_owned).collect()
}

fn check_cron_jobs(cluster: &DevCluster) {
    wait_for("a successful run on the Tokyo schedule", TWO_MINUTES + WAIT_TIMEOUT, || {
        let status = cluster.json("get cronjob there")?["status"].clone();
        ensure(status["lastSuccessfulTime"].is_string(), status.to_string())
    });
    let first = wait_for("one replaced run and one that keeps running", TWO_MINUTES + WAIT_TIMEOUT, || {
        let (instead, after) = (scheduled_minutes(cluster, "instead"), scheduled_minutes(cluster, "after"));
        let replaced = matches!((&instead[..], &after[..]), ([last], [first]) if last > first);
        ensure(replaced, format!("instead: {instead:?}, after: {after:?}")).map(|()| after.concat())
    });
    assert_eq!(
        [scheduled_minutes(cluster, "here"), scheduled_minutes(cluster, "paused")].concat(),
        [""; 0],
        "these CronJobs must not have run"
    );
    wait_for("only the containers of the latest run", WAIT_TIMEOUT, || {
        let (last, running) = (scheduled_minutes(cluster, "instead").concat(), containers(cluster, "instead"));
        ensure(running.len() == 2 && running.iter().all(|name| name.contains(&last)), format!("{last}: {running:?}"))
    });

    for (cron_job, why) in
        [("after", format!("is waiting for `after-{first}` to finish")), ("paused", "suspended".into())]
    {
        wait_for("the reason why no new Job is created", WAIT_TIMEOUT, || {
            let output = cluster.run_ok(&format!("explain why cronjob {cron_job}"));
            ensure(output.contains(&why), output)
        });
    }
    let _ = cluster.run_ok(&format!("delete job after-{first}"));
    wait_for("the delayed run", WAIT_TIMEOUT, || {
        let after = scheduled_minutes(cluster, "after");
        ensure(after.len() == 1 && after[0] > first, format!("{after:?}"))
    });
}
