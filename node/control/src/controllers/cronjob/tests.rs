//! CronJob controller tests.
//!
//! The test clock starts at 08:16:40 UTC.

use proptest::prelude::*;
use quorate_objects::kinds::CRONJOBS;
use quorate_objects::kinds::{NAMESPACES, PODS};
use quorate_proto::kv::key::Key;
use serde_json::{Value, json};

use super::*;
use crate::{
    object::edit::time,
    testing::{Cluster, cronjob},
};

/// Returns the name suffix and the state of each Job.
fn runs(cluster: &Cluster) -> Vec<String> {
    let jobs = cluster.objects.list(&JOBS).map(|job| {
        let done = ["Complete", "Failed"].into_iter().find(|condition| job.object.is_true(condition));
        format!("{} {}", job.object.name().rsplit('-').next().unwrap(), done.unwrap_or("Running"))
    });
    jobs.collect()
}

fn text(cluster: &Cluster, key: &Key, field: &str) -> String {
    cluster.get(key).object.text(&["status", field]).unwrap_or("-").to_owned()
}

/// Sets the phase of all pods and runs the cluster.
fn finish(cluster: &mut Cluster, phase: &str) {
    let pods: Vec<Key> = cluster.objects.list(&PODS).map(|pod| pod.key.clone()).collect();
    for pod in pods {
        cluster.patch(&pod, &json!({"status": {"phase": phase}}));
    }
    cluster.run();
}

/// Advances the clock without running the controllers.
fn sleep(cluster: &mut Cluster, seconds: u64) {
    cluster.now = cluster.now + Duration::from_secs(seconds);
    cluster.leading_since = cluster.now; // Simulate a new leader, which has received no heartbeats yet.
}

#[test]
fn nothing_is_due_by_an_unconfirmed_time() {
    let mut cluster = Cluster::with_nodes(1);
    let key = cluster.apply(cronjob("work", "* * * * *", &json!({})));
    sleep(&mut cluster, 120);
    for is_wall_confirmed in [false, true] {
        let context = ReconcileContext { is_wall_confirmed, ..cluster.context() };
        let cron = cluster.get(&key);
        let spec = Spec::parse(&cron.object, context.wall).unwrap();
        let mut decision = Decision::default();
        assert_eq!(due_time(cron, &spec, &context, &mut decision).is_some(), is_wall_confirmed);
        assert!(decision.wake_at.is_some());
    }
}

#[test]
fn creation_time_from_an_unset_clock_makes_no_run_look_missed() {
    let cron = json!({
        "apiVersion": "batch/v1", "kind": "CronJob",
        "metadata": {"name": "june", "creationTimestamp": "1970-01-01T00:01:00Z"},
    });
    let now: Timestamp = "2027-12-01T00:00:00Z".parse().unwrap();
    assert_eq!(handled_until(&Object::from_value(cron).unwrap(), None, now), now - RECENT_WINDOW);
}

#[test]
fn job_gets_the_defaults_that_its_template_omits() {
    for (template, completions) in [(json!({}), Some(json!(1))), (json!({"parallelism": 3}), None)] {
        let mut cluster = Cluster::with_nodes(1);
        let key = cluster.apply(cronjob("work", "*/5 * * * *", &json!({})));
        cluster.patch(&key, &json!({"spec": {"jobTemplate": {"spec": template}}}));
        cluster.run();
        cluster.advance(200);
        let job = &cluster.objects.list(&JOBS).next().unwrap().object;
        assert_eq!(job.at(&["spec", "completions"]), completions.as_ref());
        assert_eq!(job.text(&["spec", "podReplacementPolicy"]), Some("TerminatingOrFailed"));
    }
}

