//! Stories: commands, and the cluster they lead to, as text. `UPDATE=1` rewrites the lower halves, and the diff is the review.
//!
//! ```text
//! # What it is about.
//! nodes 3
//! apply web replicas=3
//! settle
//! ----
//! web/1   n1  Ready
//! ```
//!
//! What has no short word of its own is typed as a person types it, `quorate taint node n1 disk=slow:NoSchedule`, and what it prints is shown
//! first. Lines that begin with two spaces are handed to the command before them: `quorate apply -f -` reads its manifests there. Images
//! come from outside: `docker save web:1 | quorate image load -`.
//!
//! Invariant: a story is refused if it holds a word that means nothing.

use std::{fmt::Write as _, time::Duration};

use quorate_agent::runtime::{
    Disk, Spare,
    simulated::{self, Behaviour},
};
use quorate_objects::object::Object;
use quorate_proto::{
    kv::{
        key::Key,
        txn::{Command, Document, Txn},
    },
    rpc::{
        Propagation, Reference, Request,
        kv::{GROUP, StoreRequest},
    },
};
use serde_json::{Value, json};

use super::{Sim, manifest};

/// What separates commands from what they lead to.
const LINE: &str = "----";

/// What lines begin with that a command reads.
const INPUT: &str = "  ";

/// What commands say of one thing after the other, each as soon as it is done.
const AS_DONE: [&str; 2] = [" has what was loaded", " evicted"];

/// Runs a story and returns it as it came out.
///
/// # Panics
/// If the story holds a word that means nothing, or what must always hold does not.
pub async fn play(text: &str, mut sim: Sim) -> String {
    let mut told = String::new();
    let mut it = String::new();
    for (index, part) in text.split("\n\n").enumerate() {
        let (commands, _) = part.split_once(LINE).unwrap_or((part, ""));
        if index > 0 {
            told.push('\n');
        }
        let mut said = String::new();
        let mut shown = String::new();
        let mut lines = commands.lines().peekable();
        while let Some(line) = lines.next() {
            _ = writeln!(told, "{line}");
            let mut input = String::new();
            while let Some(more) = lines.next_if(|line| line.starts_with(INPUT)) {
                _ = writeln!(told, "{more}");
                _ = writeln!(input, "{}", &more[INPUT.len()..]);
            }
            let command = line.split('#').next().unwrap_or_default().trim();
            if command.is_empty() {
                continue;
            }
            let piped = command.strip_prefix("docker save ").and_then(|saved| saved.split_once(" | "));
            let (command, input) = match piped {
                Some((image, command)) => (command, simulated::save(image)),
                None => (command, input.into_bytes()),
            };
            if command.starts_with("quorate ") {
                said.push_str(&in_order(&sim.typed(command, &input).await));
            } else if let Some(what) = command.strip_prefix("show ") {
                // Pods get their indexes first.
                _ = sim.pods();
                shown.push_str(&show(&mut sim, what).await);
            } else if let Err(refusal) = obey(&mut sim, command, &mut it).await {
                said.push_str(&refusal);
            }
        }
        if part.contains(LINE) {
            _ = writeln!(told, "{LINE}\n{}", format!("{said}{}{shown}", sim.pods()).trim_end());
        }
    }
    let wrong = sim.wrong();
    assert!(wrong.is_empty(), "what must always hold did not:\n{}", wrong.join("\n"));
    told
}

/// What a command printed, without which of several things happened to be done first.
fn in_order(printed: &str) -> String {
    // An empty line would begin another part.
    let mut lines: Vec<&str> = printed.lines().filter(|line| !line.is_empty()).collect();
    let done = |line: &str| AS_DONE.iter().position(|said| line.ends_with(*said));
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
        _ => panic!("a story cannot show `{what}`"),
    }
}

