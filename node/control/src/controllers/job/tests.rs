//! Job controller tests.

mod managed_by;
mod per_index;

use std::{collections::BTreeSet, time::Duration};

use proptest::prelude::*;
use quorate_objects::kinds::NODES;
use quorate_policy::workload::job::{COMPLETION_INDEX, CONTROLLER_UID, JOB_NAME};
use quorate_proto::kv::key::Key;
use serde_json::{Value, json};

use super::*;
use crate::{
    object::edit::{condition_field, number},
    testing::{Cluster, job},
};

/// Returns the counts `active ready succeeded failed`, followed by the true conditions.
fn status(cluster: &Cluster, key: &Key) -> String {
    let job = &cluster.get(key).object;
    let counts = ["active", "ready", "succeeded", "failed"]
        .map(|count| number(job, &["status", count]).unwrap_or_default().to_string());
    let conditions = ["Suspended", "FailureTarget", "SuccessCriteriaMet", "Complete", "Failed"];
    let hold = conditions
        .into_iter()
        .filter(|condition| job.is_true(condition))
        .map(|condition| format!(" {condition}:{}", condition_field(job, condition, "reason").unwrap()));
    counts.join(" ") + &hold.collect::<String>()
}

fn completed(cluster: &Cluster, key: &Key) -> String {
    cluster.get(key).object.text(&["status", "completedIndexes"]).unwrap_or("-").to_owned()
}

/// Finishes the first active pod, or the pod with the given completion index.
fn finish(cluster: &mut Cluster, completion: Option<u32>, phase: &str) {
    let pods = cluster.active("work");
    let pod = pods.iter().find(|pod| completion.is_none() || index(&pod.object) == completion).unwrap();
    let (pod, at) = (pod.key.clone(), rfc3339(cluster.context().wall));
    let code = i32::from(phase == "Failed");
    let ended = json!([{"name": "main", "state": {"terminated": {"exitCode": code, "finishedAt": at}}}]);
    let unready = json!([{"type": "Ready", "status": "False"}]);
    cluster.patch(&pod, &json!({"status": {"phase": phase, "containerStatuses": ended, "conditions": unready}}));
    cluster.run();
}

#[test]
fn runs_one_pod_to_completion() {
    let mut cluster = Cluster::with_nodes(1);
    let key = cluster.apply(job("work", &json!({})));
    let decision = cluster.run();
    assert_eq!((cluster.show(), status(&cluster, &key)), (vec!["work n1 Ready".to_owned()], "1 1 0 0".into()));
    assert_eq!(decision.reasons[&key], "0 of 1 completions are done, 1 pods are active");
    let pod = cluster.active("work")[0].object.clone();
    let uid = cluster.get(&key).object.uid().to_owned();
    assert_eq!((pod.label(JOB_NAME), pod.label(CONTROLLER_UID)), (Some("work"), Some(uid.as_str())));
    assert_eq!(pod.finalizers(), ["batch.kubernetes.io/job-tracking"]);
    let started = cluster.get(&key).object.text(&["status", "startTime"]).unwrap().to_owned();

    cluster.advance(5);
    finish(&mut cluster, None, "Succeeded");
    assert_eq!(status(&cluster, &key), "0 0 1 0 SuccessCriteriaMet:CompletionsReached Complete:CompletionsReached");
    let done = &cluster.get(&key).object;
    assert_eq!(done.text(&["status", "startTime"]), Some(started.as_str()));
    assert_eq!(done.text(&["status", "completionTime"]), Some("2027-01-15T08:16:45Z"));
    assert_eq!(cluster.show(), ["work n1 Succeeded"], "the finished pod is retained for inspection");
    assert_eq!(cluster.events("Completed").len(), 1);
    cluster.advance(3600); // The events expire.
    let revision = cluster.objects.revision();
    assert_eq!(
        (cluster.advance(3600).wake_at.is_some(), cluster.objects.revision()),
        (true, revision),
        "only the node heartbeat timer remains"
    );
}

