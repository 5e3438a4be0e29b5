//! Pod sync planning: computes actions from desired, observed and in-memory state (pure).
//!
//! Planning is level-triggered. The same state always produces the same actions, whether after an
//! agent restart or after an event.
//!
//! Invariant: at most one action is in flight per slot (a container, the volumes, or the pod
//! itself). Containers start only in the pod's current sandbox, and a container whose sandbox is gone
//! is recreated.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    time::Duration,
};

use quorate_objects::{
    accessors::ContainerStatus,
    k8s::api::core::v1 as core,
    kinds::NODES,
    pod::{DISPLACED_UNTIL, task},
    snapshot::Snapshot,
};
use quorate_proto::clock::{Instant, rfc3339};
use quorate_runtime::{
    Container, ContainerSpec, FreezerState, Limits, PodRef, ReplicatedMounts, Role, RunState, SandboxSpec, Volume,
};
use serde_json::Value;

use self::mount::MountState;
use crate::{
    config::Config,
    device::DeviceAllocations,
    pod::{
        BoundPod, Stage,
        cgroup_limits::{self, MachineCapacity},
        env::{self, PodLocation},
        interrupted_exit,
        observed::{current, current_sandbox, pod_ip, previous},
        resize::{self, Resize},
    },
    status::{
        self,
        inputs::{Waiting, WaitingReason},
    },
    sync::{
        backoff::go_duration,
        lifecycle_hook::{self, Hook, HookCall},
        pod_state::{Admission, PodState},
        runtime_spec::{self, ContainerImages, StartContext},
    },
    volume::{persistent::TerminatingPod, replicated::PodMounts, token::TokenFile},
};

/// The slot for pod-level actions.
pub(crate) const POD_SLOT: &str = "";

/// The slots for volume actions. They are separate, so that the backoff of a failed mount delays
/// neither a new sandbox nor the pod's deletion.
pub(crate) const MOUNT_SLOT: &str = "/mount";
pub(crate) const UNMOUNT_SLOT: &str = "/unmount";

const SIGNAL_SLOT: &str = "/signal";

/// Exit code assumed for a container that is killed as unhealthy, regardless of its actual code.
const UNHEALTHY_EXIT_CODE: i32 = 1;

/// An operation for the runtime to perform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Action {
    /// Creates or updates the pod's volumes.
    Mount { volumes: Vec<Volume>, tokens: Vec<TokenFile>, version: u64, rotate_at: Option<Instant> },
    /// Starts the pod sandbox.
    StartSandbox(Box<SandboxSpec>),
    /// Pulls the images if necessary, then creates and starts a container. `address` is that of
    /// the sandbox, unless the pod uses the host network. The start is given up if one of the mounts
    /// in `replicated` is withdrawn meanwhile.
    Start {
        container: Box<ContainerSpec>,
        images: Box<ContainerImages>,
        field: String,
        address: Option<Ipv4Addr>,
        replicated: PodMounts,
    },
    /// Runs the `postStart` hook of a started container.
    PostStart { slot: String, name: String, id: String, call: HookCall },
    /// Updates the limits of a running container. `lowers_memory` is set if the memory limit
    /// decreases.
    UpdateLimits { slot: String, name: String, id: String, limits: Limits, lowers_memory: bool },
    /// Runs the `preStop` hook, then stops the container.
    /// With `interrupts`, the exit counts as neither a completion nor a task's failure.
    Stop { name: String, id: String, grace: Duration, why: String, call: Option<HookCall>, interrupts: bool },
    /// Pauses a running container, or lets it continue.
    SetFreezer { slot: String, name: String, id: String, state: FreezerState },
    /// Sends a signal to running containers. `request` is the value of the pod's annotation.
    Signal { request: String, signal: String, ids: Vec<String> },
    /// Removes a stopped container or a sandbox.
    Remove { id: String },
    /// Removes the pod's volumes.
    Unmount,
}

