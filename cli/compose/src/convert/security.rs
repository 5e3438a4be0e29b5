//! The security contexts of a service: user, capabilities, profiles and sysctls.

use serde_json::{Value, json};

use super::{
    context::{Context, push},
    pod::Pod,
};
use crate::{diagnostic::Result, node::Node};

/// The sysctls that Kubernetes considers safe. The cluster rejects all others.
const SAFE_SYSCTLS: &str = "kernel.shm_rmid_forced net.ipv4.ip_local_port_range net.ipv4.ip_local_reserved_ports \
    net.ipv4.ip_unprivileged_port_start net.ipv4.ping_group_range net.ipv4.tcp_fin_timeout \
    net.ipv4.tcp_keepalive_intvl net.ipv4.tcp_keepalive_probes net.ipv4.tcp_keepalive_time net.ipv4.tcp_rmem \
    net.ipv4.tcp_syncookies net.ipv4.tcp_wmem";

pub(super) fn apply(context: &mut Context<'_>, pod: &mut Pod, container: &mut Value, service: &Node) -> Result<()> {
    let mut security = Value::Null;
    if let (Some(node), Some(text)) = (service.get("user"), service.text_of("user")?) {
        let (user, group) = text.split_once(':').unwrap_or((text, ""));
        for (name, field) in [(user, "runAsUser"), (group, "runAsGroup")] {
            if !name.is_empty() {
                // Ignoring the key would run the service as the image's user, which is often root.
                let error = || node.problem("must be numeric").hint("`docker run IMAGE id NAME` prints the IDs");
                security[field] = json!(numeric_id(name).ok_or_else(error)?);
            }
        }
    }
    for node in service.items_of("group_add")? {
        match numeric_id(node.text()?) {
            Some(id) => push(&mut pod.spec["securityContext"]["supplementalGroups"], json!(id)),
            None => context.ignore(node, "a group must be numeric"),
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
    for (name, node) in service.entries_of("sysctls")? {
        match SAFE_SYSCTLS.split(' ').any(|safe| safe == name) {
            true => push(&mut pod.spec["securityContext"]["sysctls"], json!({"name": name, "value": node.text()?})),
            false => context.ignore(node, "pods can set only the sysctls that Kubernetes considers safe"),
        }
    }
    if let Some(node) = service.get("devices").filter(|_| security.get("privileged").is_none()) {
        let warning = node.problem("are mounted, but only a privileged container can open most devices");
        context.warn(warning.hint("set `privileged: true`"));
    }
    if !security.is_null() {
        container["securityContext"] = security;
    }
    Ok(())
}

/// Parses a user or group ID. Only these names have the same ID in every common image.
fn numeric_id(name: &str) -> Option<i32> {
    match name {
        "root" => Some(0),
        "nobody" | "nogroup" => Some(65534),
        _ => name.parse().ok().filter(|id| *id >= 0),
    }
}

fn security_option(context: &mut Context<'_>, security: &mut Value, node: &Node) -> Result<()> {
    let text = node.text()?;
    match text.split_once(['=', ':']).unwrap_or((text, "true")) {
        ("no-new-privileges", "false") => {}
        ("no-new-privileges", "true") if security.get("privileged").is_some() => {
            context.ignore(node, "a privileged container can always gain privileges");
        }
        ("no-new-privileges", "true") => security["allowPrivilegeEscalation"] = json!(false),
        ("seccomp", "unconfined") => security["seccompProfile"] = json!({"type": "Unconfined"}),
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
        _ => context.ignore(node, "this option is not supported"),
    }
    Ok(())
}
