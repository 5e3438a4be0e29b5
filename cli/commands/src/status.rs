//! `quorate cluster status`: show members, voters and fault tolerance. `quorate status` leads with a summary.
//!
//! The request works without a quorum, so that it can report quorum loss. The table shows only the
//! background tasks that are failing, and the JSON output has all of them. Both include the
//! list of `quorate problems`, and the verdict of `quorate explain loss` on all nodes.

mod summary;

use std::{
    io::{self, Write},
    time::Duration,
};

use futures_util::future::{join, maybe_done};
use quorate_args::StatusOutput;
use quorate_client::{
    client::{Client, unexpected},
    error::CliError,
    output,
    session::Session,
};
use quorate_objects::meta::age::human_duration;
use quorate_proto::{
    error::{ApiError, Reason},
    kv::txn::Document,
    rpc::{
        Request, Response,
        cluster_status::{
            ClusterHealth, ElectionTiming, EncryptionState, MemberHealth, MemberState, TaskStatus, WorkerCounts,
        },
        node_loss::LossSummary,
        problem::{Problem, ProblemList, select_fairly},
    },
};
use tokio::time::timeout;

use self::summary::Summary;
use crate::{ca, node_loss, problems};

/// Maximum number of problems in the table. `quorate problems` lists the rest.
const MAX_PROBLEMS_SHOWN: usize = 5;

/// Longest wait for the problems and the prediction once the summary has arrived. A worker that is cut
/// off has only the summary.
const DETAILS_DELAY: Duration = Duration::from_secs(1);

const UNPREDICTED_LOSS: &str = "a service with data and without a standby is down until its node is back";

/// The responses that make up the status.
struct StatusParts {
    /// A [`ClusterHealth`].
    document: Document,
    listed: Result<ProblemList, ApiError>,
    /// `None` if the node has no prediction for this user.
    loss: Option<LossSummary>,
}

async fn fetch(client: &Client) -> Result<StatusParts, ApiError> {
    let request = Request::Overview { forwarded: false };
    // Without a quorum, each of the requests waits for the leader, so they run concurrently.
    let mut summary = Box::pin(client.request(request.clone()));
    let mut listing = Box::pin(maybe_done(problems::fetch(client, None)));
    let mut prediction = Box::pin(maybe_done(node_loss::fetch_summary(client)));
    let mut details = Box::pin(join(listing.as_mut(), prediction.as_mut()));
    let response = tokio::select! {
        biased;
        response = &mut summary => {
            let response = response?;
            // A detail that is late has no output below.
            _ = timeout(DETAILS_DELAY, &mut details).await;
            response
        }
        _ = &mut details => (&mut summary).await?,
    };
    drop(details);
    let document = match response {
        Response::Overview(document) => document,
        response => return Err(unexpected(&request, &response)),
    };
    let unknown = |because: &str| Some(LossSummary { survives: None, message: format!("not predicted: {because}") });
    let loss = match prediction.as_mut().take_output() {
        Some(Ok(loss)) => loss,
        Some(Err(error)) => unknown(&error.because),
        None => unknown("the result did not arrive in time; run `quorate explain loss node/NAME`"),
    };
    let listed = listing.as_mut().take_output().unwrap_or_else(|| Err(late()));
    Ok(StatusParts { document, listed, loss })
}