impl Action {
    /// Returns the name for the log. The fields must not be logged, because they contain Secrets.
    pub(crate) const fn name(&self) -> &'static str {
        match self {
            Self::Mount { .. } => "mount",
            Self::StartSandbox(_) => "start_sandbox",
            Self::Start { .. } => "start_container",
            Self::PostStart { .. } => "post_start",
            Self::UpdateLimits { .. } => "update_limits",
            Self::Stop { .. } => "stop",
            Self::SetFreezer { .. } => "set_freezer",
            Self::Signal { .. } => "signal",
            Self::Remove { .. } => "remove",
            Self::Unmount => "unmount",
        }
    }

    /// Returns the slot that the action occupies. Actions in the same slot are mutually exclusive.
    pub(crate) fn slot(&self) -> &str {
        match self {
            Self::StartSandbox(_) => POD_SLOT,
            Self::Mount { .. } => MOUNT_SLOT,
            Self::Unmount => UNMOUNT_SLOT,
            Self::Start { container, .. } => &container.name,
            // These use their own slots, so that they do not block stopping the container.
            Self::PostStart { slot, .. } | Self::UpdateLimits { slot, .. } | Self::SetFreezer { slot, .. } => slot,
            Self::Signal { .. } => SIGNAL_SLOT,
            Self::Stop { name, .. } => name,
            Self::Remove { id } => id,
        }
    }
}

/// The result of planning one pod.
#[derive(Debug, Default)]
pub(crate) struct PodPlan {
    pub(crate) actions: Vec<Action>,
    /// When to plan again even if nothing changes.
    pub(crate) wake_at: Option<Instant>,
    /// Waiting reasons of the containers that are not running.
    pub(crate) waiting: BTreeMap<String, Waiting>,
    /// The pod is terminating or has finished, so nothing more may be started.
    pub(crate) terminating: bool,
    /// No container or volume of the pod remains on this node.
    pub(crate) cleaned_up: bool,
    /// Whether the containers of a deleted pod have stopped, and none is about to start.
    pub(crate) has_stopped: bool,
    /// When the agent began stopping all containers. Their shared grace period starts at this time.
    pub(crate) stopping: Option<Instant>,
    /// Names and IDs of the containers that are stopped only to be replaced.
    pub(crate) replaced: Vec<(String, String)>,
}

/// Planning inputs other than the pod itself.
#[derive(Clone, Copy)]
pub(crate) struct Context<'a> {
    pub(crate) config: &'a Config,
    pub(crate) snapshot: &'a Snapshot,
    pub(crate) now: Instant,
    pub(crate) machine: MachineCapacity,
    /// Device allocations on this node.
    pub(crate) devices: &'a DeviceAllocations,
    /// Pods that are still terminating on this node.
    pub(crate) terminating_pods: &'a [TerminatingPod],
    /// The replicated volumes on which containers may start.
    pub(crate) replicated_mounts: &'a ReplicatedMounts,
    /// This pod's slots with an action in flight.
    pub(crate) busy: &'a BTreeSet<String>,
    /// This pod's slots whose last action failed, with the earliest retry time.
    pub(crate) backoff_until: &'a BTreeMap<String, Instant>,
}

/// The decision for one container.
enum ContainerAction {
    Start {
        attempt: u32,
        not_before: Instant,
    },
    /// Keep the container running, possibly with new limits.
    Keep {
        limits: Option<Limits>,
    },
    Stop {
        why: String,
        grace: Duration,
        /// The container is replaced regardless of its exit code.
        replaced: bool,
    },
    Done {
        succeeded: bool,
    },
}

impl PodPlan {
    fn wake(&mut self, at: Instant) {
        self.wake_at = Some(self.wake_at.map_or(at, |known| known.min(at)));
    }

    fn push_action(&mut self, context: Context<'_>, action: Action) {
        match context.backoff_until.get(action.slot()) {
            Some(until) if *until > context.now => self.wake(*until),
            _ if context.busy.contains(action.slot()) => {}
            _ => self.actions.push(action),
        }
    }

    /// Marks the planned stops of the containers whose exit could pass for a result.
    fn mark_interruptions(&mut self, can_finish: impl Fn(&str) -> bool) {
        for action in &mut self.actions {
            if let Action::Stop { name, interrupts, .. } = action {
                *interrupts = can_finish(name);
            }
        }
    }

