//! The workload of a service: its kind, replicas, restart policy and update strategy.

use quorate_objects::pod::{container_options::StartCondition, task::MAX_RESTARTS};
use quorate_policy::workload::scheduled_service::SCHEDULE;
use serde_json::json;

use super::{
    build::image_config,
    context::Context,
    graph::Group,
    health_check,
    pod::{Pod, annotate},
    schedule,
};
use crate::{
    diagnostic::Result,
    node::Node,
    project::{Condition, Resource},
    units,
};

/// Time in seconds that a pod must stay ready to count, so that one that crashes at startup does not.
const MIN_READY_SECONDS: u32 = 2;

/// The annotation with which a Deployment returns to its last good revision.
pub(super) const AUTO_ROLLBACK: &str = "quorate.dev/auto-rollback";

/// A backoff limit that a Job does not reach.
const UNLIMITED_RETRIES: u32 = 1_000_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Controller {
    Deployment,
    DaemonSet,
    Job { retries: u32 },
}

/// The way in which a service's pods are run.
#[derive(Debug)]
pub(super) struct Replication {
    pub(super) controller: Controller,
    pub(super) replicas: u16,
    /// Whether `update_config.order` starts a new pod before it stops an old one, if it is given.
    pub(super) starts_first: Option<bool>,
    /// For a task, the number of restarts after which its failure is final. An interruption is no failure.
    max_restarts: Option<u32>,
    /// The times at which a service without replicas runs.
    schedule: Option<String>,
}

impl Replication {
    pub(super) const fn is_job(&self) -> bool {
        matches!(self.controller, Controller::Job { .. })
    }
}

/// The exits after which Docker restarts a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Restart {
    Always,
    /// Only failures, at most this often. Zero is the policy `no`.
    OnFailure {
        retries: u32,
    },
}

/// A restart policy, and the key that sets it.
#[derive(Clone, Copy)]
struct RestartPolicy<'a> {
    restart: Restart,
    node: &'a Node,
}