#[test]
fn creates_job_on_schedule_named_after_its_time() {
    let mut cluster = Cluster::with_nodes(1);
    let key = cluster.apply(cronjob("work", "*/5 * * * *", &json!({})));
    let decision = cluster.run();
    assert_eq!(runs(&cluster), [""; 0]);
    assert!(decision.wake_at.is_some());
    cluster.advance(199);
    assert_eq!(runs(&cluster), [""; 0]);
    cluster.advance(1);
    assert_eq!(runs(&cluster), ["30000020 Running"], "minutes since 1970");
    let job = cluster.objects.list(&JOBS).next().unwrap().object.clone();
    assert!(job.is_controlled_by(&cluster.get(&key).object));
    assert_eq!(job.annotation(job::SCHEDULED_AT), Some("2027-01-15T08:20:00Z"));
    assert_eq!(job.text(&["spec", "selector", "matchLabels", job::CONTROLLER_UID]), Some(job.uid()));
    assert_eq!(text(&cluster, &key, "lastScheduleTime"), "2027-01-15T08:20:00Z");
    let active = cluster.get(&key).object.items(&["status", "active"]).to_vec();
    assert_eq!(
        (active.len(), active[0]["name"].as_str(), active[0]["uid"].as_str()),
        (1, Some(job.name()), Some(job.uid()))
    );
    assert_eq!(cluster.show(), ["work n1 Ready"]);

    cluster.advance(10);
    finish(&mut cluster, "Succeeded");
    assert_eq!(runs(&cluster), ["30000020 Complete"]);
    assert_eq!(text(&cluster, &key, "lastSuccessfulTime"), "2027-01-15T08:20:10Z");
    assert_eq!(cluster.get(&key).object.at(&["status", "active"]), None);
    let revision = cluster.objects.revision();
    cluster.advance(289);
    assert_eq!(cluster.objects.revision(), revision, "nothing is written between schedule times");
    cluster.advance(1);
    assert_eq!(runs(&cluster), ["30000020 Complete", "30000025 Running"]);
}

#[test]
fn wakes_at_next_schedule_time() {
    let mut cluster = Cluster::with_nodes(0);
    cluster.apply(cronjob("work", "0 9 * * *", &json!({"timeZone": "Europe/Berlin"})));
    let decision = cluster.decide_each(&CRONJOBS, reconcile);
    let tomorrow = Duration::from_secs(24 * 60 * 60 - 16 * 60 - 40);
    assert_eq!(
        (decision.operations, decision.wake_at),
        (vec![], Some(cluster.now + tomorrow)),
        "09:00 in Berlin is 08:00 UTC"
    );
}

#[test]
fn runs_only_latest_missed_time_and_warns_of_many() {
    let mut cluster = Cluster::with_nodes(1);
    let key = cluster.apply(cronjob("work", "* * * * *", &json!({})));
    sleep(&mut cluster, 10 * 60);
    cluster.advance(1);
    assert_eq!(
        (runs(&cluster), text(&cluster, &key, "lastScheduleTime")),
        (vec!["30000026 Running".to_owned()], "2027-01-15T08:26:00Z".into())
    );
    assert_eq!(cluster.events("TooManyMissedTimes").len(), 0);
    sleep(&mut cluster, 3 * 60 * 60);
    cluster.advance(1);
    assert_eq!(runs(&cluster), ["30000026 Running", "30000206 Running"]);
    let event = cluster.events("TooManyMissedTimes")[0];
    assert_eq!(event.text(&["reason"]), Some("TooManyMissedTimes"));
    assert!(
        event
            .text(&["message"])
            .unwrap()
            .starts_with("too many missed start times (more than 100), running only the latest")
    );
}

#[test]
fn interval_schedule_counts_from_creation_then_last_run() {
    let mut cluster = Cluster::with_nodes(1);
    let key = cluster.apply(cronjob("work", "@every 2m", &json!({})));
    cluster.advance(119);
    assert_eq!(runs(&cluster), [""; 0]);
    cluster.advance(1);
    assert_eq!(runs(&cluster), ["30000018 Running"]);
    assert_eq!(text(&cluster, &key, "lastScheduleTime"), "2027-01-15T08:18:40Z");
    sleep(&mut cluster, 310);
    cluster.advance(1);
    assert_eq!(runs(&cluster), ["30000018 Running", "30000022 Running"], "only the latest missed time runs");
    cluster.patch(&key, &json!({"spec": {"schedule": "@every 5m"}}));
    cluster.advance(228);
    assert_eq!(runs(&cluster).len(), 2);
    cluster.advance(1);
    assert_eq!(
        runs(&cluster)[2],
        "30000027 Running",
        "five minutes after the last schedule time, not after the late start"
    );
}

