//! Admission of the fields of workloads and Services that a leader before release 0.3 would ignore.

use quorate_objects::{
    endpoints::has_sctp_port,
    identity,
    kinds::{CRONJOBS, DAEMONSETS, JOBS, Kind, SERVICES},
    object::Object,
    snapshot::Snapshot,
    workload::job::{external_manager, is_managed_externally},
};
use quorate_proto::error::{ApiError, Reason};

use crate::errors::ErrorSubject;

/// Rejects a write that begins to use such a field while an older member could become the leader.
pub(crate) fn check(
    kind: &Kind,
    subject: &ErrorSubject,
    before: Option<&Object>,
    after: &Object,
    snapshot: &Snapshot,
) -> Result<(), ApiError> {
    let Some(field) = new_field(kind, after) else { return Ok(()) };
    // An object that was admitted earlier can still be updated and finalized.
    if before.is_some_and(|before| new_field(kind, before).is_some()) {
        return Ok(());
    }
    let Some(member) = identity::member_before_0_3(snapshot) else { return Ok(()) };
    let because = format!("node {member} runs a release before 0.3, which would ignore {field}");
    Err(subject.error(Reason::Forbidden, because).hint("upgrade all nodes first"))
}

/// Names the field of an object that needs release 0.3.
fn new_field(kind: &Kind, object: &Object) -> Option<&'static str> {
    if kind == &DAEMONSETS {
        let surge = object.at(&["spec", "updateStrategy", "rollingUpdate", "maxSurge"])?;
        (*surge != 0 && *surge != "0%").then_some("`maxSurge`")
    } else if kind == &JOBS {
        is_managed_externally(object).then_some("`managedBy`")
    } else if kind == &CRONJOBS {
        external_manager(object.at(&["spec", "jobTemplate", "spec"])?).map(|_| "`managedBy`")
    } else if kind == &SERVICES {
        has_sctp_port(object).then_some("SCTP ports")
    } else {
        None
    }
}
