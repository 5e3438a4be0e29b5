//! Access to the files of one claim, through a copy pod that exists for as long as the command needs it.

use std::time::Duration;

use futures_util::FutureExt as _;
use quorate_args::volume::TransferArgs;
use quorate_client::{error::CliError, session::Session, terminal};
use quorate_compose::dns_label;
use quorate_objects::{
    compose::{COPY_IMAGE, POPULATION_SOURCE},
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
        copy_pod::{CopyPod, PodModel, check_claim_remains},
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

/// What a command does with the files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Import,
    Export,
}

/// Returns the time that one step of a transfer may take.
pub(super) fn step_timeout(arguments: &TransferArgs) -> Duration {
    if arguments.timeout.is_zero() { UNLIMITED } else { arguments.timeout }
}

/// Fails if no pod could mount the claim's files now.
pub(super) fn check_mountable(claim: &Object, what: &str) -> Result<(), ApiError> {
    let refused = |because: &str| ApiError::new(Reason::Conflict, what, because);
    if claim.as_storage().is_block() {
        return Err(refused("the claim is a block device, which has no files"));
    }
    if claim.as_storage().phase() == Some("Lost") {
        return Err(refused("the claim has lost its volume").hint("`quorate restore claim` restores it from a backup"));
    }
    match held_reason(claim) {
        Some(reason) => Err(refused(reason).hint("try again when `quorate volume operations` shows that it has ended")),
        None => Ok(()),
    }
}

/// Fails unless the copy pod has kept the claim until now. A node that removes a volume's data does not stop a
/// read of it, which then ends like a complete one.
pub(super) async fn check_held(session: &Session<'_>, claim: &Object, pod: &str, what: &str) -> Result<(), ApiError> {
    Box::pin(check_claim_remains(session, claim, what)).await?;
    match Box::pin(session.find(&PODS, pod)).await? {
        Some(stored) if stored.as_pod().is_active() => Ok(()),
        _ => {
            let error = ApiError::new(Reason::Conflict, what, format!("pod/{pod} was stopped during the copy"));
            Err(error.hint("run the command again to repeat the copy"))
        }
    }
}

/// Runs `work` on the root of a claim. The pod is named after `purpose`, and is deleted afterwards,
/// also if a signal ends the work.
pub(super) async fn with_files(
    session: &mut Session<'_>,
    claim: &Object,
    purpose: Purpose,
    timeout: Duration,
    work: impl AsyncFnOnce(&mut Session<'_>, RemoteDirectory) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let suffix = match purpose {
        Purpose::Import => "import",
        Purpose::Export => "export",
    };
    let name = dns_label(&format!("{}-volume-{suffix}", claim.name()));
    // An interrupted command may have left its pod behind.
    let existing = Box::pin(session.find(&PODS, &name)).await?;
    let mut leftover = existing.filter(|pod| pod.annotation(POPULATION_SOURCE).is_some());
    // That pod may be all that keeps a deleted claim and its data.
    let reused = leftover.take_if(|pod| claim.is_terminating() && pod.as_pod().is_active());
    if let Some(leftover) = leftover {
        remove(session, &leftover).await?;
    }
    let mut model = model_spec(claim.name(), placement(session, claim).await?);
    let build = |namespace: &str, spec: &Value| copy_pod(namespace, &name, spec, claim, purpose);

    // The first poll installs the handlers, so that no signal can leave the new pod behind.
    let mut signal = Box::pin(terminal::wait_for_termination_signal());
    if let Some(code) = signal.as_mut().now_or_never() {
        return Err(CliError::Exit(code?));
    }
    let mut copier = build(session.namespace(), &model);
    let created = match reused {
        Some(pod) => Ok(pod),
        None => Box::pin(session.create(&copier.manifest)).await,
    };
    let pod = match created {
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

fn copy_pod(namespace: &str, name: &str, spec: &Value, claim: &Object, purpose: Purpose) -> CopyPod {
    let model = PodModel { spec, container: CONTAINER, is_running: false };
    let mut copier = CopyPod::new(namespace, name.to_owned(), model, &[claim.name()]);
    copier.required_claim = Some(claim.clone());
    if purpose == Purpose::Export {
        copier.make_read_only();
    }
    copier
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
    use quorate_client::testing::{MockTransport, not_found, objects, run};
    use quorate_objects::compose::is_export_pod;
    use quorate_proto::rpc::Response;

    use super::*;

    fn claim(uid: &str) -> Value {
        json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data", "uid": uid}})
    }

    fn pod_for(purpose: Purpose) -> CopyPod {
        let claim = Object::from_value(claim("first")).unwrap();
        copy_pod("default", "copier", &model_spec("data", json!({})), &claim, purpose)
    }

    #[test]
    fn only_the_pod_of_an_export_may_start_on_a_deleted_claim() {
        for (purpose, expected) in [(Purpose::Export, true), (Purpose::Import, false)] {
            assert_eq!(is_export_pod(&Object::from_value(pod_for(purpose).manifest).unwrap()), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn pod_is_not_used_after_its_claim_was_deleted_or_replaced() {
        let copier = pod_for(Purpose::Export);
        for answer in [Response::Error(not_found("pvc/data")), objects(&[claim("second")])] {
            let pod = objects(std::slice::from_ref(&copier.manifest));
            let transport = MockTransport::new([Ok(vec![pod]), Ok(vec![answer])]);
            let deadline = Instant::now() + UNLIMITED;
            let printed = run(&transport, async |session| copier.wait_until_usable(session, deadline).await).await;
            assert!(printed.contains("the claim was deleted meanwhile"), "{printed}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn copy_counts_only_if_its_claim_and_its_pod_remain() {
        let original = Object::from_value(claim("first")).unwrap();
        let pod = objects(&[pod_for(Purpose::Export).manifest]);
        for (uid, pod, expected) in [
            ("first", pod.clone(), None),
            ("second", pod, Some("the claim was deleted meanwhile")),
            ("first", Response::Error(not_found("pod/copier")), Some("pod/copier was stopped during the copy")),
        ] {
            let transport = MockTransport::new([Ok(vec![objects(&[claim(uid)])]), Ok(vec![pod])]);
            let mut because = None;
            run(&transport, async |session| {
                because = check_held(session, &original, "copier", "failed").await.err().map(|error| error.because);
                Ok(())
            })
            .await;
            assert_eq!(because.as_deref(), expected);
        }
    }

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