#[test]
fn future_last_schedule_time_does_not_block_runs() {
    let mut cluster = Cluster::with_nodes(1);
    let key = cluster.apply(cronjob("work", "*/5 * * * *", &json!({})));
    cluster.advance(200);
    assert_eq!(runs(&cluster), ["30000020 Running"]);
    cluster.patch(&key, &json!({"status": {"lastScheduleTime": "2037-01-15T08:20:00Z"}}));
    cluster.advance(299);
    assert_eq!(runs(&cluster), ["30000020 Running"], "no time runs twice");
    cluster.advance(1);
    assert_eq!(runs(&cluster), ["30000020 Running", "30000025 Running"]);
    assert_eq!(text(&cluster, &key, "lastScheduleTime"), "2027-01-15T08:25:00Z");
}

#[test]
fn future_last_successful_time_gives_way_to_a_real_one() {
    let mut cluster = Cluster::with_nodes(1);
    let key = cluster.apply(cronjob("work", "*/5 * * * *", &json!({})));
    let misdated = json!({"status": {"lastSuccessfulTime": "2037-01-15T08:20:00Z"}});
    cluster.patch(&key, &misdated);
    cluster.advance(210);
    assert_eq!(text(&cluster, &key, "lastSuccessfulTime"), "-");
    finish(&mut cluster, "Succeeded");
    cluster.patch(&key, &misdated);
    cluster.run();
    assert_eq!(text(&cluster, &key, "lastSuccessfulTime"), "2027-01-15T08:20:10Z");
}

#[test]
fn future_creation_time_counts_no_missed_runs() {
    let mut cluster = Cluster::with_nodes(1);
    let key = cluster.apply(cronjob("work", "*/5 * * * *", &json!({})));
    cluster.patch(&key, &json!({"metadata": {"creationTimestamp": "2037-01-15T08:00:00Z"}}));
    cluster.advance(199);
    assert_eq!(runs(&cluster), [""; 0]);
    cluster.advance(1);
    assert_eq!((runs(&cluster), cluster.events("TooManyMissedTimes").len()), (vec!["30000020 Running".to_owned()], 0));
}

#[test]
fn job_quota_applies_also_with_replace_policy() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.apply(json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "shop"}, "spec": {"hard": {"count/jobs.batch": "1"}}}));
    let key = cluster.apply(cronjob("work", "* * * * *", &json!({})));
    let decision = cluster.advance(180);
    assert_eq!(runs(&cluster), ["30000017 Running"]);
    assert_eq!(
        decision.reasons[&key],
        "cannot create job for 2027-01-15T08:19:00Z: exceeded quota: shop, requested: count/jobs.batch=1, used: count/jobs.batch=1, \
         limited: count/jobs.batch=1"
    );
    cluster.patch(&key, &json!({"spec": {"concurrencyPolicy": "Replace"}}));
    cluster.run();
    assert_eq!(runs(&cluster), ["30000019 Running"]);
}

#[test]
fn skips_run_past_starting_deadline() {
    let mut cluster = Cluster::with_nodes(1);
    let key = cluster.apply(cronjob("work", "*/30 * * * *", &json!({"startingDeadlineSeconds": 60})));
    sleep(&mut cluster, 15 * 60);
    cluster.advance(1);
    assert_eq!(
        (runs(&cluster), text(&cluster, &key, "lastScheduleTime")),
        (vec![], "-".into()),
        "the run was due 100 s ago"
    );
    sleep(&mut cluster, 28 * 60 + 50);
    cluster.advance(1);
    assert_eq!(runs(&cluster), ["30000060 Running"], "the run was due 30 s ago");
}

#[test]
fn concurrency_policy_allows_forbids_or_replaces() {
    for (policy, meanwhile, afterwards) in [
        (
            "Allow",
            ["30000017 Running", "30000018 Running"].as_slice(),
            ["30000017 Complete", "30000018 Complete"].as_slice(),
        ),
        ("Forbid", &["30000017 Running"], &["30000017 Complete", "30000018 Running"]),
        ("Replace", &["30000018 Running"], &["30000018 Complete"]),
    ] {
        let mut cluster = Cluster::with_nodes(1);
        let key = cluster.apply(cronjob("work", "* * * * *", &json!({"concurrencyPolicy": policy})));
        cluster.advance(20);
        let decision = cluster.advance(65);
        assert_eq!(runs(&cluster), meanwhile, "{policy}");
        let waits = decision.reasons.get(&key).map(String::as_str);
        let why = "job for 2027-01-15T08:18:00Z is waiting for `work-30000017` to finish";
        assert_eq!(waits, (policy == "Forbid").then_some(why), "{policy}");
        finish(&mut cluster, "Succeeded");
        assert_eq!(runs(&cluster), afterwards, "{policy}");
    }
}

