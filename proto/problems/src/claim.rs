//! Checks of PersistentVolumeClaims: lost data, and claims that cannot be bound.

use quorate_objects::{
    diagnosis::{Finding, Inspector},
    kinds::{PERSISTENTVOLUMECLAIMS, STORAGECLASSES},
    object::Object,
};
use quorate_storage::standby::Standby;

use crate::report::{Report, SHORT_GRACE, changed, condition, message};

/// Seconds in which an external provisioner must create a volume.
const PROVISIONING_GRACE: i64 = 300;

pub(crate) fn report(inspector: Inspector<'_>, report: &mut Report) {
    for stored in inspector.snapshot.list(&PERSISTENTVOLUMECLAIMS) {
        let claim = stored.object.unparsed();
        report.add(&claim, check(inspector, &claim));
    }
}

/// Checks that a claim is bound, or waits only for a pod.
#[must_use]
pub fn check(inspector: Inspector<'_>, claim: &Object) -> Option<Finding> {
    let bound = condition(claim, "Bound").filter(|bound| !bound.is_true() && !claim.is_terminating())?;
    // The claim cannot get a volume.
    // Manual: problems/volumes; grace: {SHORT_GRACE:seconds}, or {PROVISIONING_GRACE:seconds} with an external
    // provisioner
    let unbound = Finding::error("ClaimNotBound", message(bound));
    match bound.reason() {
        // A pod that cannot be scheduled is the problem of its workload.
        Some("WaitForFirstConsumer" | "WaitForPodScheduled" | "Binding") => None,
        Some("DataLost")
            if let Some(standby) = Standby::of_claim(inspector.snapshot, claim).filter(|it| it.report.has_copy) =>
        {
            let hint = format!("`{}` starts from its standby copy", standby.failover_command());
            // The claim's volume is gone.
            // Manual: problems/volumes
            Some(Finding::error("DataLost", message(bound)).hint(hint).since(changed(bound), 0))
        }
        Some("DataLost") => {
            let namespace = claim.namespace().unwrap_or_default();
            let command = match claim.label(quorate_objects::compose::PROJECT_LABEL) {
                Some(project) => format!("quorate compose -p {project} -n {namespace} restore"),
                None => format!("quorate restore claim {} -n {namespace}", claim.name()),
            };
            let hint = format!(
                "bring back a machine that has the data, or run `{command}` if it has a backup; only without both, \
                 delete the claim to start with an empty volume"
            );
            Some(Finding::error("DataLost", message(bound)).hint(hint).since(changed(bound), 0))
        }
        Some("ExternalProvisioning") => Some(unbound.since(changed(bound), PROVISIONING_GRACE)),
        Some("NoStorageClass") => {
            let class = claim.as_storage().class_name();
            let similar = class.and_then(|class| inspector.similar_name(&STORAGECLASSES, None, class));
            Some(unbound.suggest(similar).since(changed(bound), SHORT_GRACE))
        }
        _ => Some(unbound.since(changed(bound), SHORT_GRACE)),
    }
}
