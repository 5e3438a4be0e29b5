//! Data-driven scenarios: commands followed by the expected cluster state, as text.
//!
//! `UPDATE=1` rewrites the expected output, so that changes can be reviewed as a diff.
//!
//! ```text
//! # Description of the scenario.
//! nodes 3
//! apply web replicas=3
//! settle
//! ----
//! web/1   n1  Ready
//! ```
//!
//! An operation without a shorthand is written as a CLI command, such as `quorate taint node n1
//! disk=slow:NoSchedule`. Its output precedes the cluster state. Lines indented by two spaces are
//! the stdin of the preceding command, such as the manifests for `quorate apply -f -`. Images are
//! imported with `docker save web:1 | quorate image load -`, and `docker save --platform amd64,arm64
//! web:1` gives them architectures.
//!
//! Invariant: an unknown command fails the scenario.

use std::{fmt::Write as _, time::Duration};

use quorate_objects::{node_role::NodeRole, object::Object};
use quorate_proto::{
    kv::{
        key::Key,
        txn::{Command, Document, Txn},
    },
    rpc::{
        Propagation, Reference, Request,
        kv::{GROUP, KvRequest},
    },
};
use quorate_runtime::{
    AvailableResources, DiskSpace, RuntimeFeatures,
    simulated::{self, Behaviour},
};
use serde_json::{Value, json};

use super::{Sim, manifest};

/// Separates the commands from the expected output.
const SEPARATOR: &str = "----";

/// Prefix of a comment that turns off the check for missed wake-ups. The reason follows it.
const NO_WAKE_UP_CHECK: &str = "# No wake-up check:";

/// Prefix of the lines that form a command's stdin.
const STDIN_PREFIX: &str = "  ";

/// Suffixes of the lines that commands print in completion order.
const UNORDERED_SUFFIXES: [&str; 2] = [" has the images", " evicted"];

/// Runs a scenario and returns its text with the actual output.
///
/// # Panics
/// If the scenario contains an unknown command or violates an invariant.
pub async fn run_scenario(text: &str, mut sim: Sim) -> String {
    let mut transcript = String::new();
    let mut last_target = String::new();
    for (index, part) in text.split("\n\n").enumerate() {
        let (commands, _) = part.split_once(SEPARATOR).unwrap_or((part, ""));
        if index > 0 {
            transcript.push('\n');
        }
        let mut output = String::new();
        let mut shown = String::new();
        let mut lines = commands.lines().peekable();
        while let Some(line) = lines.next() {
            _ = writeln!(transcript, "{line}");
            let mut input = String::new();
            while let Some(more) = lines.next_if(|line| line.starts_with(STDIN_PREFIX)) {
                _ = writeln!(transcript, "{more}");
                _ = writeln!(input, "{}", &more[STDIN_PREFIX.len()..]);
            }
            let command = line.split('#').next().unwrap_or_default().trim();
            if command.is_empty() {
                continue;
            }
            let piped = command.strip_prefix("docker save ").and_then(|saved| saved.split_once(" | "));
            let (command, input) = match piped {
                Some((image, command)) => (command, save(image)),
                None => (command, input.into_bytes()),
            };
            if command.starts_with("quorate ") {
                output.push_str(&normalize_order(&sim.run_cli(command, &input).await));
            } else if let Some(what) = command.strip_prefix("show ") {
                // Assign the pods their indexes first.
                _ = sim.pods();
                shown.push_str(&show(&mut sim, what).await);
            } else if let Err(error) = execute(&mut sim, command, &mut last_target).await {
                output.push_str(&error);
            }
        }
        if part.contains(SEPARATOR) {
            _ = writeln!(transcript, "{SEPARATOR}\n{}", format!("{output}{}{shown}", sim.pods()).trim_end());
        }
    }
    let violations = sim.violations();
    assert!(violations.is_empty(), "invariants violated:\n{}", violations.join("\n"));
    if !text.lines().any(|line| line.starts_with(NO_WAKE_UP_CHECK)) {
        sim.check_wake_ups().await;
    }
    transcript
}