    /// Saves the parts of this plan that later plans depend on.
    pub(crate) fn save_to(&self, memory: &mut PodState) {
        memory.stopping = self.stopping;
        // A mount that fails or is cancelled may leave something to release too.
        if self.actions.iter().any(|action| matches!(action, Action::Mount { .. })) {
            memory.unmounted = false;
        }
        for (name, id) in &self.replaced {
            memory.containers.entry(name.clone()).or_default().replaced = Some(id.clone());
        }
    }
}

/// Plans a pod that is bound to this node.
pub(crate) fn plan_pod(bound: &BoundPod, observed: &[&Container], memory: &PodState, context: Context<'_>) -> PodPlan {
    if bound.is_deleting() {
        return terminate::plan_deletion(bound, observed, memory, context);
    }
    if bound.is_finished() || memory.termination.is_some() {
        let mut plan = terminate::plan_termination(bound, observed, memory, context);
        // The replacement of an evicted pod would take over a task's exit.
        plan.mark_interruptions(|name| bound.stays_completed(name));
        return plan;
    }
    let mut plan = match memory.node_shutdown {
        Some(since) => terminate::plan_node_shutdown(bound, observed, memory, since, context),
        None => plan_active(bound, observed, memory, context),
    };
    run_state::mark_stopped(bound, observed, memory, context, &mut plan);
    plan
}

/// Plans a pod that is not terminating.
fn plan_active(bound: &BoundPod, observed: &[&Container], memory: &PodState, context: Context<'_>) -> PodPlan {
    let mut plan = PodPlan { wake_at: memory.deadline, ..PodPlan::default() };
    if let Admission::Blocked { reject_at, message } = &memory.admission {
        let waiting = Waiting::new(WaitingReason::ContainerCreating, message.clone());
        plan.waiting.extend(bound.containers().map(|(container, _)| (container.name.clone(), waiting.clone())));
        plan.wake(*reject_at);
        return plan;
    }
    let settling = memory.containers.values().filter_map(|container| container.outdated_at);
    settling.filter(|at| *at > context.now).for_each(|at| plan.wake(at));
    remove_obsolete(bound, observed, context, &mut plan);
    run_state::plan_freezer(bound, observed, memory, context, &mut plan);
    run_state::plan_signal(bound, observed, memory, context, &mut plan);
    let sandbox = current_sandbox(observed);
    let decisions: Vec<(&core::Container, Stage, ContainerAction)> = bound
        .containers()
        .map(|(container, stage)| {
            (container, stage, decide_container(bound, container, stage, observed, memory, sandbox, context))
        })
        .collect();
    // A pod that stays completed is still `Running`, so other nodes rely on its address. Without a
    // sandbox, for example after a reboot, another pod could get that address.
    let needs_sandbox = sandbox.is_none() && bound.spec.containers.iter().any(|of| bound.stays_completed(&of.name));
    if is_finished(&decisions) && !needs_sandbox {
        terminate::stop_in_order(
            bound,
            observed,
            memory,
            bound.grace(),
            Some("The pod's containers have finished"),
            context,
            &mut plan,
        );
        return plan;
    }
    for (container, _, decision) in &decisions {
        if let (ContainerAction::Stop { why, grace, replaced }, Some(current)) =
            (decision, current(observed, &container.name))
        {
            if *replaced {
                plan.replaced.push((container.name.clone(), current.id.clone()));
            }
            plan.push_action(context, terminate::stop_with_hook(bound, observed, current, *grace, Some(why), context));
        }
    }
    plan_limit_updates(&decisions, observed, memory, context, &mut plan);
    plan_post_start_hooks(bound, &decisions, observed, memory, context, &mut plan);
    if let MountState::Pending(why) = mount::plan_mount(bound, memory, sandbox, context, &mut plan) {
        start_order::mark_waiting(&decisions, why.as_ref(), &mut plan);
        return plan;
    }
    // Its replacement may have done the work. The controller decides which of the two stays.
    if bound.annotation(task::MAX_RESTARTS).is_some() && bound.annotation(DISPLACED_UNTIL).is_some() {
        start_order::mark_waiting(&decisions, None, &mut plan);
        return plan;
    }
    if run_state::awaits_new_files(memory, context, &plan) {
        return plan;
    }
    let Some(sandbox) = sandbox else {
        // Any container that still runs belongs to a lost sandbox and was planned to stop above.
        let running = observed.iter().any(|container| container.is_running());
        if !running && context.busy.is_empty() && plan.actions.is_empty() {
            plan_sandbox_start(bound, observed, context, &mut plan);
        }
        start_order::mark_waiting(&decisions, memory.setup_error.as_ref(), &mut plan);
        return plan;
    };
    let decisions = start_order::defer_starts(bound, observed, memory, decisions, &mut plan);
    plan_starts(bound, observed, memory, sandbox, decisions, context, &mut plan);
    plan
}

