//! Accessors for pods.
//!
//! Invariant: a pod whose phase is not yet known is not finished.

use std::{borrow::Cow, collections::BTreeMap, net::Ipv4Addr};

use quorate_proto::clock::Timestamp;
use serde_json::Value;

use super::{Condition, Container, ContainerStatus, Items};
use crate::object::Object;

/// The `status.reason` of a pod that its node rejected because a host port was in use.
pub const HOST_PORT_CONFLICT: &str = "NodePorts";

/// The `status.reason` of a pod that its node rejected because it does not allow one of its sysctls.
pub const SYSCTL_FORBIDDEN: &str = "SysctlForbidden";

/// The `status.reason` of a pod that its node rejected because it is for another operating system.
pub const OS_NOT_SUPPORTED: &str = "PodOSNotSupported";

/// The `status.reason` of a pod that its node rejected because its runtime lacks a feature.
pub const FEATURE_UNSUPPORTED: &str = "PodFeatureUnsupported";

/// Returns the name of the claim of a pod's generic ephemeral volume.
#[must_use]
pub fn ephemeral_claim_name(pod: &str, volume: &str) -> String {
    format!("{pod}-{volume}")
}

object_views! {
    /// A view of an [`Object`] as a pod. Its predicates, node name and IP address come from the object's
    /// field cache, so they are cheap enough for a scan of all pods.
    struct Pod = as_pod: Pod {
        spec: PodSpec<'a> = ["spec"];
        status: PodStatus<'a> = ["status"];
    }
}

impl<'a> Pod<'a> {
    /// Returns the node that the pod is bound to. An empty `spec.nodeName` counts as unbound.
    #[must_use]
    pub fn node_name(self) -> Option<&'a str> {
        self.0.cached().node.as_deref()
    }

    /// Returns the pod's IP address, once it has one.
    #[must_use]
    pub fn ip(self) -> Option<Ipv4Addr> {
        self.0.cached().address
    }

    /// Returns `spec.hostname` if `spec.subdomain` is `subdomain`.
    #[must_use]
    pub fn hostname_in(self, subdomain: &str) -> Option<&'a str> {
        let names = self.0.cached().names.as_deref()?;
        names.hostname.as_deref().filter(|_| names.subdomain.as_deref() == Some(subdomain))
    }

    /// Returns the number of a named port of a container or sidecar.
    #[must_use]
    pub fn named_port(self, name: &str) -> Option<u64> {
        self.0.cached().names.as_deref()?.ports.iter().find(|(known, _)| **known == *name)?.1
    }

    /// Returns whether the `Ready` condition is `True`.
    #[must_use]
    pub fn is_ready(self) -> bool {
        self.0.cached().ready
    }

    /// Returns the time, on its node's clock, at which a ready pod became ready.
    #[must_use]
    pub fn ready_since(self) -> Option<Timestamp> {
        self.0.cached().ready_since
    }

    /// Returns whether the pod's state is unknown because its node is unreachable.
    #[must_use]
    pub fn is_lost(self) -> bool {
        self.0.cached().lost
    }

    /// Returns whether the pod is displaced by a node outage, and so does not count as a replica.
    #[must_use]
    pub fn is_displaced(self) -> bool {
        self.0.cached().displaced
    }

    /// Returns whether the pod's containers have terminated permanently, or its agent has reported
    /// that none are left. Finalizers may retain such a pod, but it no longer uses node resources.
    #[must_use]
    pub fn is_finished(self) -> bool {
        self.0.cached().finished
    }

    /// Returns whether the pod is finished, or was deleted before it was bound to a node.
    #[must_use]
    pub fn is_terminated(self) -> bool {
        self.is_finished() || self.0.is_terminating() && self.node_name().is_none()
    }

    /// Returns whether the pod counts as a replica: it is neither terminating nor finished.
    #[must_use]
    pub fn is_active(self) -> bool {
        !self.0.is_terminating() && !self.is_finished()
    }

    /// Returns whether a container has exited again after a back-off. Its first restart is immediate, so an application
    /// reaches the first back-off within a second if its database is still starting.
    #[must_use]
    pub fn keeps_exiting(self) -> bool {
        self.status().container_statuses().any(|status| {
            let is_backing_off = status.state().waiting().is_some_and(|it| it.reason() == Some("CrashLoopBackOff"));
            is_backing_off && status.restart_count().unwrap_or_default() >= 2
        })
    }

    /// Iterates over the names of the PersistentVolumeClaims that the pod mounts, including those of
    /// its generic ephemeral volumes. Check a claim that was found by name with [`Self::uses_claim`].
    pub fn claims(self) -> impl Iterator<Item = Cow<'a, str>> {
        self.named_claims().map(Cow::Borrowed).chain(self.ephemeral_claims().map(Cow::Owned))
    }

    /// Iterates over the claims that the pod's `persistentVolumeClaim` volumes name. Their data
    /// outlives the pod.
    pub fn named_claims(self) -> impl Iterator<Item = &'a str> {
        self.spec().volumes().filter_map(Volume::claim_name)
    }

    fn ephemeral_claims(self) -> impl Iterator<Item = String> {
        let pod = self.0.name();
        let volumes = self.spec().volumes().filter(|volume| volume.is_ephemeral());
        volumes.filter_map(Volume::name).map(move |volume| ephemeral_claim_name(pod, volume))
    }

    /// Returns whether the pod has a generic ephemeral volume.
    #[must_use]
    pub fn has_ephemeral_volume(self) -> bool {
        self.0.cached().has_ephemeral_volume
    }

    /// Returns whether the pod has `resourceClaims`.
    #[must_use]
    pub fn has_resource_claims(self) -> bool {
        self.0.cached().has_resource_claims
    }

    /// Returns whether the pod is in its node's network namespace.
    #[must_use]
    pub fn uses_host_network(self) -> bool {
        self.0.cached().host_network
    }

    /// Returns whether a container has a `hostPort`.
    #[must_use]
    pub fn has_host_port(self) -> bool {
        self.0.cached().has_host_port
    }

    /// Returns whether the pod mounts a claim. The claim of a generic ephemeral volume must belong to
    /// the pod, because an unrelated claim, or that of a predecessor, can have the same name.
    #[must_use]
    pub fn uses_claim(self, claim: &Object) -> bool {
        if self.0.namespace() != claim.namespace() {
            return false;
        }
        if self.named_claims().any(|name| name == claim.name()) {
            return true;
        }
        claim.is_controlled_by(self.0) && self.ephemeral_claims().any(|name| name == claim.name())
    }
}

