//! The service graph: profiles, selection, shared network namespaces and start order.

use std::collections::{BTreeMap, BTreeSet};

use quorate_objects::pod::container_options::StartCondition;

use super::context::Context;
use crate::{
    diagnostic::{Diagnostic, Result},
    load::Options,
    names::dns_label,
    node::Node,
    project::{Condition, Dependency},
};

/// Maximum number of services in a project.
/// Manual: limits/compose
const MAX_SERVICES: usize = 500;

/// A Compose service, which becomes one container.
#[derive(Debug)]
pub(super) struct Member<'a> {
    /// The name in the file.
    pub(super) name: &'a str,
    /// The name as a DNS label.
    pub(super) label: String,
    pub(super) node: &'a Node,
    /// Its dependencies within its group, by their labels.
    pub(super) starts_after: BTreeMap<String, StartCondition>,
}

/// The services that share a network namespace, and therefore a pod.
#[derive(Debug)]
pub(super) struct Group<'a> {
    /// The owner of the namespace, followed by the services that join it, each after its dependencies.
    pub(super) members: Vec<Member<'a>>,
    pub(super) dependencies: Vec<Dependency>,
    pub(super) is_selected: bool,
}

impl<'a> Group<'a> {
    pub(super) fn name(&self) -> &str {
        &self.members[0].label
    }

    /// Returns the service whose keys configure the pod and its workload.
    pub(super) fn node(&self) -> &'a Node {
        self.members[0].node
    }
}

type Services<'a> = BTreeMap<&'a str, &'a Node>;

/// A reference from one service to another.
struct Edge<'a> {
    target: &'a str,
    node: &'a Node,
    condition: Condition,
    is_required: bool,
    restarts_dependent: bool,
}

/// The services of a project, after profiles and selection have been applied.
pub(super) struct Graph<'a> {
    /// The enabled groups, each after its dependencies.
    pub(super) groups: Vec<Group<'a>>,
    /// The labels of the disabled services.
    pub(super) disabled: BTreeSet<String>,
}

/// Decides which services run, which of them share a pod, and in which order they start.
pub(super) fn resolve<'a>(context: &mut Context<'a>, options: &Options) -> Result<Graph<'a>> {
    let services: Services<'a> = context.root.entries_of("services")?.into_iter().collect();
    if services.len() > MAX_SERVICES {
        return Err(context.root.report(format!("the project exceeds the limit of {MAX_SERVICES} services")));
    }
    check_labels(&services)?;
    let mut edges = BTreeMap::new();
    for (name, node) in &services {
        edges.insert(*name, references(node, &services)?);
    }
    let mut requested = Vec::new();
    for name in &options.services {
        let Some((name, _)) = services.get_key_value(name.as_str()) else {
            return Err(Diagnostic::new(format!("the project has no service `{name}`")));
        };
        requested.push(*name);
    }
    // As in Docker Compose, a service that is named on the command line needs no active profile.
    let mut roots = by_profile(context, options, &services)?;
    roots.extend(&requested);
    let enabled = with_dependencies(roots, &edges);
    let selected = if requested.is_empty() { enabled.clone() } else { with_dependencies(requested, &edges) };

    // The owner of each service's network namespace. A service that joins none is its own owner.
    let mut owners = BTreeMap::new();
    for name in &enabled {
        owners.insert(*name, namespace_owner(name, &services)?);
    }
    let member =
        |name: &'a str| Member { name, label: dns_label(name), node: services[name], starts_after: BTreeMap::new() };
    let mut groups = Vec::new();
    for &owner in &enabled {
        if owners[owner] != owner {
            continue; // It is a member of its owner's group.
        }
        let mut members = vec![member(owner)];
        for &name in &enabled {
            if name != owner && owners[name] == owner {
                members.push(member(name));
            }
        }
        let mut dependencies = Vec::new();
        for member in &mut members {
            for edge in &edges[member.name] {
                // An optional dependency may be disabled or undefined.
                let Some(&target) = owners.get(edge.target) else { continue };
                if target == owner {
                    order_within_group(context, member, edge);
                } else {
                    dependencies.push(dependency(context, edge, target));
                }
            }
        }
        let members = members_in_start_order(members)?;
        let is_selected = members.iter().any(|member| selected.contains(member.name));
        groups.push(Group { members, dependencies, is_selected });
    }
    if groups.is_empty() {
        return Err(context.root.report("no service is enabled").hint("enable a profile with --profile"));
    }
    let disabled = services.keys().filter(|name| !enabled.contains(*name)).map(|name| dns_label(name));
    Ok(Graph { groups: in_start_order(groups)?, disabled: disabled.collect() })
}