#[test]
fn runs_up_to_parallelism_until_completions() {
    let mut cluster = Cluster::with_nodes(2);
    let key = cluster.apply(job("work", &json!({"parallelism": 2, "completions": 3})));
    cluster.run();
    assert_eq!(status(&cluster, &key), "2 2 0 0");
    finish(&mut cluster, None, "Succeeded");
    assert_eq!(status(&cluster, &key), "2 2 1 0");
    finish(&mut cluster, None, "Succeeded");
    assert_eq!(status(&cluster, &key), "1 1 2 0", "no more pods than remaining completions");
    finish(&mut cluster, None, "Succeeded");
    assert!(status(&cluster, &key).starts_with("0 0 3 0"));

    let key = cluster.apply(job("workers", &json!({"parallelism": 3, "completions": 9})));
    cluster.run();
    cluster.patch(&key, &json!({"spec": {"parallelism": 1}}));
    cluster.run();
    assert_eq!(status(&cluster, &key), "1 1 0 0", "pods deleted by a scale-down do not count as failed");
    cluster.patch(&key, &json!({"spec": {"parallelism": 0}}));
    cluster.run();
    assert_eq!(status(&cluster, &key), "0 0 0 0");
}

#[test]
fn work_queue_job_completes_after_one_success() {
    let mut cluster = Cluster::with_nodes(2);
    let key = cluster.apply(job("work", &json!({"parallelism": 3})));
    cluster.run();
    assert_eq!(status(&cluster, &key), "3 3 0 0");
    finish(&mut cluster, None, "Succeeded");
    assert_eq!(status(&cluster, &key), "2 2 1 0", "no pod is created or deleted after a success");
    finish(&mut cluster, None, "Failed");
    finish(&mut cluster, None, "Succeeded");
    assert_eq!(status(&cluster, &key), "0 0 2 1 SuccessCriteriaMet:CompletionsReached Complete:CompletionsReached");
}

#[test]
fn failure_backoff_doubles_until_backoff_limit() {
    let mut cluster = Cluster::with_nodes(1);
    let key = cluster.apply(job("work", &json!({"backoffLimit": 7})));
    cluster.run();
    let mut waits = Vec::new();
    for failed in 1..=7 {
        finish(&mut cluster, None, "Failed");
        let mut seconds = 0;
        while cluster.active("work").is_empty() {
            cluster.advance(1);
            seconds += 1;
        }
        waits.push(seconds);
        assert!(status(&cluster, &key).ends_with(&format!("0 {failed}")));
    }
    assert_eq!(waits, [10, 20, 40, 80, 160, 320, 360]);
    finish(&mut cluster, None, "Failed");
    assert_eq!(status(&cluster, &key), "0 0 0 8 FailureTarget:BackoffLimitExceeded Failed:BackoffLimitExceeded");
    assert_eq!(
        condition_field(&cluster.get(&key).object, "Failed", "message"),
        Some("Job has reached the specified backoff limit")
    );
}

#[test]
fn backoff_ignores_node_clock_ahead() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.apply(job("work", &json!({})));
    cluster.run();
    let pod = cluster.active("work")[0].key.clone();
    let there = (cluster.context().wall + Duration::from_secs(3600)).to_string();
    let ended = json!([{"name": "main", "state": {"terminated": {"exitCode": 1, "finishedAt": there}}}]);
    cluster.patch(&pod, &json!({"status": {"phase": "Failed", "containerStatuses": ended}}));
    let active = [9, 1].map(|seconds| {
        cluster.advance(seconds);
        cluster.active("work").len()
    });
    assert_eq!(active, [0, 1]);
}

#[test]
fn backoff_survives_clock_moving_backwards() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.apply(job("work", &json!({})));
    cluster.run();
    let pod = cluster.active("work")[0].key.clone();
    let then = "2050-01-01T00:00:00Z";
    let ended = json!([{"name": "main", "state": {"terminated": {"exitCode": 1, "finishedAt": then}}}]);
    let status = json!({"phase": "Failed", "containerStatuses": ended});
    cluster.patch(&pod, &json!({"metadata": {"creationTimestamp": then}, "status": status}));
    cluster.advance(10);
    assert_eq!(cluster.active("work").len(), 1);
}

