//! Scheduling constraints from `deploy.placement`, `platform` and mounts of the Docker socket.

use std::{collections::BTreeMap, path::Path};

use quorate_objects::{
    json_list::items,
    node_role::{NATIVE_RUNTIME, NodeRole, ROLE_LABEL, RUNTIME_LABEL},
};
use serde_json::{Value, json};

use super::{
    context::{Context, push},
    graph::Group,
    host_path::is_docker_socket,
    pod::Pod,
};
use crate::{diagnostic::Result, node::Node};

const HOSTNAME: &str = "kubernetes.io/hostname";
const OPERATING_SYSTEM: &str = "kubernetes.io/os";
const ARCHITECTURE: &str = "kubernetes.io/arch";

pub(super) fn apply(context: &mut Context<'_>, pod: &mut Pod, group: &Group<'_>) -> Result<()> {
    let mut expressions = Value::Null;
    for member in &group.members {
        if let Some(name) = member.node.text_of("platform")?.and_then(|platform| platform.split('/').nth(1)) {
            push(&mut expressions, json!({"key": ARCHITECTURE, "operator": "In", "values": [architecture(name)]}));
        }
    }
    if let Some(placement) = group.node().at(&["deploy", "placement"]) {
        for node in placement.items_of("constraints")? {
            let requirement = constraint(node)?;
            check_role(context, node, &requirement)?;
            push(&mut expressions, requirement.to_expression());
        }
        let own_pods = json!({"matchLabels": context.selector(group.name())});
        for preference in placement.items_of("preferences")? {
            let key = preference
                .require("spread")?
                .parse("`node.labels.NAME`", |text| node_label(text).map(str::to_owned))?;
            let spread = json!({"topologyKey": key, "maxSkew": 1, "whenUnsatisfiable": "ScheduleAnyway", "labelSelector": own_pods});
            push(&mut pod.spec["topologySpreadConstraints"], spread);
        }
        if let Some(limit) = placement.get("max_replicas_per_node") {
            match limit.number::<u32>()? {
                0 => {}
                1 => {
                    pod.spec["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"] =
                        json!([{"topologyKey": HOSTNAME, "labelSelector": own_pods}]);
                }
                _ => context.ignore(limit, "only a limit of 1 is supported; replicas are spread by default"),
            }
        }
    }
    if !expressions.is_null() {
        pod.spec["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"] =
            json!({"nodeSelectorTerms": [{"matchExpressions": expressions}]});
    }
    Ok(())
}

/// Refuses a constraint that asks for a worker in a cluster that has none. The service would stop for good.
fn check_role(context: &Context<'_>, node: &Node, requirement: &Requirement<'_>) -> Result<()> {
    let Some(nodes) = context.site.cluster.as_ref().map(|cluster| &cluster.nodes) else { return Ok(()) };
    let has_worker = nodes.values().any(|labels| labels.contains_key(ROLE_LABEL));
    if requirement.key == ROLE_LABEL && requirement.is_equal && !nodes.is_empty() && !has_worker {
        let error = node.problem("asks for a worker, but every node of the cluster is a member");
        return Err(error.hint("remove the constraint, or join a machine with a token of the role `worker`"));
    }
    Ok(())
}

/// Restricts a pod to one node, in addition to its constraints.
pub(super) fn require_node(pod: &mut Pod, node: &str) {
    require(pod, &Requirement { key: HOSTNAME, is_equal: true, value: node });
}

/// Keeps a pod that mounts the Docker socket off the nodes with the native runtime. Such a machine can have an engine
/// too, which the cluster does not know, so a pod that belongs there stays. `pinned_node` is the node of its paths.
pub(super) fn require_docker_socket(
    context: &mut Context<'_>,
    pod: &mut Pod,
    group: &Group<'_>,
    pinned_node: Option<&str>,
) -> Result<()> {
    let volumes = items(&pod.spec["volumes"]);
    let mut paths = volumes.iter().filter_map(|volume| volume["hostPath"]["path"].as_str());
    let Some(socket) = paths.find(|path| is_docker_socket(path)) else { return Ok(()) };
    let site = context.site;
    let mut claims = volumes.iter().filter_map(|volume| volume["persistentVolumeClaim"]["claimName"].as_str());
    let fixed_node = pinned_node.or_else(|| claims.find_map(|claim| site.claim(claim)?.node.as_deref()));
    let runtime_of = |node: &str| site.cluster.as_ref()?.nodes.get(node)?.get(RUNTIME_LABEL).map(String::as_str);

    let runs_here = site.local_node.is_some() && (fixed_node.is_none() || fixed_node == site.local_node.as_deref());
    // An engine's directory may be closed to the user.
    let has_socket_here = runs_here && !matches!(context.files.find(Path::new(socket)), Ok(None));
    let runtime = fixed_node.or(site.local_node.as_deref()).and_then(runtime_of);
    if has_socket_here && runtime.is_none_or(|runtime| runtime == NATIVE_RUNTIME) {
        return Ok(());
    }

    let is_native = runtime == Some(NATIVE_RUNTIME) || site.has_docker_node == Some(false);
    let because = match fixed_node {
        Some(node) if is_native && !runs_here => {
            let warning =
                format!("node {node} uses the native runtime, so it has {socket} only if Docker runs there too");
            context.warn(group.node().report(warning));
            return Ok(());
        }
        Some(node) if is_native => format!("it must run on node {node}, which has no Docker Engine"),
        None if Constraints::read(group)?.selects_nodes() => return Ok(()),
        None if site.has_docker_node == Some(false) => "no node uses the Docker runtime".to_owned(),
        _ => {
            // This also admits a node that has no such label yet.
            require(pod, &Requirement { key: RUNTIME_LABEL, is_equal: false, value: NATIVE_RUNTIME });
            return Ok(());
        }
    };
    if !group.is_selected {
        return Ok(());
    }
    let error = group.node().report(format!("service {} mounts {socket}, but {because}", group.name()));
    Err(error.hint("remove the mount, or install Docker on a node and run `quorate compose up` there"))
}

