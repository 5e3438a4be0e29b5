//! `quorate compose pause`, `unpause` and `kill -s`, which affect the processes of running containers.

use quorate_args::compose::{ComposeKill, ComposePause};
use quorate_client::{error::CliError, session::Session};
use quorate_compose::{Options, dns_label};
use quorate_objects::{
    accessors::Condition,
    object::Object,
    pod::run_state::{self, PAUSED, SIGNAL, SIGNAL_CONDITION},
};
use quorate_proto::error::{ApiError, Reason};
use serde_json::json;

use super::in_place;
use crate::{
    deployed::{DeployedProject, DeployedService, container_names},
    replicas,
};

/// Maximum length of a signal's name. The longest is `SIGRTMIN+15`.
const MAX_SIGNAL_BYTES: usize = 16;

pub(crate) async fn pause(
    session: &mut Session<'_>,
    options: &Options,
    project: &str,
    arguments: &ComposePause,
) -> Result<(), CliError> {
    let what = "failed to pause the services";
    let deployed = DeployedProject::load(session, options, project).await?;
    let selection = deployed.select(session, &arguments.services, what)?;
    // Dependents go first, so that none sees its dependency hang.
    for service in deployed.selected(&selection).into_iter().rev() {
        let pods = running_pods(session, project, service).await?;
        for pod in &pods {
            in_place::annotate(session, pod, &json!({PAUSED: "true"})).await?;
            in_place::wait_for_node(session, pod, what, run_state::is_paused).await?;
        }
        report(session, service, &pods, "paused")?;
    }
    Ok(())
}

pub(crate) async fn unpause(
    session: &mut Session<'_>,
    options: &Options,
    project: &str,
    arguments: &ComposePause,
) -> Result<(), CliError> {
    let what = "failed to unpause the services";
    let deployed = DeployedProject::load(session, options, project).await?;
    let selection = deployed.select(session, &arguments.services, what)?;
    for service in deployed.selected(&selection) {
        let mut pods = replicas::of_workload(session, project, &service.name).await?;
        pods.retain(|pod| pod.annotation(PAUSED).is_some());
        for pod in &pods {
            in_place::annotate(session, pod, &json!({PAUSED: null})).await?;
            in_place::wait_for_node(session, pod, what, |pod| !run_state::is_paused(pod)).await?;
        }
        if !pods.is_empty() {
            writeln!(session.console.out, "{}: unpaused", service.display_name)?;
        }
    }
    Ok(())
}

/// Sends a signal to the main processes of services. A container that exits then follows its restart policy.
pub(super) async fn signal(
    session: &mut Session<'_>,
    options: &Options,
    project: &str,
    arguments: &ComposeKill,
) -> Result<(), CliError> {
    let what = "failed to signal the services";
    let signal = arguments.signal.to_ascii_uppercase();
    let is_word = signal.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-".contains(&byte));
    if signal.is_empty() || signal.len() > MAX_SIGNAL_BYTES || !is_word {
        return Err(CliError::usage(what, "the value of --signal is not a signal", "use a name such as SIGHUP"));
    }
    let deployed = DeployedProject::load(session, options, project).await?;
    // Unlike a stop, a signal spares the other containers of a shared pod.
    let named: Vec<String> = arguments.services.iter().map(|name| dns_label(name)).collect();
    let selection = deployed.select(session, &arguments.services, what)?;
    for service in deployed.selected(&selection) {
        let mut containers = container_names(&service.workload);
        containers.retain(|container| named.is_empty() || named.iter().any(|name| name == container));
        let pods = running_pods(session, project, service).await?;
        for pod in &pods {
            // Each request changes the pod's version, which therefore serves as the nonce.
            let version = pod.text(&["metadata", "resourceVersion"]).unwrap_or_default();
            send(session, pod, &format!("{signal} {version} {}", containers.join(" ")), what).await?;
        }
        report(session, service, &pods, "signalled")?;
    }
    Ok(())
}

async fn send(session: &Session<'_>, pod: &Object, request: &str, what: &str) -> Result<(), ApiError> {
    in_place::annotate(session, pod, &json!({SIGNAL: request})).await?;
    let answered = in_place::wait_for_node(session, pod, what, |pod| answer(pod, request).is_some()).await;
    // The request is removed, because a node that is unreachable now would send the signal whenever it returns.
    in_place::annotate(session, pod, &json!({SIGNAL: null})).await?;
    match answered?.as_ref().and_then(|pod| answer(pod, request)?.strip_prefix(": ")) {
        Some(failure) => Err(ApiError::new(Reason::Conflict, what, failure).hint(replicas::STATE_HINT)),
        None => Ok(()),
    }
}

/// Returns what the node's answer adds to the request, which is nothing after a success.
fn answer<'a>(pod: &'a Object, request: &str) -> Option<&'a str> {
    Condition::new(pod.condition(SIGNAL_CONDITION)?).message()?.strip_prefix(request)
}

async fn running_pods(
    session: &Session<'_>,
    project: &str,
    service: &DeployedService,
) -> Result<Vec<Object>, ApiError> {
    let mut pods = replicas::of_workload(session, project, &service.name).await?;
    pods.retain(|pod| {
        let mut statuses = pod.as_pod().status().container_statuses();
        let is_running = statuses.any(|status| status.state().running().is_some());
        is_running && pod.as_pod().is_active() && !run_state::is_stopped(pod)
    });
    Ok(pods)
}

fn report(session: &mut Session<'_>, service: &DeployedService, pods: &[Object], done: &str) -> Result<(), CliError> {
    match pods.is_empty() {
        true => writeln!(session.console.err, "note: {} is not running", service.display_name)?,
        false => writeln!(session.console.out, "{}: {done}", service.display_name)?,
    }
    Ok(())
}
