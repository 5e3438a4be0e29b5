//! Scheduling constraints from `deploy.placement` and `platform`.

use serde_json::{Value, json};

use super::{
    context::{Context, push},
    graph::Group,
    pod::Pod,
};
use crate::{diagnostic::Result, node::Node};

const HOSTNAME: &str = "kubernetes.io/hostname";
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
            match constraint(node)? {
                Some(expression) => push(&mut expressions, expression),
                None => context.ignore(node, "all nodes have the same role"),
            }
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

/// Returns whether a service selects nodes by name or label.
pub(super) fn selects_nodes(service: &Node) -> bool {
    let constraints = service.at(&["deploy", "placement", "constraints"]);
    constraints.is_some_and(|node| node.mentions("node.hostname") || node.mentions(".labels."))
}

/// Converts a constraint to a node selector requirement. Returns `None` for `node.role`.
fn constraint(node: &Node) -> Result<Option<Value>> {
    let text = node.text()?;
    let (attribute, operator, value) = match (text.split_once("=="), text.split_once("!=")) {
        (Some((attribute, value)), _) => (attribute.trim(), "In", value.trim()),
        (_, Some((attribute, value))) => (attribute.trim(), "NotIn", value.trim()),
        _ => return Err(node.problem("must have the form `ATTRIBUTE == VALUE` or `ATTRIBUTE != VALUE`")),
    };
    let (key, value) = match attribute {
        "node.role" => return Ok(None),
        "node.platform.os" => ("kubernetes.io/os", value),
        "node.platform.arch" => (ARCHITECTURE, architecture(value)),
        _ => {
            let error =
                || node.problem(format!("cannot use `{attribute}`")).hint("use `node.hostname` or `node.labels.NAME`");
            (node_label(attribute).ok_or_else(error)?, value)
        }
    };
    Ok(Some(json!({"key": key, "operator": operator, "values": [value]})))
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
