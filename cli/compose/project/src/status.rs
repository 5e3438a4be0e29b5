//! The requests about a project's status, which only the cluster writes.

use quorate_client::{
    client::{Client, unexpected},
    output::decode_json,
    session::Session,
};
use quorate_commands::compose_state::observed_storage::node_summary;
use quorate_objects::compose::project::BEFORE_FINALIZATION;
use quorate_proto::{
    error::{ApiError, Reason},
    kv::txn::Revision,
    rpc::{
        Request, Response,
        project::{ProjectAction, ProjectRequest, ProjectStatus},
    },
};

pub(crate) async fn send(client: &Client, request: ProjectRequest) -> Result<ProjectStatus, ApiError> {
    let request = Request::Project(request);
    match client.request(request.clone()).await? {
        Response::Overview(document) => decode_json(&document),
        response => Err(unexpected(&request, &response)),
    }
}

pub(crate) async fn exchange(
    session: &Session<'_>,
    project: &str,
    action: ProjectAction,
) -> Result<ProjectStatus, ApiError> {
    let request = ProjectRequest { namespace: session.namespace().to_owned(), project: project.to_owned(), action };
    send(&session.client, request).await
}

/// Returns the status of a project, after waiting a moment for one that is later than `known`.
pub(crate) async fn read(
    session: &Session<'_>,
    project: &str,
    known: Option<Revision>,
) -> Result<ProjectStatus, ApiError> {
    exchange(session, project, ProjectAction::Status { known, command: None }).await
}

/// Fails until the cluster has finalized its upgrade. Until then, only the client of the previous version of Quorate
/// can change a project.
pub(crate) async fn ensure_cluster_owns_projects(session: &Session<'_>) -> Result<(), ApiError> {
    if node_summary(session).await?.owns_projects {
        return Ok(());
    }
    let error =
        ApiError::new(Reason::Conflict, "failed to change the project", "the cluster's upgrade is not finalized");
    Err(error.hint(BEFORE_FINALIZATION))
}