views! {
    /// The spec of a pod or pod template.
    struct PodSpec: PodSpec {
        /// Unlike [`Pod::node_name`], it may be empty.
        node_name: Option<&'a str> = ["nodeName"];
        containers: Items<'a, Container<'a>> = ["containers"];
        init_containers: Items<'a, Container<'a>> = ["initContainers"];
        ephemeral_containers: Items<'a, Container<'a>> = ["ephemeralContainers"];
        volumes: Items<'a, Volume<'a>> = ["volumes"];
        hostname: Option<&'a str> = ["hostname"];
        subdomain: Option<&'a str> = ["subdomain"];
        restart_policy: Option<&'a str> = ["restartPolicy"];
        host_network: bool = ["hostNetwork"];
        service_account_name: Option<&'a str> = ["serviceAccountName"];
        image_pull_secrets: &'a [Value] = ["imagePullSecrets"];
        run_as_user: Option<u64> = ["securityContext", "runAsUser"];
        run_as_group: Option<u64> = ["securityContext", "runAsGroup"];
        active_deadline_seconds: Option<i64> = ["activeDeadlineSeconds"];
        termination_grace_period_seconds: Option<i64> = ["terminationGracePeriodSeconds"];
        scheduler_name: Option<&'a str> = ["schedulerName"];
        scheduling_gates: &'a [Value] = ["schedulingGates"];
        priority: Option<i64> = ["priority"];
        priority_class_name: Option<&'a str> = ["priorityClassName"];
        preemption_policy: Option<&'a str> = ["preemptionPolicy"];
        overhead: Option<&'a Value> = ["overhead"];
        /// The pod-level requests.
        requests: Option<&'a Value> = ["resources", "requests"];
        /// The pod-level limits.
        limits: Option<&'a Value> = ["resources", "limits"];
        tolerations: Items<'a, Toleration<'a>> = ["tolerations"];
        node_selector: BTreeMap<&'a str, &'a str> = ["nodeSelector"];
        node_selector_json: Option<&'a Value> = ["nodeSelector"];
        affinity: Option<&'a Value> = ["affinity"];
        node_affinity: Option<&'a Value> = ["affinity", "nodeAffinity"];
        required_node_affinity: Option<&'a Value> =
            ["affinity", "nodeAffinity", "requiredDuringSchedulingIgnoredDuringExecution"];
        preferred_node_affinity: Option<&'a Value> =
            ["affinity", "nodeAffinity", "preferredDuringSchedulingIgnoredDuringExecution"];
        pod_affinity: Option<&'a Value> = ["affinity", "podAffinity"];
        pod_anti_affinity: Option<&'a Value> = ["affinity", "podAntiAffinity"];
        topology_spread_constraints: Option<&'a Value> = ["topologySpreadConstraints"];
    }

    /// A volume of a pod.
    struct Volume: Volume {
        name: Option<&'a str> = ["name"];
        claim_name: Option<&'a str> = ["persistentVolumeClaim", "claimName"];
        empty_dir: Option<&'a Value> = ["emptyDir"];
        host_path: Option<&'a Value> = ["hostPath"];
        image_reference: Option<&'a str> = ["image", "reference"];
    }

    /// A toleration of a pod.
    struct Toleration: Toleration {
        key: Option<&'a str> = ["key"];
        operator: Option<&'a str> = ["operator"];
        value: Option<&'a str> = ["value"];
        effect: Option<&'a str> = ["effect"];
        toleration_seconds: Option<i64> = ["tolerationSeconds"];
    }

    /// The status of a pod.
    struct PodStatus: PodStatus {
        phase: Option<&'a str> = ["phase"];
        reason: Option<&'a str> = ["reason"];
        message: Option<&'a str> = ["message"];
        start_time: Option<&'a str> = ["startTime"];
        pod_ip: Option<&'a str> = ["podIP"];
        host_ip: Option<&'a str> = ["hostIP"];
        qos_class: Option<&'a str> = ["qosClass"];
        nominated_node_name: Option<&'a str> = ["nominatedNodeName"];
        conditions: Items<'a, Condition<'a>> = ["conditions"];
        container_statuses: Items<'a, ContainerStatus<'a>> = ["containerStatuses"];
        init_container_statuses: Items<'a, ContainerStatus<'a>> = ["initContainerStatuses"];
        ephemeral_container_statuses: Items<'a, ContainerStatus<'a>> = ["ephemeralContainerStatuses"];
    }
}

