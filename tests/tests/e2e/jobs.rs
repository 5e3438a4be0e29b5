//! Jobs and cron jobs, on real engines. Cron jobs wait for full minutes: they are there first, and jobs run meanwhile.

use std::time::Duration;

use quorate_tests::e2e::{
    cluster::{Cluster, HOSTS, PATIENCE},
    output::Said,
    wait::{so, until},
};

/// Within it, what is due every minute is due twice.
const TWICE: Duration = Duration::from_secs(120);

/// What runs until it is ended.
const ENDLESS: &str = "sleep 100000";

/// A job whose pods run a command.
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

/// A cron job whose runs are such jobs.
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

/// Cron jobs for every minute: of this hour and the next in Tokyo, where it is nine hours later than here, or of all.
fn cron_jobs(hour: u32) -> String {
    let (in_tokyo, always) = (format!("* {},{} * * *", (hour + 9) % 24, (hour + 10) % 24), "* * * * *");
    let all = [
        cron_job("there", &in_tokyo, "timeZone: Asia/Tokyo", "echo it is time"),
        cron_job("here", &in_tokyo, "suspend: false", "echo it is time"),
        cron_job("paused", always, "suspend: true", "echo it is time"),
        // It is made before `after`, so that its first run is not the later one.
        cron_job("instead", always, "concurrencyPolicy: Replace", ENDLESS),
        cron_job("after", always, "concurrencyPolicy: Forbid", ENDLESS),
    ];
    all.join("---")
}

#[test]
fn jobs_end_when_they_are_done_or_were_at_work_for_too_long_and_cron_jobs_run_when_it_is_time_where_they_say() {
    let cluster = Cluster::up();
    cluster.load_images();
    let hour = cluster.on("n1", "date -u +%H").done().trim().parse().unwrap();
    cluster.apply(&cron_jobs(hour));

    let parts = "completions: 4\n  parallelism: 2\n  completionMode: Indexed";
    cluster.apply(&job("numbered", parts, "echo part $JOB_COMPLETION_INDEX"));
    cluster.apply(&job("vain", "backoffLimit: 0", "exit 3"));
    cluster.apply(&job("endless", "completions: 1", ENDLESS));
    does_all_parts_and_goes(&cluster);
    has_failed(&cluster, "vain", "BackoffLimitExceeded");
    pauses_and_fails_at_its_deadline(&cluster);
    let _ = cluster.done("delete jobs vain endless");

    run_when_it_is_time(&cluster);
    let _ = cluster.done("delete cronjobs --all");
    until("nothing left of them", PATIENCE, || {
        let left = cluster.done("get pods,jobs -o name");
        so(left.trim().is_empty(), left)
    });
}

/// Changes the spec of a job.
fn change(cluster: &Cluster, job: &str, spec: &str) {
    let mut command = cluster.command(&format!("patch job {job} -p"));
    let _ = Said::by(command.arg(format!("spec: {spec}")), b"").done();
}

/// The names of the containers that run for a job or a cron job, on all engines: a holder and another one for each pod.
fn containers(cluster: &Cluster, owner: &str) -> Vec<String> {
    let listed = HOSTS.map(|host| cluster.on(host, "docker ps --format {{.Names}}").done());
    let names = listed.iter().flat_map(|listed| listed.lines());
    names.filter(|name| name.contains(&format!("_{owner}-"))).map(str::to_owned).collect()
}

/// Waits until a job says that it has failed, with its one pod, and why.
fn has_failed(cluster: &Cluster, job: &str, reason: &str) {
    until("a job that has failed", PATIENCE, || {
        let status = cluster.json(&format!("get job {job}"))?["status"].clone();
        let conditions = status["conditions"].as_array().cloned().unwrap_or_default();
        let failed = conditions.iter().any(|met| met["type"] == "Failed" && met["reason"] == reason);
        so(failed && status["failed"] == 1, status.to_string())
    });
}