#[test]
fn backoff_is_reported_and_reset_by_success() {
    let mut cluster = Cluster::with_nodes(1);
    let key = cluster.apply(job("work", &json!({"completions": 3, "parallelism": 1})));
    cluster.run();
    finish(&mut cluster, None, "Failed");
    let decision = cluster.run();
    let why = "backing off after 1 failed pod: the next pod will be created at 2027-01-15T08:16:50Z";
    assert_eq!(decision.reasons[&key], why);
    assert_eq!(
        decision.wake_at,
        Some(cluster.now + Duration::from_secs(6)),
        "wakes no later than the end of the backoff"
    );
    cluster.advance(10);
    finish(&mut cluster, None, "Succeeded");
    assert_eq!(status(&cluster, &key), "1 1 1 1", "the next pod is created immediately");
}

#[test]
fn failed_condition_waits_for_pods_to_terminate() {
    let mut cluster = Cluster::with_nodes(2);
    let key = cluster.apply(job("work", &json!({"parallelism": 3, "completions": 3, "backoffLimit": 0})));
    cluster.run();
    let pod = cluster.active("work")[0].key.clone();
    cluster.patch(&pod, &json!({"status": {"phase": "Failed"}}));
    let decision = cluster.settle();
    assert_eq!(status(&cluster, &key), "0 0 0 3 FailureTarget:BackoffLimitExceeded");
    assert_eq!(decision.reasons[&key], "Job has reached the specified backoff limit: waiting for 2 pods to terminate");
    cluster.run();
    assert_eq!(status(&cluster, &key), "0 0 0 3 FailureTarget:BackoffLimitExceeded Failed:BackoffLimitExceeded");
    assert_eq!(cluster.show().len(), 1, "the failed pod is retained for inspection");
}

#[test]
fn fails_at_active_deadline() {
    let mut cluster = Cluster::with_nodes(1);
    let key = cluster.apply(job("work", &json!({"activeDeadlineSeconds": 60})));
    let decision = cluster.run();
    assert!(decision.wake_at.is_some_and(|wake| wake <= cluster.now + Duration::from_secs(60)));
    cluster.advance(59);
    assert_eq!(status(&cluster, &key), "1 1 0 0");
    cluster.advance(1);
    assert_eq!(status(&cluster, &key), "0 0 0 1 FailureTarget:DeadlineExceeded Failed:DeadlineExceeded");
}

#[test]
fn suspend_deletes_pods_and_resets_deadline() {
    let mut cluster = Cluster::with_nodes(1);
    let key = cluster
        .apply(job("work", &json!({"suspend": true, "activeDeadlineSeconds": 60, "parallelism": 2, "completions": 2})));
    cluster.run();
    assert_eq!(status(&cluster, &key), "0 0 0 0 Suspended:JobSuspended");
    assert_eq!(cluster.get(&key).object.at(&["status", "startTime"]), None);
    cluster.patch(&key, &json!({"spec": {"suspend": false}}));
    cluster.run();
    assert_eq!(status(&cluster, &key), "2 2 0 0");
    assert_eq!(condition_field(&cluster.get(&key).object, "Suspended", "reason"), Some("JobResumed"));
    cluster.advance(50);
    finish(&mut cluster, None, "Succeeded");
    cluster.patch(&key, &json!({"spec": {"suspend": true}}));
    cluster.run();
    assert_eq!(
        status(&cluster, &key),
        "0 0 1 0 Suspended:JobSuspended",
        "pods deleted by a suspension do not count as failed"
    );
    cluster.advance(100);
    cluster.patch(&key, &json!({"spec": {"suspend": false}}));
    cluster.advance(50);
    assert_eq!(status(&cluster, &key), "1 1 1 0");
}

