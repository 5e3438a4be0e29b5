//! Controllers for claim records, and for the objects that wait for a host or a port.
//!
//! The API server records claims in the transaction that makes them. These controllers only record the
//! claims that arise without such a write, and delete the records that are no longer needed.

use std::{collections::BTreeSet, fmt::Display};

use quorate_objects::{
    kinds::INGRESSES,
    snapshot::{Claimable, Stored},
};
use quorate_proto::kv::txn::Txn;
use quorate_routing::{
    claim_admission::{is_due_for_recording, record_claims, record_ingress_ports},
    claims::{ingress_controller_record, is_orphaned},
    endpoints::ingress_port_conflict,
    ingress::{
        hosts::{RefusedIngress, refused_ingresses, requested_hosts},
        is_builtin,
    },
};

use crate::{
    decision::{Decision, ReconcileContext},
    object::event::{Event, report_lasting},
    state::ClusterState,
};

/// The reason why an object waits for something that another one holds.
pub(super) struct Conflict {
    reason: &'static str,
    message: String,
}

impl Conflict {
    pub(super) fn port(message: impl Display) -> Self {
        Self { reason: "PortConflict", message: message.to_string() }
    }

    pub(super) fn address(message: impl Display) -> Self {
        Self { reason: "AddressUnavailable", message: message.to_string() }
    }

    fn host(message: impl Display) -> Self {
        Self { reason: "HostConflict", message: message.to_string() }
    }

    /// Explains the conflict, and records one event for each distinct message.
    pub(super) fn report(
        &self,
        state: &ClusterState<'_>,
        context: &ReconcileContext<'_>,
        waiting: &Stored,
        decision: &mut Decision,
    ) {
        let event =
            Event { kind: "Warning", reason: self.reason, message: &self.message, component: "claim-controller" };
        report_lasting(decision, state.objects, waiting, event, context);
    }
}

/// Deletes the record of a deleted Ingress or Service.
pub(crate) fn delete_orphaned_record(
    state: &ClusterState<'_>,
    _: &ReconcileContext<'_>,
    record: &Stored,
    decision: &mut Decision,
) {
    if is_orphaned(state.objects, &record.object) {
        decision.propose(Txn::new().remove(record.key.clone(), record.modified));
    }
}

/// Claims the configured ports for the built-in Ingress controller while it has an Ingress.
pub(crate) fn reconcile_ingress_ports(state: &ClusterState<'_>, _: &ReconcileContext<'_>) -> Decision {
    let objects = state.objects;
    let mut decision = Decision::default();
    if let Some(ingress) = objects.list(&INGRESSES).find(|ingress| is_builtin(&ingress.object, objects)) {
        match record_ingress_ports(Txn::new(), objects) {
            Ok(txn) => decision.propose(txn),
            Err(error) => decision.explain(&ingress.key, error.to_string()),
        }
    } else if let Some(record) = ingress_controller_record(objects) {
        decision.propose(Txn::new().remove(record.key.clone(), record.modified));
    }
    decision
}

/// Dates the claims that the record of an Ingress or a Service lacks.
pub(crate) fn record_missing_claims(
    state: &ClusterState<'_>,
    _: &ReconcileContext<'_>,
    stored: &Stored,
    decision: &mut Decision,
) {
    if !is_due_for_recording(state.objects, stored) {
        return;
    }
    let unchanged = Txn::new().expect(stored.key.clone(), Some(stored.modified));
    match record_claims(unchanged, state.objects, &stored.key, &stored.object) {
        Ok(txn) => decision.propose(txn),
        Err(error) => decision.explain(&stored.key, error.to_string()),
    }
}

/// Reports on an Ingress that a Service holds a port of the built-in controller.
pub(crate) fn report_ingress_port_conflict(
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    ingress: &Stored,
    decision: &mut Decision,
) {
    if is_builtin(&ingress.object, state.objects)
        && let Some(conflict) = ingress_port_conflict(state.objects)
    {
        Conflict::port(conflict).report(state, context, ingress, decision);
    }
}

/// Reports the Ingresses that request one of this Ingress's hosts without permission.
pub(crate) fn report_host_conflicts(
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    stored: &Stored,
    decision: &mut Decision,
) {
    let mut reported = BTreeSet::new();
    for host in requested_hosts(stored) {
        // One Ingress reports for all of a host. If each read all the others, the cost would be quadratic.
        let first = state.objects.requesters(Claimable::Host(host)).next();
        if first.is_none_or(|first| first.key != stored.key) {
            continue;
        }
        for RefusedIngress { ingress, conflict } in refused_ingresses(state.objects, host) {
            if reported.insert(&ingress.key) {
                Conflict::host(conflict).report(state, context, ingress, decision);
            }
        }
    }
}

#[cfg(test)]
mod tests;
