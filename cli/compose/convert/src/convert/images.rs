//! The image that a container runs, and the policy by which it is pulled.
//!
//! `quorate compose up` applies `pull_policy` itself, once for all nodes, and the template then names
//! the result by digest. Only an image without a digest leaves the policy to the nodes.

use std::collections::BTreeMap;

use quorate_objects::source::UpdatePolicy;
use quorate_policy::source_schedule::parse_update_schedule;

use super::{
    build::{image_config, image_name},
    context::Context,
    graph::{Group, Member},
};
use crate::{diagnostic::Result, node::Node, project::PullPolicy, units};

const DAY_SECONDS: u32 = 24 * 3600;

/// Returns the reference by which a template names an image.
pub(super) fn reference(context: &Context<'_>, name: &str) -> String {
    context.site.images.get(name).map_or(name, |image| image.reference.as_str()).to_owned()
}

/// Returns a container's `imagePullPolicy`.
pub(super) fn container_policy(context: &Context<'_>, service: &Node, name: &str) -> Result<&'static str> {
    let is_decided = service.get("build").is_some() || reference(context, name) != name;
    Ok(match service.text_of("pull_policy")? {
        Some("always") if !is_decided => "Always",
        Some("never") if !is_decided => "Never",
        _ => "IfNotPresent",
    })
}

/// Returns the policies that the services of a group set, by image.
pub(super) fn pull_policies(context: &mut Context<'_>, group: &Group<'_>) -> Result<BTreeMap<String, PullPolicy>> {
    let mut policies = BTreeMap::new();
    for member in &group.members {
        let Some(policy) = pull_policy(context, member.node)? else { continue };
        let strongest = policies.entry(image_name(context, member)?).or_insert(policy);
        *strongest = policy.max(*strongest);
    }
    Ok(policies)
}

/// Returns `x-quorate.update` of each container that has it.
pub(super) fn update_policies(context: &mut Context<'_>, group: &Group<'_>) -> Result<BTreeMap<String, UpdatePolicy>> {
    let mut policies = BTreeMap::new();
    for member in &group.members {
        let Some(node) = member.node.at(&["x-quorate", "update"]) else { continue };
        let policy = match node.text()?.trim() {
            // An unset variable leaves the service without updates.
            "" | "never" => continue,
            "notify" => UpdatePolicy::Notify,
            schedule => {
                parse_update_schedule(schedule).map_err(|error| {
                    node.problem(format!("is neither `notify` nor a schedule: it {error}"))
                        .hint("write `daily`, `weekly` or a cron schedule, such as `0 4 * * * Europe/Berlin`")
                })?;
                UpdatePolicy::Schedule(schedule.to_owned())
            }
        };
        if member.node.get("build").is_some() || image_name(context, member)?.contains('@') {
            context.ignore(node, "an image that is built, or named by its digest, does not change");
            continue;
        }
        context.manifest_warnings.push(node.problem("is applied only by `quorate compose up`"));
        policies.insert(member.label.clone(), policy);
    }
    Ok(policies)
}

fn pull_policy(context: &mut Context<'_>, service: &Node) -> Result<Option<PullPolicy>> {
    let text = service.text_of("pull_policy")?;
    if service.text_of("image")?.is_none() {
        // The generated name of a built image could belong to a stranger in a public registry.
        return Ok(Some(PullPolicy::Build));
    }
    let (Some(node), Some(text)) = (service.get("pull_policy"), text) else { return Ok(None) };
    let policy = match text {
        "always" => PullPolicy::Always,
        "never" => PullPolicy::Never,
        "missing" | "if_not_present" => PullPolicy::Missing,
        "build" if service.get("build").is_some() => PullPolicy::Build,
        "build" => return Ok(None),
        "daily" => PullPolicy::Every { seconds: DAY_SECONDS },
        "weekly" => PullPolicy::Every { seconds: 7 * DAY_SECONDS },
        "refresh" => match service.get("pull_refresh_after") {
            Some(interval) => PullPolicy::Every { seconds: units::seconds(interval)? },
            None => PullPolicy::Missing,
        },
        _ => match text.strip_prefix("every_").and_then(units::parse_seconds) {
            Some(seconds) => PullPolicy::Every { seconds },
            None => {
                let reason = "use `always`, `never`, `missing`, `build`, `daily`, `weekly` or one like `every_12h`";
                context.ignore(node, reason);
                return Ok(None);
            }
        },
    };
    if matches!(policy, PullPolicy::Every { .. }) {
        let warning = node.problem("is applied only by `quorate compose up`; these objects pull a missing image");
        context.manifest_warnings.push(warning);
    }
    Ok(Some(policy))
}

/// Warns about each `service_healthy` condition on a service that has no health check.
pub(super) fn warn_missing_health_checks(context: &mut Context<'_>, groups: &[Group<'_>]) -> Result<()> {
    let members = groups.iter().flat_map(|group| &group.members);
    let by_name: BTreeMap<&str, &Member<'_>> = members.map(|member| (member.name, member)).collect();
    for member in by_name.values() {
        for (name, node) in member.node.entries_of("depends_on")? {
            // An optional dependency may be disabled or undefined.
            let Some(dependency) = by_name.get(name) else { continue };
            if node.text_of("condition")? != Some("service_healthy") || dependency.node.get("healthcheck").is_some() {
                continue;
            }
            // Only `up` waits, and it knows the image.
            let Some(config) = image_config(context, dependency)? else { continue };
            let command = config.health_check.as_ref().and_then(|check| check.test.first());
            if command.is_none_or(|kind| kind == "NONE") {
                let warning = node.problem("has no health check, so it counts as healthy once it has started");
                context.warn(warning.hint("add a `healthcheck` to that service"));
            }
        }
    }
    Ok(())
}
