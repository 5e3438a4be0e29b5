//! A service's container: command, hooks and resources.

use serde_json::{Value, json};

use super::{
    context::{Context, push},
    device_rules,
    environment::Environment,
    graph::Member,
    health_check, images, kernel_limits,
    pod::Pod,
    ports::{Port, Publication},
};
use crate::{
    diagnostic::Result,
    files::INVALID,
    node::{self, Node},
    units,
};

pub(super) fn convert<'a>(
    context: &mut Context<'a>,
    pod: &mut Pod,
    member: &Member<'a>,
    image: &str,
    ports: &[Port<'_>],
) -> Result<Value> {
    let service = member.node;
    let mut container = json!({
        "name": member.label,
        "image": images::reference(context, image),
        "imagePullPolicy": images::container_policy(context, service, image)?,
        "terminationMessagePolicy": "FallbackToLogsOnError",
    });
    let words_of = |key| service.get(key).map(words).transpose();
    let (command, arguments) = match (words_of("entrypoint")?, words_of("command")?) {
        // An empty entrypoint removes that of the image, which only a `command` can do.
        (Some(empty), command) if empty.is_empty() => {
            if let Some(node) = service.get("entrypoint").filter(|_| command.is_none()) {
                context.ignore(node, "an empty entrypoint needs a `command`");
            }
            (command, None)
        }
        both => both,
    };
    let mut environment = Environment::new(member);
    for (field, words) in [("command", command), ("args", arguments)] {
        if let Some(words) = words.filter(|words| !words.is_empty()) {
            container[field] = words.iter().map(|word| environment.conceal(context, word)).collect();
        }
    }
    if let Some(directory) = service.text_of("working_dir")? {
        container["workingDir"] = json!(directory);
    }
    for (key, field) in [("stdin_open", "stdin"), ("tty", "tty")] {
        if service.flag(key)? {
            container[field] = json!(true);
        }
    }
    for port in ports {
        let mut entry = json!({"containerPort": port.target, "protocol": port.protocol});
        if let Publication::Host { port, address } = port.publication {
            entry["hostPort"] = json!(port);
            if let Some(address) = address {
                entry["hostIP"] = json!(address.to_string());
            }
            push(&mut container["ports"], entry);
        }
    }
    environment.apply(context, pod, &mut container)?;
    health_check::apply(context, pod, &mut container, member)?;
    kernel_limits::apply(context, pod, member)?;
    device_rules::apply(context, pod, member)?;
    lifecycle(context, pod, &mut container, service)?;
    resources(context, &mut container, service)?;
    Ok(container)
}

/// Returns the words of a command, which is a list or a string with shell quoting.
fn words(node: &Node) -> Result<Vec<String>> {
    Ok(match &node.value {
        node::Value::Scalar(_) => {
            // `shlex` would drop a word that starts with `#` as a comment, which Compose keeps. Decoded
            // text cannot contain the placeholder.
            let words = shlex::split(&node.text()?.replace('#', &INVALID.to_string()));
            let words = words.ok_or_else(|| node.problem("has an unclosed quote"))?;
            words.iter().map(|word| word.replace(INVALID, "#")).collect()
        }
        _ => node.items()?.iter().map(|word| Ok(word.text()?.to_owned())).collect::<Result<Vec<_>>>()?,
    })
}

fn lifecycle(context: &mut Context<'_>, pod: &mut Pod, container: &mut Value, service: &Node) -> Result<()> {
    if let Some(signal) = service.text_of("stop_signal")? {
        let signal = signal.to_ascii_uppercase();
        container["lifecycle"]["stopSignal"] = json!(format!("SIG{}", signal.trim_start_matches("SIG")));
        // Kubernetes accepts a stop signal only for a pod that names its operating system.
        pod.spec["os"] = json!({"name": "linux"});
    }
    for (key, field) in [("post_start", "postStart"), ("pre_stop", "preStop")] {
        if let [first, others @ ..] = service.items_of(key)? {
            container["lifecycle"][field] = json!({"exec": {"command": words(first.require("command")?)?}});
            others.iter().for_each(|hook| context.ignore(hook, "only the first hook runs"));
        }
    }
    Ok(())
}

fn resources(context: &mut Context<'_>, container: &mut Value, service: &Node) -> Result<()> {
    type Parse = fn(&Node) -> Result<String>;
    let deployed = |section, key| service.at(&["deploy", "resources", section, key]);
    let rows: [(_, _, _, Parse); 2] = [
        ("cpu", deployed("limits", "cpus").or(service.get("cpus")), deployed("reservations", "cpus"), units::cpus),
        (
            "memory",
            deployed("limits", "memory").or(service.get("mem_limit")),
            deployed("reservations", "memory").or(service.get("mem_reservation")),
            units::size,
        ),
    ];
    for (resource, limit, reservation, parse) in rows {
        let limit = limit.map(parse).transpose()?.filter(|limit| limit != "0");
        // Kubernetes would reserve the whole limit if there were no request.
        let request = reservation.map(parse).transpose()?.or_else(|| limit.as_ref().map(|_| "0".to_owned()));
        for (section, amount) in [("limits", limit), ("requests", request)] {
            if let Some(amount) = amount {
                container["resources"][section][resource] = json!(amount);
            }
        }
    }
    let mut gpus = 0_u64;
    for device in deployed("reservations", "devices").map_or(Ok([].as_slice()), Node::items)? {
        match device.text_of("driver")? == Some("nvidia") || device.texts_of("capabilities")?.contains(&"gpu") {
            true => gpus += gpu_count(context, device)?,
            false => context.ignore(device, "only GPUs can be reserved"),
        }
    }
    for device in service.items_of("gpus")? {
        gpus += gpu_count(context, device)?;
    }
    if gpus > 0 {
        container["resources"]["limits"]["nvidia.com/gpu"] = json!(gpus.to_string());
    }
    Ok(())
}

fn gpu_count(context: &mut Context<'_>, device: &Node) -> Result<u64> {
    device.mark_read();
    let ids = device.texts_of("device_ids")?.len() as u64;
    match device.get("count") {
        Some(count) if !matches!(count.text()?, "all" | "-1") => count.number::<u16>().map(u64::from),
        _ => {
            let count = ids.max(1);
            context.warn(device.problem(format!("reserves {count} of a node's GPUs")).hint("set `count`"));
            Ok(count)
        }
    }
}