/// Returns the archive that `docker save` writes with these arguments.
fn save(arguments: &str) -> Vec<u8> {
    match arguments.strip_prefix("--platform ").and_then(|rest| rest.split_once(' ')) {
        Some((platforms, image)) => simulated::save_for(image, &platforms.split(',').collect::<Vec<_>>()),
        None => simulated::save(arguments),
    }
}

/// Sorts the runs of lines that a command prints in completion order.
fn normalize_order(printed: &str) -> String {
    // An empty line would start a new section of the scenario.
    let mut lines: Vec<&str> = printed.lines().filter(|line| !line.is_empty()).collect();
    let done = |line: &str| {
        // `image load` prints these among its lines for the nodes that have the images.
        let is_skipped = line.starts_with("node/") && line.contains(" skipped: ");
        is_skipped.then_some(0).or_else(|| UNORDERED_SUFFIXES.iter().position(|output| line.ends_with(*output)))
    };
    for alike in lines.chunk_by_mut(|one, next| done(one).is_some() && done(one) == done(next)) {
        alike.sort_unstable();
    }
    lines.into_iter().flat_map(|line| [line, "\n"]).collect()
}

async fn show(sim: &mut Sim, what: &str) -> String {
    match what {
        "nodes" => sim.describe(),
        "containers" => sim.containers().await,
        "services" => sim.services().await,
        "rollouts" => sim.rollouts(),
        "reasons" => sim.reasons(),
        "claims" => sim.claims(),
        "keys" => sim.keys().await,
        _ => panic!("unknown `show` target `{what}`"),
    }
}

/// Executes one scenario command. The error is the text that a user would see. A request that ends
/// in ` &` runs in the background.
pub(super) async fn execute(sim: &mut Sim, command: &str, last_target: &mut String) -> Result<(), String> {
    let (command, background) = command.strip_suffix(" &").map_or((command, false), |command| (command, true));
    let words: Vec<&str> = command.split_whitespace().collect();
    if let Some(request) = parse_request(sim, &words) {
        return if background {
            sim.request_in_background(request);
            Ok(())
        } else {
            sim.request(request).await.map(drop).map_err(|error| format!("{error}\n"))
        };
    }
    match words.as_slice() {
        ["nodes", count] => sim.bootstrap(parse_number(count)).await,
        ["behave", image, settings @ ..] => sim.set_behaviour(image, &parse_behaviour(settings)),
        ["never", name, "below", count] => sim.require_min_ready(name, parse_number(count)),
        ["registry", has @ ("has" | "lacks"), image] => sim.remove_image(image, *has == "has"),
        ["registry", "moves", image, "to", version] => sim.move_image(image, version),
        ["machine", name, "is", architecture] => {
            sim.host(name).runtime().set_architecture(architecture);
            sim.restart(name).await;
        }
        ["machine", name, "supports", "all", "features"] => {
            sim.host(name).runtime().set_features(RuntimeFeatures::ALL);
            sim.restart(name).await;
        }
        ["gpus", name, count] => {
            let gpus = (0..parse_number(count)).map(|gpu| format!("nvidia.com/gpu={gpu}")).collect();
            sim.host(name).runtime().set_devices(gpus);
        }
        ["disk", name, "has", free, "GiB"] => {
            let disk = DiskSpace { size: 100 << 30, free: (parse_number(free) as u64) << 30, ..DiskSpace::default() };
            let disks = [("/data".to_owned(), disk)].into();
            sim.host(name).runtime().set_available_resources(AvailableResources { disks, ..Default::default() });
        }
        ["engine", name, how @ ("away" | "back")] => sim.host(name).runtime().set_unavailable(*how == "away"),
        ["join", name] => sim.join(name, NodeRole::Member).await,
        ["join", name, "as", "worker"] => sim.join(name, NodeRole::Worker).await,
        ["join", name, "as", "witness"] => sim.join(name, NodeRole::Witness).await,
        ["run", time] => sim.advance(parse_seconds(time)).await,
        ["settle"] => sim.settle().await,
        ["converge", time] => sim.converge(parse_seconds(time)).await,
        ["via", name] => sim.via(name),
        ["answered"] => sim.await_pending().await,
        ["drain", name] => return sim.drain(name).await,
        ["lossy", percent] => sim.set_packet_loss(percent.parse().expect("invalid percentage")),
        ["part", one, other] => sim.partition(one, other),
        ["block", from, to] => sim.block(from, to),
        [word, "all"] => {
            for name in sim.host_names() {
                execute_on_host(sim, word, &name).await;
            }
        }
        [word, name] => {
            match *name {
                "leader" => *last_target = sim.leader().expect("the cluster has no leader"),
                "it" => {}
                name => name.clone_into(last_target),
            }
            execute_on_host(sim, word, last_target).await;
        }
        _ => panic!("unknown scenario command `{command}`"),
    }
    Ok(())
}