/// Removes instances older than the last two, containers that are no longer in the spec, and exited
/// sandboxes that are not evidence of an interruption.
fn remove_obsolete(bound: &BoundPod, observed: &[&Container], context: Context<'_>, plan: &mut PodPlan) {
    for container in observed {
        let Role::Container { name, .. } = &container.role else {
            // A sandbox that is being started is not running yet.
            let ended = !container.is_running() && !context.busy.contains(POD_SLOT);
            if ended && !interrupted_exit::is_evidence(bound, container, observed) {
                plan.push_action(context, Action::Remove { id: container.id.clone() });
            }
            continue;
        };
        let retained = [current(observed, name), previous(observed, name)]
            .into_iter()
            .flatten()
            .any(|retained| retained.id == container.id);
        let named = bound.containers().any(|(of, _)| of.name == *name);
        if named && retained {
            continue;
        }
        if container.is_running() {
            let why = "The container is no longer in the pod spec";
            plan.push_action(
                context,
                terminate::stop_with_hook(bound, observed, container, bound.grace(), Some(why), context),
            );
        } else if !context.busy.contains(name.as_str()) {
            plan.push_action(context, Action::Remove { id: container.id.clone() });
        }
    }
}

fn decide_container(
    bound: &BoundPod,
    container: &core::Container,
    stage: Stage,
    observed: &[&Container],
    memory: &PodState,
    sandbox: Option<&Container>,
    context: Context<'_>,
) -> ContainerAction {
    let name = &container.name;
    if let Some(decision) = run_state::decide(bound, name, stage, observed, memory, context) {
        return decision;
    }
    let remembered = memory.containers.get(name);
    let start_now = |attempt| ContainerAction::Start { attempt, not_before: context.now };
    let Some(current) = current(observed, name) else {
        let restart = start_now(status::next_attempt(&bound.status, name));
        // The container may have been removed externally. Its recorded exit still counts.
        let Some(exited) = status::terminated_status(bound, memory.last_status(), name) else { return restart };
        let code = exited.exit_code;
        let needs_rerun =
            stage == Stage::Init && !ran_in_sandbox(exited.status, sandbox) && !is_past_init(bound, observed, sandbox);
        let ends_task = stage == Stage::Main
            && task::is_final_failure(bound.annotation(task::MAX_RESTARTS), ContainerStatus::new(exited.status));
        return if bound.restarts(name, stage, code) && !ends_task || needs_rerun && code == 0 {
            restart
        } else {
            ContainerAction::Done { succeeded: code == 0 }
        };
    };
    let Role::Container { hash, sandbox: joined, .. } = &current.role else {
        return ContainerAction::Keep { limits: None };
    };
    let same = bound.matches_hash(name, hash);
    match &current.state {
        RunState::Created => start_now(current.attempt),
        RunState::Running { .. } => {
            let pending_kill = remembered.and_then(|memory| memory.pending_kill.as_ref());
            let stop = |why, replaced| ContainerAction::Stop { why, grace: bound.grace(), replaced };
            let is_settling = remembered.and_then(|memory| memory.outdated_at).is_some_and(|at| at > context.now);
            if is_settling {
                ContainerAction::Keep { limits: None }
            } else if !same {
                stop(format!("Container {name} definition changed, will be restarted"), true)
            } else if let Some(pending_kill) = pending_kill.filter(|pending_kill| pending_kill.id == current.id) {
                let grace = pending_kill.grace.unwrap_or_else(|| bound.grace());
                ContainerAction::Stop {
                    why: pending_kill.message.clone(),
                    grace,
                    replaced: bound.restarts(name, stage, UNHEALTHY_EXIT_CODE),
                }
            } else if sandbox.is_none_or(|sandbox| sandbox.id != *joined) {
                // A server exits with code 0 when it is stopped, which must not count as completion.
                stop(format!("Container {name} lost its pod sandbox, will be restarted"), bound.stays_completed(name))
            } else {
                let desired = cgroup_limits::limits(&bound.spec, container, context.machine.memory);
                match resize::decide(container, current.limits, desired) {
                    Resize::Done => ContainerAction::Keep { limits: None },
                    Resize::InPlace(limits) => ContainerAction::Keep { limits: Some(limits) },
                    Resize::Restart => stop(format!("Container {name} resize requires restart"), true),
                }
            }
        }
        RunState::Exited { code, .. } => {
            let code = interrupted_exit::exit_code(bound, current, observed).unwrap_or(*code);
            let replaced = remembered.and_then(|memory| memory.replaced.as_ref()) == Some(&current.id);
            let ends_task = stage == Stage::Main && code != 0 && interrupted_exit::ends_task(bound, current, observed);
            let restart = replaced || bound.restarts(name, stage, code) && !ends_task;
            // Init containers run again in a new sandbox, because their changes to the old network
            // namespace are lost.
            let needs_rerun = stage == Stage::Init
                && sandbox.is_none_or(|sandbox| sandbox.id != *joined)
                && !is_past_init(bound, observed, sandbox);
            if !(restart || needs_rerun && code == 0) {
                return ContainerAction::Done { succeeded: code == 0 };
            }
            let not_before = match remembered.and_then(|memory| Some((memory, memory.exited.as_ref()?))) {
                // Backoff applies only to an unchanged definition, since a changed one may succeed.
                Some((memory, (id, noticed))) if *id == current.id && same && !needs_rerun => {
                    memory.restarts.retry_at(*noticed)
                }
                _ => context.now,
            };
            ContainerAction::Start { attempt: current.attempt.saturating_add(1), not_before }
        }
    }
}

