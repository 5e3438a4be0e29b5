//! The controllers, in order of precedence.
//!
//! Each controller's entry point is `reconcile`, a pure function from the cluster state to a
//! decision. It should read narrowly, by key or through an index, because it runs again whenever
//! anything that it read changes. If its result depends on time, it must set `wake_at`.

pub(crate) mod attach_detach;
pub(crate) mod autoscaler;
pub(crate) mod backup_schedule;
pub(crate) mod claims;
pub(crate) mod cronjob;
pub(crate) mod custom_resource_definition;
pub(crate) mod daemonset;
pub(crate) mod deferred_pod;
pub(crate) mod deployment;
pub(crate) mod disruption;
pub(crate) mod endpoints;
pub(crate) mod ephemeral_volume;
pub(crate) mod garbage_collector;
pub(crate) mod identity;
pub(crate) mod ingress;
pub(crate) mod isolation;
pub(crate) mod job;
pub(crate) mod load_balancer;
pub(crate) mod metallb;
pub(crate) mod namespace;
pub(crate) mod node_lifecycle;
pub(crate) mod persistent_volume;
pub(crate) mod pod_gc;
pub(crate) mod pod_security;
pub(crate) mod replaced_image;
pub(crate) mod replicaset;
pub(crate) mod replicated_volume;
pub(crate) mod resource_claim;
pub(crate) mod resource_quota;
pub(crate) mod scheduled_service;
pub(crate) mod standard_objects;
pub(crate) mod standby;
pub(crate) mod statefulset;
pub(crate) mod taint_eviction;
pub(crate) mod ttl;
pub(crate) mod volume_operation;

use std::collections::BTreeMap;

use quorate_objects::{
    kinds::{
        CLAIMRECORDS, CLUSTERROLES, CONTROLLERREVISIONS, CRONJOBS, CUSTOMRESOURCEDEFINITIONS, DAEMONSETS, DEPLOYMENTS,
        DISRUPTIONBUDGETS, EVENTS, INGRESSES, JOBS, JOINTOKENS, Kind, NAMESPACES, NODES, PERSISTENTVOLUMECLAIMS,
        PERSISTENTVOLUMES, REPLICASETS, REPLICATEDVOLUMES, REPLICATIONCONTROLLERS, RESOURCECLAIMS, RESOURCEQUOTAS,
        RESOURCESLICES, SERVICES, STATEFULSETS, VOLUMEATTACHMENTS,
    },
    snapshot::{Snapshot, Stored},
};

use crate::{
    decision::{Decision, ReconcileContext},
    state::ClusterState,
};

/// Reconciles one object.
pub(crate) type ReconcileObject = fn(&ClusterState<'_>, &ReconcileContext<'_>, &Stored, &mut Decision);

/// Reconciles several objects together.
pub(crate) type ReconcileCluster = fn(&ClusterState<'_>, &ReconcileContext<'_>) -> Decision;

/// Simulates the scheduler for pods that must share a node, after adding some bound pods. Returns for
/// each node its place in the scheduler's order, where lower is better, or why the pods do not fit.
pub(crate) type FitNodes = fn(&Snapshot, &[Stored], Vec<Stored>) -> BTreeMap<String, Result<usize, String>>;

/// A level-triggered reconcile function. It receives the current state, not the changes.
pub(crate) enum Controller {
    /// Reconciles each object in a scope separately.
    Each(Scope, ReconcileObject),
    /// Reconciles the cluster as a whole.
    Cluster(ReconcileCluster),
    /// Like `Cluster`, but also reads the leader's observations, such as heartbeats. All observers
    /// run together, ahead of any queued work.
    Observer(ReconcileCluster),
    /// Like `Cluster`, but chooses nodes. The simulation is passed in, because the scheduler builds on
    /// the controllers.
    Placing(fn(&ClusterState<'_>, &ReconcileContext<'_>, FitNodes) -> Decision),
}