/// Parses a command into an API request, if it is one.
fn parse_request(sim: &Sim, words: &[&str]) -> Option<Request> {
    let request = sim.request_id();
    let apply = |object| {
        let object = Object::from_value(object).expect("valid object").to_document();
        Request::Apply { request: sim.request_id(), object, dry_run: false }
    };
    let patch = |kind: &str, name: &str, patch: &Value| {
        let patch = Document(patch.to_string().into());
        Request::Patch { request, object: reference(kind, name), patch, dry_run: false }
    };
    Some(match words {
        ["apply", name, settings @ ..] => apply(manifest::deployment(name, settings)),
        ["statefulset", name, settings @ ..] => apply(manifest::stateful_set(name, settings)),
        ["configmap", name, settings @ ..] => apply(manifest::config_map(name, settings)),
        ["service", name] => apply(manifest::service(name)),
        ["quota", name, bounds @ ..] => apply(manifest::quota(name, bounds)),
        ["budget", name, setting] => apply(manifest::budget(name, setting)),
        ["class", name, value] => apply(manifest::priority_class(name, parse_number(value))),
        ["autoscale", name, settings @ ..] => apply(manifest::autoscaler(name, settings)),
        ["scale", name, count] => {
            let replicas = u32::try_from(parse_number(count)).unwrap_or(u32::MAX);
            Request::Scale { request, object: reference("deployment", name), replicas }
        }
        ["scale", kind, name, count] => {
            let replicas = u32::try_from(parse_number(count)).unwrap_or(u32::MAX);
            Request::Scale { request, object: reference(kind, name), replicas }
        }
        ["delete", kind, name] => Request::Delete {
            request,
            object: reference(kind, name),
            grace_seconds: None,
            propagation: Propagation::Background,
        },
        [word @ ("cordon" | "uncordon"), name] => {
            patch("node", name, &json!({"spec": {"unschedulable": *word == "cordon"}}))
        }
        [word @ ("pause" | "resume"), name] => {
            patch("deployment", name, &json!({"spec": {"paused": *word == "pause"}}))
        }
        ["undo", name] => patch("deployment", name, &sim.undo_patch("deployment", name)),
        ["undo", kind, name] => patch(kind, name, &sim.undo_patch(kind, name)),
        ["keep", name, value] => {
            let key = Key::new(GROUP, "story", None, name).expect("valid key");
            let txn = Txn::new().put(key, Document((*value).to_owned().into()));
            Request::Store(KvRequest::Execute(Command::Apply { request, txn }))
        }
        ["label", name, label] => {
            let (label, value) =
                label.split_once('=').unwrap_or_else(|| panic!("`{label}` has no value; expected a form like zone=a"));
            patch("node", name, &json!({"metadata": {"labels": {label: value}}}))
        }
        _ => return None,
    })
}

/// Executes a fault or recovery command on a host.
async fn execute_on_host(sim: &mut Sim, word: &str, name: &str) {
    match word {
        "cut" => sim.cut(name),
        "freeze" => sim.freeze(name),
        "heal" => sim.heal(name),
        "kill" => sim.kill(name).await,
        "restart" => sim.restart(name).await,
        "start" => sim.start(name).await,
        _ => panic!("unknown scenario command `{word}`"),
    }
}

pub(super) fn parse_number(text: &str) -> usize {
    text.parse().unwrap_or_else(|_| panic!("invalid number `{text}`"))
}

fn parse_seconds(text: &str) -> Duration {
    let number = text.strip_suffix('s').unwrap_or_else(|| panic!("invalid duration `{text}`; expected a form like 7s"));
    Duration::from_secs(number.parse().unwrap_or_else(|_| panic!("invalid duration `{text}`; expected a form like 7s")))
}

