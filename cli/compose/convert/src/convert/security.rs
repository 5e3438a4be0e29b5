//! The security contexts of a service: user, groups, capabilities and profiles.

use quorate_objects::pod::container_options;
use serde_json::{Value, json};

use super::{
    context::{Context, push},
    keys::is_text,
    pod::{Pod, invalid_option},
};
use crate::{diagnostic::Result, names::dns_label, node::Node};

pub(super) fn apply(context: &mut Context<'_>, pod: &mut Pod, container: &mut Value, service: &Node) -> Result<()> {
    let name = container["name"].as_str().unwrap_or_default().to_owned();
    let mut security = Value::Null;
    if let (Some(node), Some(text)) = (service.get("user"), service.text_of("user")?) {
        pod.container_options(&name).user = user(&mut security, node, text.trim())?;
    }
    for node in service.items_of("group_add")? {
        let group = node.text()?.trim();
        if let Some(id) = numeric_id(group) {
            push(&mut pod.spec["securityContext"]["supplementalGroups"], json!(id));
        } else if !group.is_empty() {
            container_options::check_account_name(group).map_err(|error| invalid_option(node, &error))?;
            pod.container_options(&name).groups.push(group.to_owned());
        }
    }
    for (key, field) in [("privileged", "privileged"), ("read_only", "readOnlyRootFilesystem")] {
        if service.flag(key)? {
            security[field] = json!(true);
        }
    }
    for (key, field) in [("cap_add", "add"), ("cap_drop", "drop")] {
        for name in service.texts_of(key)? {
            push(&mut security["capabilities"][field], json!(name.to_ascii_uppercase().trim_start_matches("CAP_")));
        }
    }
    for node in service.items_of("security_opt")? {
        security_option(context, &mut security, node)?;
    }
    runtime_class(pod, service)?;
    if !security.is_null() {
        container["securityContext"] = security;
    }
    Ok(())
}

/// Selects the RuntimeClass with the name of a runtime that may isolate more than the default one. Admission refuses
/// the pod if the cluster has no such class.
fn runtime_class(pod: &mut Pod, service: &Node) -> Result<()> {
    const ORDINARY_RUNTIMES: [&str; 5] = ["", "crun", "io.containerd.runc.v2", "nvidia", "runc"];
    let is_ordinary = |node: &&Node| ORDINARY_RUNTIMES.iter().any(|name| is_text(node, name));
    let Some(node) = service.get("runtime").filter(|node| !is_ordinary(node)) else { return Ok(()) };
    node.mark_read();
    let class = json!(dns_label(node.text()?));
    if pod.spec.get("runtimeClassName").is_some_and(|other| *other != class) {
        return Err(node.problem("differs from that of a service with the same network").hint("use one runtime"));
    }
    pod.spec["runtimeClassName"] = class;
    Ok(())
}

/// Converts `USER[:GROUP]`. IDs go into the security context. If a part is a name, this returns the
/// container option, which the node looks up in the image.
fn user(security: &mut Value, node: &Node, text: &str) -> Result<Option<String>> {
    // Either part is empty if it comes from a variable that is not set.
    let (user, group) = text.split_once(':').unwrap_or((text, ""));
    let is_id = |name: &str| name.is_empty() || numeric_id(name).is_some();
    if is_id(user) && is_id(group) {
        for (name, field) in [(user, "runAsUser"), (group, "runAsGroup")] {
            if let Some(id) = numeric_id(name) {
                security[field] = json!(id);
            }
        }
        return Ok(None);
    }
    let user = if user.is_empty() { "0" } else { user };
    let named = if group.is_empty() { user.to_owned() } else { format!("{user}:{group}") };
    container_options::check_user(&named).map_err(|error| invalid_option(node, &error))?;
    Ok(Some(named))
}

/// Parses a user or group ID. Only `root` has the same ID in every image.
fn numeric_id(name: &str) -> Option<i32> {
    match name {
        "root" => Some(0),
        _ => name.parse().ok().filter(|id| *id >= 0),
    }
}

fn security_option(context: &mut Context<'_>, security: &mut Value, node: &Node) -> Result<()> {
    let text = node.text()?;
    match text.split_once(['=', ':']).unwrap_or((text, "true")) {
        ("no-new-privileges", "false") => {}
        ("no-new-privileges", "true") if security.get("privileged").is_some() => {
            if security.get("runAsUser").is_some_and(|user| *user != 0) {
                return Err(node.problem("cannot confine the user of a privileged container").hint("use `cap_add`"));
            }
            context.ignore(node, "a privileged container can always gain privileges");
        }
        ("no-new-privileges", "true") => security["allowPrivilegeEscalation"] = json!(false),
        ("seccomp", "unconfined") => security["seccompProfile"] = json!({"type": "Unconfined"}),
        ("seccomp", "builtin") => security["seccompProfile"] = json!({"type": "RuntimeDefault"}),
        ("seccomp", _) => {
            let hint = "remove it to get the runtime's default profile, or write a manifest with a `Localhost` profile";
            return Err(node.problem("cannot use a seccomp profile from a file").hint(hint));
        }
        ("apparmor", "unconfined") => security["appArmorProfile"] = json!({"type": "Unconfined"}),
        ("apparmor", profile) => {
            security["appArmorProfile"] = json!({"type": "Localhost", "localhostProfile": profile});
        }
        ("label", "disable") => security["seLinuxOptions"]["type"] = json!("spc_t"),
        ("label", label) => match label.split_once(':') {
            Some((field @ ("user" | "role" | "type" | "level"), value)) => {
                security["seLinuxOptions"][field] = json!(value);
            }
            _ => context.ignore(node, "this SELinux option is not supported"),
        },
        ("systempaths" | "writable-cgroups", _) => context.ignore(node, "the container stays more confined"),
        _ => return Err(node.problem("has an unknown option").hint("check its spelling, or remove it")),
    }
    Ok(())
}