/// Prints the status, led by what the user has. `applications` returns a line for each.
pub async fn run_with_summary(
    session: &mut Session<'_>,
    applications: impl AsyncFnOnce(&Session<'_>) -> Result<Vec<String>, ApiError>,
) -> Result<(), CliError> {
    let parts = fetch(&session.client).await?;
    let summary = Box::pin(Summary::fetch(session, applications)).await;
    print(session, &parts, Some(&summary))
}

pub(crate) async fn run(session: &mut Session<'_>, output_format: StatusOutput) -> Result<(), CliError> {
    let parts = match fetch(&session.client).await {
        // A monitor reads the document, and `jq -e` 1.6 takes an empty input for success.
        Err(error) if output_format == StatusOutput::Json && error.reason == Reason::Unavailable => {
            output::json(&serde_json::json!({"members": [], "problem": error.because}), session.console.out)?;
            return Err(error.into());
        }
        parts => parts?,
    };
    if output_format == StatusOutput::Json {
        let StatusParts { document, listed, loss } = parts;
        let mut value: serde_json::Value = output::decode_json(&document)?;
        // An unknown value is absent, as in the rest of the document.
        if let (Some(fields), Ok(list)) = (value.as_object_mut(), &listed) {
            let problems =
                serde_json::to_value(&list.problems).map_err(|error| output::decode_error(error.to_string()))?;
            fields.insert("problems".to_owned(), problems);
        }
        if let (Some(fields), Some(loss)) = (value.as_object_mut(), &loss) {
            let loss = serde_json::to_value(loss).map_err(|error| output::decode_error(error.to_string()))?;
            fields.insert("nodeLoss".to_owned(), loss);
        }
        return output::json(&value, session.console.out);
    }
    print(session, &parts, None)
}

fn print(session: &mut Session<'_>, parts: &StatusParts, summary: Option<&Summary>) -> Result<(), CliError> {
    let StatusParts { document, listed, loss } = parts;
    let overview: ClusterHealth = output::decode_json(document)?;
    if overview.simulated {
        session.print_simulated_note()?;
    }
    let out = &mut *session.console.out;
    // A tolerance alone would promise too much.
    let unpredicted = overview.tolerates.filter(|spare| *spare > 0).map(|_| UNPREDICTED_LOSS.to_owned());
    let loss = loss.as_ref().map(|loss| loss.message.clone()).or(unpredicted);
    if let Some(summary) = summary {
        let mut applications = summary.applications.clone();
        if overview.leader.is_none() && !applications.is_empty() {
            applications.push("(last known state: the cluster has no leader)".to_owned());
        }
        print_lines("Apps:", &applications, out)?;
        print_lines("Health:", listed.as_ref().ok().map(describe_health).as_slice(), out)?;
        print_problems(listed, &overview, out)?;
        print_lines("Address:", &summary.addresses, out)?;
        print_lines("Backups:", &summary.backups, out)?;
        print_lines("Standby:", &summary.standbys, out)?;
        print_lines("Free space:", &summary.free_space, out)?;
        print_lines("Node loss:", loss.as_slice(), out)?;
    }
    // Revisions, elections and IDs are for `cluster status`.
    let has_internals = summary.is_none();
    if has_internals {
        writeln!(out, "Cluster:    {}", overview.cluster)?;
    }
    let standing = match overview.standing {
        MemberState::Member => "",
        MemberState::Leaving => ", which is leaving",
        MemberState::Left => ", which has left the cluster",
        MemberState::Removed => ", which was deleted from the cluster",
    };
    writeln!(out, "Answered:   {}{standing}", overview.answered)?;
    writeln!(out, "Leader:     {}", overview.leader.as_deref().unwrap_or("none"))?;
    if has_internals {
        writeln!(out, "Revision:   {}", overview.revision)?;
    }
    if overview.simulated {
        writeln!(out, "Pods:       (simulated)")?;
    }
    if let Some(tolerance) = &overview.tolerance {
        writeln!(out, "Tolerates:  {tolerance}")?;
    }
    if summary.is_none() {
        print_lines("Node loss:", loss.as_slice(), out)?;
    }
    if let Some(ElectionTiming { heartbeat, shortest, longest }) = overview.elections.filter(|_| has_internals) {
        writeln!(out, "Elections:  timeout {shortest} to {longest} ms, heartbeat every {heartbeat} ms")?;
    }
    if let Some(WorkerCounts { total, ready }) = overview.workers {
        writeln!(out, "Workers:    {total} ({ready} ready)")?;
    }
    if let Some(keys) = &overview.keys {
        if keys.encryption != EncryptionState::Encrypted {
            writeln!(out, "Secrets:    {}", ca::describe_encryption(keys.encryption))?;
        }
        if let Some(rotation) = &keys.rotation {
            writeln!(out, "Rotation:   {}", ca::describe_rotation(rotation))?;
        }
    }
    if let Some(upgrade) = &overview.upgrade {
        writeln!(out, "Upgrade:    {upgrade}")?;
    }
    if let Some(problem) = &overview.problem {
        writeln!(out, "Problem:    {problem}")?;
    }
    for alarm in &overview.alarms {
        writeln!(out, "Alarm:      {alarm}")?;
    }
    for failure in overview.tasks.iter().filter_map(describe_failure) {
        writeln!(out, "Failing:    {failure}")?;
    }
    if summary.is_none() {
        print_problems(listed, &overview, out)?;
    }
    if let Some(next) = &overview.next {
        writeln!(out, "Next:       {next}")?;
    }
    print_lines("Waits:", &overview.waits, out)?;
    for advice in &overview.advice {
        writeln!(out, "Advice:     {advice}")?;
    }
    writeln!(out)?;
    let headings = ["NAME", "ROLE", "READY", "LAG", "HEARD", "DISK", "ZONE", "VERSION", "ID"];
    let is_shown = headings.map(|heading| has_internals || !["LAG", "HEARD", "DISK", "ID"].contains(&heading));
    let rows = overview.members.iter().map(|member| shown(row(member), &is_shown));
    output::table(&shown(headings, &is_shown), rows, out)?;
    if overview.standing == MemberState::Removed {
        let because = "the node was deleted, or a copy of its disk has replaced it, and its peers now reject it";
        let api_error =
            ApiError::new(Reason::Conflict, format!("{} is not a cluster member", overview.answered), because);
        let hint = "stop its daemon, then run `quorate join TOKEN --fresh` on it, which keeps its volumes; if a copy \
            with older data has its name, first stop that machine and delete its node";
        return Err(api_error.hint(hint).into());
    }
    Ok(())
}

fn shown<T>(cells: impl IntoIterator<Item = T>, is_shown: &[bool]) -> Vec<T> {
    cells.into_iter().zip(is_shown).filter(|(_, is_shown)| **is_shown).map(|(cell, _)| cell).collect()
}

fn late() -> ApiError {
    ApiError::new(Reason::Timeout, "failed to list problems", "the list did not arrive in time; run `quorate problems`")
}

/// Prints lines beside a label, if there are any.
fn print_lines(label: &str, lines: &[String], out: &mut dyn Write) -> io::Result<()> {
    let labels = std::iter::once(label).chain(std::iter::repeat(""));
    labels.zip(lines).try_for_each(|(label, line)| writeln!(out, "{label:<12}{line}"))
}

fn describe_health(list: &ProblemList) -> String {
    match list.problems.len() + list.omitted {
        0 if !list.unchecked.is_empty() => format!("not all was checked: {}", list.unchecked.join("; ")),
        0 => "no problems found".to_owned(),
        1 => "1 problem; `quorate problems` says what to do".to_owned(),
        count => format!("{count} problems; `quorate problems` says what to do"),
    }
}

/// Prints a few of the problems that no other line shows.
fn print_problems(
    listed: &Result<ProblemList, ApiError>,
    overview: &ClusterHealth,
    out: &mut dyn Write,
) -> io::Result<()> {
    let list = match listed {
        Ok(list) => list,
        Err(error) => return writeln!(out, "Problems:   not listed: {}", error.because),
    };
    let remaining: Vec<&Problem> = list.problems.iter().filter(|problem| !has_own_line(problem, overview)).collect();
    for (index, problem) in select_fairly(&remaining, MAX_PROBLEMS_SHOWN).into_iter().enumerate() {
        let label = if index == 0 { "Problems:" } else { "" };
        let line = format!("{}: {}", problem.scope.describe(&problem.object), problem.cause);
        writeln!(out, "{label:<12}{line}")?;
    }
    let more = remaining.len().saturating_sub(MAX_PROBLEMS_SHOWN) + list.omitted;
    if more > 0 {
        writeln!(out, "            and {more} more: run `quorate problems`")?;
    }
    Ok(())
}

/// Returns whether a `Problem`, `Alarm`, `Failing` or `Upgrade` line has the text of a problem.
fn has_own_line(problem: &Problem, overview: &ClusterHealth) -> bool {
    if problem.object.namespace.is_some() {
        return false;
    }
    let failing = overview.tasks.iter().filter(|task| task.persistent_failure_seconds().is_some());
    let task_errors = failing.filter_map(|task| task.last_error.as_ref());
    let mut printed = overview.problem.iter().chain(&overview.upgrade).chain(&overview.alarms).chain(task_errors);
    printed.any(|line| line.ends_with(&problem.cause) || problem.cause.ends_with(line.as_str()))
}

/// Describes a task that keeps failing, or returns `None` for any other.
fn describe_failure(task: &TaskStatus) -> Option<String> {
    let seconds = task.persistent_failure_seconds()?;
    let duration = human_duration(i64::try_from(seconds).unwrap_or(i64::MAX));
    let error = task.last_error.as_deref()?;
    let unit = if task.errors == 1 { "error" } else { "errors" };
    Some(format!("{} on {}, for {duration} ({} {unit}): {error}", task.name, task.node, task.errors))
}

fn row(member: &MemberHealth) -> Vec<String> {
    let unknown = || "-".to_owned();
    let millis = |millis: Option<u64>| match millis {
        Some(millis) if millis >= 10_000 => format!("{}s", millis / 1000),
        Some(millis) => format!("{millis}ms"),
        None => unknown(),
    };
    let ready = match member.ready.as_deref() {
        Some("True") => "yes".to_owned(),
        Some("False") => "no".to_owned(),
        Some(_) => "unknown".to_owned(),
        None => unknown(),
    };
    let witness = if member.witness { ",witness" } else { "" };
    let leaving = if member.leaving { ",leaving" } else { "" };
    vec![
        member.name.clone(),
        format!("{}{witness}{leaving}", member.role),
        ready,
        member.lag.map_or_else(unknown, |lag| lag.to_string()),
        millis(member.heard_millis),
        millis(member.disk_millis),
        member.zone.clone().unwrap_or_else(unknown),
        member.version.clone().unwrap_or_else(unknown),
        member.id.to_string(),
    ]
}

#[cfg(test)]
pub(crate) mod tests;
