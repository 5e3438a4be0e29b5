//! MetalLB detection: turns the built-in load balancer off while MetalLB is installed.
//!
//! Unless it is given a class, MetalLB rewrites the status of every `LoadBalancer` Service without one,
//! even while it has no address to assign. No mark on a Service can therefore tell who manages it.
//!
//! Invariant: only a Deployment that may write the status of all Services counts, so a tenant cannot
//! turn the built-in load balancer off.

use quorate_objects::{
    identity::pod_service_account,
    json_list::items,
    kinds::{CLUSTERROLEBINDINGS, CLUSTERROLES, DEPLOYMENTS},
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::kv::txn::Txn;
use quorate_routing::claims::{metallb_record, write_metallb_record};
use serde_json::Value;

use crate::{
    decision::{Decision, ReconcileContext},
    state::ClusterState,
};

/// The name of the option of MetalLB's controller that restricts it to one `loadBalancerClass`.
const CLASS_OPTION: &str = "lb-class";

/// Keeps the record from which all nodes learn that MetalLB manages the Services without a class.
pub(crate) fn reconcile(state: &ClusterState<'_>, _: &ReconcileContext<'_>) -> Decision {
    let objects = state.objects;
    let mut decision = Decision::default();
    match (find_controller(objects), metallb_record(objects)) {
        (Some(controller), None) => match write_metallb_record(objects) {
            Ok(txn) => decision.propose(txn),
            Err(error) => decision.explain(&controller.key, error.to_string()),
        },
        (None, Some(record)) => decision.propose(Txn::new().remove(record.key.clone(), record.modified)),
        _ => {}
    }
    decision
}

/// Returns the Deployment of a MetalLB controller that has no class. The search starts at the bindings,
/// which change far less often than Deployments.
fn find_controller(objects: &Snapshot) -> Option<&Stored> {
    for binding in objects.list(&CLUSTERROLEBINDINGS).map(|stored| &stored.object) {
        let role = binding.text(&["roleRef", "name"]).and_then(|name| objects.find(&CLUSTERROLES, None, name));
        if !role.is_some_and(|role| may_write_service_status(&role.object)) {
            continue;
        }
        for account in binding.items(&["subjects"]).iter().filter(|subject| subject["kind"] == "ServiceAccount") {
            let Some(namespace) = account["namespace"].as_str() else { continue };
            for deployment in objects.list_in(&DEPLOYMENTS, namespace) {
                let Some(pod) = deployment.object.as_workload().pod_spec_json() else { continue };
                let has_account = account["name"] == pod_service_account(pod["serviceAccountName"].as_str());
                if has_account && items(&pod["containers"]).iter().any(is_controller_without_class) {
                    return Some(deployment);
                }
            }
        }
    }
    None
}

fn may_write_service_status(role: &Object) -> bool {
    role.items(&["rules"]).iter().any(|rule| {
        let covers = |field: &str, wanted: &str| items(&rule[field]).iter().any(|item| item == wanted || item == "*");
        let is_unrestricted = items(&rule["resourceNames"]).is_empty();
        is_unrestricted
            && covers("apiGroups", "")
            && covers("resources", "services/status")
            && covers("verbs", "update")
    })
}

fn is_controller_without_class(container: &Value) -> bool {
    // The variables identify an image that a mirror has renamed.
    let mut variables = items(&container["env"]).iter().filter_map(|variable| variable["name"].as_str());
    let is_metallb = container["image"].as_str().is_some_and(|image| image.contains("metallb"))
        || variables.any(|name| name.starts_with("METALLB_"));
    let words = items(&container["command"]).iter().chain(items(&container["args"])).filter_map(Value::as_str);
    let has_class = words.map(|word| word.trim_start_matches('-')).any(|option| match option.split_once('=') {
        Some((name, class)) => name == CLASS_OPTION && !class.is_empty(),
        None => option == CLASS_OPTION,
    });
    is_metallb && !has_class
}
