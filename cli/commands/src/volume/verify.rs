//! `quorate volume verify`: read repositories back, and restore the backups of claims to scratch space.

use std::collections::BTreeSet;

use quorate_args::volume::VerifyArgs;
use quorate_client::{error::CliError, session::Session, volumes};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::volume::{Intent, VolumeRequest},
};

use super::{
    claims,
    follow::{Goal, OperationFollower, Wait},
    format,
    start::{self, ClaimGroup},
};

pub(super) async fn run(session: &mut Session<'_>, arguments: &VerifyArgs) -> Result<(), CliError> {
    let mut selected = select_claims(session, arguments).await?;
    // `None` is the site's repository.
    let mut repositories: BTreeSet<Option<String>> = BTreeSet::new();
    if arguments.site || arguments.all_namespaces {
        repositories.insert(None);
        repositories.extend(selected.iter().map(|group| Some(group.namespace.clone())));
    } else {
        repositories.insert(Some(session.namespace().to_owned()));
    }

    let mut follower = OperationFollower::new(Goal::Success, Wait::start(arguments.wait));
    for namespace in repositories {
        let what = format!("failed to verify the backups of {}", format::repository(namespace.as_deref()));
        let request = VolumeRequest::Verify { request: session.client.request_id(), namespace };
        match volumes::request(&session.client, request, &what).await {
            Ok(operation) => follower.add(operation),
            Err(error) => follower.add_error(error),
        }
    }
    if !arguments.restore {
        selected.clear();
    } else if selected.is_empty() {
        session.warn(&["no claim has a backup, so no restore is tested".to_owned()])?;
    }
    let intent = Intent::TestRestore { snapshot: arguments.snapshot.clone() };
    start::start_all(session, selected, &intent, follower).await
}

/// Returns a group for each named claim, or else for each that has a backup.
async fn select_claims(session: &Session<'_>, arguments: &VerifyArgs) -> Result<Vec<ClaimGroup>, ApiError> {
    if arguments.site {
        return Ok(Vec::new());
    }
    let mut saved = claims::summaries(session, arguments.all_namespaces).await?;
    saved.retain(|summary| summary.last_backup.is_some());
    if arguments.claims.is_empty() {
        return Ok(saved
            .into_iter()
            .map(|it| ClaimGroup { namespace: it.namespace, claims: vec![it.claim] })
            .collect());
    }
    let mut groups = Vec::new();
    for name in &arguments.claims {
        // A sound repository says nothing about a claim that is not in it. A test restore finds that out itself.
        if !arguments.restore && !saved.iter().any(|summary| summary.claim == *name) {
            let what = format!("failed to verify the backups of pvc/{name}");
            let error = ApiError::new(Reason::NotFound, what, "the namespace has no claim of this name with a backup")
                .hint("without a claim, the command also verifies the backups of deleted ones");
            return Err(Box::pin(claims::with_suggestion(session, error, std::slice::from_ref(name))).await);
        }
        groups.push(ClaimGroup { namespace: session.namespace().to_owned(), claims: vec![name.clone()] });
    }
    Ok(groups)
}
