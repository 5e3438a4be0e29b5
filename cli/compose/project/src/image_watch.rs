//! Maintenance of the source that looks for a project's new images, and notes for the user about the source that
//! follows the project's repository.

use std::collections::BTreeMap;

use quorate_client::{error::CliError, session::Session};
use quorate_commands::{
    compose_state::inventory::{self, WORKLOAD_KINDS},
    sources,
};
use quorate_objects::{
    compose::release::{Release, Source},
    source::{self, IMAGES_SUFFIX, ImageWatch, Settings},
};
use quorate_proto::error::{ApiError, Reason};

use crate::release::Contents;

/// The sources that a project has.
struct ExistingSources {
    follows_repository: bool,
    watches_images: bool,
}

impl ExistingSources {
    async fn read(session: &Session<'_>, project: &str) -> Result<Self, ApiError> {
        let all = sources::list(session, false).await?;
        let has = |name: &str| all.iter().any(|config_map| source::name_of(config_map.name()) == Some(name));
        Ok(Self { follows_repository: has(project), watches_images: has(&source_name(project)) })
    }
}

fn source_name(project: &str) -> String {
    format!("{project}{IMAGES_SUFFIX}")
}

/// Makes the project's source for images match a release that has just been deployed.
pub(crate) async fn update(
    session: &mut Session<'_>,
    project: &str,
    contents: &Contents,
    release: &Release,
) -> Result<(), CliError> {
    if release.source == Source::ImageUpdate {
        return Ok(());
    }
    let existing = ExistingSources::read(session, project).await?;
    if existing.follows_repository && release.source == Source::Up && release.commit.is_none() {
        writeln!(session.console.err, "note: project {project} follows a repository, whose next change replaces this")?;
    }
    let images = contents.images();
    let mut policies = BTreeMap::from_iter(contents.services.iter().flat_map(|it| it.update_policies.clone()));
    // Only an image from a registry is named by its digest.
    for (container, _) in policies.extract_if(.., |name, _| images.get(name).is_none_or(|image| !image.contains('@'))) {
        session.warn(&[format!("service {container} gets no updates, because its image is from no registry")])?;
    }
    if !policies.is_empty() {
        let origin = format!("the images of {}", Vec::from_iter(policies.keys().cloned()).join(", "));
        let watch = ImageWatch { release_digest: String::new(), policies };
        sources::register(session, &source_name(project), &Settings::Images(watch), &origin).await?;
    } else if existing.watches_images {
        sources::remove(session, &source_name(project)).await?;
    }
    Ok(())
}

/// Ends the updates of a project that has no service left.
pub(crate) async fn after_down(session: &mut Session<'_>, project: &str) -> Result<(), CliError> {
    let existing = match ExistingSources::read(session, project).await {
        // A user who may not list the sources could not remove a source either.
        Err(error) if error.reason == Reason::Forbidden => return Ok(()),
        read => read?,
    };
    if existing.watches_images && inventory::list(session, project, WORKLOAD_KINDS).await?.is_empty() {
        sources::remove(session, &source_name(project)).await?;
    }
    if existing.follows_repository {
        let removal = format!("quorate follow remove {project} -n {}", session.namespace());
        writeln!(
            session.console.err,
            "note: a commit that changes the project deploys it again, unless you run `{removal}`"
        )?;
    }
    Ok(())
}
