//! Gives a namespace with tenants the Pod Security level `baseline`, and keeps its exceptions ready.

use quorate_objects::{kinds::PERSISTENTVOLUMECLAIMS, snapshot::Stored};
use quorate_policy::{pod_security::exceptions::Exceptions, security_settings::allows_host_paths_in, tenants};
use quorate_proto::kv::txn::Txn;
use quorate_storage::in_place::HOST_PATH;

use crate::{
    decision::{Decision, ReconcileContext},
    object::edit::update,
    state::ClusterState,
};

/// Records the exceptions of an unrestricted namespace, because a label or the default can restrict it at any time.
/// An obstacle to `baseline` is reported as a problem.
pub(crate) fn reconcile(state: &ClusterState<'_>, _: &ReconcileContext<'_>, stored: &Stored, decision: &mut Decision) {
    let (snapshot, namespace) = (state.objects, &stored.object);
    if !tenants::is_enabled(snapshot) || !allows_host_paths_in(snapshot, Some(namespace.name())) {
        return;
    }
    if tenants::needs_baseline(namespace, snapshot)
        && let Ok(confined) = tenants::with_baseline(namespace, snapshot)
    {
        return decision.propose(update(Txn::new(), stored, &confined));
    }
    // Reading the workloads of every namespace would repeat this at each change of a pod.
    let mut claims = snapshot.list_in(&PERSISTENTVOLUMECLAIMS, namespace.name());
    let has_places = claims.any(|claim| claim.object.annotation(HOST_PATH).is_some());
    let exceptions = if has_places { Exceptions::in_use(snapshot, namespace.name()) } else { Exceptions::default() };
    let mut changed = namespace.clone();
    exceptions.record_in(&mut changed);
    if changed != *namespace {
        decision.propose(update(Txn::new(), stored, &changed));
    }
}