#[test]
fn indexed_job_runs_one_pod_per_index() {
    let mut cluster = Cluster::with_nodes(2);
    let spec = json!({"completionMode": "Indexed", "completions": 5, "parallelism": 3});
    let key = cluster.apply(job("work", &spec));
    cluster.run();
    let mut numbers: Vec<_> = cluster.active("work").iter().map(|pod| index(&pod.object).unwrap()).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, [0, 1, 2]);
    let second = cluster.active("work").into_iter().find(|pod| index(&pod.object) == Some(1)).unwrap().object.clone();
    assert!(second.name().starts_with("work-1-"), "{}", second.name());
    assert_eq!(second.text(&["spec", "hostname"]), Some("work-1"));
    assert_eq!((second.label(COMPLETION_INDEX), second.annotation(COMPLETION_INDEX)), (Some("1"), Some("1")));
    assert_eq!(
        second.at(&["spec", "containers"]).unwrap()[0]["env"],
        json!([{"name": "JOB_COMPLETION_INDEX", "valueFrom": {"fieldRef":
            {"apiVersion": "v1", "fieldPath": "metadata.annotations['batch.kubernetes.io/job-completion-index']"}}}])
    );

    finish(&mut cluster, Some(1), "Succeeded");
    finish(&mut cluster, Some(2), "Succeeded");
    assert_eq!((status(&cluster, &key), completed(&cluster, &key)), ("3 3 2 0".into(), "1,2".into()));
    finish(&mut cluster, Some(3), "Failed");
    cluster.advance(10);
    assert_eq!((status(&cluster, &key), completed(&cluster, &key)), ("3 3 2 1".into(), "1,2".into()));
    for index in [0, 3, 4] {
        finish(&mut cluster, Some(index), "Succeeded");
    }
    assert_eq!(completed(&cluster, &key), "0-4");
    assert!(status(&cluster, &key).ends_with("Complete:CompletionsReached"));
}

#[test]
fn deleted_finished_pod_is_counted_before_removal() {
    let mut cluster = Cluster::with_nodes(1);
    let key = cluster.apply(job("work", &json!({"completions": 2, "parallelism": 1})));
    cluster.run();
    let pod = cluster.active("work")[0].key.clone();
    cluster.patch(
        &pod,
        &json!({"status": {"phase": "Succeeded"}, "metadata": {"deletionTimestamp": "2027-01-15T08:00:00Z"}}),
    );
    cluster.step_agents();
    assert!(cluster.objects.get(&pod).is_some(), "the stopped pod must remain until it is counted");
    cluster.run();
    assert!(cluster.objects.get(&pod).is_none());
    assert_eq!(status(&cluster, &key), "1 1 1 0");
}

#[test]
fn deleted_pod_fails_and_follows_replacement_policy() {
    for (policy, meanwhile) in [("TerminatingOrFailed", "1 0 0 1"), ("Failed", "0 0 0 0")] {
        let mut cluster = Cluster::with_nodes(1);
        let key = cluster.apply(job("work", &json!({"podReplacementPolicy": policy})));
        cluster.run();
        let pod = cluster.active("work")[0].key.clone();
        cluster.patch(
            &pod,
            &json!({"metadata": {"deletionTimestamp": "2027-01-15T08:00:00Z", "deletionGracePeriodSeconds": 30}}),
        );
        cluster.settle();
        assert_eq!(status(&cluster, &key), meanwhile, "{policy}");
        assert_eq!(number(&cluster.get(&key).object, &["status", "terminating"]), Some(1));
        cluster.run();
        assert_eq!((status(&cluster, &key), cluster.show().len()), ("1 1 0 1".into(), 1), "{policy}");
    }
}

#[test]
fn future_times_delay_neither_the_deadline_nor_the_ttl() {
    const FUTURE: &str = "2037-01-15T08:20:00Z";
    let mut cluster = Cluster::with_nodes(1);
    let key = cluster.apply(job("work", &json!({"activeDeadlineSeconds": 60, "ttlSecondsAfterFinished": 60})));
    cluster.run();
    cluster.patch(&key, &json!({"status": {"startTime": FUTURE}}));
    cluster.advance(70);
    assert!(cluster.get(&key).object.is_true("Failed"));
    let failed = json!({"type": "Failed", "status": "True", "lastTransitionTime": FUTURE});
    cluster.patch(&key, &json!({"status": {"conditions": [failed]}}));
    cluster.advance(50);
    assert!(cluster.objects.get(&key).is_some());
    cluster.advance(20);
    assert!(cluster.objects.get(&key).is_none());
}