#[test]
fn replace_policy_deletes_all_running_jobs_in_batches() {
    let mut cluster = Cluster::with_nodes(1);
    let key = cluster.apply(cronjob("work", "* * * * *", &json!({})));
    for _ in 0..70 {
        sleep(&mut cluster, 60);
        let decision = cluster.decide_each(&CRONJOBS, reconcile);
        cluster.execute(&decision);
    }
    assert_eq!(runs(&cluster).len(), 70);
    cluster.patch(&key, &json!({"spec": {"concurrencyPolicy": "Replace"}}));
    sleep(&mut cluster, 60);
    let mut counts = Vec::new();
    while counts.last() != Some(&1) {
        let decision = cluster.decide_each(&CRONJOBS, reconcile);
        cluster.execute(&decision);
        counts.push(runs(&cluster).len());
    }
    assert_eq!(counts, [38, 6, 1]);
}

#[test]
fn prunes_finished_jobs_to_history_limits() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.apply(cronjob(
        "work",
        "* * * * *",
        &json!({"failedJobsHistoryLimit": 2, "jobTemplate": {"spec":
        {"backoffLimit": 0, "template": {"spec": {"restartPolicy": "Never", "containers": [{"name": "main"}]}}}}}),
    ));
    cluster.advance(20);
    for phase in ["Failed", "Failed", "Failed", "Succeeded", "Succeeded", "Succeeded", "Succeeded", "Succeeded"] {
        finish(&mut cluster, phase);
        cluster.advance(60);
    }
    assert_eq!(
        runs(&cluster),
        [
            "30000018 Failed",
            "30000019 Failed",
            "30000022 Complete",
            "30000023 Complete",
            "30000024 Complete",
            "30000025 Running"
        ]
    );
    assert_eq!(cluster.show().len(), 6, "the pods of pruned jobs are deleted too");
}

#[test]
fn suspended_cronjob_runs_latest_time_after_resume() {
    let mut cluster = Cluster::with_nodes(1);
    let key = cluster.apply(cronjob("work", "* * * * *", &json!({"suspend": true})));
    let decision = cluster.advance(300);
    assert_eq!((runs(&cluster), decision.reasons[&key].as_str()), (vec![], "suspended"));
    assert_eq!(cluster.decide_each(&CRONJOBS, reconcile).wake_at, None);
    cluster.patch(&key, &json!({"spec": {"suspend": false}}));
    cluster.run();
    assert_eq!(runs(&cluster), ["30000021 Running"]);
}

#[test]
fn repeated_decision_creates_job_once() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.apply(cronjob("work", "* * * * *", &json!({})));
    sleep(&mut cluster, 30);
    let [ours, theirs] = [(); 2].map(|()| cluster.decide_each(&CRONJOBS, reconcile));
    assert_eq!((cluster.execute(&ours), cluster.execute(&theirs)), (0, 1));
    assert_eq!(runs(&cluster), ["30000017 Running"]);
    assert_eq!(cluster.decide_each(&CRONJOBS, reconcile).operations, vec![]);
}

#[test]
fn reports_foreign_job_name_and_records_own() {
    let mut cluster = Cluster::with_nodes(1);
    let key = cluster.apply(cronjob("work", "* * * * *", &json!({})));
    cluster.apply(crate::testing::job("work-30000017", &json!({"suspend": true})));
    let decision = cluster.advance(30);
    let why = "cannot create job for 2027-01-15T08:17:00Z: job `work-30000017` already exists and is not owned by \
        this cron job";
    assert_eq!(decision.reasons[&key], why);
    cluster.advance(60);
    assert_eq!(runs(&cluster), ["30000017 Running", "30000018 Running"]);
    cluster.patch(&key, &json!({"status": {"lastScheduleTime": "2027-01-15T08:17:00Z"}}));
    cluster.run();
    assert_eq!(text(&cluster, &key, "lastScheduleTime"), "2027-01-15T08:18:00Z");
    assert_eq!(runs(&cluster).len(), 2);
}

