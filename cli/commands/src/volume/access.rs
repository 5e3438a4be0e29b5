//! Access to the files of one claim, through a copy pod that exists for as long as the command needs it.

use std::time::Duration;

use futures_util::FutureExt as _;
use quorate_args::volume::TransferArgs;
use quorate_client::{error::CliError, session::Session, terminal};
use quorate_compose::dns_label;
use quorate_objects::{
    compose::{COPY_IMAGE, FILL_SOURCE},
    json_list::items,
    kinds::{DEPLOYMENTS, PODS},
    object::Object,
};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::Propagation,
};
use quorate_storage::volume_operation::create::held_reason;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::{
    compose_state::observed_storage::list_if_allowed,
    volume_copy::{
        copy_pod::{CopyPod, PodModel},
        transfer::RemoteDirectory,
    },
};

/// The container of the pod that the copy pod is modelled on.
const CONTAINER: &str = "copy";

/// The timeout that stands for none.
const UNLIMITED: Duration = Duration::from_secs(366 * 24 * 3600);

/// Time to wait for the deletion of a copy pod.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(30);

/// Interval between checks for that deletion.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the time that one step of a transfer may take.
pub(super) fn step_timeout(arguments: &TransferArgs) -> Duration {
    if arguments.timeout.is_zero() { UNLIMITED } else { arguments.timeout }
}

/// Fails if no pod could mount the claim's files now.
pub(super) fn check_mountable(claim: &Object, what: &str) -> Result<(), ApiError> {
    let refused = |because: &str| ApiError::new(Reason::Conflict, what, because);
    if claim.is_terminating() {
        return Err(refused("the claim is being deleted"));
    }
    if claim.as_storage().is_block() {
        return Err(refused("the claim is a block device, which has no files"));
    }
    if claim.as_storage().phase() == Some("Lost") {
        return Err(refused("the claim has lost its volume").hint("`quorate volume restore` restores it from a backup"));
    }
    match held_reason(claim) {
        Some(reason) => Err(refused(reason).hint("try again when `quorate volume operations` shows that it has ended")),
        None => Ok(()),
    }
}

/// Runs `work` on the root of a claim. The pod is named after `purpose`, and is deleted afterwards,
/// also if a signal ends the work.
pub(super) async fn with_files(
    session: &mut Session<'_>,
    claim: &Object,
    purpose: &str,
    timeout: Duration,
    work: impl AsyncFnOnce(&mut Session<'_>, RemoteDirectory) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let name = dns_label(&format!("{}-volume-{purpose}", claim.name()));
    // An interrupted command may have left its pod behind.
    let existing = Box::pin(session.find(&PODS, &name)).await?;
    if let Some(leftover) = existing.filter(|pod| pod.annotation(FILL_SOURCE).is_some()) {
        remove(session, &leftover).await?;
    }
    let mut model = model_spec(claim.name(), placement(session, claim).await?);
    let build = |namespace: &str, spec: &Value| {
        let model = PodModel { spec, container: CONTAINER, is_running: false };
        CopyPod::new(namespace, name.clone(), model, &[claim.name()])
    };

    // The first poll installs the handlers, so that no signal can leave the new pod behind.
    let mut signal = Box::pin(terminal::wait_for_termination_signal());
    if let Some(code) = signal.as_mut().now_or_never() {
        return Err(CliError::Exit(code?));
    }
    let mut copier = build(session.namespace(), &model);
    let pod = match Box::pin(session.create(&copier.manifest)).await {
        // A quota rejects a container that omits a resource which it counts.
        Err(error) if error.reason == Reason::Forbidden => {
            let requests = json!({"cpu": "0", "memory": "0"});
            let limits = json!({"cpu": "50m", "memory": "32Mi"});
            model["containers"][0]["resources"] = json!({"requests": requests, "limits": limits});
            copier = build(session.namespace(), &model);
            Box::pin(session.create(&copier.manifest)).await?
        }
        created => created?,
    };
    let worked = Box::pin(async {
        copier.wait_until_usable(session, Instant::now() + timeout).await?;
        work(session, copier.volume(claim.name())).await
    });
    let outcome = tokio::select! {
        outcome = worked => outcome,
        code = &mut signal => code.map_err(CliError::from).and_then(|code| Err(CliError::Exit(code))),
    };
    if let Err(error) = remove(session, &pod).await {
        session.warn(&[format!("failed to delete pod/{}: {}", copier.name(), error.because)])?;
    }
    outcome
}

/// Returns the spec of a pod whose node the copy pod may take.
async fn placement(session: &Session<'_>, claim: &Object) -> Result<Value, ApiError> {
    if claim.as_claim().bound_volume().is_some() {
        // The volume decides the node, which may be cordoned or reserved. Eviction still applies.
        return Ok(json!({"tolerations": [{"operator": "Exists", "effect": "NoSchedule"}]}));
    }
    // The copy pod binds the claim, so it must go where the claim's workload can follow.
    let deployments = list_if_allowed(session, &DEPLOYMENTS).await?;
    let mut specs = deployments.iter().filter_map(|deployment| deployment.as_workload().pod_spec_json());
    Ok(specs.find(|spec| names_claim(spec, claim.name())).cloned().unwrap_or_else(|| json!({})))
}

fn names_claim(spec: &Value, claim: &str) -> bool {
    items(&spec["volumes"]).iter().any(|volume| volume["persistentVolumeClaim"]["claimName"] == claim)
}

/// Returns `spec` with the claim among its volumes, and a container whose image every node has.
fn model_spec(claim: &str, mut spec: Value) -> Value {
    if !names_claim(&spec, claim) {
        spec["volumes"] = json!([{"persistentVolumeClaim": {"claimName": claim}}]);
    }
    spec["containers"] = json!([{"name": CONTAINER, "image": COPY_IMAGE, "imagePullPolicy": "Never"}]);
    spec
}

/// Deletes a pod unless another command has replaced it, and waits until it is gone.
async fn remove(session: &Session<'_>, pod: &Object) -> Result<(), ApiError> {
    let deadline = Instant::now() + REMOVAL_TIMEOUT;
    while let Some(stored) = Box::pin(session.find(&PODS, pod.name())).await?.filter(|stored| stored.uid() == pod.uid())
    {
        if Instant::now() >= deadline {
            let what = format!("timed out waiting for pod/{} to be deleted", pod.name());
            return Err(ApiError::new(Reason::Timeout, what, "its node has not confirmed that it stopped"));
        }
        if !stored.is_terminating() {
            Box::pin(session.delete_if_exists(&PODS, pod.name(), None, Propagation::Background)).await?;
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pod_follows_the_workload_and_needs_no_registry() {
        let volume = |name: &str| json!({"name": name, "persistentVolumeClaim": {"claimName": name}});
        let workload = json!({
            "containers": [{"name": "db", "image": "db:1"}],
            "nodeSelector": {"disk": "fast"},
            "volumes": [volume("data"), volume("logs")],
        });
        for (placement, volumes) in [(workload, 2), (json!({}), 1)] {
            let spec = model_spec("data", placement.clone());
            let model = PodModel { spec: &spec, container: CONTAINER, is_running: false };
            let pod = CopyPod::new("shop", "data-volume-import".to_owned(), model, &["data"]).manifest;
            assert_eq!(pod["spec"]["nodeSelector"], placement["nodeSelector"]);
            assert_eq!(items(&pod["spec"]["volumes"]).len(), volumes);
            assert_eq!(pod["spec"]["containers"][1]["image"], COPY_IMAGE);
            assert_eq!(items(&pod["spec"]["containers"][1]["volumeMounts"]).len(), 1);
        }
    }
}