#[test]
fn replaces_pods_of_lost_node() {
    let mut cluster = Cluster::with_nodes(3);
    let key = cluster.apply(job("work", &json!({"parallelism": 3, "completions": 3})));
    cluster.run();
    cluster.partitioned = vec!["n3".into()];
    cluster.advance(8);
    assert_eq!((cluster.show().len(), status(&cluster, &key)), (3, "3 2 0 0".into()));
    cluster.advance(290);
    assert_eq!(cluster.show().len(), 3, "the pod keeps its place for five minutes");
    cluster.advance(10);
    assert_eq!(status(&cluster, &key), "3 3 0 1");
    assert_eq!(cluster.show().iter().filter(|line| line.ends_with("Terminating")).count(), 1);
    cluster.remove(&NODES.key(None, "n3").unwrap());
    cluster.advance(1);
    assert_eq!(cluster.show().len(), 3);
    assert_eq!(status(&cluster, &key), "3 3 0 1", "the pod must not be counted twice");
}

#[test]
fn short_outage_keeps_the_original_and_counts_no_failure() {
    for spec in [
        json!({}),
        json!({"completions": 1, "completionMode": "Indexed"}),
        json!({"backoffLimit": 0}),
        json!({"podReplacementPolicy": "Failed"}),
    ] {
        let mut cluster = Cluster::with_nodes(3);
        let key = cluster.apply(job("work", &spec));
        cluster.run();
        cluster.partitioned = vec!["n1".into()];
        cluster.advance(290);
        assert_eq!(cluster.show(), ["work n1 Running"], "{spec}");
        cluster.partitioned.clear();
        cluster.advance(1);
        assert_eq!(cluster.show(), ["work n1 Ready"], "{spec}");
        assert!(status(&cluster, &key).starts_with("1 1 0 0"), "{spec}");
        assert!(!cluster.active("work")[0].object.as_pod().is_displaced());
    }
}

#[test]
fn awaited_pod_is_replaced_when_lost_node_is_deleted() {
    let mut cluster = Cluster::with_nodes(3);
    let key = cluster.apply(job("work", &json!({"podReplacementPolicy": "Failed"})));
    cluster.run();
    cluster.partitioned = vec!["n1".into()];
    cluster.advance(308);
    assert_eq!((cluster.show(), status(&cluster, &key)), (vec!["work n1 Terminating".to_owned()], "0 0 0 0".into()));
    cluster.remove(&NODES.key(None, "n1").unwrap());
    cluster.advance(1);
    assert_eq!((cluster.show(), status(&cluster, &key)), (vec!["work n2 Ready".to_owned()], "1 1 0 1".into()));
}

#[test]
fn completion_does_not_wait_for_lost_node() {
    let mut cluster = Cluster::with_nodes(3);
    let key = cluster.apply(job("work", &json!({"parallelism": 3, "completions": 3})));
    cluster.run();
    cluster.partitioned = vec!["n3".into()];
    cluster.advance(308);
    for _ in 0..3 {
        finish(&mut cluster, None, "Succeeded");
    }
    assert_eq!(cluster.show().iter().filter(|line| line.ends_with("Terminating")).count(), 1);
    assert_eq!(status(&cluster, &key), "0 0 3 1 SuccessCriteriaMet:CompletionsReached Complete:CompletionsReached");
}