/// Does what a line of a story says. A refusal is the text a user would get; a request that ends in ` &` is not waited for.
pub(super) async fn obey(sim: &mut Sim, command: &str, it: &mut String) -> Result<(), String> {
    let (command, meanwhile) = command.strip_suffix(" &").map_or((command, false), |command| (command, true));
    let words: Vec<&str> = command.split_whitespace().collect();
    if let Some(request) = request(sim, &words) {
        return if meanwhile {
            sim.ask_meanwhile(request);
            Ok(())
        } else {
            sim.ask(request).await.map(drop).map_err(|refusal| format!("{refusal}\n"))
        };
    }
    match words.as_slice() {
        ["nodes", count] => sim.nodes(number(count)).await,
        ["behave", image, settings @ ..] => sim.behave(image, &behaviour(settings)),
        ["never", name, "below", count] => sim.never_below(name, number(count)),
        ["registry", has @ ("has" | "lacks"), image] => sim.take_image(image, *has == "has"),
        ["registry", "moves", image, "to", version] => sim.move_image(image, version),
        ["gpus", name, count] => {
            let gpus = (0..number(count)).map(|gpu| format!("nvidia.com/gpu={gpu}")).collect();
            sim.host(name).runtime().set_devices(gpus);
        }
        ["disk", name, "has", free, "GiB"] => {
            let disk = Disk { size: 100 << 30, free: (number(free) as u64) << 30 };
            let disks = [("/data".to_owned(), disk)].into();
            sim.host(name).runtime().set_spare(Spare { memory: None, disks });
        }
        ["engine", name, how @ ("away" | "back")] => sim.host(name).runtime().set_absent(*how == "away"),
        ["join", name] => sim.join(name).await,
        ["run", time] => sim.pass(seconds(time)).await,
        ["settle"] => sim.settle().await,
        ["converge", time] => sim.converge(seconds(time)).await,
        ["via", name] => sim.via(name),
        ["answered"] => sim.answered().await,
        ["drain", name] => return sim.drain(name).await,
        ["lossy", percent] => sim.lose(percent.parse().expect("a percentage")),
        ["part", one, other] => sim.part(one, other),
        ["block", from, to] => sim.block(from, to),
        [word, "all"] => {
            for name in sim.names() {
                strike(sim, word, &name).await;
            }
        }
        [word, name] => {
            match *name {
                "leader" => *it = sim.leader().expect("a leader"),
                "it" => {}
                name => name.clone_into(it),
            }
            strike(sim, word, it).await;
        }
        _ => panic!("a story knows no `{command}`"),
    }
    Ok(())
}

/// What a line asks of the cluster, if it asks for something.
fn request(sim: &Sim, words: &[&str]) -> Option<Request> {
    let request = sim.request_id();
    let apply = |object| {
        let object = Object::from_value(object).expect("an object").to_document();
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
        ["class", name, value] => apply(manifest::priority_class(name, number(value))),
        ["autoscale", name, settings @ ..] => apply(manifest::autoscaler(name, settings)),
        ["scale", name, count] => {
            let replicas = u32::try_from(number(count)).unwrap_or(u32::MAX);
            Request::Scale { request, object: reference("deployment", name), replicas }
        }
        ["scale", kind, name, count] => {
            let replicas = u32::try_from(number(count)).unwrap_or(u32::MAX);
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
        ["undo", name] => patch("deployment", name, &sim.earlier("deployment", name)),
        ["undo", kind, name] => patch(kind, name, &sim.earlier(kind, name)),
        ["keep", name, value] => {
            let key = Key::new(GROUP, "story", None, name).expect("a key");
            let txn = Txn::new().put(key, Document((*value).to_owned().into()));
            Request::Store(StoreRequest::Execute(Command::Apply { request, txn }))
        }
        ["label", name, label] => {
            let (label, value) =
                label.split_once('=').unwrap_or_else(|| panic!("`{label}` has no value: write zone=a"));
            patch("node", name, &json!({"metadata": {"labels": {label: value}}}))
        }
        _ => return None,
    })
}

/// Does something to a host.
async fn strike(sim: &mut Sim, word: &str, name: &str) {
    match word {
        "cut" => sim.cut(name),
        "freeze" => sim.freeze(name),
        "heal" => sim.heal(name),
        "kill" => sim.kill(name).await,
        "restart" => sim.restart(name).await,
        "start" => sim.start(name).await,
        _ => panic!("a story knows no `{word}`"),
    }
}

