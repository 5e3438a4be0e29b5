//! The check before the objects of a Compose file are written without `up`.

use quorate_client::{error::CliError, session::Session};
use quorate_compose::{Cluster, Project};
use quorate_proto::error::{ApiError, Reason};

use super::{docker_volumes, image_volumes, namesakes, observed_storage};

/// Fails if the objects of `project`, which was converted without a cluster, would hide, lose or expose data. `is_trial`
/// means that they will not be written.
pub async fn check(session: &mut Session<'_>, project: &Project, is_trial: bool) -> Result<(), CliError> {
    let given_namespace = session.named_namespace.replace(project.id.namespace.clone());
    let observed = observed_storage::storage(session, &project.id.name).await;
    session.named_namespace = given_namespace;
    match observed {
        // Writing objects needs fewer rights than this check, and such a user cannot run `up` either.
        Err(error) if error.reason == Reason::Forbidden => {}
        observed => Box::pin(ensure_data_stays(&observed?, project)).await?,
    }
    let internal_networks = observed_storage::node_summary(session).await?.internal_networks;
    if let Some(service) = quorate_compose::opened_service(project, &internal_networks) {
        let because =
            format!("service {service} has only networks that are `internal` in the cluster, and would be opened");
        return Err(refusal(Reason::Conflict, project, because).hint("deploy it with `quorate compose up`").into());
    }
    if let Some(path) = quorate_compose::unwritable_copy(project) {
        let because = format!("`{path}` would be copied to the cluster, where its service cannot write to it");
        let error = refusal(Reason::Invalid, project, because);
        return Err(error.hint("add `:ro`, or deploy the project with `quorate compose up`").into());
    }
    Box::pin(namesakes::check(session, project, &Vec::from_iter(&project.services))).await?;
    Box::pin(image_volumes::check(session, project, is_trial)).await
}

async fn ensure_data_stays(cluster: &Cluster, project: &Project) -> Result<(), CliError> {
    if let Some(data) = quorate_compose::hidden_data(cluster, project) {
        let error = refusal(Reason::Conflict, project, format!("its services would no longer see the data of {data}"));
        let hint = "update the project with `quorate compose up`, which keeps each mount with its data";
        return Err(error.hint(hint).into());
    }
    // Beside a deployed project, Docker's volumes are a copy for development.
    if cluster.record.is_some() || !cluster.services.is_empty() {
        return Ok(());
    }
    docker_volumes::refuse_takeover(project, |claim| cluster.claims.contains_key(claim)).await
}

fn refusal(reason: Reason, project: &Project, because: String) -> ApiError {
    ApiError::new(reason, format!("failed to apply project {}", project.id.name), because)
}
