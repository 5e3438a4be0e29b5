//! `quorate compose stats`: show the CPU and memory usage of a project's containers.
//!
//! Nodes report no traffic, block I/O or process count to clients, so those columns are `--`.

use std::collections::BTreeSet;

use quorate_args::compose::ComposeStats;
use quorate_client::{error::CliError, session::Session};
use quorate_commands::top::{SAMPLE_INTERVAL, fetch_readings};
use quorate_compose::Options;
use quorate_objects::{accessors::ContainerStatus, meta::quantity::Quantity};
use quorate_proto::rpc::metrics::{ContainerUsage, Meter};
use serde_json::{Value, json};

use super::{bare_id, short_id, size};
use crate::ps::{
    self, Entry,
    template::{self, Field, Template},
};

const FIELDS: &[Field] = &[
    ("ID", "CONTAINER ID"),
    ("Container", "CONTAINER"),
    ("Name", "NAME"),
    ("Service", "SERVICE"),
    ("CPUPerc", "CPU %"),
    ("MemUsage", "MEM USAGE / LIMIT"),
    ("MemPerc", "MEM %"),
    ("NetIO", "NET I/O"),
    ("BlockIO", "BLOCK I/O"),
    ("PIDs", "PIDS"),
];

const TABLE: &str =
    "table {{.ID}}\t{{.Name}}\t{{.CPUPerc}}\t{{.MemUsage}}\t{{.MemPerc}}\t{{.NetIO}}\t{{.BlockIO}}\t{{.PIDs}}";

/// Docker's cell for a value that is not known.
const UNKNOWN: &str = "--";

pub(crate) async fn run(
    session: &mut Session<'_>,
    options: &Options,
    project: &str,
    arguments: &ComposeStats,
) -> Result<(), CliError> {
    let format = if template::is_default(&arguments.format) { TABLE } else { arguments.format.as_str() };
    let template = Template::parse(format, FIELDS)?;
    let mut meter = Meter::default();
    meter.record(
        session.query_for_display(async |session| fetch_readings(session, Some(session.namespace())).await).await??,
    );
    let mut silent_nodes = BTreeSet::new();
    loop {
        let mut entries = ps::list(session, options, project, &arguments.services).await?;
        entries.retain(|entry| arguments.all || entry.status().is_some_and(|it| it.state().running().is_some()));
        tokio::time::sleep(SAMPLE_INTERVAL).await;
        let readings = fetch_readings(session, Some(session.namespace())).await?;
        for reading in readings.iter().filter(|reading| entries.iter().any(|entry| entry.node == reading.node)) {
            if let Some(problem) = &reading.problem
                && silent_nodes.insert(reading.node.clone())
            {
                writeln!(session.console.err, "note: no metrics from {}: {problem}", reading.node)?;
            }
        }
        let usage = meter.record(readings);
        let rows: Vec<Value> = entries.iter().map(|entry| row(entry, &usage, arguments.no_trunc)).collect();
        template.print(&rows, session.console.out)?;
        if arguments.no_stream {
            return Ok(());
        }
        session.console.out.flush()?;
    }
}

fn row(entry: &Entry, usage: &[ContainerUsage], has_full_id: bool) -> Value {
    let uid = entry.pod.as_ref().map(|pod| pod.uid());
    let used = usage.iter().find(|used| Some(used.pod.as_str()) == uid && used.container == entry.container);
    let id = entry.status().and_then(ContainerStatus::container_id).unwrap_or(UNKNOWN);
    let id = if has_full_id { bare_id(id).to_owned() } else { short_id(id) };
    let limit = memory_limit(entry);
    let bytes = |amount: Option<i64>| amount.map_or_else(|| UNKNOWN.to_owned(), |amount| size(amount.unsigned_abs()));
    let memory = used.map(|used| used.memory);
    json!({
        "ID": id,
        "Container": id,
        "Name": entry.container_name(),
        "Service": entry.service,
        // As in Docker, one core is 100%.
        "CPUPerc": percent(used.map(|used| used.cpu), Some(1000)),
        "MemUsage": format!("{} / {}", bytes(memory), bytes(limit)),
        "MemPerc": percent(memory, limit),
        "NetIO": UNKNOWN,
        "BlockIO": UNKNOWN,
        "PIDs": UNKNOWN,
    })
}

fn memory_limit(entry: &Entry) -> Option<i64> {
    let mut containers = entry.pod.as_ref()?.as_pod().spec().containers();
    let limits = containers.find(|container| container.name() == Some(entry.container.as_str()))?.limits()?;
    limits["memory"].as_str()?.parse().ok().map(Quantity::units)
}

fn percent(part: Option<i64>, whole: Option<i64>) -> String {
    let hundredths = part.zip(whole).and_then(|(part, whole)| part.saturating_mul(10_000).checked_div(whole));
    hundredths.map_or_else(|| UNKNOWN.to_owned(), |hundredths| format!("{}.{:02}%", hundredths / 100, hundredths % 100))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn share_without_a_reading_or_a_limit_is_unknown_and_not_zero() {
        assert_eq!(percent(Some(1505), Some(1000)), "150.50%");
        assert_eq!([percent(None, Some(1)), percent(Some(1), None), percent(Some(1), Some(0))], [UNKNOWN; 3]);
    }
}
