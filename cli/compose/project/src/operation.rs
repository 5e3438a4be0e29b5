//! One run of an operation on a project, as the leader starts it with the rights of the user who has asked.
//!
//! A run takes the steps of its order from the beginning. Each step is skipped or harmless if an interrupted run has
//! already taken it. Once the operation has its result, short runs observe whether its release is good.
//!
//! Invariant: the steps read no file and no variable of the machine that runs them.

use std::{sync::Arc, time::Duration};

use futures_util::future::LocalBoxFuture;
use quorate_client::{
    client::Client,
    error::CliError,
    output::{Console, Escaping},
    session::Session,
};
use quorate_commands::volume::project::move_project;
use quorate_objects::compose::project::OperationJob;
use quorate_proto::{
    clock::Clock,
    error::{ApiError, Reason},
    rpc::project::Stage,
};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::{
    automatic_return::{self, NextAction},
    data, image_update,
    journal::Journal,
    release::store,
    request::OrderType,
    rollback, rollout, up,
};

/// The time for which each request of a run is retried. It outlasts an election.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum number of errors that an operation stores.
const MAX_ERRORS: usize = 50;

/// Performs a job. The errors of its steps become the operation's result.
///
/// # Errors
/// Fails if the run was interrupted, so that another one must follow.
pub fn perform(
    job: OperationJob,
    client: Client,
    clock: Arc<dyn Clock>,
) -> LocalBoxFuture<'static, Result<(), CliError>> {
    Box::pin(async move {
        let (run, order) = (job.run.clone(), job.order.clone());
        let journal = Journal::open(job, client.clone())?;
        let (mut out, mut err) = (Escaping::new(journal.stream(false)), Escaping::new(journal.stream(true)));
        let mut session = Session {
            client,
            named_namespace: Some(run.namespace.clone()),
            default_namespace: run.namespace,
            clock,
            console: Console { out: &mut out, err: &mut err },
        };
        session.console.out.set_for_compose(true);
        tokio::select! {
            biased;
            result = Box::pin(advance(&mut session, &journal, &run.project, order)) => result,
            Err(error) = journal.save_output() => Err(error.into()),
        }
    })
}

/// Takes the operation to its next stage, and stores that.
async fn advance(
    session: &mut Session<'_>,
    journal: &Journal,
    project: &str,
    order: Option<String>,
) -> Result<(), CliError> {
    let mut errors = None;
    if let Some(order) = order {
        errors = match Box::pin(take_steps(session, journal, project, &order)).await {
            Err(error) if error.is_interruption() => return Err(error),
            result => Some(result.err().map(CliError::into_errors).unwrap_or_default()),
        };
    }
    // The cluster then resumes the earlier observation, with the rights of that release's user.
    let has_changed_nothing = errors.is_some() && !journal.progress.borrow().has_changed;
    let observed = Box::pin(async {
        if has_changed_nothing {
            return Ok((Stage::Ended, NextAction::Nothing));
        }
        let stage = rollout::observe(session, journal, project).await?;
        Ok::<_, CliError>((stage, automatic_return::plan(session, journal, project).await?))
    });
    let (stage, next) = match observed.await {
        Ok(observed) => observed,
        // The steps have their result, and must not be taken again for the sake of an observation.
        Err(error) if error.is_interruption() && errors.is_some() => (Stage::Observing, NextAction::CheckAgain),
        Err(error) if error.is_interruption() => return Err(error),
        Err(error) => {
            session.warn(&[format!("failed to observe the release: {}", error.cause())])?;
            (Stage::Ended, NextAction::Nothing)
        }
    };
    {
        let mut progress = journal.progress.borrow_mut();
        if let Some(mut errors) = errors {
            errors.truncate(MAX_ERRORS);
            progress.errors = errors;
        }
        progress.stage = stage;
        progress.will_return = matches!(next, NextAction::Ask(_));
        if !matches!(next, NextAction::Nothing) {
            progress.stage = Stage::Observing;
            progress.check_interval = Some(rollout::CHECK_INTERVAL);
        }
    }
    journal.save().await?;
    let NextAction::Ask(order) = next else { return Ok(()) };
    match Box::pin(automatic_return::ask(session, project, &order)).await {
        Err(error) if !error.is_interruption() => {
            session.warn(&[format!("`on-failure` has no effect: {}", error.cause())])?;
            journal.notes.borrow_mut().return_timeout = None;
            journal.progress.borrow_mut().will_return = false;
            Ok(journal.save().await?)
        }
        asked => asked,
    }
}

async fn take_steps(session: &mut Session<'_>, journal: &Journal, project: &str, packed: &str) -> Result<(), CliError> {
    let (order_type, order): (OrderType, Value) = decode(store::unpack_order(session, packed).await?)?;
    match order_type {
        OrderType::Up => Box::pin(up::perform(session, journal, project, decode(order)?)).await.map(drop),
        OrderType::Rollback => Box::pin(rollback::perform(session, journal, project, decode(order)?)).await,
        OrderType::ImageUpdate => Box::pin(image_update::perform(session, journal, project, decode(order)?)).await,
        OrderType::Restore => Box::pin(data::perform_restore(session, journal, project, decode(order)?)).await,
        OrderType::Takeover => Box::pin(data::perform_takeover(session, journal, project, decode(order)?)).await,
        OrderType::Move => Box::pin(move_project(session, project, &decode(order)?)).await,
    }
}

fn decode<T: DeserializeOwned>(order: Value) -> Result<T, ApiError> {
    serde_json::from_value(order).map_err(|error| {
        let error = ApiError::new(Reason::Invalid, "failed to read the order", error.to_string());
        error.hint(quorate_client::client::VERSION_SKEW_HINT)
    })
}