/// Selects the controller. `has_ports` tells whether the service has ports or routes.
///
/// Nothing in a file tells a server from a task for certain. A Deployment suits both, because its
/// container can stay completed. A Job is for a task that must complete, or must not be repeated.
pub(super) fn replication(
    context: &mut Context<'_>,
    group: &Group<'_>,
    groups: &[Group<'_>],
    has_ports: bool,
) -> Result<Replication> {
    let service = group.node();
    if let Some(schedule) = schedule::read(group, groups, has_ports)? {
        if let Some(RestartPolicy { node, .. }) =
            restart_policy(service)?.filter(|policy| policy.restart != Restart::OnFailure { retries: 0 })
        {
            context.ignore(node, "a scheduled service runs once at each of its times");
        }
        let (controller, schedule) = (Controller::Deployment, Some(schedule));
        return Ok(Replication { controller, replicas: 0, starts_first: None, max_restarts: None, schedule });
    }
    let count = service.at(&["deploy", "replicas"]).or(service.get("scale"));
    let replicas = count.map_or(Ok(1), Node::number)?;
    let mode = service.at(&["deploy", "mode"]).map(|mode| {
        let modes = ["replicated", "global", "replicated-job"];
        mode.parse("`replicated`, `global` or `replicated-job`", |text| modes.into_iter().find(|mode| *mode == text))
    });
    let mode = mode.transpose()?;
    let mut dependencies = groups.iter().flat_map(|group| &group.dependencies);
    let must_complete = mode == Some("replicated-job")
        || dependencies.any(|it| it.service == group.name() && it.condition == Condition::Completed);
    let is_server = has_ports || looks_like_server(context, group)?;
    let policy = restart_policy(service)?;
    let controller = match policy.map(|policy| policy.restart) {
        _ if mode == Some("global") => Controller::DaemonSet,
        Some(Restart::OnFailure { retries }) if must_complete => Controller::Job { retries },
        _ if must_complete => Controller::Job { retries: 0 },
        Some(Restart::OnFailure { retries: 0 }) if !is_server => Controller::Job { retries: 0 },
        _ => Controller::Deployment,
    };
    let max_restarts = match (controller, policy.map(|policy| policy.restart)) {
        // A Job counts its failures itself, and `restart: "no"` forbids a second run even after a reboot.
        (Controller::Job { .. }, Some(Restart::OnFailure { .. })) => None,
        (Controller::Job { .. }, _) => Some(0),
        _ if is_server => None,
        // Without the image, its default command may be a server's.
        (_, None) if runs_default_command(service) && image_config(context, &group.members[0])?.is_none() => None,
        (_, None) => Some(0),
        (_, Some(Restart::OnFailure { retries })) => Some(retries),
        (_, Some(Restart::Always)) => None,
    };
    if let (Controller::Job { .. }, Some(RestartPolicy { restart: Restart::Always, node })) = (controller, policy) {
        context.ignore(node, "the service has to complete");
    }
    if let Some(count) = count.filter(|_| controller == Controller::DaemonSet) {
        context.ignore(count, "global mode runs one pod on each node");
    }
    let order = service.at(&["deploy", "update_config", "order"]).map(|order| {
        let parse = |text: &str| ["start-first", "stop-first"].contains(&text).then_some(text == "start-first");
        order.parse("`start-first` or `stop-first`", parse)
    });
    Ok(Replication { controller, replicas, starts_first: order.transpose()?, max_restarts, schedule: None })
}

/// Returns whether a service without ports shows another sign of running until it is stopped.
fn looks_like_server(context: &Context<'_>, group: &Group<'_>) -> Result<bool> {
    let service = group.node();
    if group.members.len() > 1 || health_check::is_requested(service)? {
        return Ok(true);
    }
    // A task such as a migration often runs another command in a server's image.
    let image = image_config(context, &group.members[0])?;
    Ok(runs_default_command(service) && image.is_some_and(|image| !image.exposed_ports.is_empty()))
}

fn runs_default_command(service: &Node) -> bool {
    service.get("command").is_none() && service.get("entrypoint").is_none()
}

/// Returns a service's restart policy. `deploy.restart_policy` takes precedence over `restart`.
fn restart_policy(service: &Node) -> Result<Option<RestartPolicy<'_>>> {
    let mut policy = None;
    if let (Some(node), Some(_)) = (service.get("restart"), service.text_of("restart")?) {
        let restart = node.parse("`no`, `always`, `unless-stopped` or `on-failure`", |text| {
            let retries = match text {
                "always" | "unless-stopped" => return Some(Restart::Always),
                "no" | "false" => 0,
                "on-failure" | "on-failure:0" => UNLIMITED_RETRIES,
                _ => u32::from(text.strip_prefix("on-failure:")?.parse::<u16>().ok()?),
            };
            Some(Restart::OnFailure { retries })
        })?;
        policy = Some(RestartPolicy { restart, node });
    }
    let Some(deployed) = service.at(&["deploy", "restart_policy"]) else { return Ok(policy) };
    let Some(condition) = deployed.get("condition") else {
        // The condition defaults to `any`.
        return Ok(policy.or(Some(RestartPolicy { restart: Restart::Always, node: deployed })));
    };
    let restart = match condition.text()? {
        "any" | "always" | "unless-stopped" => Restart::Always,
        "none" => Restart::OnFailure { retries: 0 },
        "on-failure" => {
            let attempts = deployed.get("max_attempts").map_or(Ok(0), Node::number::<u16>)?;
            Restart::OnFailure { retries: if attempts == 0 { UNLIMITED_RETRIES } else { u32::from(attempts) } }
        }
        _ => return Err(condition.problem("must be `none`, `on-failure` or `any`")),
    };
    Ok(Some(RestartPolicy { restart, node: condition }))
}

/// Leaves the containers stopped that Docker would not restart.
fn mark_completing(group: &Group<'_>, pod: &mut Pod, replication: &Replication) -> Result<()> {
    if let Some(limit) = replication.max_restarts {
        pod.metadata["annotations"][MAX_RESTARTS] = json!(limit.to_string());
    }
    for member in &group.members {
        let restart = restart_policy(member.node)?.map(|policy| policy.restart);
        pod.container_options(&member.label).stays_completed = match (replication.controller, restart) {
            (Controller::Job { .. }, _) | (_, Some(Restart::Always)) => false,
            (Controller::DaemonSet, None) => replication.max_restarts.is_some(),
            _ => true,
        };
    }
    Ok(())
}

