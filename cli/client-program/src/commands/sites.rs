//! `quorate status --all-contexts`: one line for the cluster of each context.
//!
//! All are asked at once, so offline sites cost one timeout together. The exit code is 0 even then.

use futures_util::future::join_all;
use quorate_args::StatusOutput;
use quorate_client::{
    administration,
    client::Client,
    config::{Config, Context},
    error::CliError,
    output::{self, Console},
    volumes,
};
use quorate_commands::{problems, volume::format};
use quorate_host::clock::SystemClock;
use quorate_objects::{
    kinds::CONFIGMAPS,
    source::{LABEL, RunningCommit},
};
use quorate_proto::{
    clock::{Clock as _, Timestamp},
    error::ApiError,
    kv::query::ReadConsistency,
    rpc::{
        OutputFormat, Selection,
        volume::{TargetStatus, VolumeRequest},
    },
};
use serde::Serialize;

/// The status of one site. Unknown values are `None`.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Site {
    context: String,
    ready_nodes: Option<usize>,
    nodes: Option<usize>,
    problems: Option<usize>,
    commits: Option<Vec<RunningCommit>>,
    has_backup_target: Option<bool>,
    /// A Unix timestamp.
    last_backup: Option<i64>,
    /// The first error of its requests.
    error: Option<String>,
}

pub(crate) async fn run(
    config: &Config,
    connect: impl Fn(&str, &Context) -> Result<Client, ApiError>,
    format: StatusOutput,
    console: &mut Console<'_>,
) -> Result<(), CliError> {
    let sites = config.contexts.iter().map(|(name, context)| Box::pin(ask(name, connect(name, context))));
    let sites = join_all(sites).await;
    if format == StatusOutput::Json {
        return output::json(&sites, console.out);
    }
    if sites.is_empty() {
        return Ok(writeln!(console.err, "There are no contexts; `quorate context import` adds one")?);
    }
    let now = SystemClock::start().wall();
    let headings = ["CONTEXT", "NODES", "PROBLEMS", "COMMITS", "LAST BACKUP", "NOTE"];
    Ok(output::table(&headings, sites.iter().map(|site| row(site, now)), console.out)?)
}

async fn ask(name: &str, client: Result<Client, ApiError>) -> Site {
    let mut site = Site { context: name.to_owned(), ..Site::default() };
    let client = match client {
        Ok(client) => client,
        Err(error) => return Site { error: Some(error.because), ..site },
    };
    // Requests take turns to connect, so each further one would wait for an offline site again.
    match administration::health(&client).await {
        Ok(health) => {
            let workers = health.workers.map_or((0, 0), |workers| (workers.ready, workers.total));
            let ready = health.members.iter().filter(|member| member.ready.as_deref() == Some("True"));
            site.ready_nodes = Some(ready.count() + workers.0);
            site.nodes = Some(health.members.len() + workers.1);
        }
        Err(error) if error.exit_code() == 3 => {
            return Site { error: Some(format!("offline: {}", error.because)), ..site };
        }
        Err(error) => site.error = Some(error.because),
    }
    // A site without a quorum still knows what it runs.
    let selection = Selection {
        kind: CONFIGMAPS.request_name(),
        namespace: None,
        labels: LABEL.to_owned(),
        fields: String::new(),
        format: OutputFormat::Objects,
        read: ReadConsistency::Stale,
    };
    let target = volumes::request::<Option<TargetStatus>>(&client, VolumeRequest::Target, "failed to read the target");
    let (problems, sources, target) = tokio::join!(problems::fetch(&client, None), client.list(selection), target);
    let mut note = |error: ApiError| site.error = site.error.take().or(Some(error.because));
    site.problems = problems.map_err(&mut note).ok().map(|list| list.problems.len() + list.omitted);
    site.commits = sources.map_err(&mut note).ok().map(|(_, all)| all.iter().filter_map(RunningCommit::read).collect());
    let target = target.map_err(&mut note).ok();
    site.has_backup_target = target.as_ref().map(Option::is_some);
    site.last_backup = target.flatten().and_then(|target| target.last_site_backup);
    site
}

fn row(site: &Site, now: Timestamp) -> Vec<String> {
    let commits = |commits: &[RunningCommit]| match commits {
        [] => "none".to_owned(),
        commits => RunningCommit::summarize(commits),
    };
    let backup = |has_target: bool| match site.last_backup {
        Some(time) => format!("{} ago", format::age(time, now)),
        None if has_target => "none yet".to_owned(),
        None => "not set up".to_owned(),
    };
    let cells = [
        Some(site.context.clone()),
        site.ready_nodes.zip(site.nodes).map(|(ready, all)| format!("{ready}/{all}")),
        site.problems.map(|count| count.to_string()),
        site.commits.as_deref().map(commits),
        site.has_backup_target.map(backup),
        site.error.as_ref().map(|error| format!("{:.100}", error.lines().next().unwrap_or_default())),
    ];
    cells.into_iter().map(|cell| cell.unwrap_or_else(|| "-".to_owned())).collect()
}
