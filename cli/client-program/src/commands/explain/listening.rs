//! Tests whether a process listens on the target ports of Services, as `quorate port-forward` would.
//!
//! Invariant: a test sends no data, and only a refused connection counts as a broken link.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::{StreamExt as _, future::join_all};
use quorate_client::session::Session;
use quorate_objects::{
    compose::{PLACEHOLDER_PORT, SERVICE_LABEL},
    diagnosis::{Finding, Inspector},
    kinds::{INGRESSES, SERVICES},
    object::Object,
};
use quorate_problems::{
    ingress::{self, Backend},
    service::selected_pods,
};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::streaming::{Connect, Input, StreamKind},
};
use quorate_routing::endpoints::named_port;
use serde_json::Value;
use tokio::time::timeout;

/// Maximum number of connections for one explanation.
const MAX_TESTS: usize = 16;

/// Time within which a port must refuse the connection, send data or close.
const TEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The port of one ready pod that stands for a port of a Service.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Target {
    pub(super) pod: String,
    pub(super) port: u16,
}

/// The results of the tests.
#[derive(Debug, Default)]
pub(super) struct PortTests {
    /// Whether each tested port accepts connections.
    pub(super) is_open: BTreeMap<Target, bool>,
    /// The reasons why other ports were not tested.
    pub(super) obstacles: BTreeSet<String>,
}

/// The state of a tested port of a Service.
pub(super) enum PortState {
    /// A process listens. The text says so.
    Open(String),
    Closed(Finding),
}

/// What one connection has shown.
enum Verdict {
    Open,
    Closed,
    /// The connection proves nothing, for this reason.
    Inconclusive(String),
}

impl PortTests {
    /// Returns the state of a Service's port, if it was tested.
    pub(super) fn state(&self, service: &Object, port: &Value, pods: &[&Object]) -> Option<PortState> {
        let target = target(service, port, pods)?;
        let Target { pod, port: number } = &target;
        if *self.is_open.get(&target)? {
            let caveat = "tested inside the pod, so it may be bound to 127.0.0.1 only";
            return Some(PortState::Open(format!("pod/{pod} listens on port {number} ({caveat})")));
        }
        let cause = format!("port {} leads to port {number}, on which nothing listens in pod/{pod}", port["port"]);
        let containers =
            pods.iter().find(|found| found.name() == pod.as_str())?.as_pod().spec().long_running_containers();
        let mut others = BTreeSet::new();
        for container in containers {
            others.extend(container.ports().filter_map(|declared| declared.container_port()));
        }
        others.remove(&u64::from(*number));
        let hint = if others.is_empty() {
            "correct the target port, or the port in the application's settings".to_owned()
        } else {
            let others: Vec<String> = others.iter().map(u64::to_string).collect();
            format!("correct the target port; the containers declare {}", others.join(", "))
        };
        Some(PortState::Closed(Finding::error("NotListening", cause).hint(hint)))
    }
}

/// Returns the ports to which a Service or an Ingress leads.
pub(super) fn targets(inspector: Inspector<'_>, object: &Object) -> BTreeSet<Target> {
    let mut targets = BTreeSet::new();
    if object.kind() == SERVICES.kind {
        let pods = selected_pods(inspector, object);
        targets.extend(object.as_service().ports().iter().filter_map(|port| target(object, port, &pods)));
    } else if object.kind() == INGRESSES.kind {
        for route in ingress::routes(object) {
            if let Backend::Service { service, port: Some(port) } = ingress::follow(inspector, object, &route) {
                targets.extend(target(service, port, &selected_pods(inspector, service)));
            }
        }
    }
    targets
}

fn target(service: &Object, port: &Value, pods: &[&Object]) -> Option<Target> {
    let is_placeholder = port["port"] == PLACEHOLDER_PORT && service.label(SERVICE_LABEL).is_some();
    if is_placeholder || port["protocol"].as_str().is_some_and(|protocol| protocol != "TCP") {
        return None;
    }
    let pod = pods.iter().find(|pod| pod.as_pod().is_active() && pod.as_pod().is_ready())?;
    let number = match port["targetPort"].as_str() {
        Some(name) => named_port(pod, name)?,
        None => u16::try_from(port["targetPort"].as_u64().or(port["port"].as_u64())?).ok()?,
    };
    Some(Target { pod: pod.name().to_owned(), port: number })
}

/// Tests ports of pods in the session's namespace, all at once.
pub(super) async fn test(session: &Session<'_>, targets: BTreeSet<Target>) -> PortTests {
    let mut tests = PortTests::default();
    if targets.len() > MAX_TESTS {
        tests.obstacles.insert(format!("only {MAX_TESTS} ports are tested"));
    }
    let targets: Vec<Target> = targets.into_iter().take(MAX_TESTS).collect();
    let mut attempts = Vec::new();
    for target in &targets {
        attempts.push(Box::pin(timeout(TEST_TIMEOUT, connect(session, target))));
    }
    let outcomes = join_all(attempts).await;
    for (target, outcome) in targets.into_iter().zip(outcomes) {
        let silent = || Verdict::Inconclusive(format!("port {} did not respond within {TEST_TIMEOUT:?}", target.port));
        let verdict = outcome.map_or_else(|_| silent(), interpret);
        match verdict {
            Verdict::Open => {
                tests.is_open.insert(target, true);
            }
            Verdict::Closed => {
                tests.is_open.insert(target, false);
            }
            Verdict::Inconclusive(obstacle) => {
                tests.obstacles.insert(obstacle);
            }
        }
    }
    tests
}

/// Opens a connection and closes it, which makes a server respond or close its own side.
async fn connect(session: &Session<'_>, target: &Target) -> Result<(), ApiError> {
    let connect = Connect {
        namespace: session.namespace().to_owned(),
        pod: target.pod.clone(),
        container: None,
        purpose: StreamKind::Port(target.port),
        requested_by: None,
    };
    let (mut input, mut responses) = session.client.connect(connect).await?;
    // If the node has stopped reading, its response says why.
    let _ = input.send(Input::End).await;
    responses.next().await.transpose().map(drop)
}

/// Interprets the outcome of a connection.
fn interpret(outcome: Result<(), ApiError>) -> Verdict {
    let Err(error) = outcome else { return Verdict::Open };
    match error.reason {
        Reason::Conflict => Verdict::Closed,
        Reason::Forbidden => Verdict::Inconclusive("you may not forward ports".to_owned()),
        // The transport of the dashboard has no connections to ports.
        Reason::BadRequest => Verdict::Inconclusive("that needs the command line".to_owned()),
        _ => Verdict::Inconclusive(error.because),
    }
}
