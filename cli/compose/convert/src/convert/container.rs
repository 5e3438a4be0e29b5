//! A service's container: command, hooks and resources.

use serde_json::{Value, json};

use super::{
    context::{Context, push},
    device_rules,
    environment::{CommandKind, Environment},
    graph::Member,
    health_check, images, kernel_limits, logging,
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
    let mut environment = Environment::new(member);
    let mut words_of = |key| {
        let Some(node) = service.get(key) else { return Ok(None) };
        Ok(Some(environment.conceal(context, node, &words(node)?, CommandKind::Main)))
    };
    let (command, arguments) = match (words_of("entrypoint")?, words_of("command")?) {
        // An empty entrypoint removes that of the image, which only a `command` can do.
        (Some(empty), None) if empty == json!([]) => {
            let error = service.require("entrypoint")?.problem("is empty, but the image's would still run");
            return Err(error.hint("add the `command` that is to run"));
        }
        (Some(empty), command) if empty == json!([]) => (command, None),
        both => both,
    };
    for (field, words) in [("command", command), ("args", arguments)] {
        if let Some(words) = words.filter(|words| *words != json!([])) {
            container[field] = words;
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
    health_check::apply(context, pod, &mut container, &mut environment, member)?;
    lifecycle(context, pod, &mut container, &mut environment, service)?;
    environment.apply(context, pod, &mut container)?;
    logging::apply(context, pod, member)?;
    kernel_limits::apply(context, pod, member)?;
    device_rules::apply(context, pod, member)?;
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

fn lifecycle(
    context: &Context<'_>,
    pod: &mut Pod,
    container: &mut Value,
    environment: &mut Environment<'_>,
    service: &Node,
) -> Result<()> {
    if let Some(signal) = service.text_of("stop_signal")? {
        let signal = signal.to_ascii_uppercase();
        container["lifecycle"]["stopSignal"] = json!(format!("SIG{}", signal.trim_start_matches("SIG")));
        // Kubernetes accepts a stop signal only for a pod that names its operating system.
        pod.spec["os"] = json!({"name": "linux"});
    }
    for (key, field) in [("post_start", "postStart"), ("pre_stop", "preStop")] {
        match service.items_of(key)? {
            [] => {}
            [hook] => {
                let command = hook.require("command")?;
                container["lifecycle"][field]["exec"]["command"] =
                    environment.conceal(context, command, &words(command)?, CommandKind::Hook);
            }
            [_, second, ..] => {
                return Err(second.problem("can have only one hook").hint("join the commands with `sh -c`"));
            }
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
        let mut limit = limit.map(parse).transpose()?.filter(|limit| limit != "0");
        if resource == "cpu" && limit.is_none() {
            limit = cpu_quota(service)?;
        }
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

/// Converts `cpu_quota` and `cpu_period` to a Kubernetes quantity.
fn cpu_quota(service: &Node) -> Result<Option<String>> {
    const DEFAULT_PERIOD: i64 = 100_000;
    let microseconds = |key| service.get(key).map_or(Ok(0), Node::number::<i32>).map(i64::from);
    let (quota, period) = (microseconds("cpu_quota")?, microseconds("cpu_period")?);
    let period = if period > 0 { period } else { DEFAULT_PERIOD };
    Ok((quota > 0).then(|| format!("{}m", (quota * 1000 / period).max(1))))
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
