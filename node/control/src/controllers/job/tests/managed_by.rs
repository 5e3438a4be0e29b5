//! Tests of Jobs that name their controller.

use super::*;

#[test]
fn builtin_manager_can_be_named() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.apply(job("work", &json!({"managedBy": "kubernetes.io/job-controller"})));
    cluster.run();
    assert_eq!(cluster.show(), ["work n1 Ready"]);
}

#[test]
fn job_of_another_controller_is_untouched_until_its_ttl_expires() {
    let mut cluster = Cluster::with_nodes(1);
    let key = cluster.apply(job("work", &json!({"managedBy": "example.com/queue", "ttlSecondsAfterFinished": 0})));
    let created = cluster.get(&key).modified;
    let decision = cluster.run();
    assert!(cluster.show().is_empty());
    assert_eq!(cluster.get(&key).modified, created);
    assert!(decision.reasons[&key].contains("example.com/queue"));

    let complete = json!({"type": "Complete", "status": "True", "lastTransitionTime": rfc3339(cluster.context().wall)});
    cluster.patch(&key, &json!({"status": {"conditions": [complete]}}));
    cluster.run();
    assert!(cluster.objects.get(&key).is_none());
}
