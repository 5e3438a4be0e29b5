//! `quorate compose logs`: print the logs of a project's containers.

use quorate_compose::dns_label;
use quorate_objects::kinds::PODS;
use quorate_proto::error::{ApiError, Reason};

use super::inventory::{self, service_of};
use crate::{
    args::{Logs, compose::ComposeLogs},
    commands::logs::{self, LogSource},
    error::CliError,
    session::Session,
};

pub(super) async fn run(session: &mut Session<'_>, project: &str, arguments: &ComposeLogs) -> Result<(), CliError> {
    // Each container has the name of its service.
    let selected: Vec<String> = arguments.services.iter().map(|service| dns_label(service)).collect();
    let pods = inventory::list(session, project, &[&PODS]).await?;
    let mut sources = Vec::new();
    for pod in pods.iter().filter(|pod| service_of(pod).is_some() && !pod.is_terminating()) {
        for status in pod.as_pod().status().container_statuses() {
            let name = status.name().unwrap_or_default();
            let has_log = status.state().waiting().is_none() || status.last_state().terminated().is_some();
            if has_log && (selected.is_empty() || selected.iter().any(|selected| selected == name)) {
                sources.push(LogSource { pod: pod.name().to_owned(), container: Some(name.to_owned()) });
            }
        }
    }
    if let Some(name) = selected.iter().find(|name| !sources.iter().any(|log| log.container.as_ref() == Some(name))) {
        let because = format!("project {project} has no started container of service `{name}`");
        let error = ApiError::new(Reason::NotFound, "failed to read logs", because);
        return Err(error.hint("`quorate compose ps` lists the services and their state").into());
    }
    if sources.is_empty() {
        return Ok(session.print_no_resources(true)?);
    }
    let options = Logs {
        pod: None,
        inline: None,
        selector: None,
        container: None,
        all_containers: true,
        all_pods: true,
        prefix: true,
        follow: arguments.follow,
        previous: false,
        tail: arguments.tail.map(i64::from),
        since: arguments.since,
        since_time: None,
        timestamps: arguments.timestamps,
        limit_bytes: 0,
        max_log_requests: sources.len(),
    };
    logs::print_sources(session, &options, &sources).await
}
