//! The write of one service's workload, and the replacement of pods that its template does not cause.

use std::collections::BTreeSet;

use quorate_client::{error::CliError, session::Session};
use quorate_commands::{
    compose_state::inventory::{self, WORKLOAD_KINDS, service_of},
    resource::compose,
};
use quorate_compose::Service;
use quorate_objects::{
    kinds::JOBS,
    object::Object,
    pod::{run_state, task},
};
use quorate_policy::workload::rollout::{RESTART_ON_CONFIG_CHANGE, ROLLED_BACK};
use quorate_proto::rpc::Propagation;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::{
    lifecycle, plan, readiness,
    renew::{HOST_NAME, TEMPLATE_INPUTS},
    write,
};

/// The prefix of the input that records a forced replacement.
const RECREATED: &str = "recreated@";

/// The changes to a workload that do not come from the file.
#[derive(Debug, Clone)]
pub(super) struct Update {
    /// The versions of its ConfigMaps and Secrets, and the IDs of its loaded images.
    pub(super) inputs: Vec<String>,
    /// Whether its pods are replaced even if nothing has changed.
    pub(super) recreates: bool,
    /// The operation's suffix, with which it replaces the pods only once even if it is interrupted.
    pub(super) operation: String,
    /// Whether its containers wait for `start`.
    pub(super) stays_stopped: bool,
    pub(super) rerun: Rerun,
}

/// When a task that has finished runs again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rerun {
    Always,
    /// The task runs again if the write changes its definition.
    IfChanged,
    Never,
    /// Like [`Self::Never`], for a task that has finished under an earlier release, whatever its present state.
    FinishedEarlier,
    /// Like [`Self::IfChanged`], for a task that this operation has run before an interruption. The result of that run
    /// counts.
    Done,
}

/// A workload after its write.
pub(super) struct Written {
    /// `None` for a task that stays finished.
    pub(super) workload: Option<Object>,
    /// The UIDs of the pods from before the write, if their failures say nothing about this attempt.
    pub(super) earlier_pods: BTreeSet<String>,
    /// Whether the service already ran as it should, so that no request was made.
    pub(super) is_untouched: bool,
}

impl Written {
    const FINISHED: Self = Self { workload: None, earlier_pods: BTreeSet::new(), is_untouched: false };
}