/// Returns whether a removed container ran in the current sandbox, judging by its recorded start
/// time.
fn ran_in_sandbox(known: &Value, sandbox: Option<&Container>) -> bool {
    let started = ContainerStatus::new(known).state().terminated().and_then(|terminated| terminated.started_at());
    let since = sandbox.and_then(|sandbox| match sandbox.state {
        RunState::Running { started } => Some(rfc3339(started)),
        _ => None,
    });
    since.is_some_and(|since| Some(since.as_str()) <= started)
}

/// Plans limit updates for running containers. Each update is attempted once, because not every
/// kernel supports every limit.
fn plan_limit_updates(
    decisions: &[(&core::Container, Stage, ContainerAction)],
    observed: &[&Container],
    memory: &PodState,
    context: Context<'_>,
    plan: &mut PodPlan,
) {
    for (container, _, decision) in decisions {
        if let (ContainerAction::Keep { limits: Some(limits) }, Some(current)) =
            (decision, current(observed, &container.name))
            && memory.containers.get(&container.name).and_then(|memory| memory.applied_limits.as_ref())
                != Some(&(current.id.clone(), *limits))
        {
            let (name, id) = (container.name.clone(), current.id.clone());
            let (slot, lowers_memory) =
                (format!("{name}/limits"), resize::lowers_memory_limit(current.limits, *limits));
            plan.push_action(context, Action::UpdateLimits { slot, name, id, limits: *limits, lowers_memory });
        }
    }
}

/// Plans the `postStart` hooks that have not completed.
fn plan_post_start_hooks(
    bound: &BoundPod,
    decisions: &[(&core::Container, Stage, ContainerAction)],
    observed: &[&Container],
    memory: &PodState,
    context: Context<'_>,
    plan: &mut PodPlan,
) {
    for (container, _, decision) in decisions {
        let name = &container.name;
        if let (ContainerAction::Keep { .. }, Some(current), Some(hook)) =
            (decision, current(observed, name), lifecycle_hook::post_start(container))
            && memory.is_post_start_pending(container, current)
            && let Some(call) = hook_call(bound, name, observed, hook, context)
        {
            let slot = format!("{name}/postStart");
            plan.push_action(context, Action::PostStart { slot, name: name.clone(), id: current.id.clone(), call });
        }
    }
}

