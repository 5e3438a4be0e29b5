//! Dry runs of a release's pods, which find a refusal before the running pods are stopped.
//!
//! Admission judges only pods, so it accepts a workload whose pods it will never admit.

use quorate_client::{
    error::CliError,
    session::{Filter, Session},
};
use quorate_commands::{
    apply::{self, WriteMode},
    compose_state::inventory::service_of,
    resource::compose,
};
use quorate_compose::{Resource, Service, dns_label};
use quorate_objects::{
    kinds::{DEPLOYMENTS, LIMITRANGES, PODS, REPLICASETS, RESOURCEQUOTAS, Registry},
    object::Object,
    snapshot::Snapshot,
};
use quorate_policy::{admission::Admission, pod_security::ENFORCE};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::txn::Txn,
};
use serde_json::{Value, json};

/// The words with which a quota refuses an object. Clients of Kubernetes rely on them too.
pub(crate) const EXCEEDED_QUOTA: &str = "exceeded quota";

/// Placeholders for the UID and the template hash of a pod's owner, which the controller has not created yet.
const TRIAL_OWNER_UID: &str = "00000000-0000-0000-0000-000000000000";
const TRIAL_HASH: &str = "0000000000";

/// Fails if the cluster would refuse the pods of one of the services. If a quota has no room for a service's old and
/// new pod together, the service is changed to stop its old pod first.
pub(crate) async fn check(session: &Session<'_>, services: Vec<&mut Service>) -> Result<(), CliError> {
    let mut errors = Vec::new();
    for service in services {
        let template = service.workload.object["spec"]["template"].clone();
        let refusal = match try_pod(session, service, &template).await {
            Err(error) if matches!(error.reason, Reason::Forbidden | Reason::Invalid) => error,
            // The workload's own checks report any other failure.
            _ => continue,
        };
        if refusal.because.contains(EXCEEDED_QUOTA) {
            match Box::pin(fits_quota_alone(session, service, &template)).await? {
                true => stop_first(service),
                false => errors.push(describe(service, &template, &refusal)),
            }
            continue;
        }
        // If a minimal pod gets the same refusal, the service is not the cause. For example, the user may be allowed to
        // create workloads but not pods.
        let plain = json!({"metadata": {}, "spec": {"containers": [{"name": "compose-trial", "image": "trial"}]}});
        if try_pod(session, service, &plain).await.err().is_none_or(|error| error.because != refusal.because) {
            errors.push(describe(service, &template, &refusal));
        }
    }
    CliError::if_any(errors)
}

fn describe(service: &Service, template: &Value, refusal: &ApiError) -> ApiError {
    let because = format!("{}: {}", service.workload.location, refusal.because);
    let mut volumes = template["spec"]["volumes"].as_array().into_iter().flatten();
    if refusal.because.contains("hostPath") && volumes.any(|volume| volume.get("hostPath").is_some()) {
        let what = format!("failed to mount a node's paths in service {}", service.name);
        return ApiError::new(Reason::Forbidden, what, because).hint(format!(
            "use named volumes, or label the namespace with `{ENFORCE}`: `baseline` turns new relative paths into volumes, \
             and `privileged` allows all paths"
        ));
    }
    let error = ApiError::new(refusal.reason, format!("failed to deploy service {}", service.name), because);
    error.hint("no service was changed; remove that setting, or ask an administrator to allow it in the namespace")
}

fn stop_first(service: &mut Service) {
    if service.update_order.stops_first_because.is_none() && service.update_order.is_single {
        service.workload.object["spec"]["strategy"] = json!({"type": "Recreate"});
        service.update_order.stops_first_because = Some("its quota has no room for a second pod".to_owned());
    }
}

/// Returns whether the quotas admit a service's new pod once its present pods are gone. A service without pods always
/// passes, because it loses nothing by trying, and pruning may make room for it.
async fn fits_quota_alone(session: &Session<'_>, service: &Service, template: &Value) -> Result<bool, ApiError> {
    let mut others = Snapshot::default();
    let mut has_pods = false;
    for kind in [&RESOURCEQUOTAS, &LIMITRANGES, &PODS] {
        let listed = match session.list(kind, &Filter::default()).await {
            Err(error) if error.reason == Reason::Forbidden => return Ok(true),
            listed => listed?,
        };
        for object in listed {
            let is_own = service_of(&object) == Some(service.name.as_str());
            has_pods |= is_own;
            let Some(key) = kind.key(object.namespace(), object.name()).ok().filter(|_| !is_own) else { continue };
            let invalid =
                |key| ApiError::new(Reason::Internal, "failed to check the quota", format!("{key} is invalid"));
            others.commit(&Txn::new().create(key, object.to_document())).map_err(invalid)?;
        }
    }
    let mut pod: Object = compose::to_manifest(&trial_pod(service, template), "create")?.object;
    Ok(!has_pods || Admission::for_namespace(session.namespace(), &others).admit_create(&PODS, &mut pod).is_ok())
}

/// Returns a pod as the service's controller would request it, because admission policies may look at its owner.
fn trial_pod(service: &Service, template: &Value) -> Resource {
    let mut object =
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": template["metadata"], "spec": template["spec"]});
    let workload = &service.workload.object;
    let mut owner = json!({
        "apiVersion": workload["apiVersion"],
        "kind": workload["kind"],
        "name": service.name,
        "uid": TRIAL_OWNER_UID,
        "controller": true,
    });
    if workload["kind"] == *DEPLOYMENTS.kind {
        owner["kind"] = json!(REPLICASETS.kind);
        owner["name"] = json!(format!("{}-{TRIAL_HASH}", service.name));
        object["metadata"]["labels"]["pod-template-hash"] = json!(TRIAL_HASH);
    }
    let prefix = format!("{}-", owner["name"].as_str().unwrap_or_default());
    object["metadata"]["name"] = json!(dns_label(&format!("{prefix}trial")));
    object["metadata"]["generateName"] = json!(prefix);
    object["metadata"]["ownerReferences"] = json!([owner]);
    Resource { object, location: service.workload.location.clone() }
}

/// Creates a pod from a template as a dry run.
async fn try_pod(session: &Session<'_>, service: &Service, template: &Value) -> Result<(), ApiError> {
    let manifest = compose::to_manifest(&trial_pod(service, template), "create")?;
    apply::write(session, Registry::builtin(), WriteMode::Create, &manifest, true).await.map(drop)
}
