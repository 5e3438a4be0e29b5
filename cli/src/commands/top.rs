//! `quorate top`: what pods and nodes use now.
//!
//! Nodes only count; what is used is the difference between two readings a second apart.
//!
//! Invariant: a node that did not answer is named, and what it runs is never shown as idle.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    time::Duration,
};

use quorate_objects::{
    kinds::{Kind, NODES, PODS},
    meta::quantity::Quantity,
    object::Object,
};
use quorate_proto::{
    error::{Reason, Refusal},
    rpc::{
        Answer, Request,
        metrics::{Meter, Reading, Used},
    },
};

use crate::{
    args::{Measured, Top, TopNodes, TopPods},
    client::unexpected,
    error::Failure,
    output::{self, Aligned},
    session::{Filter, Session},
};

/// How far the readings are apart.
const APART: Duration = Duration::from_secs(1);

/// CPU in thousandths of a core, and memory in bytes.
#[derive(Debug, Clone, Copy, Default)]
struct Amounts {
    cpu: i64,
    memory: i64,
}

impl Amounts {
    const fn of(used: &Used) -> Self {
        Self { cpu: used.cpu, memory: used.memory }
    }

    const fn plus(self, other: Self) -> Self {
        Self { cpu: self.cpu.saturating_add(other.cpu), memory: self.memory.saturating_add(other.memory) }
    }

    fn cells(self) -> [String; 2] {
        [format!("{}m", self.cpu), format!("{}Mi", self.memory >> 20)]
    }
}

/// What is used now, and which nodes could not tell.
struct Measurement {
    used: Vec<Used>,
    silent: BTreeMap<String, String>,
}

pub(crate) async fn run(session: &mut Session<'_>, arguments: Top) -> Result<(), Failure> {
    match arguments {
        Top::Pods(arguments) => pods(session, arguments).await,
        Top::Nodes(arguments) => nodes(session, arguments).await,
    }
}

async fn pods(session: &mut Session<'_>, arguments: TopPods) -> Result<(), Failure> {
    let filter = named(&Filter::from(arguments.selectors), arguments.name.as_deref());
    let (measurement, pods) = measure(session, &PODS, &filter).await?;
    if let (Some(name), true) = (&arguments.name, pods.is_empty()) {
        return Err(missing(&PODS, name).into());
    }
    let mut of_pod: BTreeMap<&str, Vec<&Used>> = BTreeMap::new();
    for used in &measurement.used {
        of_pod.entry(&used.pod).or_default().push(used);
    }
    let mut rows = Vec::new();
    for pod in &pods {
        let used = of_pod.get(pod.uid()).map_or(&[][..], Vec::as_slice);
        let place = filter.all_namespaces.then(|| pod.namespace().unwrap_or_default().to_owned());
        let place: Vec<String> = place.into_iter().chain([pod.name().to_owned()]).collect();
        if arguments.containers {
            let mut used = used.to_vec();
            used.sort_by(|one, other| one.container.cmp(&other.container));
            rows.extend(
                used.iter().map(|used| ([place.clone(), vec![used.container.clone()]].concat(), Amounts::of(used))),
            );
        } else if !used.is_empty() {
            rows.push((place, used.iter().map(|used| Amounts::of(used)).fold(Amounts::default(), Amounts::plus)));
        }
    }
    let lost: BTreeSet<&str> = pods.iter().filter_map(|pod| pod.text(&["spec", "nodeName"])).collect();
    name_silent(session, &measurement, |node| lost.contains(node), "its pods are missing")?;
    if rows.is_empty() {
        writeln!(session.console.err, "None of these pods runs for long enough to be measured")?;
        return Ok(());
    }
    sort(&mut rows, arguments.sort_by);
    let names: &[&str] = if arguments.containers { &["POD", "NAME"] } else { &["NAME"] };
    let headings = filter.all_namespaces.then_some("NAMESPACE").into_iter().chain(names.iter().copied());
    let headings: Vec<String> = headings.chain(["CPU(cores)", "MEMORY(bytes)"]).map(str::to_owned).collect();
    let rows = rows.into_iter().map(|(place, amounts)| place.into_iter().chain(amounts.cells()).collect());
    let rows: Vec<Vec<String>> = std::iter::once(headings).chain(rows).collect();
    Ok(Aligned::default().print(&rows, session.console.out)?)
}

