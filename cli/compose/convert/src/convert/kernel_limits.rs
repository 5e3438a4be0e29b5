//! The kernel settings of a service: `sysctls`, `ulimits` and `pids_limit`.

use quorate_objects::pod::container_options::{self, OptionsError, SAFE_SYSCTLS, Ulimit};
use serde_json::json;

use super::{
    context::{Context, push},
    graph::Member,
    pod::{Pod, invalid_option},
};
use crate::diagnostic::Result;

pub(super) fn apply(context: &mut Context<'_>, pod: &mut Pod, member: &Member<'_>) -> Result<()> {
    sysctls(context, pod, member)?;
    ulimits(pod, member)?;
    pids_limit(pod, member)
}

fn sysctls(context: &mut Context<'_>, pod: &mut Pod, member: &Member<'_>) -> Result<()> {
    for (name, node) in member.node.entries_of("sysctls")? {
        // The list form is often written as in sysctl.conf(5), with spaces around `=`.
        let name = name.trim();
        let value = node.text()?.trim();
        let checked = container_options::check_sysctl(name, value);
        let is_shared_with_node =
            if name.starts_with("net.") { pod.uses_host_network } else { pod.spec.get("hostIPC").is_some() };
        if is_shared_with_node || matches!(checked, Err(OptionsError::SysctlNotNamespaced(_))) {
            let warning = node.problem("is ignored: it would change the whole machine");
            context.warn(warning.hint("set it on the nodes, in /etc/sysctl.d"));
            continue;
        }
        checked.map_err(|error| invalid_option(node, &error))?;
        if SAFE_SYSCTLS.contains(&name) {
            push(&mut pod.spec["securityContext"]["sysctls"], json!({"name": name, "value": value}));
        } else {
            pod.options.sysctls.insert(name.to_owned(), value.to_owned());
        }
    }
    Ok(())
}

fn ulimits(pod: &mut Pod, member: &Member<'_>) -> Result<()> {
    let Some(limits) = member.node.get("ulimits") else { return Ok(()) };
    for (name, node) in limits.entries()? {
        if node.is_null() || name.starts_with("x-") {
            continue;
        }
        let limit = if node.is_map() {
            Ulimit { soft: node.require("soft")?.number()?, hard: node.require("hard")?.number()? }
        } else {
            let both = node.number()?;
            Ulimit { soft: both, hard: both }
        };
        limit.check(name).map_err(|error| invalid_option(node, &error))?;
        pod.container_options(&member.label).ulimits.insert(name.to_owned(), limit);
    }
    Ok(())
}

fn pids_limit(pod: &mut Pod, member: &Member<'_>) -> Result<()> {
    let keys = [member.node.get("pids_limit"), member.node.at(&["deploy", "resources", "limits", "pids"])];
    for node in keys.into_iter().flatten() {
        // As in Docker, zero and negative numbers set no limit.
        let limit: i32 = node.number()?;
        if limit > 0 {
            pod.container_options(&member.label).pids_limit = Some(limit.unsigned_abs());
        }
    }
    Ok(())
}