/// Writes a service's workload. `objects` are those of the project.
pub(super) async fn apply(
    session: &mut Session<'_>,
    service: &Service,
    update: &Update,
    objects: &[Object],
    deadline: Instant,
) -> Result<Written, CliError> {
    let mut manifest = compose::to_manifest(&service.workload, "apply")?;
    // The controller would start a second rollout, without waiting for the dependencies.
    manifest.object.unset(&["metadata", "annotations", RESTART_ON_CONFIG_CHANGE]);
    let stored = objects.iter().find(|it| it.kind() == manifest.object.kind() && it.name() == manifest.object.name());

    let mut inputs = update.inputs.clone();
    for dependency in service.dependencies.iter().filter(|dependency| dependency.restarts_dependent) {
        let pods = readiness::pods(objects, Some(&dependency.service));
        inputs.extend(pods.filter_map(|pod| pod.as_pod().status().pod_ip()).map(str::to_owned));
    }
    // After a rollback by the cluster, the controller tries again only if the template changes.
    let recreation = |stored: &Object| {
        let recreates = update.recreates || stored.is_true(ROLLED_BACK);
        recreation_input(stored, recreates.then_some(update.operation.as_str()))
    };
    inputs.extend(stored.and_then(recreation));
    inputs.sort();
    if !inputs.is_empty() {
        manifest.object.set(TEMPLATE_INPUTS, inputs.join(" "));
    }

    let pods = readiness::pods(objects, Some(&service.name));
    if let Some(name) =
        default_host_name(&manifest.object, stored, pods.clone()).filter(|_| service.update_order.is_single)
    {
        manifest.object.set(HOST_NAME, name);
    }
    let had_host_name = stored.is_some_and(|stored| stored.text(HOST_NAME).is_some());
    let is_scaled_up = manifest.object.as_workload().replicas().is_some_and(|replicas| replicas > 1);
    if had_host_name && is_scaled_up && manifest.object.text(HOST_NAME).is_none() {
        let loss = "its container is replaced, and loses its host name and its files outside volumes";
        writeln!(session.console.err, "warning: {} gets several replicas, so {loss}", service.name)?;
    }

    if update.stays_stopped {
        manifest.object.set(&["metadata", "annotations", run_state::STOPPED], "0");
        let workload = write::object(session, &manifest, deadline).await?;
        Box::pin(lifecycle::remove_earlier_pods(session, &workload, &Vec::from_iter(pods))).await?;
        if stored.is_some() {
            writeln!(session.console.err, "note: {0} stays stopped until `quorate compose start {0}`", service.name)?;
        }
        return Ok(Written::FINISHED);
    }
    let is_finished = stored.is_some_and(|stored| has_finished_as(stored, pods.clone(), &manifest.object));
    if update.rerun == Rerun::Done && is_finished {
        return Ok(Written { workload: stored.cloned(), earlier_pods: BTreeSet::new(), is_untouched: false });
    }
    // A write would create a Job again, and end a stop.
    let cannot_be_written = stored.is_some_and(|it| it.kind() == JOBS.kind || task::has_finished_earlier(it));
    if update.rerun != Rerun::Always && is_finished && cannot_be_written {
        return Ok(Written::FINISHED);
    }
    let must_not_run = match update.rerun {
        Rerun::Always | Rerun::IfChanged | Rerun::Done => false,
        Rerun::Never => stored.is_some_and(|stored| task::is_finished_workload(stored, pods.clone())),
        Rerun::FinishedEarlier => true,
    };
    if must_not_run && !is_finished {
        task::keep_finished(&mut manifest.object);
        write::object(session, &manifest, deadline).await?;
        let name = &service.name;
        writeln!(session.console.err, "note: {name} had finished, and waits for `quorate compose start {name}`")?;
        return Ok(Written::FINISHED);
    }
    if let Some(stored) = stored {
        if runs_as(stored, pods.clone(), &manifest.object) {
            return Ok(Written { workload: Some(stored.clone()), earlier_pods: BTreeSet::new(), is_untouched: true });
        }
        lifecycle::clear_stop(session, stored).await?;
    }
    let workload = write::object(session, &manifest, deadline).await?;

    let template = ["spec", "template"];
    let is_unchanged = stored.is_some_and(|stored| stored.at(&template) == workload.at(&template));
    let is_serving = !is_unchanged && pods.clone().any(|pod| pod.as_pod().is_ready());
    if let Some(reason) = service.update_order.stops_first_because.as_ref().filter(|_| is_serving) {
        writeln!(session.console.err, "{}: stops before its new version starts, because {reason}", service.name)?;
    }
    let present: Vec<&Object> = pods.clone().collect();
    Box::pin(lifecycle::start_written_pods(session, &workload, &present, is_unchanged)).await?;
    // A Job would count a deleted pod as a failure.
    if !is_unchanged || workload.kind() == JOBS.kind {
        let earlier_pods = pods.map(|pod| pod.uid().to_owned()).collect();
        return Ok(Written { workload: Some(workload), earlier_pods, is_untouched: false });
    }
    if update.rerun != Rerun::Always && pods.clone().any(task::has_finished) {
        return Ok(Written::FINISHED);
    }
    // As in Docker Compose, a finished service runs again. A service that waits in a back-off gets a new attempt now,
    // because the user may have removed the cause.
    for pod in pods.filter(|pod| !run_state::is_stopped(pod)) {
        if task::has_finished(pod) {
            Box::pin(lifecycle::run_again(session, pod)).await?;
        } else if readiness::container_fault(pod).is_some() {
            inventory::delete(session, pod, Propagation::Background).await?;
        }
    }
    Ok(Written { workload: Some(workload), earlier_pods: BTreeSet::new(), is_untouched: false })
}

/// Returns whether a workload is the `desired` one, and its pods need neither a start nor a new attempt.
fn runs_as<'a>(stored: &Object, mut pods: impl Iterator<Item = &'a Object>, desired: &Object) -> bool {
    let is_held = |object: &Object| run_state::is_stopped(object) || object.annotation(run_state::PAUSED).is_some();
    stored.kind() != JOBS.kind
        && !lifecycle::is_stopped(stored)
        && pods.all(|pod| pod.as_pod().is_ready() && !is_held(pod) && !task::has_finished(pod))
        && plan::last_applied(stored).is_some_and(|last| plan::is_as_written(stored, &last, desired))
}