/// Returns a Job with `backoffLimit: 0` that ignores disruptions and fails immediately on exit code
/// 42.
fn strict(parallelism: u32) -> Value {
    let rules = json!([
        {"action": "FailJob", "onExitCodes": {"operator": "In", "values": [42]}},
        {"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]},
    ]);
    let spec = json!({
        "parallelism": parallelism, "completions": parallelism, "backoffLimit": 0,
        "podReplacementPolicy": "Failed", "podFailurePolicy": {"rules": rules},
    });
    job("work", &spec)
}

#[test]
fn failure_policy_ignores_disruptions() {
    let mut cluster = Cluster::with_nodes(3);
    let key = cluster.apply(strict(6));
    cluster.run();
    let taint = json!({"spec": {"taints": [{"key": "maintenance", "effect": "NoExecute"}]}});
    cluster.patch(&NODES.key(None, "n1").unwrap(), &taint);
    cluster.run();
    assert_eq!(status(&cluster, &key), "6 6 0 0");
    assert!(cluster.show().iter().all(|line| !line.contains("n1")), "{:?}", cluster.show());

    cluster.remove(&NODES.key(None, "n2").unwrap());
    cluster.run();
    assert_eq!((status(&cluster, &key), cluster.show()), ("6 6 0 0".into(), vec!["work n3 Ready".to_owned(); 6]));
    finish(&mut cluster, None, "Failed");
    assert_eq!(status(&cluster, &key), "0 0 0 6 FailureTarget:BackoffLimitExceeded Failed:BackoffLimitExceeded");
}

#[test]
fn fail_job_rule_fails_job_immediately() {
    let mut cluster = Cluster::with_nodes(1);
    let mut tolerant = strict(2);
    tolerant["spec"]["backoffLimit"] = json!(6);
    let key = cluster.apply(tolerant);
    cluster.run();
    let pod = cluster.active("work")[0].key.clone();
    let ended = json!([{"name": "main", "state": {"terminated": {"exitCode": 42}}}]);
    cluster.patch(&pod, &json!({"status": {"phase": "Failed", "containerStatuses": ended}}));
    cluster.run();
    assert_eq!(status(&cluster, &key), "0 0 0 2 FailureTarget:PodFailurePolicy Failed:PodFailurePolicy");
    let message = condition_field(&cluster.get(&key).object, "Failed", "message").unwrap();
    assert!(message.ends_with("failed with exit code 42 matching FailJob rule at index 0"), "{message}");
}

#[test]
fn container_restarts_count_towards_backoff_limit() {
    let mut cluster = Cluster::with_nodes(1);
    let template = json!({"spec": {"restartPolicy": "OnFailure", "containers": [{"name": "main", "image": "work:1"}]}});
    let key = cluster.apply(job("work", &json!({"backoffLimit": 2, "template": template})));
    cluster.run();
    let restarted = |cluster: &mut Cluster, count: u32| {
        let pod = cluster.active("work")[0].key.clone();
        cluster.patch(&pod, &json!({"status": {"containerStatuses": [{"name": "main", "restartCount": count}]}}));
        cluster.run();
    };
    restarted(&mut cluster, 1);
    assert_eq!(status(&cluster, &key), "1 1 0 0");
    restarted(&mut cluster, 2);
    assert_eq!(status(&cluster, &key), "0 0 0 1 FailureTarget:BackoffLimitExceeded Failed:BackoffLimitExceeded");
}

#[test]
fn finished_job_is_deleted_after_ttl() {
    let mut cluster = Cluster::with_nodes(1);
    let key = cluster.apply(job("work", &json!({"ttlSecondsAfterFinished": 100})));
    cluster.run();
    finish(&mut cluster, None, "Succeeded");
    cluster.advance(99);
    assert!(cluster.objects.get(&key).is_some());
    cluster.advance(2);
    assert!(cluster.objects.get(&key).is_none());
    assert_eq!(cluster.show(), [""; 0]);
}

#[test]
fn job_without_finish_time_is_not_deleted_by_ttl() {
    let mut cluster = Cluster::with_nodes(1);
    let key = cluster.apply(job("work", &json!({"ttlSecondsAfterFinished": 100})));
    cluster.patch(&key, &json!({"status": {"conditions": [{"type": "Complete", "status": "True"}]}}));
    let decision = cluster.run();
    assert!(cluster.objects.get(&key).is_some());
    assert!(decision.reasons[&key].contains("no valid `lastTransitionTime`"), "{:?}", decision.reasons);
}

#[test]
fn deleting_job_deletes_its_pods() {
    let mut cluster = Cluster::with_nodes(1);
    let key = cluster.apply(job("work", &json!({"parallelism": 2})));
    cluster.run();
    cluster.remove(&key);
    cluster.run();
    assert_eq!(cluster.show(), [""; 0]);
}

#[test]
fn repeated_decision_creates_and_counts_pods_once() {
    let mut cluster = Cluster::with_nodes(1);
    let key = cluster.apply(job("work", &json!({"parallelism": 2, "completions": 9})));
    let [ours, theirs] = [(); 2].map(|()| cluster.decide());
    assert_eq!((cluster.execute(&ours), cluster.execute(&theirs)), (0, 1));
    assert_eq!(cluster.active("work").len(), 2);
    cluster.run();
    let pod = cluster.active("work")[0].key.clone();
    cluster.patch(&pod, &json!({"status": {"phase": "Succeeded"}}));
    let [ours, theirs] = [(); 2].map(|()| cluster.decide());
    assert_eq!((cluster.execute(&ours), cluster.execute(&theirs)), (0, 1));
    assert!(status(&cluster, &key).ends_with("1 0"), "{}", status(&cluster, &key));
}

#[test]
fn creates_and_counts_pods_in_batches() {
    let mut cluster = Cluster::with_nodes(0);
    let key = cluster.apply(job("work", &json!({"parallelism": 100, "completions": 100})));
    cluster.settle();
    assert_eq!(status(&cluster, &key), "100 0 0 0");
    let pods: Vec<Key> = cluster.active("work").iter().map(|pod| pod.key.clone()).collect();
    for pod in pods {
        cluster.patch(&pod, &json!({"status": {"phase": "Succeeded"}}));
    }
    let decision = cluster.decide();
    cluster.execute(&decision);
    assert_eq!(status(&cluster, &key), "0 0 40 0 SuccessCriteriaMet:CompletionsReached");
    cluster.settle();
    assert_eq!(status(&cluster, &key), "0 0 100 0 SuccessCriteriaMet:CompletionsReached Complete:CompletionsReached");
}

#[test]
fn large_pods_are_counted_once() {
    let mut cluster = Cluster::with_nodes(0);
    let mut work = job("work", &json!({"parallelism": 40, "completions": 40}));
    work["spec"]["template"]["metadata"] = json!({"annotations": {"notes": "x".repeat(65_000)}});
    let key = cluster.apply(work);
    cluster.settle();
    for pod in cluster.active("work").iter().map(|pod| pod.key.clone()).collect::<Vec<_>>() {
        cluster.patch(&pod, &json!({"status": {"phase": "Succeeded"}}));
    }
    cluster.settle();
    assert_eq!(status(&cluster, &key), "0 0 40 0 SuccessCriteriaMet:CompletionsReached Complete:CompletionsReached");
}

#[derive(Debug, Clone)]
enum Action {
    Succeed(usize),
    Fail(usize),
    Delete(usize),
    DeleteFinished(usize),
    Parallelism(u8),
    Suspend(bool),
    Partition(u8),
    Heal,
    Seconds(u64),
    Agents,
}

fn any_action() -> impl Strategy<Value = Action> {
    prop_oneof![
        (0..6_usize).prop_map(Action::Succeed),
        (0..6_usize).prop_map(Action::Fail),
        (0..6_usize).prop_map(Action::Delete),
        (0..6_usize).prop_map(Action::DeleteFinished),
        (0..5_u8).prop_map(Action::Parallelism),
        any::<bool>().prop_map(Action::Suspend),
        (1..4_u8).prop_map(Action::Partition),
        Just(Action::Heal),
        (1..30_u64).prop_map(Action::Seconds),
        Just(Action::Agents),
    ]
}

/// The actual pod results, for comparison with the Job's status.
#[derive(Debug, Default)]
struct GroundTruth {
    succeeded: BTreeSet<u32>,
    successes: i64,
}

fn perform(cluster: &mut Cluster, key: &Key, action: &Action, truth: &mut GroundTruth) {
    let bound = |cluster: &Cluster, position: usize| {
        let pods = cluster.active("work");
        let bound: Vec<_> = pods.into_iter().filter(|pod| pod.object.as_pod().node_name().is_some()).collect();
        bound.get(position).map(|pod| (pod.key.clone(), index(&pod.object)))
    };
    let deleted = json!({"metadata": {"deletionTimestamp": "2027-01-15T08:00:00Z", "deletionGracePeriodSeconds": 30}});
    match action {
        Action::Succeed(position) => {
            if let Some((pod, index)) = bound(cluster, *position) {
                cluster.patch(&pod, &json!({"status": {"phase": "Succeeded"}}));
                truth.successes += 1;
                truth.succeeded.extend(index);
            }
        }
        Action::Fail(position) => {
            if let Some((pod, _)) = bound(cluster, *position) {
                cluster.patch(&pod, &json!({"status": {"phase": "Failed"}}));
            }
        }
        Action::Delete(position) => {
            if let Some((pod, _)) = bound(cluster, *position) {
                cluster.patch(&pod, &deleted);
            }
        }
        Action::DeleteFinished(position) => {
            let finished = cluster.objects.list(&PODS).filter(|pod| pod.object.as_pod().is_finished());
            let pod = finished.map(|pod| pod.key.clone()).nth(*position);
            if let Some(pod) = pod {
                cluster.patch(&pod, &deleted);
            }
        }
        Action::Parallelism(parallelism) => cluster.patch(key, &json!({"spec": {"parallelism": parallelism}})),
        Action::Suspend(suspend) => cluster.patch(key, &json!({"spec": {"suspend": suspend}})),
        Action::Partition(node) => cluster.partitioned.push(format!("n{node}")),
        Action::Heal => cluster.partitioned.clear(),
        Action::Seconds(seconds) => cluster.now = cluster.now + Duration::from_secs(*seconds),
        Action::Agents => {
            cluster.step_agents();
        }
    }
}

fn spec(indexed: bool) -> Value {
    let mode = if indexed { "Indexed" } else { "NonIndexed" };
    json!({"completionMode": mode, "completions": 5, "parallelism": 2, "backoffLimit": 1000})
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn each_success_counts_once_and_job_converges(
        steps in prop::collection::vec((any_action(), any::<u16>(), any::<bool>()), 0..40),
        indexed in any::<bool>(),
    ) {
        let mut cluster = Cluster::with_nodes(3);
        let key = cluster.apply(job("work", &spec(indexed)));
        let mut truth = GroundTruth::default();
        for (action, lost, twice) in steps {
            perform(&mut cluster, &key, &action, &mut truth);
            let mut decision = cluster.decide();
            let mut position = 0;
            decision.operations.retain(|_| { position += 1; position > 16 || lost & (1 << (position - 1)) == 0 });
            let theirs = twice.then(|| cluster.decide());
            cluster.execute(&decision);
            if let Some(theirs) = theirs {
                cluster.execute(&theirs);
            }
            let mut running: Vec<_> = cluster.active("work").iter().filter_map(|pod| index(&pod.object)).collect();
            let all = running.len();
            running.sort_unstable();
            running.dedup();
            prop_assert_eq!(running.len(), all, "two pods for one index: {:?}", cluster.show());
        }
        cluster.partitioned.clear();
        cluster.patch(&key, &json!({"spec": {"suspend": false, "parallelism": 2}}));
        for _ in 0..20 {
            cluster.now = cluster.now + Duration::from_secs(360);
            cluster.advance(2);
            perform(&mut cluster, &key, &Action::Succeed(0), &mut truth);
        }
        cluster.advance(2);
        let done = &cluster.get(&key).object;
        prop_assert!(done.is_true("Complete"), "{}", status(&cluster, &key));
        let counted = number(done, &["status", "succeeded"]).unwrap();
        if indexed {
            let indexes = Indexes::parse(&completed(&cluster, &key));
            prop_assert!(truth.succeeded.iter().all(|index| indexes.contains(*index)));
            prop_assert_eq!(counted, 5);
        } else {
            prop_assert_eq!(counted, truth.successes);
        }
        prop_assert_eq!(cluster.decide().operations, vec![], "a converged cluster writes nothing");
        prop_assert!(cluster.objects.list(&PODS).all(|pod| pod.object.finalizers().is_empty()));
        cluster.remove(&key);
        cluster.advance(2);
        prop_assert_eq!(cluster.show(), [""; 0]);
    }
}
