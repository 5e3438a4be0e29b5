//! The choice of the changes that become a service's [`Handover`] (pure).

use std::collections::BTreeSet;

use quorate_commands::compose_state::inventory::{ROUTING_KINDS, WORKLOAD_KINDS, service_of};
use quorate_compose::{HOST_PORT_RULE, Service, written_claims};
use quorate_objects::{
    accessors::PodSpec,
    host_paths::written_paths,
    json_list::items,
    kinds::{INGRESSES, NETWORKPOLICIES, SERVICES},
    object::Object,
    pod::task,
};
use quorate_policy::workload::rollout::AUTO_ROLLBACK;
use serde_json::{Value, json};

use super::{Change, Effect, Observed, ServicePlan, Target};
use crate::{
    handover::{Handover, Moment, version_of},
    lifecycle, readiness,
    release::programs,
};

/// The number of ports or rules above which an object is changed at once instead of in a handover. The limit bounds the
/// handovers, which an operation stores with every report.
const MAX_PORTS: usize = 100;

/// Returns the handover of a service. Its writes are taken out of `plan`, and its deletions out of `obsolete`.
pub(super) fn plan(
    service: &Service,
    plan: &mut ServicePlan,
    target: &Target,
    observed: &Observed,
    obsolete: &mut Vec<Object>,
) -> Option<Handover> {
    let starts_first = service.update_order.stops_first_because.is_none();
    let former = former_name(plan, obsolete);
    let serving = former.as_deref().unwrap_or(&service.name);
    let may_serve = may_serve(serving, observed);
    if !may_serve && former.is_none() {
        return None;
    }
    let returns = former.is_none() && plan.workload.manifest.object.annotation(AUTO_ROLLBACK) == Some("true");
    let moment = if may_serve && (starts_first || returns) { Moment::Readiness } else { Moment::Start };

    // A port that moves to another service is needed there at once.
    let others =
        target.updated().into_iter().filter(|other| other.name != service.name).flat_map(|other| &other.resources);
    let taken: BTreeSet<String> = others.flat_map(|resource| published_ports(&resource.object)).collect();
    // The old version may not be meant for the public that the new one gets.
    let has_other_version = former.is_some() || plan.workload.effect == Effect::Update;
    let mut writes = Vec::new();
    for (change, resource) in plan.resources.iter_mut().zip(&service.resources) {
        let is_route = change.manifest.object.kind() == INGRESSES.kind;
        let is_deferred = match change.effect {
            Effect::Create => has_other_version && (is_route || !published_ports(&resource.object).is_empty()),
            Effect::Update if is_route => true,
            Effect::Update => {
                let is_provisional =
                    keep_earlier_ports(change, &taken, has_other_version) || keep_earlier_rules(change);
                writes.extend(is_provisional.then(|| resource.clone()));
                false
            }
            Effect::Repair | Effect::None => false,
        };
        if is_deferred && items(&resource.object["spec"]["ports"]).len() <= MAX_PORTS {
            writes.push(resource.clone());
            change.effect = Effect::None;
        }
    }
    // A route leaves a port before its Service drops that port.
    writes.sort_by_key(|resource| resource.object["kind"] != *INGRESSES.kind);
    let keeps_serving = moment == Moment::Readiness && plan.workload.effect != Effect::None;
    let callees = if keeps_serving { callees(serving, target, observed, obsolete) } else { BTreeSet::new() };
    let is_still_used = |stored: &mut Object| {
        let is_route = ROUTING_KINDS.iter().any(|kind| kind.kind == stored.kind());
        let is_taken = !published_ports(&stored.clone().into_value()).is_disjoint(&taken);
        let is_own = service_of(stored) == Some(serving) && (is_route || former.is_some());
        let serves_old_version = is_own && !is_taken;
        let is_called = service_of(stored).is_some_and(|name| callees.contains(name));
        serves_old_version || is_called
    };
    let stub = |it: Object| json!({"apiVersion": it.api_version(), "kind": it.kind(), "metadata": {"name": it.name()}});
    let removals: Vec<Value> = obsolete.extract_if(.., is_still_used).map(stub).collect();
    let is_empty = writes.is_empty() && removals.is_empty();
    let version = version_of(&service.workload.object);
    (!is_empty).then(|| Handover { service: service.name.clone(), version, moment, writes, removals })
}

/// Returns whether a deployed service serves, or may do so again by itself, as when its node is still booting.
fn may_serve(service: &str, observed: &Observed) -> bool {
    let pods = readiness::pods(&observed.objects, Some(service));
    let should_run = |it: &Object| !lifecycle::is_stopped(it) && !task::is_finished_workload(it, pods.clone());
    let mut workloads = observed.of_kinds(WORKLOAD_KINDS).filter(|it| service_of(it) == Some(service));
    pods.clone().any(|pod| pod.as_pod().is_ready()) || workloads.any(should_run)
}

/// Returns the obsolete services that the serving version of a service depends on or names, and that can run beside the
/// new services because they have no domain, published port or volume.
fn callees(service: &str, target: &Target, observed: &Observed, obsolete: &[Object]) -> BTreeSet<String> {
    let released = target.current.as_ref().and_then(|current| current.service(service));
    let mut used: BTreeSet<&str> =
        released.iter().flat_map(|released| &released.dependencies).map(|it| it.service.as_str()).collect();
    // After a failed release, only the pods still have the serving definition.
    for pod in readiness::pods(&observed.objects, Some(service)).filter(|pod| pod.as_pod().is_ready()) {
        let texts = programs(pod.as_pod().spec().as_json());
        used.extend(texts.into_iter().flat_map(|text| text.split(|it: char| !it.is_alphanumeric() && it != '-')));
    }
    let is_exclusive = |name: &str| {
        obsolete.iter().any(|it| service_of(it) == Some(name) && !places(&it.clone().into_value()).is_empty())
    };
    let workloads = obsolete.iter().filter(|it| WORKLOAD_KINDS.iter().any(|kind| kind.kind == it.kind()));
    workloads
        .filter_map(service_of)
        .filter(|name| used.contains(name) && !is_exclusive(name))
        .map(str::to_owned)
        .collect()
}