pub(super) fn number(text: &str) -> usize {
    text.parse().unwrap_or_else(|_| panic!("`{text}` is no number"))
}

fn seconds(text: &str) -> Duration {
    let number = text.strip_suffix('s').unwrap_or_else(|| panic!("`{text}` is no time: write 7s"));
    Duration::from_secs(number.parse().unwrap_or_else(|_| panic!("`{text}` is no time: write 7s")))
}

fn mebibytes(text: &str) -> u64 {
    let number = text.strip_suffix("Mi").and_then(|number| number.parse::<u64>().ok());
    number.unwrap_or_else(|| panic!("`{text}` is no amount: write 300Mi")) << 20
}

fn reference(kind: &str, name: &str) -> Reference {
    let namespace = (kind != "node").then(|| "default".to_owned());
    Reference { kind: kind.to_owned(), namespace, name: name.to_owned() }
}

/// What containers do: `exits=1 after=2s`, `unwell=no_database`, `start=5s`, `stop=60s`, `cpu=450m`, `memory=900Mi`, `fills=300Mi`,
/// `writes=paper_jam`.
fn behaviour(settings: &[&str]) -> Behaviour {
    let mut behaviour = Behaviour::default();
    let (mut code, mut after) = (None, Duration::ZERO);
    for setting in settings {
        match setting.split_once('=') {
            Some(("exits", number)) => code = Some(number.parse().expect("an exit code")),
            Some(("after", time)) => after = seconds(time),
            Some(("unwell", why)) => behaviour.unwell = Some(why.replace('_', " ")),
            Some(("start", time)) => behaviour.start = seconds(time),
            Some(("stop", time)) => behaviour.stop = seconds(time),
            Some(("cpu", amount)) => {
                let millis = amount.strip_suffix('m').and_then(|millis| millis.parse().ok());
                behaviour.cpu = millis.expect("thousandths of a core: 450m");
            }
            Some(("fills", amount)) => behaviour.fills = mebibytes(amount),
            Some(("writes", line)) => behaviour.writes = line.replace('_', " ") + "\n",
            Some(("memory", amount)) => behaviour.memory = mebibytes(amount),
            _ => panic!("containers in a story know no `{setting}`"),
        }
    }
    behaviour.exits = code.map(|code| (after, code));
    behaviour
}

/// What a story leads to wherever it settles, without what chance may decide: on which nodes pods are, and their numbers.
#[must_use]
pub fn settled(told: &str) -> String {
    let parts = told.split("\n\n").filter_map(|part| part.split_once(LINE));
    let settled = parts.filter(|(commands, _)| {
        let mut commands = commands.lines().map(str::trim);
        commands.rfind(|line| !line.is_empty() && !line.starts_with("show ")) == Some("settle")
    });
    let mut text = String::new();
    for (commands, pictures) in settled {
        let mut lines: Vec<String> = pictures.lines().map(placeless).collect();
        lines.sort();
        _ = writeln!(text, "{}\n{LINE}\n{}", commands.trim(), lines.join("\n"));
    }
    text
}

/// A line without the numbers of nodes, pods and containers.
fn placeless(line: &str) -> String {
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
    fn what_is_done_at_the_same_time_is_told_in_one_order_and_all_else_as_it_was_printed() {
        let printed = "node/n3 cordoned\nnode/n2 cordoned\n\nnode/n1 has what was loaded\nnode/n3 has what was loaded\n\
                       node/n2 has what was loaded\npod/web-2 evicted\npod/web-1 evicted\n";
        let told = "node/n3 cordoned\nnode/n2 cordoned\nnode/n1 has what was loaded\nnode/n2 has what was loaded\n\
                    node/n3 has what was loaded\npod/web-1 evicted\npod/web-2 evicted\n";
        assert_eq!(in_order(printed), told);
    }
}
