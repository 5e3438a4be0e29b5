//! One run of a source: its socket, its process, and the report of a failure that the process cannot make itself.

use std::{io, time::Duration};

use futures_util::StreamExt as _;
use quorate_apiserver::{Caller, ObjectStore as _};
use quorate_http::proxy_environment;
use quorate_launcher::process::OWN_EXECUTABLE;
use quorate_objects::{
    kinds::CONFIGMAPS,
    source::{self, Grant, Job, Phase, PollFailureKind, STATUS_KEY, Settings, State},
};
use quorate_process::{PrivateSocket, Program};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::{query::ReadConsistency, txn::Document},
    random::Random,
    rpc::{Delegation, Reference, Request, Response},
};
use serde_json::json;

use crate::server::{
    Services,
    delegated::{DelegatedApi, Mandate},
};

/// The hidden command that performs a [`Job`].
const COMMAND: &str = "run-source";

/// Maximum time for a whole run.
/// Manual: limits/sources
///
/// A run has its own limits on silence. This total frees its place from a server that never finishes.
const RUN_LIMIT: Duration = Duration::from_hours(12);

/// The start of the message with which a process ends at the limit of its memory.
const ALLOCATION_FAILURE: &str = "memory allocation of";

/// The user name under which the daemon reports a failure.
const REPORTER: &str = "system:sources";

pub(super) async fn run(services: &Services, random: &dyn Random, grant: &Grant, settings: Settings) {
    let Delegation { namespace, source, .. } = &grant.delegation;
    let cause = match services.api.access().authenticate_author(grant).await {
        Err(refusal) => refusal.because,
        Ok(_) => match run_process(services, grant, settings).await {
            Ok(()) => return,
            Err(error) => error.to_string(),
        },
    };
    if let Err(error) = report_stop(services, random, &grant.delegation, cause).await {
        tracing::warn!(namespace, source, because = error.because, "failed to record why a source has stopped");
    }
}

async fn run_process(services: &Services, grant: &Grant, settings: Settings) -> io::Result<()> {
    let socket = PrivateSocket::bind()?;
    let Delegation { namespace, source, .. } = grant.delegation.clone();
    let job = serde_json::to_string(&Job { namespace, name: source, settings, socket: socket.path().to_owned() })?;
    let proxies = proxy_environment::inherited();
    let program = Program::new(OWN_EXECUTABLE).arg0("quorate").arg(COMMAND).isolate_env().envs(proxies);
    let api = DelegatedApi { services: services.clone(), mandate: Mandate::Source(grant.clone()) };
    api.serve_program(&socket, program.input(&job).timeout(RUN_LIMIT)).await
}

async fn report_stop(
    services: &Services,
    random: &dyn Random,
    Delegation { namespace, source, .. }: &Delegation,
    cause: String,
) -> Result<(), ApiError> {
    let snapshot = services.objects.snapshot(ReadConsistency::Linearizable).await?;
    let name = source::object_name(source);
    let Some(stored) = snapshot.find(&CONFIGMAPS, Some(namespace), &name) else { return Ok(()) };
    let known = State::read(&stored.object)
        .map_err(|error| ApiError::new(Reason::Invalid, "failed to read the status", error.to_string()))?;
    let mut state = known.clone();
    match state.status.attempt.as_mut().filter(|attempt| attempt.phase == Phase::Deploying) {
        Some(attempt) if cause.starts_with(ALLOCATION_FAILURE) => {
            attempt.phase = Phase::Failed;
            attempt.cause = Some(format!("the commit is refused: {}", source::exceeds_memory()));
            state.status.answered.clone_from(&attempt.request);
        }
        _ => state.record_obstacle(PollFailureKind::Stopped, cause, services.clock.wall().as_second()),
    }
    if state == known {
        return Ok(());
    }
    let patch = json!({"data": {STATUS_KEY: json!(state.status).to_string()}});
    let request = Request::Patch {
        request: random.request_id(),
        object: Reference { kind: CONFIGMAPS.request_name(), namespace: Some(namespace.clone()), name },
        patch: Document(patch.to_string().into()),
        dry_run: false,
    };
    match services.api.handle(Caller::local(REPORTER), request).next().await {
        Some(Response::Error(error)) => Err(error),
        _ => Ok(()),
    }
}
