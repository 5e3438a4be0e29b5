//! Controllers for the built-in Ingress controller's class, and for the status of its Ingresses.
//! Every node serves the traffic itself.

use quorate_objects::{
    dual_stack::Family,
    endpoints::{Protocol, load_balancer_port_owners},
    identity, ingress,
    kinds::INGRESSCLASSES,
    network_settings::NetworkSettings,
    snapshot::Stored,
};
use serde_json::json;

use super::{identity::ensure, load_balancer};
use crate::{
    decision::{Decision, ReconcileContext},
    state::ClusterState,
};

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
pub(crate) fn reconcile(state: &ClusterState<'_>, _: &ReconcileContext<'_>, stored: &Stored, decision: &mut Decision) {
    let objects = state.objects;
    if !ingress::is_builtin(&stored.object, objects) {
        return;
    }
    let (settings, owners) = (NetworkSettings::read(objects), load_balancer_port_owners(objects));
    let ports = [settings.ingress_http_port, settings.ingress_https_port];
    let conflict = ports.into_iter().find_map(|port| Some((port, owners.get(&(Protocol::Tcp, port))?)));
    if let Some((port, owner)) = conflict {
        decision.explain(&stored.key, load_balancer::conflict_message(port, &owner.object));
    }
    let addresses = match settings.cluster_address {
        Some(address) => vec![json!({"ip": address})],
        None => load_balancer::node_addresses(objects, &[Family::Ipv4], |_| true),
    };
    load_balancer::publish(stored, addresses, decision);
}