async fn nodes(session: &mut Session<'_>, arguments: TopNodes) -> Result<(), Failure> {
    let filter = named(&Filter { labels: arguments.selector, ..Filter::default() }, arguments.name.as_deref());
    let (measurement, nodes) = measure(session, &NODES, &filter).await?;
    if let (Some(name), true) = (&arguments.name, nodes.is_empty()) {
        return Err(missing(&NODES, name).into());
    }
    let (mut known, mut unknown) = (Vec::new(), Vec::new());
    for node in &nodes {
        if measurement.silent.contains_key(node.name()) {
            unknown.push(std::iter::once(node.name()).chain(["<unknown>"; 4]).map(str::to_owned).collect());
            continue;
        }
        let used = measurement.used.iter().filter(|used| used.node == node.name());
        let used = used.map(Amounts::of).fold(Amounts::default(), Amounts::plus);
        known.push((vec![node.name().to_owned()], used));
    }
    sort(&mut known, arguments.sort_by);
    name_silent(
        session,
        &measurement,
        |node| nodes.iter().any(|shown| shown.name() == node),
        "what it uses is not known",
    )?;
    let headings = ["NAME", "CPU(cores)", "CPU(%)", "MEMORY(bytes)", "MEMORY(%)"].map(str::to_owned).to_vec();
    let rows = known.into_iter().map(|(place, used)| {
        let node = nodes.iter().find(|node| node.name() == place[0]);
        let share = |resource: &str, used: i64, unit: fn(Quantity) -> i64| {
            let has = node.and_then(|node| node.text(&["status", "allocatable", resource])?.parse().ok()).map(unit);
            let share = has.filter(|has| *has > 0).map(|has| used.saturating_mul(100) / has);
            share.map_or_else(|| "<unknown>".to_owned(), |share| format!("{share}%"))
        };
        let [cpu, memory] = used.cells();
        let shares = [share("cpu", used.cpu, Quantity::millis), share("memory", used.memory, Quantity::units)];
        let [cpu_share, memory_share] = shares;
        place.into_iter().chain([cpu, cpu_share, memory, memory_share]).collect()
    });
    let rows: Vec<Vec<String>> = std::iter::once(headings).chain(rows).chain(unknown).collect();
    Ok(Aligned::default().print(&rows, session.console.out)?)
}

fn named(filter: &Filter, name: Option<&str>) -> Filter {
    name.map_or_else(|| filter.clone(), |name| filter.named(name))
}

fn missing(kind: &Kind, name: &str) -> Refusal {
    let what = format!("the use of {} was not measured", output::qualified_name(kind, name));
    Refusal::new(Reason::NotFound, what, format!("there is no {} `{name}` here", kind.singular))
}

/// By name, or by what is used, the most first.
fn sort(rows: &mut [(Vec<String>, Amounts)], by: Option<Measured>) {
    rows.sort_by(|(one, first), (other, second)| {
        let order = match by {
            Some(Measured::Cpu) => second.cpu.cmp(&first.cpu),
            Some(Measured::Memory) => second.memory.cmp(&first.memory),
            None => std::cmp::Ordering::Equal,
        };
        order.then_with(|| one.cmp(other))
    });
}

/// Reads twice what all nodes count, and meanwhile which objects are meant.
async fn measure(
    session: &mut Session<'_>,
    kind: &Kind,
    filter: &Filter,
) -> Result<(Measurement, Vec<Object>), Failure> {
    let both = session.show(async |session| tokio::join!(usage(session), session.list(kind, filter))).await?;
    let (measurement, objects) = both;
    Ok((measurement?, objects?.1))
}

async fn usage(session: &Session<'_>) -> Result<Measurement, Refusal> {
    let mut meter = Meter::default();
    meter.read(read(session).await?);
    tokio::time::sleep(APART).await;
    let readings = read(session).await?;
    let silent = readings.iter().filter_map(|reading| Some((reading.node.clone(), reading.problem.clone()?))).collect();
    Ok(Measurement { used: meter.read(readings), silent })
}

async fn read(session: &Session<'_>) -> Result<Vec<Reading>, Refusal> {
    let request = Request::Usage { forwarded: false };
    let answers = session.client.ask_for_all(request.clone()).await?;
    let readings = answers.into_iter().map(|answer| match answer {
        Answer::Usage(document) => serde_json::from_slice(&document.0).map_err(|error| {
            Refusal::new(Reason::Internal, "the answer was not understood", error.to_string())
                .hint("compare `quorate --version` with the nodes' versions in `quorate nodes`")
        }),
        answer => Err(unexpected(&request, &answer)),
    });
    readings.collect()
}

/// Says which of the nodes that matter could not tell.
fn name_silent(
    session: &mut Session<'_>,
    measurement: &Measurement,
    matters: impl Fn(&str) -> bool,
    so: &str,
) -> io::Result<()> {
    for (node, problem) in measurement.silent.iter().filter(|(node, _)| matters(node)) {
        writeln!(session.console.err, "note: {node} was not measured, so {so}: {problem}")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