/// Returns the name of the obsolete service from which a service takes over a domain, a port or a volume. After a failed
/// attempt at a rename, the new workload exists, but its routes and ports are still to be created.
fn former_name(plan: &ServicePlan, obsolete: &[Object]) -> Option<String> {
    let created = plan.resources.iter().chain([&plan.workload]).filter(|change| change.effect == Effect::Create);
    let own: BTreeSet<String> = created.flat_map(|it| places(&it.manifest.object.clone().into_value())).collect();
    let is_removed = |name: &&str| {
        obsolete
            .iter()
            .any(|it| service_of(it) == Some(name) && WORKLOAD_KINDS.iter().any(|kind| kind.kind == it.kind()))
    };
    let sharing = obsolete.iter().filter(|stored| !places(&Object::clone(stored).into_value()).is_disjoint(&own));
    sharing.filter_map(service_of).find(is_removed).map(str::to_owned)
}

/// Returns the domains, published ports and written volumes of an object. Only one service at a time should have each.
fn places(object: &Value) -> BTreeSet<String> {
    let pod = &object["spec"]["template"]["spec"];
    let hosts = items(&object["spec"]["rules"]).iter().filter_map(|rule| rule["host"].as_str());
    let mut places = published_ports(object);
    places.extend(hosts.map(|host| format!("host {host}")));
    places.extend(written_claims(pod).into_iter().map(|claim| format!("claim {claim}")));
    places.extend(written_paths(PodSpec::new(pod)).iter().map(|written| format!("path {}", written.path.display())));
    places
}

fn published_ports(object: &Value) -> BTreeSet<String> {
    let is_published = object["kind"] == *SERVICES.kind && object["spec"]["type"] == "LoadBalancer";
    items(&object["spec"]["ports"]).iter().filter(|_| is_published).map(port_name).collect()
}

fn port_name(port: &Value) -> String {
    format!("port {}/{}", port["port"], port["protocol"].as_str().unwrap_or("TCP"))
}

/// Makes the write of a Service keep its earlier ports, except for the ports that other services have `taken`. If the
/// service `has_other_version`, it publishes no new port yet. Returns whether the write has changed.
fn keep_earlier_ports(change: &mut Change, taken: &BTreeSet<String>, has_other_version: bool) -> bool {
    const PORTS: &[&str] = &["spec", "ports"];
    let Some(stored) = change.stored.as_ref().filter(|stored| stored.kind() == SERVICES.kind) else { return false };
    let desired = change.manifest.object.items(PORTS);
    let is_published = stored.as_service().is_load_balancer();
    // A Service without an address serves nobody, and an earlier port may be the reason why it has none.
    if readiness::lacks_address(stored) {
        return false;
    }
    let mut earlier = stored.items(PORTS).to_vec();
    earlier.retain(|port| !is_published || !taken.contains(&port_name(port)));
    let stays = |port: &Value| {
        desired.iter().any(|it| port_name(it) == port_name(port) && it["targetPort"] == port["targetPort"])
    };
    let is_new = |port: &&Value| earlier.iter().all(|it| port_name(it) != port_name(port));
    let mut added: Vec<Value> = desired.iter().filter(is_new).cloned().collect();
    let would_expose_old_version = is_published && has_other_version && !added.is_empty();
    // A Service needs at least one port.
    let delays_added = would_expose_old_version && !earlier.is_empty();
    let needs_handover = delays_added || !earlier.iter().all(stays);
    let fits_handover = earlier.len() + desired.len() <= MAX_PORTS;
    if !needs_handover || !fits_handover {
        return false;
    }
    if delays_added {
        added.clear();
    }
    change.manifest.object.set(PORTS, [earlier, added].concat());
    true
}

/// Makes the write of a NetworkPolicy keep its earlier rules, which admit the old version's ports and networks. Returns
/// whether the write has changed.
fn keep_earlier_rules(change: &mut Change) -> bool {
    let Some(stored) = change.stored.as_ref().filter(|stored| stored.kind() == NETWORKPOLICIES.kind) else {
        return false;
    };
    // The stored rules have the server's defaults, and would never equal the new ones.
    let Some(applied) = super::last_applied(stored) else { return false };
    let policy = &mut change.manifest.object;
    let mut has_changed = false;
    for (field, direction) in [("ingress", "Ingress"), ("egress", "Egress")] {
        let path = ["spec", field];
        let mut rules = policy.items(&path).to_vec();
        let earlier = applied.items(&path);
        let is_restricted = policy.items(&["spec", "policyTypes"]).contains(&json!(direction));
        if !is_restricted || rules.len() + earlier.len() > MAX_PORTS {
            continue;
        }
        for (index, rule) in earlier.iter().enumerate() {
            // Without its annotation, which can name only one rule, this rule would open its ports to everyone.
            let is_for_host_ports =
                field == "ingress" && applied.annotation(HOST_PORT_RULE) == Some(&index.to_string());
            if rules.contains(rule) || is_for_host_ports && policy.annotation(HOST_PORT_RULE).is_some() {
                continue;
            }
            if is_for_host_ports {
                policy.set(&["metadata", "annotations", HOST_PORT_RULE], rules.len().to_string());
            }
            rules.push(rule.clone());
            policy.set(&path, rules.clone());
            has_changed = true;
        }
    }
    has_changed
}
