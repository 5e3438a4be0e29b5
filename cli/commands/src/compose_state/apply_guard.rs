//! The check before the objects of a Compose file are written without `up`.

use quorate_client::{error::CliError, session::Session};
use quorate_compose::Project;
use quorate_proto::error::{ApiError, Reason};

use super::{image_volumes, namesakes, observed_storage};

/// Fails if the objects of `project`, which was converted without a cluster, would hide or lose data. `is_trial`
/// means that they will not be written.
pub async fn check(session: &mut Session<'_>, project: &Project, is_trial: bool) -> Result<(), CliError> {
    ensure_data_stays(session, project).await?;
    if let Some(path) = quorate_compose::unwritable_copy(project) {
        let because = format!("`{path}` would be copied to the cluster, where its service cannot write to it");
        let error = ApiError::new(Reason::Invalid, format!("failed to apply project {}", project.id.name), because);
        return Err(error.hint("add `:ro`, or deploy the project with `quorate compose up`").into());
    }
    Box::pin(namesakes::check(session, project, &Vec::from_iter(&project.services))).await?;
    Box::pin(image_volumes::check(session, project, is_trial)).await
}

async fn ensure_data_stays(session: &mut Session<'_>, project: &Project) -> Result<(), ApiError> {
    let name = &project.id.name;
    let given_namespace = session.named_namespace.replace(project.id.namespace.clone());
    let observed = observed_storage::storage(session, name).await;
    session.named_namespace = given_namespace;
    let cluster = match observed {
        // Writing objects needs fewer rights than this check, and such a user cannot run `up` either.
        Err(error) if error.reason == Reason::Forbidden => return Ok(()),
        result => result?,
    };
    let Some(data) = quorate_compose::hidden_data(&cluster, project) else { return Ok(()) };
    let because = format!("its services would no longer see the data of {data}");
    let error = ApiError::new(Reason::Conflict, format!("failed to apply project {name}"), because);
    Err(error.hint("update the project with `quorate compose up`, which keeps each mount with its data"))
}
