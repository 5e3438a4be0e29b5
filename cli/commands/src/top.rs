//! `quorate top`: show the current resource usage of pods and nodes.
//!
//! Nodes report only counters, so usage is computed from two readings taken a second apart. A node
//! that does not respond is reported, and its pods are never shown as idle.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    time::Duration,
};

use quorate_args::{SortResource, Top, TopNodes, TopPods};
use quorate_client::{
    client::unexpected,
    error::CliError,
    output,
    session::{Filter, Session},
};
use quorate_objects::{
    kinds::{Kind, NODES, PODS},
    meta::quantity::Quantity,
    object::Object,
};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::{
        Request, Response,
        metrics::{ContainerUsage, Meter, MetricsSample, NodeUsage, node_usage},
    },
};

/// Interval between the two readings.
pub const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// CPU in millicores and memory in bytes.
#[derive(Debug, Clone, Copy, Default)]
struct UsageTotals {
    cpu: i64,
    memory: i64,
}

impl UsageTotals {
    const fn from_used(used: &ContainerUsage) -> Self {
        Self { cpu: used.cpu, memory: used.memory }
    }

    const fn plus(self, other: Self) -> Self {
        Self { cpu: self.cpu.saturating_add(other.cpu), memory: self.memory.saturating_add(other.memory) }
    }

    fn cells(self) -> [String; 2] {
        [format!("{}m", self.cpu), format!("{}Mi", self.memory >> 20)]
    }
}

/// Current usage, and the error of each node that did not report.
struct Measurement {
    used: Vec<ContainerUsage>,
    nodes: BTreeMap<String, NodeUsage>,
    unavailable: BTreeMap<String, String>,
}

pub(crate) async fn run(session: &mut Session<'_>, arguments: Top) -> Result<(), CliError> {
    match arguments {
        Top::Pods(arguments) => pods(session, arguments).await,
        Top::Nodes(arguments) => nodes(session, arguments).await,
    }
}

async fn pods(session: &mut Session<'_>, arguments: TopPods) -> Result<(), CliError> {
    let filter = named(&Filter::from(arguments.selectors), arguments.name.as_deref());
    let (measurement, pods) = measure(session, &PODS, &filter).await?;
    if let (Some(name), true) = (&arguments.name, pods.is_empty()) {
        return Err(not_found(&PODS, name).into());
    }
    let mut of_pod: BTreeMap<&str, Vec<&ContainerUsage>> = BTreeMap::new();
    for used in &measurement.used {
        of_pod.entry(&used.pod).or_default().push(used);
    }
    let mut rows = Vec::new();
    for pod in &pods {
        let used = of_pod.get(pod.uid()).map_or(&[][..], Vec::as_slice);
        let name_cells = filter.all_namespaces.then(|| pod.namespace().unwrap_or_default().to_owned());
        let name_cells: Vec<String> = name_cells.into_iter().chain([pod.name().to_owned()]).collect();
        if arguments.containers {
            let mut used = used.to_vec();
            used.sort_by(|one, other| one.container.cmp(&other.container));
            rows.extend(used.iter().map(|used| {
                ([name_cells.clone(), vec![used.container.clone()]].concat(), UsageTotals::from_used(used))
            }));
        } else if !used.is_empty() {
            rows.push((
                name_cells,
                used.iter().map(|used| UsageTotals::from_used(used)).fold(UsageTotals::default(), UsageTotals::plus),
            ));
        }
    }
    let pod_nodes: BTreeSet<&str> = pods.iter().filter_map(|pod| pod.as_pod().spec().node_name()).collect();
    report_unavailable_nodes(session, &measurement, |node| pod_nodes.contains(node), "its pods are omitted")?;
    if rows.is_empty() {
        writeln!(session.console.err, "No metrics are available yet for these pods")?;
        return Ok(());
    }
    sort(&mut rows, arguments.sort_by);
    let names: &[&str] = if arguments.containers { &["POD", "NAME"] } else { &["NAME"] };
    let headings = filter.all_namespaces.then_some("NAMESPACE").into_iter().chain(names.iter().copied());
    let headings: Vec<&str> = headings.chain(["CPU(cores)", "MEMORY(bytes)"]).collect();
    let rows = rows.into_iter().map(|(name_cells, amounts)| name_cells.into_iter().chain(amounts.cells()).collect());
    Ok(output::table(&headings, rows, session.console.out)?)
}