fn parse_mebibytes(text: &str) -> u64 {
    let number = text.strip_suffix("Mi").and_then(|number| number.parse::<u64>().ok());
    number.unwrap_or_else(|| panic!("invalid size `{text}`; expected a form like 300Mi")) << 20
}

fn reference(kind: &str, name: &str) -> Reference {
    let namespace = (kind != "node").then(|| "default".to_owned());
    Reference { kind: kind.to_owned(), namespace, name: name.to_owned() }
}

/// Parses container behaviour settings: `exits=1 after=2s`, `unwell=no_database`, `start=5s`,
/// `stop=60s`, `cpu=450m`, `memory=900Mi`, `fills=300Mi`, `writes=paper_jam`.
fn parse_behaviour(settings: &[&str]) -> Behaviour {
    let mut behaviour = Behaviour::default();
    let (mut code, mut after) = (None, Duration::ZERO);
    for setting in settings {
        match setting.split_once('=') {
            Some(("exits", number)) => code = Some(number.parse().expect("invalid exit code")),
            Some(("after", time)) => after = parse_seconds(time),
            Some(("unwell", why)) => behaviour.probe_failure = Some(why.replace('_', " ")),
            Some(("start", time)) => behaviour.start = parse_seconds(time),
            Some(("stop", time)) => behaviour.stop = parse_seconds(time),
            Some(("cpu", amount)) => {
                let millis = amount.strip_suffix('m').and_then(|millis| millis.parse().ok());
                behaviour.cpu = millis.expect("invalid CPU amount; expected millicores like 450m");
            }
            Some(("fills", amount)) => behaviour.disk_usage = parse_mebibytes(amount),
            Some(("writes", line)) => behaviour.log_output = line.replace('_', " ") + "\n",
            Some(("memory", amount)) => behaviour.memory = parse_mebibytes(amount),
            _ => panic!("unknown container setting `{setting}`"),
        }
    }
    behaviour.exits = code.map(|code| (after, code));
    behaviour
}

/// Extracts the output of the sections that end in `settle`, without the seed-dependent node
/// placement and numbering.
#[must_use]
pub fn settled_output(transcript: &str) -> String {
    let parts = transcript.split("\n\n").filter_map(|part| part.split_once(SEPARATOR));
    let settled = parts.filter(|(commands, _)| {
        let mut commands = commands.lines().map(str::trim);
        commands.rfind(|line| !line.is_empty() && !line.starts_with("show ")) == Some("settle")
    });
    let mut text = String::new();
    for (commands, rendered) in settled {
        let mut lines: Vec<String> = rendered.lines().map(mask_numbers).collect();
        lines.sort();
        _ = writeln!(text, "{}\n{SEPARATOR}\n{}", commands.trim(), lines.join("\n"));
    }
    text
}

/// Masks the numbers of nodes, pods and containers in a line.
fn mask_numbers(line: &str) -> String {
    let numbered =
        |word: &str| word.len() > 1 && word.starts_with('n') && word[1..].chars().all(|digit| digit.is_ascii_digit());
    let words = line.split_whitespace().map(|word| match word.rsplit_once('/') {
        Some((owner, index)) if index.chars().all(|digit| digit.is_ascii_digit()) => format!("{owner}/…"),
        _ if numbered(word) => "n…".to_owned(),
        _ => word.to_owned(),
    });
    let words: Vec<String> = words.collect();
    match words.iter().position(|word| word == "container") {
        Some(at) if words.contains(&"runs".to_owned()) => words[..=at].join(" "),
        _ => words.join(" "),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_concurrently_completed_lines_are_sorted() {
        let printed = "node/n3 cordoned\nnode/n2 cordoned\n\nnode/n1 has the images\nnode/n3 has the images\n\
                       node/n2 has the images\npod/web-2 evicted\npod/web-1 evicted\n";
        let transcript = "node/n3 cordoned\nnode/n2 cordoned\nnode/n1 has the images\nnode/n2 has the images\n\
                    node/n3 has the images\npod/web-1 evicted\npod/web-2 evicted\n";
        assert_eq!(normalize_order(printed), transcript);
    }
}