/// The objects that a controller reconciles.
pub(crate) enum Scope {
    /// All objects of a kind.
    Kind(&'static Kind),
    /// The objects that satisfy a predicate.
    Matching(fn(&Stored) -> bool),
}

impl Scope {
    /// Returns whether an object is in the scope.
    pub(crate) fn contains(&self, stored: &Stored) -> bool {
        match self {
            Self::Kind(kind) => kind.matches_key(&stored.key),
            Self::Matching(predicate) => predicate(stored),
        }
    }
}

/// All controllers except the [`Scheduler`](crate::Scheduler), which runs separately.
///
/// If two controllers write the same object, the earlier one wins and the later one reconciles
/// again on the result. Controllers that delete objects come before those that create them, and
/// owners come before their dependents.
pub(crate) const CONTROLLERS: &[Controller] = &[
    Controller::Each(Scope::Kind(&NAMESPACES), namespace::reconcile),
    Controller::Each(Scope::Matching(garbage_collector::awaits_dependents), garbage_collector::propagate_deletion),
    Controller::Each(Scope::Matching(garbage_collector::is_collectable), garbage_collector::reconcile),
    Controller::Each(Scope::Kind(&CUSTOMRESOURCEDEFINITIONS), custom_resource_definition::reconcile),
    Controller::Observer(node_lifecycle::reconcile),
    Controller::Observer(replicated_volume::reconcile_failover),
    Controller::Observer(taint_eviction::reconcile),
    Controller::Cluster(pod_gc::reconcile),
    Controller::Each(Scope::Kind(&NAMESPACES), identity::reconcile_namespace),
    Controller::Each(Scope::Kind(&NAMESPACES), pod_security::reconcile),
    Controller::Cluster(identity::reconcile_default_policy),
    Controller::Each(Scope::Kind(&CLUSTERROLES), identity::aggregate_role),
    Controller::Cluster(identity::reconcile_api_service),
    Controller::Cluster(identity::reconcile_service_range),
    Controller::Cluster(standard_objects::reconcile_namespaces),
    Controller::Each(Scope::Kind(&NODES), standard_objects::reconcile_pod_ranges),
    Controller::Observer(autoscaler::reconcile),
    Controller::Each(Scope::Kind(&DEPLOYMENTS), deployment::reconcile),
    Controller::Each(Scope::Kind(&REPLICASETS), replicaset::reconcile),
    Controller::Each(Scope::Kind(&REPLICATIONCONTROLLERS), replicaset::reconcile),
    Controller::Each(Scope::Kind(&DAEMONSETS), daemonset::reconcile),
    Controller::Each(Scope::Kind(&STATEFULSETS), statefulset::reconcile),
    Controller::Each(Scope::Kind(&REPLICASETS), replaced_image::reconcile),
    Controller::Each(Scope::Kind(&CONTROLLERREVISIONS), replaced_image::reconcile),
    Controller::Each(Scope::Kind(&CRONJOBS), cronjob::reconcile),
    Controller::Each(Scope::Matching(scheduled_service::has_schedule), scheduled_service::reconcile),
    Controller::Each(Scope::Kind(&JOBS), job::reconcile),
    Controller::Each(Scope::Matching(job::is_tracked_pod), job::release_abandoned_pod),
    Controller::Each(Scope::Matching(ephemeral_volume::needs_claims), ephemeral_volume::reconcile),
    Controller::Each(Scope::Matching(resource_claim::has_claims), resource_claim::reconcile_pod),
    Controller::Each(Scope::Kind(&RESOURCECLAIMS), resource_claim::reconcile_claim),
    Controller::Each(Scope::Kind(&RESOURCESLICES), resource_claim::reconcile_slice),
    Controller::Each(Scope::Kind(&RESOURCEQUOTAS), resource_quota::reconcile),
    Controller::Placing(volume_operation::reconcile),
    Controller::Each(Scope::Kind(&PERSISTENTVOLUMECLAIMS), volume_operation::reconcile_claim),
    Controller::Each(Scope::Kind(&PERSISTENTVOLUMECLAIMS), persistent_volume::reconcile_claim),
    Controller::Each(Scope::Kind(&PERSISTENTVOLUMES), persistent_volume::reconcile_volume),
    Controller::Each(Scope::Kind(&REPLICATEDVOLUMES), replicated_volume::reconcile),
    Controller::Cluster(replicated_volume::reconcile_replacement),
    Controller::Cluster(replicated_volume::reconcile_class),
    Controller::Placing(standby::reconcile),
    Controller::Each(Scope::Kind(&NAMESPACES), backup_schedule::reconcile_namespace),
    Controller::Cluster(backup_schedule::reconcile_site),
    Controller::Each(Scope::Kind(&NODES), attach_detach::reconcile_node),
    Controller::Each(Scope::Kind(&VOLUMEATTACHMENTS), attach_detach::reconcile_attachment),
    Controller::Each(Scope::Kind(&PERSISTENTVOLUMES), attach_detach::reconcile_volume),
    Controller::Cluster(metallb::reconcile),
    Controller::Each(Scope::Kind(&SERVICES), load_balancer::reconcile),
    Controller::Each(Scope::Kind(&SERVICES), endpoints::reconcile),
    Controller::Cluster(ingress::reconcile_class),
    Controller::Each(Scope::Kind(&INGRESSES), ingress::reconcile),
    Controller::Each(Scope::Kind(&INGRESSES), isolation::reconcile_ingress),
    Controller::Each(Scope::Kind(&NAMESPACES), isolation::reconcile_limits),
    Controller::Each(Scope::Kind(&SERVICES), isolation::reconcile_service),
    Controller::Each(Scope::Matching(isolation::has_host_ports), isolation::reconcile_pod),
    Controller::Each(Scope::Kind(&CLAIMRECORDS), claims::delete_orphaned_record),
    Controller::Cluster(claims::reconcile_ingress_ports),
    Controller::Each(Scope::Kind(&SERVICES), claims::record_missing_claims),
    Controller::Each(Scope::Kind(&INGRESSES), claims::record_missing_claims),
    Controller::Each(Scope::Kind(&INGRESSES), claims::report_ingress_port_conflict),
    Controller::Each(Scope::Kind(&INGRESSES), claims::report_host_conflicts),
    Controller::Each(Scope::Kind(&DISRUPTIONBUDGETS), disruption::reconcile),
    Controller::Each(Scope::Matching(deferred_pod::is_deferred), deferred_pod::reconcile),
    Controller::Each(Scope::Kind(&JOINTOKENS), ttl::reconcile_join_token),
    Controller::Each(Scope::Kind(&PERSISTENTVOLUMECLAIMS), ttl::reconcile_claim_hold),
    Controller::Each(Scope::Kind(&EVENTS), ttl::reconcile_event),
];

#[cfg(test)]
mod tests;
