//! `quorate problems`: list everything that is wrong now, with causes and remedies.

mod silence;

use std::io::{self, Write};

use quorate_args::{Problems, StatusOutput};
use quorate_client::{
    client::{Client, VERSION_SKEW_HINT, unexpected},
    error::CliError,
    output,
    session::Session,
};
use quorate_objects::meta::age;
use quorate_proto::{
    clock::Timestamp,
    error::{ApiError, Reason},
    rpc::{
        Request, Response,
        problem::{Problem, ProblemList, Severity, SilencedProblem},
    },
};

const FAILED: &str = "failed to list problems";

pub(crate) async fn run(session: &mut Session<'_>, arguments: Problems) -> Result<(), CliError> {
    if let Some(command) = arguments.command {
        return silence::run(session, command).await;
    }
    let namespace = session.named_namespace.clone().filter(|_| !arguments.all_namespaces);
    let list = session.query_for_display(async |session| fetch(&session.client, namespace).await).await??;
    if arguments.output == StatusOutput::Json {
        return output::json(&list, session.console.out);
    }
    let now = session.clock.wall();
    let out = &mut *session.console.out;
    for problem in &list.problems {
        print(problem, now, out)?;
    }
    if list.problems.is_empty() {
        writeln!(out, "No problems found.")?;
    }
    for SilencedProblem { object, reason, scope, silence, .. } in &list.silenced {
        let until = silence.until.as_ref().map(|until| format!(", until {until}")).unwrap_or_default();
        writeln!(out, "Silenced {}: {reason}{until}: {}", scope.describe(object), silence.because)?;
    }
    if list.omitted > 0 {
        writeln!(out, "{} more problems are not shown; select a namespace with -n", list.omitted)?;
    }
    for unchecked in &list.unchecked {
        writeln!(session.console.err, "note: not checked: {unchecked}")?;
    }
    Ok(())
}

/// Requests the problems of the cluster, and of one namespace or of all.
pub async fn fetch(client: &Client, namespace: Option<String>) -> Result<ProblemList, ApiError> {
    let request = Request::Problems { namespace };
    match client.request(request.clone()).await? {
        Response::Problems(document) => serde_json::from_slice(&document.0).map_err(|error| {
            ApiError::new(Reason::Internal, FAILED, format!("the response is invalid: {error}")).hint(VERSION_SKEW_HINT)
        }),
        response => Err(unexpected(&request, &response)),
    }
}

fn print(problem: &Problem, now: Timestamp, out: &mut dyn Write) -> io::Result<()> {
    let severity = match problem.severity {
        Severity::Error => "Error",
        Severity::Warning => "Warning",
    };
    let duration = problem.since.as_deref().map(|since| format!(", for {}", age::since(since, now)));
    let subject = problem.scope.describe(&problem.object);
    writeln!(out, "{severity:<9}{subject}: {}{}", problem.reason, duration.unwrap_or_default())?;
    writeln!(out, "  because: {}", problem.cause)?;
    if let Some(hint) = &problem.hint {
        writeln!(out, "  hint: {hint}")?;
    }
    Ok(())
}