/// Describes the run with which a service's task has finished. Each further run has another description.
pub(super) fn finished_run(service: &str, objects: &[Object]) -> Option<String> {
    let workload = objects
        .iter()
        .find(|it| service_of(it) == Some(service) && WORKLOAD_KINDS.iter().any(|kind| kind.kind == it.kind()))?;
    let pods = readiness::pods(objects, Some(service));
    let exits = pods.clone().flat_map(task::finished_containers).filter_map(|status| status.state().terminated());
    let times: Vec<&Value> = exits.map(|exit| &exit.as_json()["finishedAt"]).collect();
    task::is_finished_workload(workload, pods).then(|| json!([workload.uid(), times]).to_string())
}

/// Returns whether a workload with these pods has finished with the template of `desired`.
fn has_finished_as<'a>(stored: &Object, pods: impl Iterator<Item = &'a Object>, desired: &Object) -> bool {
    let applied = plan::last_applied(stored);
    let is_same = applied.is_some_and(|applied| applied.as_workload().template() == desired.as_workload().template());
    is_same && task::is_finished_workload(stored, pods)
}

/// Returns the host name of a single pod whose service sets none. Programs such as RabbitMQ keep their data
/// under that name, so it never changes: a service that has none yet adopts the name of its present pod.
fn default_host_name<'a>(
    desired: &Object,
    stored: Option<&Object>,
    mut pods: impl Iterator<Item = &'a Object>,
) -> Option<String> {
    let is_single = desired.as_workload().replicas() == Some(1);
    let has_name_of_node = desired.at(&["spec", "template", "spec", "hostNetwork"]).is_some_and(|flag| *flag == true);
    if !is_single || has_name_of_node || desired.text(HOST_NAME).is_some() {
        return None;
    }
    let earlier = stored.and_then(|stored| stored.text(HOST_NAME));
    let of_present_pod = pods.find(|pod| !pod.as_pod().is_finished()).map(Object::name);
    Some(earlier.or(of_present_pod).unwrap_or(desired.name()).to_owned())
}

/// Returns the input that records the last forced replacement. It is carried over, because dropping it
/// would replace the pods once more.
fn recreation_input(stored: &Object, recreating_operation: Option<&str>) -> Option<String> {
    let last = stored.text(TEMPLATE_INPUTS).unwrap_or_default().split(' ').find(|input| input.starts_with(RECREATED));
    recreating_operation.map(|operation| format!("{RECREATED}{operation}")).or_else(|| last.map(str::to_owned))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_pod_keeps_the_host_name_that_it_has() {
        let object = |kind: &str, name: &str| {
            let spec = json!({"replicas": 1, "strategy": {"type": "Recreate"}});
            let value = json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, "spec": spec});
            Object::from_value(value).unwrap()
        };
        let (mut desired, mut stored) = (object("Deployment", "mq"), object("Deployment", "mq"));
        let pods = [object("Pod", "mq-5d8-abcde")];
        assert_eq!(default_host_name(&desired, None, std::iter::empty()).unwrap(), "mq");
        assert_eq!(default_host_name(&desired, Some(&stored), pods.iter()).unwrap(), "mq-5d8-abcde");
        stored.set(HOST_NAME, "mq-1f2-first");
        assert_eq!(default_host_name(&desired, Some(&stored), pods.iter()).unwrap(), "mq-1f2-first");
        desired.set(&["spec", "replicas"], 2);
        assert_eq!(default_host_name(&desired, Some(&stored), pods.iter()), None);
    }

    #[test]
    fn forced_replacement_happens_once() {
        let metadata = json!({"name": "web"});
        let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata});
        let mut stored = Object::from_value(deployment).unwrap();
        assert_eq!(recreation_input(&stored, None), None);

        stored.set(TEMPLATE_INPUTS, "configmap/a@3 recreated@7 sha256:0a");
        assert_eq!(recreation_input(&stored, None).as_deref(), Some("recreated@7"));
        assert_eq!(recreation_input(&stored, Some("42")).as_deref(), Some("recreated@42"));
    }
}