async fn nodes(session: &mut Session<'_>, arguments: TopNodes) -> Result<(), CliError> {
    let filter = named(&Filter::labelled(arguments.selector), arguments.name.as_deref());
    let (measurement, nodes) = measure(session, &NODES, &filter).await?;
    if let (Some(name), true) = (&arguments.name, nodes.is_empty()) {
        return Err(not_found(&NODES, name).into());
    }
    let (mut known, mut unknown) = (Vec::new(), Vec::new());
    for node in &nodes {
        let Some(used) = measurement.nodes.get(node.name()) else {
            unknown.push(std::iter::once(node.name()).chain(["<unknown>"; 4]).map(str::to_owned).collect());
            continue;
        };
        known.push((vec![node.name().to_owned()], UsageTotals { cpu: used.cpu, memory: used.memory }));
    }
    sort(&mut known, arguments.sort_by);
    report_unavailable_nodes(
        session,
        &measurement,
        |node| nodes.iter().any(|shown| shown.name() == node),
        "its usage is unknown",
    )?;
    let headings = ["NAME", "CPU(cores)", "CPU(%)", "MEMORY(bytes)", "MEMORY(%)"];
    let rows = known.into_iter().map(|(name_cells, used)| {
        let node = nodes.iter().find(|node| node.name() == name_cells[0]);
        let share = |resource: &str, used: i64, unit: fn(Quantity) -> i64| {
            let allocatable =
                node.and_then(|node| node.as_node().status().allocatable().get(resource)?.parse().ok()).map(unit);
            let share = allocatable
                .filter(|allocatable| *allocatable > 0)
                .map(|allocatable| used.saturating_mul(100) / allocatable);
            share.map_or_else(|| "<unknown>".to_owned(), |share| format!("{share}%"))
        };
        let [cpu, memory] = used.cells();
        let shares = [share("cpu", used.cpu, Quantity::millis), share("memory", used.memory, Quantity::units)];
        let [cpu_share, memory_share] = shares;
        name_cells.into_iter().chain([cpu, cpu_share, memory, memory_share]).collect()
    });
    Ok(output::table(&headings, rows.chain(unknown), session.console.out)?)
}

fn named(filter: &Filter, name: Option<&str>) -> Filter {
    name.map_or_else(|| filter.clone(), |name| filter.named(name))
}

fn not_found(kind: &Kind, name: &str) -> ApiError {
    let what = format!("failed to get metrics for {}", output::qualified_name(kind, name));
    ApiError::new(Reason::NotFound, what, format!("{} `{name}` does not exist", kind.singular))
}

/// Sorts by name, or by usage in descending order.
fn sort(rows: &mut [(Vec<String>, UsageTotals)], by: Option<SortResource>) {
    rows.sort_by(|(one, first), (other, second)| {
        let order = match by {
            Some(SortResource::Cpu) => second.cpu.cmp(&first.cpu),
            Some(SortResource::Memory) => second.memory.cmp(&first.memory),
            None => std::cmp::Ordering::Equal,
        };
        order.then_with(|| one.cmp(other))
    });
}

/// Takes two readings from all nodes, and lists the selected objects concurrently.
async fn measure(
    session: &mut Session<'_>,
    kind: &Kind,
    filter: &Filter,
) -> Result<(Measurement, Vec<Object>), CliError> {
    let namespace = (kind.namespaced && !filter.all_namespaces).then(|| session.namespace().to_owned());
    let namespace = namespace.as_deref();
    let both =
        session.query_for_display(async |session| tokio::join!(usage(session, namespace), session.list(kind, filter)));
    let (measurement, objects) = both.await?;
    Ok((measurement?, objects?))
}

async fn usage(session: &Session<'_>, namespace: Option<&str>) -> Result<Measurement, ApiError> {
    let before = fetch_readings(session, namespace).await?;
    tokio::time::sleep(SAMPLE_INTERVAL).await;
    let readings = fetch_readings(session, namespace).await?;
    let unavailable =
        readings.iter().filter_map(|reading| Some((reading.node.clone(), reading.problem.clone()?))).collect();
    let nodes = node_usage(&before, &readings);
    let mut meter = Meter::default();
    meter.record(before);
    Ok(Measurement { used: meter.record(readings), nodes, unavailable })
}

/// Returns the present counters of all nodes. A user who may not see those gets the ones of `namespace`, if they suffice.
pub async fn fetch_readings(session: &Session<'_>, namespace: Option<&str>) -> Result<Vec<MetricsSample>, ApiError> {
    let request = Request::Usage { forwarded: false };
    let responses = match (session.client.request_all(request.clone()).await, namespace) {
        (Err(error), Some(namespace)) if error.reason == Reason::Forbidden => {
            session.client.request_all(Request::UsageIn { namespace: namespace.to_owned() }).await?
        }
        (responses, _) => responses?,
    };
    let readings = responses.into_iter().map(|response| match response {
        Response::Usage(document) => output::decode_json(&document),
        response => Err(unexpected(&request, &response)),
    });
    readings.collect()
}

/// Prints a note for each relevant node that did not report.
fn report_unavailable_nodes(
    session: &mut Session<'_>,
    measurement: &Measurement,
    is_relevant: impl Fn(&str) -> bool,
    consequence: &str,
) -> io::Result<()> {
    for (node, problem) in measurement.unavailable.iter().filter(|(node, _)| is_relevant(node)) {
        writeln!(session.console.err, "note: no metrics from {node}, so {consequence}: {problem}")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