/// Pairs a hook with the pod IP. Returns `None` if the hook cannot run yet.
fn hook_call(
    bound: &BoundPod,
    name: &str,
    observed: &[&Container],
    mut hook: Hook,
    context: Context<'_>,
) -> Option<HookCall> {
    if let Hook::Request(handler) = &mut hook {
        env::reveal_secrets(handler, bound, name, context.snapshot);
    }
    HookCall::new(hook, pod_ip(bound, current_sandbox(observed), &context.config.host_address.to_string()).parse().ok())
}

/// Returns whether init containers can be skipped: an app container has started in the current
/// sandbox, or all have exited permanently.
fn is_past_init(bound: &BoundPod, observed: &[&Container], sandbox: Option<&Container>) -> bool {
    let mains: Vec<_> = bound.spec.containers.iter().map(|container| current(observed, &container.name)).collect();
    let in_network = |container: &Container| sandbox.is_some_and(|sandbox| container.has_joined(&sandbox.id));
    let ended = |container: &Container| {
        let Role::Container { name, .. } = &container.role else { return false };
        let code = interrupted_exit::exit_code(bound, container, observed);
        code.is_some_and(|code| !bound.restarts(name, Stage::Main, code))
    };
    mains.iter().any(|main| main.is_some_and(in_network)) || mains.iter().all(|main| main.is_some_and(ended))
}

/// Returns whether the pod has finished: an init container failed permanently, or all app
/// containers exited permanently.
fn is_finished(decisions: &[(&core::Container, Stage, ContainerAction)]) -> bool {
    let failed = decisions.iter().any(|(_, stage, decision)| {
        *stage == Stage::Init && matches!(decision, ContainerAction::Done { succeeded: false })
    });
    let mut mains = decisions.iter().filter(|(_, stage, _)| *stage == Stage::Main);
    failed || (!decisions.is_empty() && mains.all(|(_, _, decision)| matches!(decision, ContainerAction::Done { .. })))
}

fn plan_sandbox_start(bound: &BoundPod, observed: &[&Container], context: Context<'_>, plan: &mut PodPlan) {
    let sandboxes = observed.iter().filter(|container| container.role == Role::Sandbox);
    let attempt = sandboxes.map(|container| container.attempt.saturating_add(1)).max().unwrap_or(0);
    plan.push_action(
        context,
        Action::StartSandbox(Box::new(runtime_spec::sandbox_spec(bound, context.config, attempt))),
    );
}

/// Plans the containers that may start now: init containers sequentially, then app containers.
fn plan_starts(
    bound: &BoundPod,
    observed: &[&Container],
    memory: &PodState,
    sandbox: &Container,
    decisions: Vec<(&core::Container, Stage, ContainerAction)>,
    context: Context<'_>,
    plan: &mut PodPlan,
) {
    let skip_init = is_past_init(bound, observed, Some(sandbox));
    let (mut may_start, mut initialized) = (true, true);
    for (container, stage, decision) in decisions {
        let mut is_starting = false;
        let passed = match (&decision, stage) {
            (ContainerAction::Keep { .. }, Stage::Main) => !current(observed, &container.name)
                .is_some_and(|current| memory.is_post_start_pending(container, current)),
            (_, Stage::Main | Stage::Ephemeral) => true,
            (ContainerAction::Done { succeeded }, _) => *succeeded,
            (ContainerAction::Keep { .. }, Stage::Sidecar) => {
                let health = current(observed, &container.name).and_then(|current| memory.health(current));
                health.is_some_and(crate::probe::ContainerHealth::started)
            }
            _ => skip_init,
        };
        if let ContainerAction::Start { attempt, not_before } = decision {
            if stage == Stage::Ephemeral || may_start && !(skip_init && stage == Stage::Init) {
                is_starting =
                    plan_start(bound, container, stage, memory, sandbox, (attempt, not_before), context, plan);
            } else if !may_start {
                let reason =
                    if initialized { WaitingReason::ContainerCreating } else { WaitingReason::PodInitializing };
                plan.waiting.insert(container.name.clone(), Waiting::new(reason, ""));
            }
        }
        // As in Kubernetes, the next container waits for this one's `postStart` hook. A container
        // that cannot start now does not block the others.
        may_start &= passed && !(is_starting && lifecycle_hook::post_start(container).is_some());
        initialized &= passed || stage == Stage::Main;
    }
}

