//! `quorate compose logs`: print the logs of a project's containers.

use std::num::NonZeroUsize;

use quorate_args::{
    Logs,
    compose::{ComposeLogs, Since, Tail},
};
use quorate_client::{error::CliError, session::Session};
use quorate_commands::{
    compose_state::inventory::{self, service_of},
    logs::{self, LogSource},
};
use quorate_compose::dns_label;
use quorate_objects::{kinds::PODS, object::Object};
use quorate_proto::error::{ApiError, Reason};

use crate::replicas::{self, STATE_HINT};

const FAILED: &str = "failed to read logs";

pub(crate) async fn run(session: &mut Session<'_>, project: &str, arguments: &ComposeLogs) -> Result<(), CliError> {
    if arguments.until.is_some() {
        let because = "nodes cannot end a log at a time";
        return Err(CliError::usage(FAILED, because, "use --timestamps instead of --until, and filter the output"));
    }
    let mut tail = arguments.tail;
    if let Some(namespace) = &arguments.ambiguous_namespace
        && switch_if_deployed(session, project, namespace).await?
    {
        tail = Tail::All;
    }
    let mut sources = Vec::new();
    if arguments.services.is_empty() {
        let mut pods = inventory::list(session, project, &[&PODS]).await?;
        pods.retain(|pod| replicas::belongs_to_service(pod) && !pod.is_terminating());
        pods.sort_by_key(|pod| (service_of(pod).map(str::to_owned), pod.creation_time(), pod.name().to_owned()));
        sources = started_containers(&pods, 1);
    }
    for service in &arguments.services {
        let container = Some(dns_label(service));
        let pods = replicas::select(session, project, service, arguments.index, FAILED).await?;
        let mut own = started_containers(&pods, arguments.index.map_or(1, NonZeroUsize::get));
        own.retain(|log| log.container == container);
        if own.is_empty() {
            let because = format!("project {project} has no started container of service `{service}`");
            return Err(ApiError::new(Reason::NotFound, FAILED, because).hint(STATE_HINT).into());
        }
        sources.extend(own);
    }
    if sources.is_empty() {
        return Ok(session.print_no_resources(true)?);
    }

    let width = sources.iter().filter_map(|source| source.prefix.as_ref()).map(String::len).max().unwrap_or_default();
    for name in sources.iter_mut().filter_map(|source| source.prefix.as_mut()) {
        *name = format!("{name:width$}  | ");
    }
    let mut options = whole_logs(sources.len());
    options.prefix = !arguments.no_log_prefix;
    options.follow = arguments.follow;
    options.timestamps = arguments.timestamps;
    if let Tail::Lines(lines) = tail {
        options.tail = Some(lines.into());
    }
    match arguments.since {
        Some(Since::Ago(duration)) => options.since = Some(duration),
        Some(Since::Time(time)) => options.since_time = Some(time),
        None => {}
    }
    logs::print_sources(session, &options, &sources).await
}

/// Switches the session to a namespace if the project has pods there, and returns whether it has.
async fn switch_if_deployed(session: &mut Session<'_>, project: &str, namespace: &str) -> Result<bool, ApiError> {
    // A tail may have a sign, which the name of a namespace cannot.
    if namespace.starts_with(['-', '+']) {
        return Ok(false);
    }
    let previous = session.named_namespace.replace(namespace.to_owned());
    let is_deployed = match inventory::list(session, project, &[&PODS]).await {
        Err(error) if matches!(error.reason, Reason::Forbidden | Reason::NotFound) => false,
        pods => !pods?.is_empty(),
    };
    if !is_deployed {
        session.named_namespace = previous;
    }
    Ok(is_deployed)
}

/// Prints the log of one container unchanged, from its start until it exits.
pub(crate) async fn follow(session: &mut Session<'_>, pod: &str, container: &str) -> Result<(), CliError> {
    let options = Logs { follow: true, ..whole_logs(1) };
    let sources = [LogSource { pod: pod.to_owned(), container: Some(container.to_owned()), prefix: None }];
    logs::print_sources(session, &options, &sources).await
}

/// Returns the containers that have a log, with names as in `web-1`. Each service's pods count up from `first_index`.
fn started_containers(pods: &[Object], first_index: usize) -> Vec<LogSource> {
    let mut sources = Vec::new();
    for of_service in pods.chunk_by(|one, other| service_of(one) == service_of(other)) {
        for (index, pod) in (first_index..).zip(of_service) {
            let statuses = pod.as_pod().status().container_statuses();
            let started =
                statuses.filter(|it| it.state().waiting().is_none() || it.last_state().terminated().is_some());
            sources.extend(started.filter_map(|status| status.name()).map(|name| LogSource {
                pod: pod.name().to_owned(),
                container: Some(name.to_owned()),
                prefix: Some(format!("{name}-{index}")),
            }));
        }
    }
    sources
}

/// Returns the options that print this many logs completely, without prefixes.
const fn whole_logs(count: usize) -> Logs {
    Logs {
        pod: None,
        inline: None,
        selector: None,
        container: None,
        all_containers: true,
        all_pods: true,
        prefix: false,
        follow: false,
        previous: false,
        tail: None,
        since: None,
        since_time: None,
        timestamps: false,
        limit_bytes: 0,
        max_log_requests: count,
    }
}
