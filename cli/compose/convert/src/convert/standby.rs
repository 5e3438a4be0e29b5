//! `x-quorate.standby`, which annotates the project's claims, and refuses a standby that could never take over (pure).

use quorate_objects::{
    accessors::PodSpec,
    kinds::{DAEMONSETS, PERSISTENTVOLUMECLAIMS},
};
use quorate_proto::rpc::volume::MAX_VOLUMES;
use quorate_routing::endpoints::ON_CLUSTER_ADDRESS;
use quorate_storage::{
    in_place::{HOST_PATH, SEPARATE},
    standby::{FAILOVER_CHOICES, FailoverChoice, STANDBY, STANDBY_FAILOVER, STANDBY_NODE},
};
use serde_json::json;

use super::{context::Context, graph::Group, known_keys, placement::Constraints, update};
use crate::{
    cluster::PIN_CLAIM,
    diagnostic::Result,
    node::Node,
    project::{Resource, Service},
};

/// Returns whether the project asks for a standby.
pub(super) fn apply(
    context: &mut Context<'_>,
    groups: &[Group<'_>],
    services: &mut [Service],
    volumes: &mut [Resource],
) -> Result<bool> {
    let root = context.root;
    let Some(setting) = root.at(&["x-quorate", "standby"]) else { return Ok(false) };
    if setting.is_map() {
        known_keys::check_map(setting, "node exclude failover")?;
    } else if !setting.boolean().map_err(|error| error.hint("to name its node, write `standby: {node: NAME}`"))? {
        return Ok(false);
    }
    let (node, failover) = (setting.text_of("node")?, setting.text_of("failover")?);
    if let Some(text) = failover.filter(|text| FailoverChoice::parse(text).is_none()) {
        return Err(setting.report(format!("`failover` must be {FAILOVER_CHOICES}, and is `{text}`")));
    }
    for service in services.iter().filter(|service| service.workload.object["kind"] != *DAEMONSETS.kind) {
        let devices = root.at(&["services", &service.name]).map(|node| node.items_of("devices")).transpose()?;
        let has_devices = devices.is_some_and(|devices| !devices.is_empty());
        if let Some(obstacle) = obstacle(service, has_devices, volumes) {
            return Err(setting.report(format!("the standby could never take over, because {obstacle}")));
        }
    }
    check_nodes(context, setting, groups, services)?;
    let excluded = update::named_claims(context, setting.get("exclude"), services, volumes)?;
    let mut claims: Vec<&mut Resource> = volumes.iter_mut().collect();
    claims.retain(|claim| claim.object["kind"] == *PERSISTENTVOLUMECLAIMS.kind);
    if claims.len() > MAX_VOLUMES {
        let error =
            setting.report(format!("a standby holds {MAX_VOLUMES} claims, and the project has {}", claims.len()));
        return Err(error.hint("mount a common parent directory instead of several bind mounts, or split the project"));
    }
    if let Some(name) = excluded.iter().find(|name| claims.iter().all(|it| it.object["metadata"]["name"] != **name)) {
        let remedy = format!("run `quorate annotate pvc {name} {STANDBY}=false` instead");
        return Err(setting.report(format!("the standby cannot exclude the external volume {name}: {remedy}")));
    }
    for claim in claims {
        let metadata = &mut claim.object["metadata"];
        // The pin claim and separate volumes do not follow a move either, and no service with data needs them.
        if metadata["name"] == PIN_CLAIM || metadata["annotations"][SEPARATE] == "true" {
            continue;
        }
        let is_excluded = metadata["name"].as_str().is_some_and(|name| excluded.contains(name));
        metadata["annotations"][STANDBY] = json!((!is_excluded).to_string());
        if let Some(node) = node {
            metadata["annotations"][STANDBY_NODE] = json!(node);
        }
        if let Some(failover) = failover {
            metadata["annotations"][STANDBY_FAILOVER] = json!(failover);
        }
    }
    publish_on_cluster_address(services);
    Ok(true)
}

/// Gives the clients of the published ports an address that outlasts the primary.
pub fn publish_on_cluster_address(services: &mut [Service]) {
    let resources = services.iter_mut().flat_map(|service| &mut service.resources);
    for published in resources.filter(|resource| resource.object["spec"]["type"] == "LoadBalancer") {
        published.object["metadata"]["annotations"][ON_CLUSTER_ADDRESS] = json!("true");
    }
}

/// Checks that the services with data may run on at least two nodes, including the named node. A cluster of one node
/// passes, because it may grow.
fn check_nodes(context: &Context<'_>, setting: &Node, groups: &[Group<'_>], services: &[Service]) -> Result<()> {
    let known = context.site.cluster.as_ref().map(|cluster| &cluster.nodes);
    let Some(nodes) = known.filter(|nodes| !nodes.is_empty()) else { return Ok(()) };
    let named = setting.text_of("node")?;
    if let Some(name) = named.filter(|name| !nodes.contains_key(*name)) {
        return Err(setting.report(format!("the standby's node {name} is not in the cluster, or runs no pods")));
    }
    let mut allowed: Vec<&str> = nodes.keys().map(String::as_str).collect();
    for group in groups.iter().filter(|group| services.iter().any(|it| it.name == group.name() && has_data(it))) {
        let constraints = Constraints::read(group)?;
        allowed.retain(|name| constraints.allows(name, nodes.get(*name)));
        let lacking = match named {
            Some(name) if !allowed.contains(&name) => format!("exclude node {name}"),
            _ if nodes.len() > 1 && allowed.len() < 2 => "leave no second node".to_owned(),
            _ => continue,
        };
        let because = format!("the constraints of service {} {lacking}", group.name());
        let error = setting.report(format!("the standby could never take over, because {because}"));
        return Err(error.hint("let the services with data run on the standby's node too"));
    }
    Ok(())
}

fn has_data(service: &Service) -> bool {
    !service.claims.is_empty() || !service.storage.host_paths.is_empty()
}

/// Returns why a service could not start with its data on another node, and the remedy.
fn obstacle(service: &Service, has_devices: bool, volumes: &[Resource]) -> Option<String> {
    let (name, storage) = (&service.name, &service.storage);
    let spec = PodSpec::new(&service.workload.object["spec"]["template"]["spec"]);
    let listed: Vec<&str> = spec.volumes().filter_map(|volume| volume.claim_name()).collect();
    let mut claims = volumes.iter().map(|volume| &volume.object["metadata"]);
    let separate =
        claims.find(|it| it["annotations"][SEPARATE] == "true" && listed.iter().any(|name| it["name"] == *name));
    let separate = separate.and_then(|claim| claim["annotations"][HOST_PATH].as_str());
    if let Some(path) = storage.excluded_paths.first().map(String::as_str).or(separate) {
        return Some(format!(
            "service {name} has data in {path}, which it would not hold: put the data in a named volume or below the \
             project's directory, or set the path to `volume` under `x-quorate.paths`"
        ));
    }
    // A device pins a service only once its node is known.
    let tie = storage.pinned_by.as_deref().filter(|_| storage.is_tied_to_node);
    let reason = tie.or(has_devices.then_some("its devices")).filter(|_| has_data(service))?;
    Some(format!(
        "service {name} stays on its node for {reason}: remove that tie, or give it to a service without data"
    ))
}
