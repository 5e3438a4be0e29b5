//! The evidence that a failed Job keeps of its pods.
//!
//! Invariant: it has none of a container's output, because a reader of Jobs may have no right to that.

use quorate_objects::{object::Object, snapshot::Stored};
use quorate_policy::workload::job::LAST_FAILURE;

/// Records how the last container of a Job has failed, unless that is recorded.
pub(super) fn record(job: &mut Object, pods: &[&Stored]) {
    if job.annotation(LAST_FAILURE).is_none()
        && let Some(text) = pods.iter().max_by_key(|pod| pod.created).and_then(|pod| describe(&pod.object))
    {
        job.set(&["metadata", "annotations", LAST_FAILURE], text);
    }
}

fn describe(pod: &Object) -> Option<String> {
    pod.as_pod().status().all_container_statuses().find_map(|container| {
        // With `restartPolicy: OnFailure`, the container is waiting or runs again.
        let ended = container.state().terminated().or(container.last_state().terminated())?;
        let code = ended.exit_code().filter(|code| *code != 0)?;
        let reason = ended.reason().filter(|reason| *reason != "Error");
        let detail = reason.map(|reason| format!(" ({reason})")).unwrap_or_default();
        Some(format!("pod {}: container {} exited with code {code}{detail}", pod.name(), container.name()?))
    })
}

#[cfg(test)]
mod tests {
    use quorate_objects::kinds::{JOBS, PODS};
    use serde_json::json;

    use super::*;
    use crate::testing::{Cluster, job};

    #[test]
    fn job_keeps_the_exit_of_a_pod_that_its_failure_deletes() {
        let mut cluster = Cluster::with_nodes(1);
        let mut work = job("work", &json!({"backoffLimit": 1}));
        work["spec"]["template"]["spec"]["restartPolicy"] = "OnFailure".into();
        cluster.apply(work);
        cluster.run();
        let pod = cluster.objects.list(&PODS).next().unwrap().key.clone();
        let ended = json!({"terminated": {"exitCode": 3, "message": "connecting\nno such table\n"}});
        let container = json!({"name": "app", "restartCount": 2, "lastState": ended});
        cluster.patch(&pod, &json!({"status": {"containerStatuses": [container]}}));
        cluster.run();
        assert_eq!(cluster.objects.list(&PODS).count(), 0);
        let failed = &cluster.objects.list(&JOBS).next().unwrap().object;
        let expected = format!("pod {}: container app exited with code 3", pod.name());
        assert_eq!(failed.annotation(LAST_FAILURE), Some(expected.as_str()));
    }
}