#[test]
fn no_job_in_terminating_namespace_or_for_invalid_spec() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.apply(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "default"}}));
    let key = cluster.apply(cronjob("work", "* * * * *", &json!({})));
    sleep(&mut cluster, 30);
    cluster.patch(
        &NAMESPACES.key(None, "default").unwrap(),
        &json!({"metadata": {"deletionTimestamp": "2027-01-15T08:00:00Z"}}),
    );
    let decision = cluster.decide_each(&CRONJOBS, reconcile);
    assert_eq!(decision.operations, vec![]);
    assert_eq!(decision.reasons[&key], "cannot create job for 2027-01-15T08:17:00Z: the namespace is terminating");
    for (schedule, zone, why) in [
        ("never", json!(null), "schedule has 1 fields, expected 5: minute, hour, day of month, month and day of week"),
        ("@daily", json!("Nowhere"), "time zone `Nowhere` is not a time zone known to this release"),
    ] {
        let mut cluster = Cluster::with_nodes(0);
        let key = cluster.apply(cronjob("work", schedule, &json!({"timeZone": zone})));
        assert_eq!(cluster.settle().reasons[&key], why);
    }
}

#[test]
fn deleting_cronjob_deletes_its_jobs() {
    let mut cluster = Cluster::with_nodes(1);
    let key = cluster.apply(cronjob("work", "* * * * *", &json!({})));
    cluster.advance(20);
    cluster.remove(&key);
    cluster.run();
    assert_eq!((runs(&cluster), cluster.show()), (vec![], vec![]));
}

#[derive(Debug, Clone)]
enum Action {
    Seconds(u64),
    Finish(bool),
    Suspend(bool),
    Policy(u8),
}

fn any_action() -> impl Strategy<Value = Action> {
    prop_oneof![
        4 => (1..200_u64).prop_map(Action::Seconds),
        2 => any::<bool>().prop_map(Action::Finish),
        1 => any::<bool>().prop_map(Action::Suspend),
        1 => (0..3_u8).prop_map(Action::Policy),
    ]
}

fn spec(action: &Action) -> Option<Value> {
    match action {
        Action::Suspend(suspend) => Some(json!({"suspend": suspend})),
        Action::Policy(policy) => {
            let policy = ["Allow", "Forbid", "Replace"][usize::from(*policy)];
            Some(json!({ "concurrencyPolicy": policy }))
        }
        Action::Seconds(_) | Action::Finish(_) => None,
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn no_time_runs_twice_and_recorded_times_ran(
        steps in prop::collection::vec((any_action(), any::<u8>(), any::<bool>()), 0..30),
    ) {
        let mut cluster = Cluster::with_nodes(1);
        let key = cluster.apply(cronjob("work", "* * * * *", &json!({})));
        let mut created: std::collections::BTreeMap<String, String> = std::collections::BTreeMap::new();
        for (action, lost, twice) in steps {
            match &action {
                Action::Seconds(seconds) => sleep(&mut cluster, *seconds),
                Action::Finish(succeeded) => {
                    let phase = if *succeeded { "Succeeded" } else { "Failed" };
                    for pod in cluster.objects.list(&PODS).map(|pod| pod.key.clone()).collect::<Vec<_>>() {
                        cluster.patch(&pod, &json!({"status": {"phase": phase}}));
                    }
                }
                Action::Suspend(_) | Action::Policy(_) => {
                    cluster.patch(&key, &json!({"spec": spec(&action)}));
                }
            }
            let mut decision = cluster.decide();
            let mut index = 0;
            decision.operations.retain(|_| { index += 1; index > 8 || lost & (1 << (index - 1)) == 0 });
            let theirs = twice.then(|| cluster.decide());
            cluster.execute(&decision);
            if let Some(theirs) = theirs {
                cluster.execute(&theirs);
            }
            for job in cluster.objects.list(&JOBS) {
                let before = created.insert(job.object.name().to_owned(), job.object.uid().to_owned());
                prop_assert!(before.is_none_or(|uid| uid == job.object.uid()), "{} was created twice", job.object.name());
            }
            if let Some(recorded) = time(&cluster.get(&key).object, &["status", "lastScheduleTime"]) {
                let name = format!("work-{}", recorded.as_second() / 60);
                prop_assert!(created.contains_key(&name), "{name} was recorded but not created");
            }
        }
        cluster.run();
        prop_assert_eq!(cluster.decide().operations, vec![], "a converged cluster writes nothing");
    }
}
