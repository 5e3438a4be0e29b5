//! `--move-volumes` of `quorate drain` and `quorate leave`: move all volumes off a cordoned node.
//!
//! Invariant: success means that a list taken after the last move shows no claim on the node, and that no
//! retained volume is left there.

pub(crate) mod retained;

use std::fmt;

use quorate_client::{
    error::CliError,
    interrupt::InterruptNote,
    session::{Filter, Session},
    volumes,
};
use quorate_objects::{
    kinds::{PERSISTENTVOLUMECLAIMS, PODS},
    object::Object,
};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::volume::{Intent, OperationStatus, Phase, VolumeRequest},
};
use tokio::time::Instant;

use super::{
    claims,
    follow::{Goal, OperationFollower, Wait},
    start::{self, ClaimGroup},
};

/// Maximum number of rounds of moves. A claim that is bound during one round is moved in the next.
const MAX_ROUNDS: usize = 4;

/// The volumes of one node that must move.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Evacuation<'a> {
    pub(crate) node: &'a str,
    /// Whether pods without a controller may be deleted.
    pub(crate) force: bool,
    pub(crate) deadline: Option<Instant>,
}

/// A claim whose data is on the node.
#[derive(Debug)]
pub(crate) struct LocalClaim {
    namespace: String,
    name: String,
}

impl LocalClaim {
    /// Returns whether a pod has the claim among its volumes.
    pub(crate) fn is_named_by(&self, pod: &Object) -> bool {
        pod.namespace() == Some(self.namespace.as_str()) && pod.as_pod().named_claims().any(|name| name == self.name)
    }

    fn is_part_of(&self, operation: &OperationStatus) -> bool {
        operation.namespace.as_ref() == Some(&self.namespace) && operation.claims.contains(&self.name)
    }
}

impl fmt::Display for LocalClaim {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "pvc/{} in namespace {}", self.name, self.namespace)
    }
}

/// Lists the claims of the built-in class on a node, whether or not a pod uses them.
pub(crate) async fn claims_on(session: &Session<'_>, node: &str) -> Result<Vec<LocalClaim>, ApiError> {
    let mut summaries = claims::summaries(session, true).await?;
    summaries.retain(|summary| summary.phase == "Bound" && summary.node.as_deref() == Some(node));
    if summaries.is_empty() {
        return Ok(Vec::new());
    }
    let mut discarded = session.list(&PERSISTENTVOLUMECLAIMS, &Filter::everywhere()).await?;
    // These claims end with their pods, which a move would delete.
    discarded.retain(|claim| claim.is_terminating() || claim.controller().is_some_and(|it| it.kind == PODS.kind));
    summaries.retain(|summary| {
        !discarded.iter().any(|it| it.namespace() == Some(summary.namespace.as_str()) && it.name() == summary.claim)
    });
    Ok(summaries.into_iter().map(|it| LocalClaim { namespace: it.namespace, name: it.claim }).collect())
}

/// Moves the volumes to nodes that the cluster selects.
///
/// # Errors
/// Fails if any of them stays on the node.
pub(crate) async fn move_volumes(session: &mut Session<'_>, evacuation: Evacuation<'_>) -> Result<(), CliError> {
    let Evacuation { node, force, deadline } = evacuation;
    let what = format!("failed to move the volumes of node/{node}");
    let mut may_list_volumes = true;
    for _ in 0..MAX_ROUNDS {
        let unclaimed = if may_list_volumes { Box::pin(retained::list(session, node)).await? } else { None };
        may_list_volumes = unclaimed.is_some();
        let unclaimed = unclaimed.unwrap_or_default();
        let has_temporary_claims = Box::pin(retained::reconcile(session, &unclaimed, node, deadline)).await?;

        // The operations are read first, so that a move that commits in between is not started again.
        let request = VolumeRequest::Operations { namespace: None, id: None };
        let mut resumed: Vec<OperationStatus> = volumes::request(&session.client, request, &what).await?;
        let mut remaining = claims_on(session, node).await?;
        resumed.retain(|operation| is_moving_away(operation, node, &remaining));
        remaining.retain(|claim| !resumed.iter().any(|operation| claim.is_part_of(operation)));
        // A temporary claim that has moved meanwhile is deleted in the next round.
        if resumed.is_empty() && remaining.is_empty() && !has_temporary_claims {
            return Ok(());
        }

        let mut follower = OperationFollower::new(Goal::Success, Wait::Until(deadline));
        let _note = InterruptNote::set(format!(
            "the moves that have started continue, and node/{node} remains cordoned; run the command again to finish"
        ));
        for operation in resumed {
            follower.add(operation);
        }
        let groups = remaining.into_iter().map(|it| ClaimGroup { namespace: it.namespace, claims: vec![it.name] });
        match start::start_all(session, groups.collect(), &Intent::Move { node: None, force }, follower).await {
            Err(CliError::Api(mut errors)) => {
                let reason = errors.first().map_or(Reason::Conflict, |error| error.reason);
                errors.push(incomplete_error(reason, &what, "some of them have not moved"));
                return Err(CliError::Api(errors));
            }
            moved => moved?,
        }
    }
    Err(incomplete_error(Reason::Conflict, &what, "new volumes keep being created on it").into())
}

/// Returns whether an operation is a move off the node, such as one of an interrupted command.
fn is_moving_away(operation: &OperationStatus, node: &str, claims: &[LocalClaim]) -> bool {
    let is_active = !operation.phase.is_final() && operation.phase != Phase::Aborting;
    // A pending move does not name its node yet.
    let is_from_node = operation.node.as_deref() == Some(node) || claims.iter().any(|it| it.is_part_of(operation));
    operation.action == "Move" && is_active && is_from_node
}

fn incomplete_error(reason: Reason, what: &str, because: &str) -> ApiError {
    ApiError::new(reason, what, because)
        .hint("the node remains in the cluster, cordoned; run the command again to continue, or `quorate uncordon`")
}