fn require(pod: &mut Pod, requirement: &Requirement<'_>) {
    let required = &mut pod.spec["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"];
    if required.is_null() {
        *required = json!({"nodeSelectorTerms": [{}]});
    }
    push(&mut required["nodeSelectorTerms"][0]["matchExpressions"], requirement.to_expression());
}

/// A condition on a label of a node.
struct Requirement<'a> {
    key: &'a str,
    is_equal: bool,
    value: &'a str,
}

impl Requirement<'_> {
    fn to_expression(&self) -> Value {
        let operator = if self.is_equal { "In" } else { "NotIn" };
        json!({"key": self.key, "operator": operator, "values": [self.value]})
    }
}

/// The `deploy.placement.constraints` of a service.
pub(super) struct Constraints<'a>(Vec<Requirement<'a>>);

impl<'a> Constraints<'a> {
    pub(super) fn read(group: &Group<'a>) -> Result<Self> {
        let mut requirements = Vec::new();
        if let Some(placement) = group.node().at(&["deploy", "placement"]) {
            for node in placement.items_of("constraints")? {
                requirements.push(constraint(node)?);
            }
        }
        Ok(Self(requirements))
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the service asks for nodes by name or label, instead of only excluding some.
    pub(super) fn selects_nodes(&self) -> bool {
        self.0.iter().any(|it| it.is_equal && it.key != OPERATING_SYSTEM && it.key != ARCHITECTURE)
    }

    /// Returns the node that the service names.
    pub(super) fn named_node(&self) -> Option<&'a str> {
        self.0.iter().find(|it| it.is_equal && it.key == HOSTNAME).map(|it| it.value)
    }

    /// Returns whether the service may run on a node. If its labels are unknown, only its name counts.
    pub(super) fn allows(&self, node: &str, labels: Option<&BTreeMap<String, String>>) -> bool {
        self.0.iter().all(|requirement| {
            let actual = match labels {
                _ if requirement.key == HOSTNAME => Some(node),
                Some(labels) => labels.get(requirement.key).map(String::as_str),
                None => return true,
            };
            (actual == Some(requirement.value)) == requirement.is_equal
        })
    }
}

fn constraint(node: &Node) -> Result<Requirement<'_>> {
    let text = node.text()?;
    let (attribute, is_equal, value) = match (text.split_once("=="), text.split_once("!=")) {
        (Some((attribute, value)), _) => (attribute.trim(), true, value.trim()),
        (_, Some((attribute, value))) => (attribute.trim(), false, value.trim()),
        _ => return Err(node.problem("must have the form `ATTRIBUTE == VALUE` or `ATTRIBUTE != VALUE`")),
    };
    let (key, value) = match attribute {
        "node.role" => {
            let wants_worker = match value.to_ascii_lowercase().as_str() {
                "worker" => is_equal,
                "manager" => !is_equal,
                _ => return Err(node.problem("must compare `node.role` with `manager` or `worker`")),
            };
            // A manager is a member, which has no such label.
            return Ok(Requirement { key: ROLE_LABEL, is_equal: wants_worker, value: NodeRole::Worker.name() });
        }
        "node.platform.os" => (OPERATING_SYSTEM, value),
        "node.platform.arch" => (ARCHITECTURE, architecture(value)),
        _ => {
            let error =
                || node.problem(format!("cannot use `{attribute}`")).hint("use `node.hostname` or `node.labels.NAME`");
            (node_label(attribute).ok_or_else(error)?, value)
        }
    };
    Ok(Requirement { key, is_equal, value })
}

fn node_label(attribute: &str) -> Option<&str> {
    let label = attribute.strip_prefix("node.labels.").or(attribute.strip_prefix("engine.labels."));
    label.or((attribute == "node.hostname").then_some(HOSTNAME))
}

/// Returns Go's name of an architecture, which node labels use.
fn architecture(name: &str) -> &str {
    match name {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        name => name,
    }
}
