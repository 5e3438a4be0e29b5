//! The write of one service's workload, and the replacement of pods that its template does not cause.

use std::collections::BTreeSet;

use quorate_client::{error::CliError, session::Session};
use quorate_commands::{compose_state::inventory, resource::compose};
use quorate_compose::Service;
use quorate_objects::{kinds::JOBS, object::Object, pod::container_options::has_completed};
use quorate_policy::workload::rollout::RESTART_ON_CONFIG_CHANGE;
use quorate_proto::rpc::Propagation;
use tokio::time::Instant;

use crate::{lifecycle, readiness, write};

/// The path of the pod annotation that lists the inputs from outside the template: versions of
/// ConfigMaps and Secrets, IDs of loaded images, addresses of dependencies, and the last forced
/// replacement. A change replaces the pods.
const INPUTS: &[&str] = &["spec", "template", "metadata", "annotations", "quorate.dev/compose-inputs"];

/// The prefix of the input that records a forced replacement.
const RECREATED: &str = "recreated@";

/// The changes to a workload that do not come from the file.
#[derive(Debug)]
pub(super) struct Update {
    /// The versions of its ConfigMaps and Secrets, and the IDs of its loaded images.
    pub(super) inputs: Vec<String>,
    /// Whether its pods are replaced even if nothing has changed.
    pub(super) recreates: bool,
}

/// A workload after its write.
pub(super) struct Written {
    pub(super) workload: Object,
    /// The UIDs of the pods from before the write, if their failures say nothing about this attempt.
    pub(super) earlier_pods: BTreeSet<String>,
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
    inputs.extend(stored.and_then(|stored| recreation_input(stored, update.recreates)));
    inputs.sort();
    if !inputs.is_empty() {
        manifest.object.set(INPUTS, inputs.join(" "));
    }

    if let Some(stored) = stored {
        lifecycle::clear_stop(session, stored).await?;
    }
    let workload = write::object(session, &manifest, deadline).await?;

    let pods = readiness::pods(objects, Some(&service.name));
    let template = ["spec", "template"];
    let is_unchanged = stored.is_some_and(|stored| stored.at(&template) == workload.at(&template));
    // A Job would count a deleted pod as a failure.
    if !is_unchanged || workload.kind() == JOBS.kind {
        return Ok(Written { workload, earlier_pods: pods.map(|pod| pod.uid().to_owned()).collect() });
    }
    // As in Docker Compose, a finished service runs again. One that waits in a back-off gets a new
    // attempt now, because the user may have removed the cause.
    for pod in pods.filter(|pod| has_completed(pod) || readiness::obstacle(pod).is_some()) {
        inventory::delete(session, pod, Propagation::Background).await?;
    }
    Ok(Written { workload, earlier_pods: BTreeSet::new() })
}

/// Returns the input that records the last forced replacement. It is carried over, because dropping it
/// would replace the pods once more.
fn recreation_input(stored: &Object, recreates: bool) -> Option<String> {
    let last = stored.text(INPUTS).unwrap_or_default().split(' ').find(|input| input.starts_with(RECREATED));
    if !recreates {
        return last.map(str::to_owned);
    }
    let version = stored.text(&["metadata", "resourceVersion"]).unwrap_or_default();
    Some(format!("{RECREATED}{version}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn forced_replacement_happens_once() {
        let metadata = json!({"name": "web", "resourceVersion": "42"});
        let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata});
        let mut stored = Object::from_value(deployment).unwrap();
        assert_eq!(recreation_input(&stored, false), None);

        stored.set(INPUTS, "configmap/a@3 recreated@7 sha256:0a");
        assert_eq!(recreation_input(&stored, false).as_deref(), Some("recreated@7"));
        assert_eq!(recreation_input(&stored, true).as_deref(), Some("recreated@42"));
    }
}
