//! The workload of a service: its kind, replicas, restart policy and update strategy.

use serde_json::json;

use super::{
    context::Context,
    graph::Group,
    pod::{Pod, annotate},
};
use crate::{
    diagnostic::Result,
    node::Node,
    project::{Condition, Resource},
    units,
};

/// Time in seconds that a pod must stay ready to count, so that one that crashes at startup does not.
const MIN_READY_SECONDS: u32 = 2;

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
    /// Whether an update starts a new pod before it stops an old one.
    pub(super) starts_first: bool,
}

impl Replication {
    pub(super) const fn is_job(&self) -> bool {
        matches!(self.controller, Controller::Job { .. })
    }
}

/// Selects the controller. `is_server` tells whether the service has ports or routes.
///
/// Most files omit `restart` for their servers, so only an explicit policy, or a dependent that
/// waits for completion, makes a service a Job.
pub(super) fn replication(
    context: &mut Context<'_>,
    group: &Group<'_>,
    groups: &[Group<'_>],
    is_server: bool,
) -> Result<Replication> {
    let service = group.node();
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
    let is_server = is_server || group.members.len() > 1 || service.get("healthcheck").is_some();
    let policy = restart_policy(service)?;
    let controller = match policy {
        _ if mode == Some("global") => Controller::DaemonSet,
        Some((_, Some(retries))) if must_complete || !is_server => Controller::Job { retries },
        _ if must_complete => Controller::Job { retries: 0 },
        _ => Controller::Deployment,
    };
    match (controller, policy) {
        (Controller::Job { .. }, Some((node, None))) => context.ignore(node, "the service has to complete"),
        (Controller::Deployment | Controller::DaemonSet, Some((node, Some(retries))))
            if retries < UNLIMITED_RETRIES =>
        {
            context.ignore(node, "a service with ports, a health check or global mode is always restarted");
        }
        _ => {}
    }
    if let Some(count) = count.filter(|_| controller == Controller::DaemonSet) {
        context.ignore(count, "global mode runs one pod on each node");
    }
    for member in &group.members[1..] {
        if let Some((node, Some(_))) = restart_policy(member.node)? {
            context.ignore(node, "the service restarts like the one whose network it shares");
        }
    }
    let order = service.at(&["deploy", "update_config", "order"]).map(|order| {
        let parse = |text: &str| ["start-first", "stop-first"].contains(&text).then_some(text == "start-first");
        order.parse("`start-first` or `stop-first`", parse)
    });
    Ok(Replication { controller, replicas, starts_first: order.transpose()?.unwrap_or(false) })
}

/// Returns the key that sets the restart policy, and the number of retries after a failure. The number
/// is `None` if the container also restarts after a success.
fn restart_policy(service: &Node) -> Result<Option<(&Node, Option<u32>)>> {
    let restart = match (service.get("restart"), service.text_of("restart")?) {
        (Some(node), Some(_)) => {
            let retries = node.parse("`no`, `always`, `unless-stopped` or `on-failure`", |text| match text {
                "always" | "unless-stopped" => Some(None),
                "no" | "false" => Some(Some(0)),
                "on-failure" | "on-failure:0" => Some(Some(UNLIMITED_RETRIES)),
                _ => text.strip_prefix("on-failure:")?.parse::<u16>().ok().map(|retries| Some(retries.into())),
            })?;
            Some((node, retries))
        }
        _ => None,
    };
    let Some(condition) = service.at(&["deploy", "restart_policy", "condition"]) else { return Ok(restart) };
    let retries = match condition.text()? {
        "any" | "always" | "unless-stopped" => None,
        "none" => Some(0),
        "on-failure" => {
            let attempts = service.at(&["deploy", "restart_policy", "max_attempts"]).map(Node::number::<u16>);
            Some(attempts.transpose()?.filter(|attempts| *attempts > 0).map_or(UNLIMITED_RETRIES, u32::from))
        }
        _ => return Err(condition.problem("must be `none`, `on-failure` or `any`")),
    };
    Ok(Some((condition, retries)))
}

pub(super) fn convert(
    context: &mut Context<'_>,
    group: &Group<'_>,
    pod: Pod,
    replication: &Replication,
) -> Result<Resource> {
    let Replication { controller, replicas, starts_first } = *replication;
    let service = group.node();
    let mut metadata = json!({});
    annotate(context, &mut metadata, service, &["deploy", "labels"])?;
    let mut spec = json!({});
    spec["template"]["metadata"] = pod.metadata;
    spec["template"]["spec"] = pod.spec;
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
                    "rollback" => metadata["annotations"]["quorate.dev/auto-rollback"] = json!("true"),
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