/// Refuses two services that would have the same objects, even if no profile enables both.
fn check_labels(services: &Services<'_>) -> Result<()> {
    let mut names = BTreeMap::new();
    for (name, node) in services {
        let label = dns_label(name);
        if let Some(first) = names.insert(label.clone(), *name) {
            let message = format!("`{first}` and `{name}` both become the service `{label}`");
            return Err(node.report(message).hint("rename one of them"));
        }
    }
    Ok(())
}

fn by_profile<'a>(context: &Context<'_>, options: &Options, services: &Services<'a>) -> Result<Vec<&'a str>> {
    let active: Vec<&str> = match (options.profiles.as_slice(), context.variables.get("COMPOSE_PROFILES")) {
        ([], Some(list)) => list.split(',').map(str::trim).collect(),
        (profiles, _) => profiles.iter().map(String::as_str).collect(),
    };
    let mut enabled = Vec::new();
    for (name, node) in services {
        let own = node.texts_of("profiles")?;
        // As in Docker Compose, the empty profile is active unless another is, so that a variable can turn a service off.
        let is_default = own.is_empty() || active.is_empty() && own.contains(&"");
        if is_default || active.iter().any(|profile| *profile == "*" || own.contains(profile)) {
            enabled.push(*name);
        }
    }
    Ok(enabled)
}

fn with_dependencies<'a>(mut pending: Vec<&'a str>, edges: &BTreeMap<&'a str, Vec<Edge<'a>>>) -> BTreeSet<&'a str> {
    let mut found = BTreeSet::new();
    while let Some(name) = pending.pop() {
        if found.insert(name) {
            pending.extend(edges[name].iter().filter(|edge| edge.is_required).map(|edge| edge.target));
        }
    }
    found
}

/// Returns the references of `depends_on`, `links`, `volumes_from` and `network_mode`.
fn references<'a>(service: &'a Node, services: &Services<'a>) -> Result<Vec<Edge<'a>>> {
    let mut edges = Vec::new();
    for (target, node) in service.entries_of("depends_on")? {
        let expected = "`service_started`, `service_healthy` or `service_completed_successfully`";
        let condition = node.get("condition").map(|condition| {
            condition.parse(expected, |text| match text {
                "service_started" => Some(Condition::Started),
                "service_healthy" => Some(Condition::Healthy),
                "service_completed_successfully" => Some(Condition::Completed),
                _ => None,
            })
        });
        edges.push(Edge {
            target,
            node,
            condition: condition.transpose()?.unwrap_or(Condition::Started),
            is_required: node.get("required").map_or(Ok(true), Node::boolean)?,
            restarts_dependent: node.flag("restart")?,
        });
    }
    let implied = |target, node| Edge {
        target,
        node,
        condition: Condition::Started,
        is_required: true,
        restarts_dependent: false,
    };
    for node in service.items_of("links")?.iter().chain(service.items_of("volumes_from")?) {
        // An alias or an access mode may follow the name.
        let text = node.text()?;
        let target = text.split_once(':').map_or(text, |(name, _)| name);
        edges.push(implied(target, node));
    }
    if let (Some(target), Some(node)) = (joined_service(service, services)?, service.get("network_mode")) {
        edges.push(implied(target, node));
    }
    match edges.iter().find(|edge| edge.is_required && !services.contains_key(edge.target)) {
        Some(edge) => Err(edge.node.report(format!("the project has no service `{}`", edge.target))),
        None => Ok(edges),
    }
}

