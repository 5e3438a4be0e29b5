//! Controllers for the built-in Ingress controller's class, and for the status of its Ingresses.
//! Every node serves the traffic itself.

use std::time::Duration;

use quorate_objects::{
    dual_stack::Family, identity, kinds::INGRESSCLASSES, node_role, object::Object, snapshot::Stored,
};
use quorate_proto::clock::{Timestamp, distance};
use quorate_routing::{address_conflict::cluster_address, ingress};
use serde_json::json;

use super::{claims::Conflict, identity::ensure, load_balancer};
use crate::{
    decision::{Decision, ReconcileContext},
    state::ClusterState,
};

/// Time for which a status that a client wrote stays. Another controller may claim the same Ingress, and
/// the two must not overwrite each other in a tight loop.
const STATUS_HOLD: Duration = Duration::from_secs(60);

/// Creates the built-in class if it is missing. Users may edit it, for example to end its role as
/// the default.
pub(crate) fn reconcile_class(state: &ClusterState<'_>, context: &ReconcileContext<'_>) -> Decision {
    let mut decision = Decision::default();
    if identity::is_supported(state.objects) {
        decision.propose_each(ensure(state.objects, context, &INGRESSCLASSES, &ingress::builtin_class(), |_| {}));
    }
    decision
}

/// Reconciles `status.loadBalancer` of an Ingress of the built-in controller.
pub(crate) fn reconcile(
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    stored: &Stored,
    decision: &mut Decision,
) {
    let objects = state.objects;
    if !ingress::is_builtin(&stored.object, objects) {
        return;
    }
    if let Some(remaining) = status_hold(&stored.object, context.wall) {
        return decision.wake_at(context.now + remaining);
    }
    let floating = cluster_address(objects);
    if let Some(Err(conflict)) = &floating {
        let message = format!("the `cluster-address` is not used: {conflict}");
        Conflict::address(message).report(state, context, stored, decision);
    }
    let addresses = match floating {
        Some(Ok(address)) => vec![json!({"ip": address})],
        _ => load_balancer::node_addresses(objects, &[Family::Ipv4], node_role::serves_ingress),
    };
    load_balancer::publish(stored, addresses, decision);
}

/// Returns the rest of [`STATUS_HOLD`] after a client's last write to the status.
fn status_hold(ingress: &Object, now: Timestamp) -> Option<Duration> {
    let writes = ingress.items(&["metadata", "managedFields"]).iter().filter(|entry| entry["subresource"] == "status");
    let last: Timestamp = writes.filter_map(|entry| entry["time"].as_str()?.parse().ok()).max()?;
    STATUS_HOLD.checked_sub(distance(now, last)).filter(|rest| !rest.is_zero())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_of_another_writer_is_held_for_a_minute() {
        let hold = |subresource: &str, now: &str| {
            let entry = json!({"manager": "nginx", "subresource": subresource, "time": "2027-01-15T08:00:00Z"});
            let metadata = json!({"name": "web", "managedFields": [entry]});
            let ingress = json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": metadata});
            status_hold(&Object::from_value(ingress).unwrap(), format!("2027-01-15T{now}Z").parse().unwrap())
        };
        assert_eq!(hold("status", "08:00:10"), Some(Duration::from_secs(50)));
        assert_eq!([hold("status", "08:01:00"), hold("", "08:00:10")], [None, None]);
    }
}
