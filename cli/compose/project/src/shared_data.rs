//! Protection of a directory from a second instance of the service that has its data there.
//!
//! A forgotten `-p` or a renamed directory makes `up` create a new project beside the old one.

use std::path::Path;

use quorate_client::{
    error::CliError,
    session::{Filter, Session},
    volumes,
};
use quorate_commands::{compose_state::inventory::WORKLOAD_KINDS, resource::compose, scale};
use quorate_compose::{Options, PROJECT_LABEL, Project, Service};
use quorate_objects::{kinds::DEPLOYMENTS, object::Object};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::volume::VolumeRequest,
};
use quorate_storage::writers::{ProjectWriter, Writer};

use crate::{prepare, takeover::resolve};

/// Checks that no other project, running or stopped, has one of the new services on the same directory.
pub(crate) async fn check_other_projects(
    session: &Session<'_>,
    project: &Project,
    options: &Options,
    one_off: Option<&String>,
) -> Result<(), CliError> {
    let site = &options.site;
    let is_deployed =
        |service: &Service| site.cluster.as_ref().is_some_and(|it| it.services.contains_key(&service.name));
    let mut new_writers = Vec::new();
    for service in
        prepare::selected(project).into_iter().filter(|service| !is_deployed(service) && one_off != Some(&service.name))
    {
        let workload = workload_of(service)?;
        new_writers.extend(Writer::all_in(&workload, |_| None).into_iter().map(|writer| (service, writer)));
    }
    if new_writers.is_empty() {
        return Ok(());
    }
    let others = Box::pin(project_writers(session)).await?;
    let mut errors = Vec::new();
    for (service, own) in new_writers {
        let node = service.storage.node.as_deref().or(site.local_node.as_deref());
        let is_local = node.is_some() && node == site.local_node.as_deref() && options.recorded_files.is_none();
        for ProjectWriter { writer: other, node: other_node } in
            others.iter().filter(|it| it.writer.is_duplicate_of(&own))
        {
            let Some(relation) = relate(&own.path, &other.path, is_local) else { continue };

            if node.zip(other_node.as_deref()).is_none_or(|(own, other)| own == other) {
                errors.push(refusal(&own, other, relation));
            }
        }
    }
    CliError::if_any(errors)
}

/// How the directory of a new service matches the directory of an existing service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Relation {
    Same,
    /// The existing service's directory has vanished. A running container has followed it to its new name.
    Renamed,
}

/// Returns how two directories match, if they do. `is_local` may be set only on the node that has the paths, because it
/// makes this function read the disk.
fn relate(own: &Path, other: &Path, is_local: bool) -> Option<Relation> {
    if own == other || (is_local && resolve(own) == resolve(other)) {
        return Some(Relation::Same);
    }
    let has_vanished = is_local && matches!(other.try_exists(), Ok(false));
    (has_vanished && own.file_name() == other.file_name() && own.exists()).then_some(Relation::Renamed)
}

fn refusal(own: &Writer, other: &Writer, relation: Relation) -> ApiError {
    let (project, path) = (other.project.as_deref().unwrap_or_default(), own.path.display());
    let place = match relation {
        Relation::Same => path.to_string(),
        Relation::Renamed => format!("{}, which seems to have been renamed to {path}", other.path.display()),
    };
    let because = format!("project {project} has the same service on {place}, and two would corrupt its files");
    let namespace = if other.namespace == project { String::new() } else { format!(" -n {}", other.namespace) };
    ApiError::new(Reason::Conflict, format!("failed to start service {}", own.container), because).hint(format!(
        "to update that project, add `-p {project}{namespace}`; to replace it, first run `quorate compose -p \
         {project}{namespace} down`; to run both, use `up --share-data`"
    ))
}

/// Returns the host paths that the projects of the cluster write to.
async fn project_writers(session: &Session<'_>) -> Result<Vec<ProjectWriter>, ApiError> {
    let request = VolumeRequest::Writers { namespace: session.namespace().to_owned() };
    match volumes::request(&session.client, request, "failed to check the directories of other projects").await {
        // A user who may not create pods there may still be allowed to list the workloads.
        Err(error) if error.reason == Reason::Forbidden => {}
        writers => return writers,
    }
    let filter = Filter { labels: PROJECT_LABEL.to_owned(), ..Filter::everywhere() };
    let mut workloads = Vec::new();
    for kind in WORKLOAD_KINDS {
        match session.list(kind, &filter).await {
            Err(error) if error.reason == Reason::Forbidden => {}
            listed => workloads.extend(listed?),
        }
    }
    let writers = workloads.iter().flat_map(|workload| Writer::all_in(workload, |_| None));
    Ok(writers.map(|writer| ProjectWriter { writer, node: None }).collect())
}

/// Asks or warns before a flag gives replicas to a service that its file runs alone. `draft` has the file's numbers.
pub(crate) async fn confirm_scaling(
    session: &mut Session<'_>,
    draft: &Project,
    scaled: &[&str],
) -> Result<(), CliError> {
    for service in draft.services.iter().filter(|it| scaled.iter().any(|name| prepare::runs(it, name))) {
        let workload = workload_of(service)?;
        if workload.as_workload().replicas().is_some_and(|replicas| replicas > 1) {
            continue;
        }
        let stored = session.find(&DEPLOYMENTS, &service.name).await?;
        let replicas = stored.as_ref().and_then(|stored| stored.as_workload().replicas()).unwrap_or_default();
        let Some(warning) = scale::shared_data_warning(session, &workload).await?.filter(|_| replicas <= 1) else {
            continue;
        };
        if scale::is_interactive(session) {
            scale::confirm(session, &service.name, &warning)?;
        } else if stored.is_none() {
            // The cluster warns only when a workload changes.
            session.warn(&[warning])?;
        }
    }
    Ok(())
}

fn workload_of(service: &Service) -> Result<Object, CliError> {
    Ok(compose::to_manifest(&service.workload, "apply")?.object)
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink};

    use super::*;

    #[test]
    fn directory_is_recognized_through_a_link_and_after_a_rename() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        for directory in ["shop/data", "blog/data"] {
            fs::create_dir_all(path(directory)).unwrap();
        }
        symlink("shop", path("link")).unwrap();
        let relation = |own: &str, other: &str, is_local| relate(&path(own), &path(other), is_local);
        assert_eq!(relation("shop/data", "shop/data", false), Some(Relation::Same));
        assert_eq!(relation("link/data", "shop/data", true), Some(Relation::Same));
        assert_eq!(relation("shop/data", "old/data", true), Some(Relation::Renamed));
        assert_eq!(relation("shop/data", "old/data", false), None);
        assert_eq!(relation("new/data", "old/data", true), None);
        assert_eq!(relation("shop/data", "blog/data", true), None);
    }
}