/// Returns the service whose network namespace `service` joins.
fn joined_service<'a>(service: &'a Node, services: &Services<'a>) -> Result<Option<&'a str>> {
    let Some(mode) = service.get("network_mode") else { return Ok(None) };
    match mode.text()?.split_once(':') {
        Some(("service", name)) => Ok(Some(name)),
        Some(("container", container)) => {
            for (name, other) in services {
                if other.text_of("container_name")? == Some(container) {
                    return Ok(Some(name));
                }
            }
            Err(mode.problem("names a container of another project").hint("move that service into this file"))
        }
        _ => Ok(None),
    }
}

fn namespace_owner<'a>(name: &'a str, services: &Services<'a>) -> Result<&'a str> {
    let mut owner = name;
    // A chain without a cycle visits each service at most once.
    for _ in 0..services.len() {
        match joined_service(services[owner], services)? {
            Some(next) => owner = next,
            None => return Ok(owner),
        }
    }
    Err(services[name].problem("is part of a cycle of `network_mode`"))
}

/// Converts an edge to another group, whose owner is `target`.
fn dependency(context: &mut Context<'_>, edge: &Edge<'_>, target: &str) -> Dependency {
    let Edge { node, condition, is_required, restarts_dependent, .. } = *edge;
    let warning = node.report("only `quorate compose up` waits for dependencies; these objects start together");
    // One warning per project is enough.
    context.warn_manifests_once(warning);
    Dependency { service: dns_label(target), condition, is_required, restarts_dependent }
}

/// Converts an edge between two containers of one pod, whose node enforces it.
fn order_within_group(context: &mut Context<'_>, member: &mut Member<'_>, edge: &Edge<'_>) {
    let condition = match edge.condition {
        Condition::Started => StartCondition::Started,
        // The node would keep waiting after a failure.
        _ if !edge.is_required => {
            let warning = edge.node.problem("is optional and shares the network namespace, so only its start counts");
            context.warn(warning.hint("remove `required: false`"));
            StartCondition::Started
        }
        Condition::Healthy => StartCondition::Healthy,
        Condition::Completed => StartCondition::Completed,
    };
    // `network_mode` implies a start, and `depends_on` may ask for more.
    let strictest = member.starts_after.entry(dns_label(edge.target)).or_insert(condition);
    *strictest = condition.max(*strictest);
}

/// Sorts a group's members topologically. The owner stays first, because the others join its namespace.
fn members_in_start_order(mut pending: Vec<Member<'_>>) -> Result<Vec<Member<'_>>> {
    let mut ordered: Vec<Member<'_>> = Vec::new();
    while let Some(first) = pending.first() {
        let has_started = |label: &String| ordered.iter().any(|other| other.label == *label);
        let Some(next) = pending.iter().position(|member| member.starts_after.keys().all(has_started)) else {
            let names: Vec<_> = pending.iter().map(|member| member.name).collect();
            return Err(first.node.report(format!("the dependencies of {} form a cycle", names.join(", "))));
        };
        ordered.push(pending.remove(next));
    }
    Ok(ordered)
}

/// Sorts the groups topologically, and selects the dependencies of the selected ones.
fn in_start_order(mut pending: Vec<Group<'_>>) -> Result<Vec<Group<'_>>> {
    let mut ordered = Vec::new();
    let mut started = BTreeSet::new();
    while !pending.is_empty() {
        let (ready, blocked): (Vec<_>, Vec<_>) =
            pending.into_iter().partition(|group| group.dependencies.iter().all(|it| started.contains(&it.service)));
        if ready.is_empty()
            && let Some(first) = blocked.first()
        {
            let names: Vec<_> = blocked.iter().map(|group| group.members[0].name).collect();
            return Err(first.node().report(format!("the dependencies of {} form a cycle", names.join(", "))));
        }
        started.extend(ready.iter().map(|group| group.name().to_owned()));
        ordered.extend(ready);
        pending = blocked;
    }
    // In reverse order each group precedes its dependencies, so one pass selects the indirect ones too.
    let mut needed = BTreeSet::new();
    for group in ordered.iter_mut().rev() {
        group.is_selected |= needed.contains(group.name());
        if group.is_selected {
            needed.extend(group.dependencies.iter().map(|dependency| dependency.service.clone()));
        }
    }
    Ok(ordered)
}
