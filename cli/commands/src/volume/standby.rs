//! The state of standbys, and `quorate volume failover`.
//!
//! Invariant: writes are given up only after the command has said which, and the user has agreed.

use std::io::Read;

use quorate_args::volume::{FailoverArgs, FailoverOptions};
use quorate_client::{client::Client, error::CliError, session::Session, volumes};
use quorate_proto::{
    clock::Timestamp,
    error::{ApiError, Reason},
    rpc::volume::{Intent, StandbyStatus, VolumeRequest},
};

use super::{
    backups,
    follow::{Goal, OperationFollower, Wait},
    format,
    restore::name_claims,
    start::{self, ClaimGroup},
};

/// Lists the standbys of one namespace, or of all.
///
/// # Errors
/// Fails if the user may not list those claims.
pub async fn list(client: &Client, namespace: Option<&str>) -> Result<Vec<StandbyStatus>, ApiError> {
    let request = VolumeRequest::Standbys { namespace: namespace.map(str::to_owned) };
    volumes::request(client, request, "failed to list the standbys").await
}

/// Lists the standbys for a command that shows them besides its subject. A node of the previous version has no
/// standbys, and refuses the request as malformed.
///
/// # Errors
/// Fails if no node answers.
pub async fn list_if_known(client: &Client, namespace: Option<&str>) -> Result<Vec<StandbyStatus>, ApiError> {
    match list(client, namespace).await {
        Err(error) if matches!(error.reason, Reason::Forbidden | Reason::BadRequest) => Ok(Vec::new()),
        listed => listed,
    }
}

/// Names the project of a standby, or else its claims.
#[must_use]
pub fn subject(standby: &StandbyStatus) -> String {
    match &standby.project {
        Some(project) if *project == standby.namespace => project.clone(),
        Some(project) => format!("{project} in namespace {}", standby.namespace),
        None => format!("{} in namespace {}", name_claims(&standby.claims), standby.namespace),
    }
}

/// Fails if a restore would discard the copy of a standby whose primary is lost. That copy is nearly always newer than
/// any backup. A user who has named the backup only gets a warning.
pub(super) async fn check_no_failover(
    session: &mut Session<'_>,
    is_restored: impl Fn(&StandbyStatus) -> bool,
    is_backup_named: bool,
    what: &str,
) -> Result<(), CliError> {
    let standbys = list_if_known(&session.client, Some(session.namespace())).await?;
    for standby in standbys.iter().filter(|standby| !standby.is_primary_ready && is_restored(standby)) {
        let Some(copy) = &standby.copy else { continue };
        let ago = format::ago(Some(copy.time), session.clock.wall());
        let because = format!(
            "node/{} is not Ready or lacks the data, and the standby of {} has its data of {ago}",
            standby.primary,
            subject(standby)
        );
        if is_backup_named {
            session.warn(&[format!("{because}, which this restore discards")])?;
            continue;
        }
        let failover = match (&standby.project, standby.claims.first()) {
            (None, Some(claim)) => format!("`quorate volume failover {claim} -n {}`", standby.namespace),
            _ => "`quorate compose failover` for that project".to_owned(),
        };
        let hint = format!("run {failover}; to restore a backup instead, name it with `--snapshot ID`");
        return Err(ApiError::new(Reason::Conflict, what, because).hint(hint).into());
    }
    Ok(())
}

/// Says what a failover to some standbys loses, and returns whether that is anything.
///
/// # Errors
/// Fails if one has no copy, or if the user does not agree.
pub fn announce(
    session: &mut Session<'_>,
    standbys: &[StandbyStatus],
    options: &FailoverOptions,
    what: &str,
    stdin: &mut dyn Read,
) -> Result<bool, CliError> {
    for standby in standbys {
        let (Some(node), Some(copy)) = (&standby.node, &standby.copy) else {
            let hint = "see `quorate problems`; without the standby, a move or a restore from a backup remains";
            return Err(ApiError::new(Reason::Conflict, what, standby.to_string()).hint(hint).into());
        };
        let primary = &standby.primary;
        if standby.is_primary_ready {
            writeln!(session.console.out, "Switching from node/{primary} to node/{node}, which loses nothing")?;
            continue;
        }
        let time = Timestamp::from_second(copy.time).unwrap_or_default();
        let ago = format::ago(Some(copy.time), session.clock.wall());
        writeln!(
            session.console.out,
            "node/{primary} is not Ready or lacks the data. The standby on node/{node} has every write up to {time} ({ago}). Later writes \
             are lost to the pods, and stay on node/{primary}."
        )?;
        if !standby.left_out.is_empty() {
            writeln!(session.console.out, "Excluded, and so empty afterwards: {}", name_claims(&standby.left_out))?;
        }
    }
    let loses_writes = standbys.iter().any(|standby| !standby.is_primary_ready);
    if loses_writes && !options.yes {
        backups::confirm(session, "Give those writes up, and start on the standby?", what, stdin)?;
    }
    Ok(loses_writes)
}

pub(super) async fn fail_over(
    session: &mut Session<'_>,
    FailoverArgs { claim, options }: FailoverArgs,
    stdin: &mut dyn Read,
) -> Result<(), CliError> {
    let what = format!("failed to fail pvc/{claim} over");
    let mut standbys = list(&session.client, Some(session.namespace())).await?;
    standbys.retain(|standby| standby.claims.contains(&claim));
    let Some(standby) = standbys.first() else {
        let hint = format!("`quorate annotate pvc {claim} quorate.dev/standby=true` gives it one");
        return Err(ApiError::new(Reason::NotFound, what, "it has no standby").hint(hint).into());
    };
    if let Some(project) = &standby.project {
        let because = format!("its data belongs to a release of project {project}");
        let hint = format!("run `quorate compose -p {project} -n {} failover`", standby.namespace);
        return Err(ApiError::new(Reason::Conflict, what, because).hint(hint).into());
    }
    let accepts_loss = announce(session, &standbys, &options, &what, stdin)?;
    let group = ClaimGroup { namespace: standby.namespace.clone(), claims: standby.claims.clone() };
    let follower = OperationFollower::new(Goal::Success, Wait::start(options.wait));
    start::start_all(session, vec![group], &Intent::Failover { accepts_loss, force: options.force }, follower).await
}
