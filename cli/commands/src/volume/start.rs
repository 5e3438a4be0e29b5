//! `quorate volume move`, `migrate`, `backup` and `cancel`: record operations, and follow them.

use std::collections::{BTreeMap, BTreeSet};

use quorate_args::volume::{BackupArgs, CancelArgs, MigrateArgs, MoveArgs};
use quorate_client::{error::CliError, session::Session, volumes};
use quorate_proto::{
    error::{ApiError, Reason},
    ids::RequestId,
    rpc::volume::{Intent, MAX_VOLUMES, OperationStatus, VolumeRequest},
};

use super::{
    claims,
    follow::{self, Goal, OperationFollower, Wait},
    format, list,
};

/// The claims that one operation is requested for.
#[derive(Debug)]
pub(super) struct ClaimGroup {
    pub(super) namespace: String,
    pub(super) claims: Vec<String>,
}

pub(super) async fn move_claim(session: &mut Session<'_>, arguments: MoveArgs) -> Result<(), CliError> {
    let MoveArgs { claim, node, force, wait } = arguments;
    let node = node.strip_prefix("node/").unwrap_or(&node).to_owned();
    let group = ClaimGroup { namespace: session.namespace().to_owned(), claims: vec![claim] };
    let operation = start(session, &group, &Intent::Move { node: Some(node), force }).await?;
    follow::follow(session, vec![operation], wait).await
}

pub(super) async fn migrate(session: &mut Session<'_>, arguments: MigrateArgs) -> Result<(), CliError> {
    let MigrateArgs { claim, class, force, wait } = arguments;
    let group = ClaimGroup { namespace: session.namespace().to_owned(), claims: vec![claim] };
    let operation = start(session, &group, &Intent::Migrate { class, force }).await?;
    follow::follow(session, vec![operation], wait).await
}

pub(super) async fn back_up(session: &mut Session<'_>, arguments: BackupArgs) -> Result<(), CliError> {
    let groups = if arguments.all {
        bound_claims(session, arguments.all_namespaces).await?
    } else {
        group_by_node(session, arguments.claims).await?
    };
    if groups.is_empty() {
        return Ok(session.print_no_resources(!arguments.all_namespaces)?);
    }
    let follower = OperationFollower::new(Goal::Success, Wait::start(arguments.wait));
    start_all(session, groups, &Intent::Backup, follower).await
}

/// Returns a group for each claim that has a volume.
pub(super) async fn bound_claims(session: &Session<'_>, all_namespaces: bool) -> Result<Vec<ClaimGroup>, ApiError> {
    let mut bound = claims::summaries(session, all_namespaces).await?;
    bound.retain(|summary| summary.volume.is_some());
    Ok(bound.into_iter().map(|it| ClaimGroup { namespace: it.namespace, claims: vec![it.claim] }).collect())
}

/// Groups claims of the session's namespace, because an operation's volumes are all on one node.
async fn group_by_node(session: &Session<'_>, names: Vec<String>) -> Result<Vec<ClaimGroup>, ApiError> {
    let names: BTreeSet<String> = names.into_iter().collect();
    let summaries = if names.len() > 1 { claims::summaries(session, false).await? } else { Vec::new() };
    let group = |claims: Vec<String>| ClaimGroup { namespace: session.namespace().to_owned(), claims };
    let mut groups = Vec::new();
    let mut by_node: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for name in names {
        match summaries.iter().find(|summary| summary.claim == name).and_then(|summary| summary.node.as_deref()) {
            Some(node) => by_node.entry(node).or_default().push(name),
            // The cluster says what is wrong with it, and the other claims are not affected.
            None => groups.push(group(vec![name])),
        }
    }
    for names in by_node.values() {
        groups.extend(names.chunks(MAX_VOLUMES).map(|part| group(part.to_vec())));
    }
    Ok(groups)
}

pub(super) async fn cancel(session: &mut Session<'_>, arguments: &CancelArgs) -> Result<(), CliError> {
    let found = list::find_operation(session, &arguments.id).await?;
    let what = format!("failed to cancel operation {}", found.id);
    let request =
        VolumeRequest::Cancel { request: session.client.request_id(), namespace: found.namespace, id: found.id };
    let operation: OperationStatus = volumes::request(&session.client, request, &what).await?;
    let mut follower = OperationFollower::new(Goal::Cancellation, Wait::start(arguments.wait));
    follower.add(operation);
    follower.finish(session).await
}

/// Starts an operation for each group, and follows them all. One failure does not stop the others.
pub(super) async fn start_all(
    session: &mut Session<'_>,
    groups: Vec<ClaimGroup>,
    intent: &Intent,
    mut follower: OperationFollower,
) -> Result<(), CliError> {
    add_all(session, groups, intent, &mut follower).await?;
    follower.finish(session).await
}

/// Like [`start_all`], but returns once all operations are recorded.
pub(super) async fn add_all(
    session: &mut Session<'_>,
    groups: Vec<ClaimGroup>,
    intent: &Intent,
    follower: &mut OperationFollower,
) -> Result<(), CliError> {
    // An operation also takes the claims that share a pod with its own.
    let mut covered: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for mut group in groups {
        let taken = covered.entry(group.namespace.clone()).or_default();
        group.claims.retain(|claim| !taken.contains(claim));
        if group.claims.is_empty() {
            continue;
        }
        let mut started = start(session, &group, intent).await;
        // The cluster limits the number of unfinished operations.
        if started.as_ref().is_err_and(|error| error.reason == Reason::TooManyRequests) && follower.can_wait() {
            follower.wait_for_running(session).await?;
            started = start(session, &group, intent).await;
        }
        match started {
            Ok(operation) => {
                taken.extend(operation.claims.iter().cloned());
                follower.add(operation);
            }
            Err(error) => follower.add_error(error),
        }
    }
    Ok(())
}

/// Records one operation.
pub(super) async fn start(
    session: &Session<'_>,
    group: &ClaimGroup,
    intent: &Intent,
) -> Result<OperationStatus, ApiError> {
    start_once(session, group, intent, session.client.request_id()).await
}

/// Like [`start`], but returns the operation that the same request with this key has recorded before.
pub(super) async fn start_once(
    session: &Session<'_>,
    group: &ClaimGroup,
    intent: &Intent,
    key: RequestId,
) -> Result<OperationStatus, ApiError> {
    let verb = match intent {
        Intent::Move { .. } => "move",
        Intent::Failover { .. } | Intent::Takeover => "fail over",
        Intent::Backup => "back up",
        Intent::Checkpoint { .. } => "copy",
        Intent::Restore { .. } | Intent::RestoreOn { .. } | Intent::RestoreCheckpoint { .. } => "restore",
        Intent::Migrate { .. } => "migrate",
        Intent::Undo { .. } => "undo the restore of",
        Intent::TestRestore { .. } => "test the restore of",
    };
    let subject = format::Naming::of(session).claims(&group.namespace, &group.claims);
    let request = VolumeRequest::Start {
        request: key,
        namespace: group.namespace.clone(),
        claims: group.claims.clone(),
        intent: intent.clone(),
    };
    match volumes::request(&session.client, request, &format!("failed to {verb} {subject}")).await {
        Err(error) if group.namespace == session.namespace() => {
            Err(Box::pin(claims::with_suggestion(session, error, &group.claims)).await)
        }
        started => started,
    }
}
