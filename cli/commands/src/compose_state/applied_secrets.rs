//! The [versions of the Secrets](super::secret_versions) of a project that is written without `up`.

use quorate_client::{error::CliError, session::Session};
use quorate_compose::Project;
use quorate_manifest::manifest::ManifestObject;

use super::{inventory, quota, secret_versions::SecretVersions};
use crate::resource::compose;

/// Names the Secrets of `project` in its objects among `manifests`. Unless `is_trial`, it also deletes the versions that
/// nothing needs any longer, and makes room for the new ones.
pub async fn prepare(
    session: &mut Session<'_>,
    project: &Project,
    manifests: &mut [ManifestObject],
    is_trial: bool,
) -> Result<(), CliError> {
    let given_namespace = session.named_namespace.replace(project.id.namespace.clone());
    let prepared = Box::pin(prepare_in_namespace(session, project, manifests, is_trial)).await;
    session.named_namespace = given_namespace;
    prepared
}

async fn prepare_in_namespace(
    session: &mut Session<'_>,
    project: &Project,
    manifests: &mut [ManifestObject],
    is_trial: bool,
) -> Result<(), CliError> {
    let versions = Box::pin(SecretVersions::read(session, &project.id.name)).await?;
    let (mut superseded, mut wanted) = (Vec::new(), 0);
    for service in &project.services {
        let mut named = service.clone();
        versions.name(&mut named, false);
        superseded.extend(versions.superseded(service, &named));
        wanted += versions.count_new(std::iter::once(&named));
        let pairs = service.resources.iter().zip(&named.resources).chain([(&service.workload, &named.workload)]);
        for (before, after) in pairs.filter(|(before, after)| before.object != after.object) {
            let before = compose::to_manifest(before, "apply")?.object;
            for manifest in manifests.iter_mut().filter(|manifest| manifest.object == before) {
                *manifest = compose::to_manifest(after, "apply")?;
            }
        }
    }
    if is_trial {
        return Ok(());
    }
    inventory::delete_all(session, &superseded).await?;
    Ok(Box::pin(quota::shorten_revisions(session, &project.id.name, wanted)).await?)
}
