//! Planning of the mount of a pod's volumes (pure).
//!
//! Invariant: once the volumes are mounted, a failure to update them neither stops a container nor
//! keeps one from restarting. Only a replicated volume that this node does not serve prevents a restart.

use quorate_objects::{k8s::api::core::v1 as core, snapshot::Snapshot};
use quorate_runtime::Container;

use super::{Action, Context, PodPlan};
use crate::{
    pod::{BoundPod, env::PodLocation, observed::pod_ip, volume_names},
    status::inputs::{Waiting, WaitingReason},
    sync::{pod_state::PodState, runtime_spec},
    volume::{error::MountError, persistent, projected::Projector, replicated::PodMounts, token},
};

/// Whether a pod's containers can use its volumes.
pub(super) enum MountState {
    /// The volumes are mounted, although they may be outdated.
    Mounted,
    /// They are not mounted yet, for this reason if it is known.
    Pending(Option<Waiting>),
}

/// Plans a mount if the pod's volumes are missing or outdated, and decides whether containers may start.
pub(super) fn plan_mount(
    bound: &BoundPod,
    memory: &PodState,
    sandbox: Option<&Container>,
    context: Context<'_>,
    plan: &mut PodPlan,
) -> MountState {
    let replicated = match PodMounts::resolve(bound, context.snapshot, context.replicated_mounts) {
        Ok(replicated) => replicated,
        Err(error) => {
            // The containers that still run need their files and tokens.
            if memory.mounted.is_some() {
                plan_update(bound, memory, sandbox, &PodMounts::default(), context, plan);
            }
            return MountState::Pending(Some(waiting_for(&error)));
        }
    };
    let state = plan_update(bound, memory, sandbox, &replicated, context, plan);
    let Some(mounted) = &memory.mounted else { return state };
    if mounted.replicated.include(&replicated) && mounted.replicated.are_current(context.replicated_mounts) {
        return state;
    }
    let remounting = || Waiting::new(WaitingReason::ContainerCreating, "waiting for replicated volumes to be mounted");
    MountState::Pending(Some(memory.mount_waiting.clone().unwrap_or_else(remounting)))
}

/// Plans the mount. Of the replicated volumes, it covers only those in `replicated`.
fn plan_update(
    bound: &BoundPod,
    memory: &PodState,
    sandbox: Option<&Container>,
    replicated: &PodMounts,
    context: Context<'_>,
    plan: &mut PodPlan,
) -> MountState {
    // As part of the version, a step of the time also outdates a mount that was in flight.
    let version = runtime_spec::volumes_version(bound, context.snapshot).wrapping_add(memory.wall_steps);
    let version = version.wrapping_add(replicated.version());
    let is_mounted = memory.mounted.is_some();
    let current = memory.mounted.as_ref().filter(|mounted| mounted.version == version);
    if let Some(mounted) = current.filter(|mounted| mounted.rotate_at.is_none_or(|at| at > context.now)) {
        mounted.rotate_at.into_iter().for_each(|at| plan.wake(at));
        return MountState::Mounted;
    }
    let is_shared = || {
        context.terminating_pods.iter().any(|pod| pod.may_share_claim_with(bound))
            || persistent::is_held_by_other_node(context.snapshot, bound, &context.config.node)
    };
    if !is_mounted && is_shared() {
        let why = "waiting for a terminating pod to release the same persistent volume";
        return MountState::Pending(Some(Waiting::new(WaitingReason::ContainerCreating, why)));
    }
    let host = context.config.host_address.to_string();
    let address = pod_ip(bound, sandbox, &host);
    let location = PodLocation {
        node: &context.config.node,
        host: &host,
        address: &address,
        ipv6: context.config.ipv6,
        machine: context.machine,
    };
    let volumes = if is_mounted {
        // A volume keeps its contents while its source is missing. The others still get updates and tokens.
        Ok(runtime_spec::available_volumes(bound, context.snapshot, location))
    } else {
        runtime_spec::volumes(bound, context.snapshot, location)
    };
    let why = match volumes.and_then(|volumes| Ok((volumes, token::files(bound, context.snapshot, location.node)?))) {
        Ok((volumes, tokens)) => {
            let volumes = replicated.apply(volumes, context.snapshot);
            let rotate_at = token::rotation_period(&tokens).map(|period| context.now + period);
            plan.push_action(context, Action::Mount { volumes, tokens, version, rotate_at });
            memory.mount_waiting.clone()
        }
        Err(error) => Some(waiting_for(&error)),
    };
    if is_mounted { MountState::Mounted } else { MountState::Pending(why) }
}

/// Returns why an ephemeral container waits, if it is the first to use a volume that is not set up yet.
pub(super) fn wait_for_new_volume(
    bound: &BoundPod,
    container: &core::Container,
    memory: &PodState,
    snapshot: &Snapshot,
    location: PodLocation<'_>,
) -> Option<Waiting> {
    let paths = &memory.mounted.as_ref()?.paths;
    let name = volume_names(container).find(|name| !paths.contains_key(*name) && !bound.is_image_volume(name))?;
    let volume = bound.used_volumes().find(|volume| volume.name == name)?;
    let why = match runtime_spec::resolve_volume(&mut Projector::new(bound, snapshot, location), volume) {
        Ok(_) => memory.mount_waiting.clone().unwrap_or_else(|| Waiting::new(WaitingReason::ContainerCreating, "")),
        Err(error) => waiting_for(&error),
    };
    Some(why)
}

/// Returns the state of the containers whose volume cannot be resolved.
fn waiting_for(error: &MountError) -> Waiting {
    // Tools give up on a pod with a configuration error, but the wait for a claim normally ends by itself.
    let reason = if error.source.is_claim_pending() { WaitingReason::ClaimPending } else { WaitingReason::FailedMount };
    Waiting::new(reason, error.to_string())
}
