//! Admission of the controllers' proposals.
//!
//! Invariant: the [`ControllerManager`](crate::ControllerManager) passes every controller's decision
//! through [`admit`]. A controller checks its objects beforehand only to make partial progress, and
//! never charges a quota itself.

use std::mem;

use quorate_objects::snapshot::{Snapshot, Stored};
use quorate_policy::admission::admit_writes;
use quorate_proto::kv::txn::Txn;

use crate::{
    decision::{Decision, ReconcileContext},
    object::event::{self, Event},
};

/// Charges a decision's transactions to their quotas, and drops those that are refused. A refusal becomes
/// an event and the waiting reason of `reconciled`, or without that the reason of the refused object.
pub(crate) fn admit(
    decision: &mut Decision,
    reconciled: Option<&Stored>,
    objects: &Snapshot,
    context: &ReconcileContext<'_>,
) {
    let mut first_refusal = None;
    for txn in mem::take(&mut decision.operations) {
        match admit_writes(txn, objects) {
            Ok(admitted) => decision.operations.push(admitted),
            Err(refusal) if reconciled.is_none() => decision.explain(&refusal.key, refusal.to_string()),
            Err(refusal) => first_refusal = first_refusal.or(Some(refusal)),
        }
    }
    let Some((reconciled, refusal)) = reconciled.zip(first_refusal) else { return };
    let reason = if objects.get(&refusal.key).is_some() { "FailedUpdate" } else { "FailedCreate" };
    let event = Event { kind: "Warning", reason, message: &refusal.to_string(), component: "admission" };
    event::report_lasting(decision, objects, reconciled, event, context);
}

/// Like [`Decision::propose_each`], but a step that [`admit`] may refuse gets a transaction of its own,
/// so that it does not hold up the others.
pub(crate) fn propose_separably(decision: &mut Decision, steps: impl IntoIterator<Item = Txn>, objects: &Snapshot) {
    let is_free = |step: &Txn| {
        admit_writes(step.clone(), objects).is_ok_and(|admitted| admitted.writes.len() == step.writes.len())
    };
    let (free, limited): (Vec<Txn>, Vec<Txn>) = steps.into_iter().partition(is_free);
    decision.propose_each(free);
    decision.operations.extend(limited);
}

#[cfg(test)]
mod tests {
    use quorate_objects::kinds::{
        CONTROLLERREVISIONS, ENDPOINTS, ENDPOINTSLICES, JOBS, Kind, PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES, PODS,
        REPLICASETS,
    };
    use quorate_proto::kv::key::Key;
    use serde_json::{Value, json};

    use crate::testing::{Cluster, claim, cronjob, daemonset, deployment, pod_with_claim, statefulset};

    fn limit(cluster: &mut Cluster, resource: &str, amount: usize) -> Key {
        let spec = json!({"hard": {resource: amount.to_string()}});
        cluster.apply(json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "few"}, "spec": spec}))
    }

    fn service(name: &str) -> Value {
        let spec = json!({"selector": {"app": "web"}, "ports": [{"port": 80}]});
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec})
    }

    #[test]
    fn dependent_waits_for_its_quota_and_its_owner_says_so() {
        let cases: [(Value, &Kind, &str); 7] = [
            (deployment("web", 1, "web:1"), &REPLICASETS, "count/replicasets.apps"),
            (daemonset("web", "web:1"), &CONTROLLERREVISIONS, "count/controllerrevisions.apps"),
            (statefulset("web", 1, "web:1"), &CONTROLLERREVISIONS, "count/controllerrevisions.apps"),
            (statefulset("web", 1, "web:1"), &PERSISTENTVOLUMECLAIMS, "persistentvolumeclaims"),
            (cronjob("web", "* * * * *", &json!({})), &JOBS, "count/jobs.batch"),
            (service("web"), &ENDPOINTS, "count/endpoints"),
            (service("web"), &ENDPOINTSLICES, "count/endpointslices.discovery.k8s.io"),
        ];
        for (owner, dependent, resource) in cases {
            let mut cluster = Cluster::with_nodes(1);
            limit(&mut cluster, resource, 0);
            let owner = cluster.apply(owner);
            let reasons = cluster.advance(61).reasons;
            assert_eq!(cluster.objects.list(dependent).count(), 0, "{resource}");
            let events = cluster.events("FailedCreate");
            let messages = events.iter().filter_map(|event| event.text(&["message"]));
            let mut explanations = reasons.get(&owner).map(String::as_str).into_iter().chain(messages);
            assert!(explanations.any(|text| text.contains("exceeded quota: few")), "{resource}: {reasons:?}");

            limit(&mut cluster, resource, 1);
            cluster.advance(1);
            assert_eq!(cluster.objects.list(dependent).count(), 1, "{resource}");
        }
    }

    #[test]
    fn services_share_the_quota_and_a_refused_object_does_not_hold_up_the_others() {
        let mut cluster = Cluster::with_nodes(1);
        limit(&mut cluster, "count/endpoints", 2);
        for name in ["a", "b", "c", "d"] {
            cluster.apply(service(name));
        }
        cluster.run();
        assert_eq!(cluster.objects.list(&ENDPOINTS).count(), 2);
        assert_eq!(cluster.objects.list(&ENDPOINTSLICES).count(), 4);
    }

    #[test]
    fn claim_gets_the_default_class_only_within_the_quota_of_that_class() {
        let mut cluster = Cluster::with_nodes(1);
        let default = json!({"storageclass.kubernetes.io/is-default-class": "true"});
        cluster.apply(json!({
            "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "volumeBindingMode": "WaitForFirstConsumer",
            "metadata": {"name": "local", "annotations": default},
        }));
        let quota = limit(&mut cluster, "local.storageclass.storage.k8s.io/persistentvolumeclaims", 0);
        let data = cluster.apply(claim("data"));
        cluster.apply(pod_with_claim("db", "data"));
        let reasons = cluster.run().reasons;
        assert!(reasons[&data].contains("exceeded quota: few"), "{reasons:?}");
        assert_eq!(cluster.objects.list(&PERSISTENTVOLUMES).count(), 0);

        cluster.remove(&quota);
        cluster.run();
        assert!(cluster.objects.list(&PODS).all(|pod| pod.object.as_pod().is_ready()), "{:?}", cluster.show());
    }
}
