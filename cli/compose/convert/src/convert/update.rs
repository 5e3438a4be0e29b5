//! The order of an update, what follows a failed one, and the data that is copied before it (pure).

use std::{collections::BTreeSet, path::Path};

use quorate_objects::{accessors::PodSpec, host_paths::written_paths};
use quorate_storage::in_place::HOST_PATH;
use serde_json::{Value, json};

use super::{
    context::Context, file_mount, graph::Group, health_check::UNLIMITED_FAILURES, pod::Pod, traefik::Route,
    workload::AUTO_ROLLBACK,
};
use crate::{
    cluster::ClaimRole,
    diagnostic::Result,
    node::Node,
    project::{ClaimOrigin, Resource, Service, ServiceStorage},
};

/// The keys of a service that give it a device.
const DEVICE_KEYS: [&[&str]; 4] =
    [&["devices"], &["device_cgroup_rules"], &["gpus"], &["deploy", "resources", "reservations", "devices"]];

/// Returns why two pods of a service must not run at once, if they must not.
pub(super) fn obstacle_to_overlap(group: &Group<'_>, pod: &Pod, storage: &ServiceStorage) -> Option<String> {
    let has_key = |path: &[&str]| group.members.iter().any(|member| member.node.at(path).is_some());
    let mut ports = PodSpec::new(&pod.spec).containers().flat_map(|container| container.ports());
    if let Some(place) = written_data(&pod.spec, storage) {
        Some(format!("it writes to {place}"))
    } else if pod.uses_host_network {
        Some("it is on the host's network".to_owned())
    } else if ports.any(|port| port.host_port().is_some()) {
        Some("it has a host port".to_owned())
    } else if DEVICE_KEYS.into_iter().any(has_key) {
        Some("it has a device".to_owned())
    } else {
        has_key(&["container_name"]).then(|| "it has a `container_name`".to_owned())
    }
}

/// Names one place where a pod can write data.
fn written_data(spec: &Value, storage: &ServiceStorage) -> Option<String> {
    let mut paths = written_paths(PodSpec::new(spec)).into_iter().map(|written| written.path);
    let path = paths.find(|path| storage.host_paths.iter().any(|data| path.starts_with(data)));
    let claim = written_claims(spec).into_iter().next();
    claim.map(|claim| format!("the volume {claim}")).or_else(|| Some(path?.display().to_string()))
}

/// Returns the claims that a container of a pod mounts without `readOnly`.
#[must_use]
pub fn written_claims(spec: &Value) -> BTreeSet<&str> {
    let spec = PodSpec::new(spec);
    let mounts = spec.containers().flat_map(|container| container.volume_mounts());
    let written: BTreeSet<_> = mounts.filter(|mount| !mount.read_only()).map(|mount| mount.name()).collect();
    spec.volumes().filter(|volume| written.contains(&volume.name())).filter_map(|volume| volume.claim_name()).collect()
}

/// Makes a pod without a health check wait for its port, so that it gets no request before it listens.
///
/// With several routed ports, no probe is added. Any of the ports may be idle, and waiting for an idle port would block
/// the routes that work.
pub(super) fn await_port(pod: &mut Pod, routes: &[Route]) {
    let ports: BTreeSet<u16> = routes.iter().map(|route| route.port).collect();
    let Some(port) = ports.first().filter(|_| ports.len() == 1) else { return };
    if PodSpec::new(&pod.spec).containers().all(|container| container.readiness_probe().is_none()) {
        let probe = json!({"tcpSocket": {"port": port}, "periodSeconds": 1, "failureThreshold": UNLIMITED_FAILURES});
        pod.spec["containers"][0]["startupProbe"] = probe;
    }
}

/// Lets the cluster undo a failed update if the project has no data. Otherwise the new version of any service may have
/// migrated the data, and only the user knows whether the old version can still run.
pub(super) fn roll_back_without_data(context: &Context<'_>, groups: &[Group<'_>], services: &mut [Service]) {
    // The claims of other files and profiles count too.
    let mut claims = context.site.cluster.iter().flat_map(|cluster| cluster.claims.values());
    let has_claim =
        claims.any(|claim| claim.is_own && !matches!(claim.role, Some(ClaimRole::Project | ClaimRole::Pin)));
    let writes = |it: &Service| written_data(&it.workload.object["spec"]["template"]["spec"], &it.storage).is_some();
    if has_claim || services.iter().any(writes) {
        return;
    }
    for (service, group) in services.iter_mut().zip(groups) {
        let has_choice = group.node().at(&["deploy", "update_config", "failure_action"]).is_some();
        if service.workload.object["kind"] == "Deployment" && !has_choice {
            service.workload.object["metadata"]["annotations"][AUTO_ROLLBACK] = json!("true");
        }
    }
}

/// Reads `x-quorate.on-failure`.
pub(super) fn returns_data_on_failure(root: &Node) -> Result<bool> {
    let Some(node) = root.at(&["x-quorate", "on-failure"]) else { return Ok(false) };
    node.parse("`rollback-with-data` or `keep-data`", |text| match text {
        "rollback-with-data" => Some(true),
        "keep-data" | "" => Some(false),
        _ => None,
    })
}

/// Returns the claims of the volumes and directories that a list such as `x-quorate.no-data-copy` names.
pub(super) fn named_claims(
    context: &mut Context<'_>,
    list: Option<&Node>,
    services: &[Service],
    volumes: &[Resource],
) -> Result<BTreeSet<String>> {
    let root = context.root;
    let mut claims = BTreeSet::new();
    for node in list.map(Node::items).transpose()?.unwrap_or_default() {
        let given = node.text()?;
        let path =
            given.starts_with(['.', '/', '~']).then(|| file_mount::local_path(context, given, node)).transpose()?;
        if path.is_none() && root.definition("volumes", given).is_none() {
            return Err(node.report(format!("volume `{given}` is not defined under the top-level `volumes`")));
        }
        let mut named = BTreeSet::new();
        let is_below = |directory: &Path| path.as_ref().is_some_and(|path| directory.starts_with(path));
        for mount in services.iter().flat_map(|service| &service.claims) {
            let is_named = match &mount.origin {
                ClaimOrigin::Named { key, .. } => key == given,
                ClaimOrigin::External { engine_name } => engine_name == given,
                ClaimOrigin::Bind { directory } => is_below(directory),
                ClaimOrigin::Nfs | ClaimOrigin::Anonymous { .. } => false,
            };
            named.extend(is_named.then(|| mount.claim.clone()));
        }
        for metadata in volumes.iter().map(|volume| &volume.object["metadata"]) {
            let is_named = metadata["annotations"][HOST_PATH].as_str().is_some_and(|it| is_below(Path::new(it)));
            named.extend(metadata["name"].as_str().filter(|_| is_named).map(str::to_owned));
        }
        if named.is_empty() && path.is_some() {
            let warning = node.report(format!("`{given}` is not a volume of its own, so this leaves nothing out"));
            context.warn(warning.hint("only a whole mount that lies in no other one can be left out"));
        }
        claims.extend(named);
    }
    Ok(claims)
}