impl<'a> PodSpec<'a> {
    /// Returns the init containers, followed by the regular containers.
    pub fn all_containers(self) -> impl Iterator<Item = Container<'a>> {
        self.init_containers().chain(self.containers())
    }

    /// Returns the containers that run for the pod's lifetime: the regular ones, then the sidecars.
    pub fn long_running_containers(self) -> impl Iterator<Item = Container<'a>> {
        self.containers().chain(self.init_containers().filter(|container| container.is_sidecar()))
    }
}

impl Volume<'_> {
    /// Returns whether this is a generic ephemeral volume.
    #[must_use]
    pub fn is_ephemeral(self) -> bool {
        self.as_json()["ephemeral"].is_object()
    }
}

impl<'a> PodStatus<'a> {
    /// Returns the condition of a type.
    #[must_use]
    pub fn condition(self, type_: &str) -> Option<Condition<'a>> {
        self.conditions().find(|condition| condition.type_() == Some(type_))
    }

    /// Returns the time of the `Ready` condition's last transition, in either direction.
    #[must_use]
    pub fn ready_transition_time(self) -> Option<&'a str> {
        self.condition("Ready")?.last_transition_time()
    }

    /// Returns the statuses of the regular containers, followed by those of the init containers.
    pub fn all_container_statuses(self) -> impl Iterator<Item = ContainerStatus<'a>> {
        self.container_statuses().chain(self.init_container_statuses())
    }
}
