//! Pod and container selection, by pod name or through a workload or service.
//!
//! Among several pods, running and ready ones are preferred. The choice is reported on stderr.

use std::{cmp::Reverse, io};

use quorate_client::{
    error::CliError,
    output::qualified_name,
    session::{Filter, Session},
};
use quorate_objects::{
    accessors::Container,
    k8s::apimachinery::pkg::apis::meta::v1::LabelSelector,
    kinds::{CRONJOBS, JOBS, PODS, SERVICES},
    meta::selector::Selector,
    object::Object,
    pod::default_container,
};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::query::ReadConsistency,
    rpc::streaming::{Connect, StreamKind},
};

use crate::resource::targets::{self, Target};

/// Parses `KIND/NAME`, or a bare pod name.
///
/// # Errors
/// Fails if the argument has another form.
pub(crate) fn target(word: &str) -> Result<Target, ApiError> {
    match word.contains('/') {
        true => targets::parse_one(word),
        false => Ok(Target { kind: &PODS, name: Some(word.to_owned()) }),
    }
}

/// Resolves an argument to one pod. `summary` builds the error summary from the object's name if it
/// has no pods.
pub(crate) async fn resolve_pod(
    session: &mut Session<'_>,
    word: &str,
    summary: impl Fn(&str) -> String,
) -> Result<Object, CliError> {
    let target = target(word)?;
    match &target.name {
        Some(name) if target.kind == &PODS => Ok(get_pod(session, name).await?),
        _ => select_pod(session, &target, summary).await,
    }
}

/// Gets a pod with a stale read, which works on a partitioned node. Falls back to a linearizable
/// read if the pod is not found.
pub(crate) async fn get_pod(session: &Session<'_>, name: &str) -> Result<Object, ApiError> {
    match session.get(&PODS, name, ReadConsistency::Stale).await {
        Err(error) if error.reason == Reason::NotFound => session.get(&PODS, name, ReadConsistency::Linearizable).await,
        found => found,
    }
}

/// Returns the named container, or reports and returns the pod's default. Returns `None` only if
/// the pod has no containers.
///
/// The client picks the default because the node could not report its choice.
pub(crate) fn select_container(
    session: &mut Session<'_>,
    pod: &Object,
    named: Option<String>,
) -> io::Result<Option<String>> {
    if named.is_some() {
        return Ok(named);
    }
    let Some(defaulted) = default_container::default_container(pod) else { return Ok(None) };
    for note in &defaulted.notes {
        writeln!(session.console.err, "{note}")?;
    }
    Ok(Some(defaulted.name.to_owned()))
}

/// Returns the spec of a container or init container.
pub fn container_spec<'a>(pod: &'a Object, container: Option<&str>) -> Option<Container<'a>> {
    let spec = pod.as_pod().spec();
    spec.containers().chain(spec.init_containers()).find(|found| found.name() == container)
}

/// Builds a connect request for a pod in the session's namespace.
pub fn connect_request(session: &Session<'_>, pod: &Object, container: Option<String>, purpose: StreamKind) -> Connect {
    let (namespace, pod) = (session.namespace().to_owned(), pod.name().to_owned());
    Connect { namespace, pod, container, purpose, requested_by: None }
}

/// Selects one pod of a workload or service, as `kubectl` does.
pub(crate) async fn select_pod(
    session: &mut Session<'_>,
    target: &Target,
    summary: impl Fn(&str) -> String,
) -> Result<Object, CliError> {
    let mut pods = list_pods(session, target, summary).await?;
    if let [first, _, ..] = &pods[..] {
        writeln!(session.console.err, "Found {} pods, using pod/{}", pods.len(), first.name())?;
    }
    Ok(pods.remove(0))
}

/// Lists the pods of a workload or service, with `kubectl`'s choice first. Fails if there are none.
/// The pods of a CronJob are those of its Jobs, with the latest run first.
pub(crate) async fn list_pods(
    session: &Session<'_>,
    target: &Target,
    summary: impl Fn(&str) -> String,
) -> Result<Vec<Object>, CliError> {
    let name = target.name.as_deref().unwrap_or_default();
    let owner = session.get(target.kind, name, ReadConsistency::Linearizable).await?;
    let owners = if target.kind == &CRONJOBS { jobs_of(session, &owner).await? } else { vec![owner] };
    let mut pods = Vec::new();
    for labels in owners.iter().filter_map(|owner| selector(target, owner)) {
        let mut selected = session.list(&PODS, &Filter::labelled(labels)).await?;
        selected.sort_by_key(|pod| {
            let is_running = pod.as_pod().status().phase() == Some("Running");
            (!is_running, !pod.as_pod().is_ready(), pod.name().to_owned())
        });
        pods.append(&mut selected);
    }
    if pods.is_empty() {
        let what = summary(&qualified_name(target.kind, name));
        return Err(ApiError::new(Reason::NotFound, what, "it has no pods").into());
    }
    Ok(pods)
}

/// Returns the Jobs of a CronJob, the latest first.
async fn jobs_of(session: &Session<'_>, cron_job: &Object) -> Result<Vec<Object>, ApiError> {
    let mut jobs = session.list(&JOBS, &Filter::default()).await?;
    jobs.retain(|job| job.is_controlled_by(cron_job));
    jobs.sort_by_key(|job| Reverse(job.creation_time()));
    Ok(jobs)
}

/// Returns an object's pod selector as text, or `None` if it has none.
fn selector(target: &Target, owner: &Object) -> Option<String> {
    let selector = match target.kind == &SERVICES {
        true => Selector::from_labels(owner.as_service().selector()),
        false => {
            let selector: LabelSelector = serde_json::from_value(owner.as_workload().selector()?.clone()).ok()?;
            Selector::from_label_selector(&selector).ok()?
        }
    };
    (!selector.is_empty()).then(|| selector.to_string())
}