fn does_all_parts_and_goes(cluster: &Cluster) {
    until("a job that is done", PATIENCE, || {
        let status = cluster.json("get job numbered")?["status"].clone();
        let done =
            status["succeeded"] == 4 && status["completedIndexes"] == "0-3" && status["completionTime"].is_string();
        so(done, status.to_string())
    });
    let listed = cluster.json("get pods -l batch.kubernetes.io/job-name=numbered").unwrap();
    let mut said: Vec<String> = listed["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(|pod| cluster.done(&format!("logs {}", pod["metadata"]["name"].as_str().unwrap())).trim().to_owned())
        .collect();
    said.sort();
    assert_eq!(said, ["part 0", "part 1", "part 2", "part 3"]);

    change(cluster, "numbered", "{ttlSecondsAfterFinished: 1}");
    until("the end of the job and its pods", PATIENCE, || {
        let left = cluster.done("get jobs,pods -o name");
        so(!left.contains("numbered"), left)
    });
}

fn pauses_and_fails_at_its_deadline(cluster: &Cluster) {
    let runs = || {
        until("a pod at work", PATIENCE, || {
            let running = containers(cluster, "endless");
            so(running.len() == 2, running.join(" "))
        });
    };
    let has_ended = |status: &str| {
        until("a job without containers that says so", PATIENCE, || {
            let (shown, running) = (cluster.done("get job endless"), containers(cluster, "endless"));
            so(shown.contains(status) && running.is_empty(), format!("{shown}{running:?}"))
        });
    };
    runs();
    change(cluster, "endless", "{suspend: true}");
    has_ended("Suspended");
    change(cluster, "endless", "{suspend: false}");
    runs();
    change(cluster, "endless", "{activeDeadlineSeconds: 10}");
    has_failed(cluster, "endless", "DeadlineExceeded");
    has_ended("Failed");
}

/// The minutes for which a cron job has runs, as their names end.
fn minutes(cluster: &Cluster, cron_job: &str) -> Vec<String> {
    let (jobs, start) = (cluster.done("get jobs -o name"), format!("job.batch/{cron_job}-"));
    jobs.lines().filter_map(|name| name.strip_prefix(&start)).map(str::to_owned).collect()
}

fn run_when_it_is_time(cluster: &Cluster) {
    until("a run when it is time in Tokyo", TWICE + PATIENCE, || {
        let status = cluster.json("get cronjob there")?["status"].clone();
        so(status["lastSuccessfulTime"].is_string(), status.to_string())
    });
    let first = until("one run that took the place of another, and one that goes on", TWICE + PATIENCE, || {
        let (instead, after) = (minutes(cluster, "instead"), minutes(cluster, "after"));
        let replaced = matches!((&instead[..], &after[..]), ([last], [first]) if last > first);
        so(replaced, format!("instead: {instead:?}, after: {after:?}")).map(|()| after.concat())
    });
    assert_eq!([minutes(cluster, "here"), minutes(cluster, "paused")].concat(), [""; 0], "it is not time for them");
    until("containers of the last run alone", PATIENCE, || {
        let (last, running) = (minutes(cluster, "instead").concat(), containers(cluster, "instead"));
        so(running.len() == 2 && running.iter().all(|name| name.contains(&last)), format!("{last}: {running:?}"))
    });

    for (cron_job, why) in
        [("after", format!("waits for `after-{first}` to end")), ("paused", "it is suspended".into())]
    {
        until("why there is no other run", PATIENCE, || {
            let said = cluster.done(&format!("explain why cronjob {cron_job}"));
            so(said.contains(&why), said)
        });
    }
    let _ = cluster.done(&format!("delete job after-{first}"));
    until("the run that waited", PATIENCE, || {
        let after = minutes(cluster, "after");
        so(after.len() == 1 && after[0] > first, format!("{after:?}"))
    });
}
