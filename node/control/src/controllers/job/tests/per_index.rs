//! Tests of `backoffLimitPerIndex`, `successPolicy` and adoption.

use super::*;

fn indexed(cluster: &mut Cluster, mut spec: Value) -> Key {
    for (field, value) in [("completionMode", json!("Indexed")), ("completions", json!(3)), ("parallelism", json!(3))] {
        spec[field] = value;
    }
    let key = cluster.apply(job("work", &spec));
    cluster.run();
    key
}

#[test]
fn index_fails_after_its_own_retries_and_the_others_finish() {
    let mut cluster = Cluster::with_nodes(1);
    let key = indexed(&mut cluster, json!({"backoffLimitPerIndex": 1}));
    finish(&mut cluster, Some(1), "Failed");
    cluster.advance(10);
    let retry = cluster.active("work").into_iter().find(|pod| index(&pod.object) == Some(1)).unwrap();
    assert_eq!(retry.object.annotation(INDEX_FAILURE_COUNT), Some("1"));
    finish(&mut cluster, Some(1), "Failed");
    cluster.advance(60);
    assert_eq!(status(&cluster, &key), "2 2 0 2");
    [0, 2].into_iter().for_each(|index| finish(&mut cluster, Some(index), "Succeeded"));
    assert_eq!(status(&cluster, &key), "0 0 2 2 FailureTarget:FailedIndexes Failed:FailedIndexes");
    assert_eq!(cluster.get(&key).object.text(&["status", "failedIndexes"]), Some("1"));
}

#[test]
fn fail_index_rule_counts_towards_max_failed_indexes() {
    let mut cluster = Cluster::with_nodes(1);
    let rules = json!([{"action": "FailIndex", "onExitCodes": {"operator": "In", "values": [1]}}]);
    let spec = json!({"backoffLimitPerIndex": 5, "maxFailedIndexes": 0, "podFailurePolicy": {"rules": rules}});
    let key = indexed(&mut cluster, spec);
    finish(&mut cluster, Some(0), "Failed");
    assert!(status(&cluster, &key).ends_with(" Failed:MaxFailedIndexesExceeded"));
}

#[test]
fn success_policy_completes_the_job_and_deletes_remaining_pods() {
    let mut cluster = Cluster::with_nodes(1);
    let key =
        indexed(&mut cluster, json!({"successPolicy": {"rules": [{"succeededIndexes": "1-2", "succeededCount": 1}]}}));
    finish(&mut cluster, Some(0), "Succeeded");
    assert_eq!(status(&cluster, &key), "2 2 1 0");
    finish(&mut cluster, Some(2), "Succeeded");
    assert_eq!(status(&cluster, &key), "0 0 2 0 SuccessCriteriaMet:SuccessPolicy Complete:SuccessPolicy");
}

#[test]
fn orphaned_pod_is_adopted_and_relabelled_pod_is_released() {
    let mut cluster = Cluster::with_nodes(1);
    let key = cluster.apply(job("work", &json!({})));
    cluster.run();
    let pod = cluster.active("work")[0].key.clone();
    cluster.patch(&pod, &json!({"metadata": {"ownerReferences": null, "finalizers": null}}));
    cluster.run();
    assert!(
        cluster.get(&pod).object.is_controlled_by(&cluster.get(&key).object) && is_tracked(&cluster.get(&pod).object)
    );
    assert_eq!(cluster.show().len(), 1);

    cluster.patch(&pod, &json!({"metadata": {"labels": null}}));
    cluster.run();
    assert!(!cluster.get(&pod).object.is_owned() && !is_tracked(&cluster.get(&pod).object));
    assert_eq!(cluster.show().len(), 2);
}
