//! `quorate volume promote`: keep one copy of a replicated volume, even if it lacks writes.
//!
//! Invariant: without `--force`, the command changes nothing and fails.

use quorate_args::volume::PromoteArgs;
use quorate_client::{error::CliError, session::Session, volumes};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::volume::{Promotion, VolumeRequest},
};

use super::claims;

pub(super) async fn run(session: &mut Session<'_>, arguments: PromoteArgs) -> Result<(), CliError> {
    let PromoteArgs { claim, node, force } = arguments;
    let node = node.strip_prefix("node/").unwrap_or(&node);
    let namespace = session.namespace().to_owned();
    let what = format!("failed to promote the copy of pvc/{claim} on node/{node}");
    let request = VolumeRequest::Promote {
        request: session.client.request_id(),
        namespace: namespace.clone(),
        claim: claim.clone(),
        node: node.to_owned(),
        dry_run: !force,
    };
    let promotion: Promotion = match volumes::request(&session.client, request, &what).await {
        Ok(promotion) => promotion,
        Err(error) => return Err(Box::pin(claims::with_suggestion(session, error, &[claim])).await.into()),
    };
    let loss = promotion.loss;
    if force {
        session.warn(&[loss])?;
        writeln!(session.console.out, "pvc/{claim} is being promoted on node/{node}; see `quorate volume list`")?;
        return Ok(());
    }
    let refusal = if promotion.is_in_sync {
        let hint = format!("`quorate volume move {claim} {node} -n {namespace}` switches it without any loss");
        ApiError::new(Reason::Conflict, what, "both copies are in sync").hint(hint)
    } else {
        ApiError::new(Reason::Conflict, what, loss).hint("add --force to accept this loss")
    };
    Err(refusal.into())
}