/// As with `compose run`, a health check does not apply to a run. It often comes with the image of a server.
fn remove_probes(pod: &mut Pod) {
    for container in pod.spec["containers"].as_array_mut().into_iter().flatten().filter_map(|it| it.as_object_mut()) {
        container.retain(|key, _| !key.ends_with("Probe"));
    }
}

/// Makes the node start and stop the containers of a shared pod in the order of their dependencies.
fn order_containers(group: &Group<'_>, pod: &mut Pod) {
    for member in &group.members {
        pod.container_options(&member.label).starts_after.clone_from(&member.starts_after);
        for (dependency, condition) in &member.starts_after {
            // As for a Job, the need to complete overrides the restart policy.
            pod.container_options(dependency).stays_completed |= *condition == StartCondition::Completed;
        }
    }
    // A dependent gets half of the pod's grace period, and its dependencies the rest.
    let is_ordered = group.members.iter().any(|member| !member.starts_after.is_empty());
    if let Some(seconds) = pod.spec["terminationGracePeriodSeconds"].as_u64().filter(|_| is_ordered) {
        pod.spec["terminationGracePeriodSeconds"] = json!(seconds * 2);
    }
}

pub(super) fn convert(
    context: &mut Context<'_>,
    group: &Group<'_>,
    mut pod: Pod,
    replication: &Replication,
    starts_first: bool,
) -> Result<Resource> {
    let Replication { controller, replicas, .. } = *replication;
    let service = group.node();
    let mut metadata = json!({});
    annotate(context, &mut metadata, service, &["deploy", "labels"])?;
    let mut spec = json!({});
    match &replication.schedule {
        Some(schedule) => {
            metadata["annotations"][SCHEDULE] = json!(schedule);
            remove_probes(&mut pod);
        }
        None => mark_completing(group, &mut pod, replication)?,
    }
    order_containers(group, &mut pod);
    spec["template"] = pod.into_template(service)?;
    let kind = if let Controller::Job { retries } = controller {
        spec["template"]["spec"]["restartPolicy"] = json!(if retries == 0 { "Never" } else { "OnFailure" });
        spec["backoffLimit"] = json!(retries);
        spec["completions"] = json!(replicas);
        spec["parallelism"] = json!(replicas);
        "Job"
    } else {
        let update = |key| service.at(&["deploy", "update_config", key]);
        spec["selector"] = json!({"matchLabels": context.selector(group.name())});
        spec["minReadySeconds"] = json!(update("delay").map_or(Ok(0), units::seconds)?.max(MIN_READY_SECONDS));
        metadata["annotations"]["quorate.dev/restart-on-config-change"] = json!("true");
        let batch = match update("parallelism").map_or(Ok(1), Node::number::<u16>)? {
            0 => json!("100%"),
            count => json!(count),
        };
        let (surge, unavailable) = if starts_first { (batch, json!(0)) } else { (json!(0), batch) };
        let rolling =
            json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": surge, "maxUnavailable": unavailable}});
        if controller == Controller::DaemonSet {
            spec["updateStrategy"] = rolling;
            "DaemonSet"
        } else {
            spec["replicas"] = json!(replicas);
            // A rolling update does not wait for the old pod to exit, which may hold files and ports.
            spec["strategy"] = if replicas == 1 && !starts_first { json!({"type": "Recreate"}) } else { rolling };
            if let Some(action) = update("failure_action") {
                match action.text()? {
                    "rollback" => metadata["annotations"][AUTO_ROLLBACK] = json!("true"),
                    "pause" => {}
                    _ => context.ignore(action, "a failed update pauses or rolls back"),
                }
            }
            "Deployment"
        }
    };
    let mut body = json!({});
    (body["metadata"], body["spec"]) = (metadata, spec);
    context.object(kind, group.name(), Some(group.name()), &service.location, body)
}
