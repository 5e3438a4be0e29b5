//! Reports the stored objects that violate the isolation between namespaces.
//!
//! The API server refuses such objects, but they can predate an upgrade, or become violations when
//! another object changes. The nodes do not honour them, and this controller tells their owners why.

use quorate_objects::{
    kinds::{INGRESSES, PODS, SERVICES},
    snapshot::{Flag, Stored},
};
use quorate_routing::{
    ingress_findings::annotation_findings,
    isolation::{Violation, slice_violations, violations},
    namespace_limits::Limit,
};

use crate::{
    decision::{Decision, ReconcileContext},
    object::event::{Event, record_lasting, report_lasting},
    state::ClusterState,
};

/// Maximum number of violations in one event.
const MAX_REPORTED: usize = 3;

/// Reports why the built-in controller rejects the requests of an Ingress, or cannot honour one of its
/// annotations.
pub(crate) fn reconcile_ingress(
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    ingress: &Stored,
    decision: &mut Decision,
) {
    let findings = annotation_findings(&ingress.object, state.objects, context.wall);
    for finding in findings.iter().take(MAX_REPORTED) {
        let message = &finding.cause;
        let event = Event { kind: "Warning", reason: finding.reason, message, component: "ingress-controller" };
        decision.propose(record_lasting(state.objects, &ingress.object, event, context));
    }
    // A violation replaces this explanation.
    if let Some(first) = findings.first() {
        decision.explain(&ingress.key, first.cause.as_str());
    }
    let found = violations(&INGRESSES, &ingress.object, state.objects);
    report("RequestsDenied", &found, ingress, state, context, decision);
}

/// Reports the Ingresses and NetworkPolicies beyond the limits of a namespace.
pub(crate) fn reconcile_limits(
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    namespace: &Stored,
    decision: &mut Decision,
) {
    for limit in Limit::ALL {
        for stored in limit.exceeded_by(state.objects, Some(namespace.object.name())) {
            let message = format!("{} (hint: {})", limit.consequence(), limit.hint());
            let event = Event {
                kind: "Warning",
                reason: "LimitExceeded",
                message: &message,
                component: "isolation-controller",
            };
            report_lasting(decision, state.objects, stored, event, context);
        }
    }
}

/// Reports the external IPs and the endpoints of a Service that the nodes leave out.
pub(crate) fn reconcile_service(
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    service: &Stored,
    decision: &mut Decision,
) {
    let mut found = violations(&SERVICES, &service.object, state.objects);
    found.extend(slice_violations(&service.object, state.objects));
    report("AddressDenied", &found, service, state, context, decision);
}

/// Returns whether an object is a pod that can have a `hostIP`.
pub(crate) fn has_host_ports(stored: &Stored) -> bool {
    Flag::HostPortPod.is_set(&stored.key, &stored.object) && stored.object.as_pod().is_active()
}

/// Reports the host ports of a pod that its node does not serve.
pub(crate) fn reconcile_pod(
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    pod: &Stored,
    decision: &mut Decision,
) {
    let found = violations(&PODS, &pod.object, state.objects);
    report("AddressDenied", &found, pod, state, context, decision);
}

fn report(
    reason: &str,
    found: &[Violation],
    stored: &Stored,
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    decision: &mut Decision,
) {
    if found.is_empty() {
        return;
    }
    let sentences: Vec<String> = found.iter().take(MAX_REPORTED).map(ToString::to_string).collect();
    let message = sentences.join("; ");
    let event = Event { kind: "Warning", reason, message: &message, component: "isolation-controller" };
    report_lasting(decision, state.objects, stored, event, context);
}

#[cfg(test)]
mod tests {
    use quorate_routing::ingress::builtin_class;
    use serde_json::{Value, json};

    use crate::testing::Cluster;

    fn messages(cluster: &Cluster, reason: &str) -> Vec<String> {
        cluster.events(reason).iter().map(|event| event.text(&["message"]).unwrap().to_owned()).collect()
    }

    fn ingress(annotation: &str) -> Value {
        json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
            "metadata": {"name": "site", "annotations": {annotation: "login"}},
            "spec": {"ingressClassName": "quorate"},
        })
    }

    #[test]
    fn ingress_gets_one_event_per_cause_once_its_class_is_builtin() {
        let mut cluster = Cluster::with_nodes(1);
        let key = cluster.apply(ingress("traefik.ingress.kubernetes.io/router.middlewares"));
        cluster.settle();
        assert!(messages(&cluster, "RequestsDenied").is_empty());

        cluster.apply(builtin_class());
        assert!(cluster.settle().reasons[&key].contains("router.middlewares"));
        let reported = messages(&cluster, "RequestsDenied");
        assert!(matches!(&reported[..], [only] if only.contains("router.middlewares")), "{reported:?}");

        cluster.apply(ingress("haproxy.org/auth-type"));
        cluster.settle();
        let reported = messages(&cluster, "RequestsDenied");
        assert_eq!(reported.len(), 2, "{reported:?}");
        assert!(reported.iter().any(|message| message.contains("configures authentication")), "{reported:?}");
    }

    #[test]
    fn stored_faults_of_an_ingress_become_events() {
        let mut cluster = Cluster::with_nodes(1);
        cluster.apply(builtin_class());
        let mut site = ingress("nginx.ingress.kubernetes.io/auth-tls-secret");
        site["metadata"]["annotations"]["nginx.ingress.kubernetes.io/use-regex"] = json!("true");
        let path = json!({"path": "/(api", "pathType": "ImplementationSpecific"});
        site["spec"]["rules"] = json!([{"host": "shop.test", "http": {"paths": [path]}}]);
        cluster.apply(site);
        cluster.settle();
        let reported = messages(&cluster, "ClientCaMissing");
        assert!(matches!(&reported[..], [only] if only.contains("the Secret `login`")), "{reported:?}");
        let reported = messages(&cluster, "RequestsDenied");
        assert!(matches!(&reported[..], [only] if only.contains("the path `/(api`")), "{reported:?}");
    }

    #[test]
    fn later_claimant_of_an_external_ip_gets_an_event() {
        let mut cluster = Cluster::with_nodes(1);
        for namespace in ["shop", "default"] {
            cluster.apply(json!({
                "apiVersion": "v1", "kind": "Service", "metadata": {"name": "edge", "namespace": namespace},
                "spec": {"externalIPs": ["198.51.100.2"], "ports": [{"port": 80}]},
            }));
        }
        cluster.settle();
        let reported = messages(&cluster, "AddressDenied");
        assert!(matches!(&reported[..], [only] if only.contains("the namespace `shop` uses")), "{reported:?}");
    }
}