/// Plans the start of one container unless it is blocked. Returns whether it is being started.
#[expect(clippy::too_many_arguments, reason = "a step of `plan_starts`, which has all these values in scope")]
fn plan_start(
    bound: &BoundPod,
    container: &core::Container,
    stage: Stage,
    memory: &PodState,
    sandbox: &Container,
    (attempt, not_before): (u32, Instant),
    context: Context<'_>,
    plan: &mut PodPlan,
) -> bool {
    let name = &container.name;
    let remembered = memory.containers.get(name);
    if not_before > context.now {
        let wait = remembered.map_or(Duration::ZERO, |memory| memory.restarts.wait());
        let PodRef { namespace, name: pod, uid } = &bound.reference;
        let message = format!(
            "back-off {} restarting failed container={name} pod={pod}_{namespace}({uid}); \
             see `quorate logs {pod} -n {namespace} -c {name} --previous`",
            go_duration(wait)
        );
        plan.waiting.insert(name.clone(), Waiting::new(WaitingReason::CrashLoopBackOff, message));
        plan.wake(not_before);
        return false;
    }
    if let Some(error) = remembered.and_then(|memory| memory.start_error.as_ref()) {
        plan.waiting.insert(name.clone(), error.clone());
    }
    let is_only_counted = |resource: &str| {
        let node = context.snapshot.find(&NODES, None, &context.config.node);
        node.is_some_and(|node| node.object.as_node().has_extended_resource(resource))
    };
    if let Some(why) = context.devices.shortage_message(&bound.reference.uid, container, is_only_counted) {
        plan.waiting.insert(name.clone(), Waiting::new(WaitingReason::ContainerCreating, why));
        return false;
    }
    let host = context.config.host_address.to_string();
    let address = pod_ip(bound, Some(sandbox), &host);
    let nothing = BTreeMap::new();
    let start_context = StartContext {
        sandbox: &sandbox.id,
        attempt,
        devices: context.devices.allocated_to(&bound.reference.uid, name),
        volumes: memory.mounted.as_ref().map_or(&nothing, |mounted| &mounted.paths),
        location: PodLocation {
            node: &context.config.node,
            host: &host,
            address: &address,
            ipv6: context.config.ipv6,
            machine: context.machine,
        },
    };
    if stage == Stage::Ephemeral
        && let Some(why) =
            mount::wait_for_new_volume(bound, container, memory, context.snapshot, start_context.location)
    {
        plan.waiting.insert(name.clone(), why);
        return false;
    }
    // Each start that ends causes another plan, which must not expand the specs of all the others again.
    if context.busy.contains(name) && !context.backoff_until.contains_key(name) {
        if attempt == 0 {
            plan.waiting.entry(name.clone()).or_insert_with(|| Waiting::new(WaitingReason::ContainerCreating, ""));
        }
        return true;
    }
    match runtime_spec::container_spec(bound, container, context.snapshot, start_context) {
        Ok(spec) => {
            let list = match stage {
                Stage::Init | Stage::Sidecar => "initContainers",
                Stage::Main => "containers",
                Stage::Ephemeral => "ephemeralContainers",
            };
            let action = Action::Start {
                container: Box::new(spec),
                images: Box::new(runtime_spec::container_images(bound, container, context.snapshot)),
                field: format!("spec.{list}{{{name}}}"),
                address: sandbox.address.filter(|_| !bound.host_network()),
                replicated: memory.mounted.as_ref().map(|mounted| mounted.replicated.clone()).unwrap_or_default(),
            };
            plan.push_action(context, action);
            if attempt == 0 {
                plan.waiting.entry(name.clone()).or_insert_with(|| Waiting::new(WaitingReason::ContainerCreating, ""));
            }
            context.backoff_until.get(name).is_none_or(|until| *until <= context.now)
        }
        Err(error) => {
            plan.waiting.insert(name.clone(), error.waiting());
            false
        }
    }
}

mod mount;
mod run_state;
mod start_order;
mod terminate;

pub(crate) use terminate::plan_orphan;

#[cfg(test)]
mod tests;
