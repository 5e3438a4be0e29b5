//! The first steps of `up`, `pull` and `build`: finding the project and selecting its services.

use std::io;

use quorate_client::session::Session;
use quorate_commands::{
    compose_state::secret_versions::SecretVersions,
    resource::compose::{self, LocalFiles},
};
use quorate_compose::{ClaimRole, FileSystem, Options, Project, ProjectId, Service, dns_label};
use quorate_proto::error::ApiError;

use crate::site;

/// Switches the session to the project's namespace.
pub(crate) fn select(session: &mut Session<'_>, options: &Options) -> Result<ProjectId, ApiError> {
    let id = quorate_compose::identify(options, &LocalFiles).map_err(compose::load_error)?;
    session.named_namespace = Some(id.namespace.clone());
    Ok(id)
}

/// Switches the session to the project's namespace, and returns the options with the cluster's facts.
pub(crate) async fn open(session: &mut Session<'_>, options: &Options) -> Result<Options, ApiError> {
    let id = select(session, options)?;
    let mut site = Box::pin(site::observe(session, &id)).await?;
    if options.recorded_files.is_some() {
        site.local_node.clone_from(&options.site.local_node);
    }
    Ok(Options { site, ..options.clone() })
}

/// Converts the project without printing its warnings, some of which depend on its images.
pub(crate) fn convert_silently(options: &Options) -> Result<Project, ApiError> {
    quorate_compose::convert(options, &LocalFiles).map_err(compose::load_error)
}

/// Converts the project before its images are known. The result tells the images, and is never written.
pub(crate) fn draft(options: &Options) -> Result<Project, ApiError> {
    draft_from(options, &LocalFiles)
}

/// Like [`draft`], with another view of the files.
pub(crate) fn draft_from(options: &Options, files: &dyn FileSystem) -> Result<Project, ApiError> {
    let mut options = options.clone();
    // Without its image, a service mounts every anonymous volume that it has ever had. The volumes of earlier images
    // may be on other nodes, so only the final conversion can tell a conflict.
    for claim in options.site.cluster.iter_mut().flat_map(|cluster| cluster.claims.values_mut()) {
        if matches!(claim.role, Some(ClaimRole::Anonymous { .. })) {
            claim.node = None;
        }
    }
    quorate_compose::convert(&options, files).map_err(compose::load_error)
}

/// Names the Secrets of all services after their stored versions. `one_off` is the service that gets a single pod,
/// and `suffix` ends the new names.
pub(crate) async fn name_secrets(
    session: &Session<'_>,
    project: &mut Project,
    one_off: Option<&String>,
    suffix: &str,
) -> Result<(), ApiError> {
    let mut versions = Box::pin(SecretVersions::read(session, &project.id.name)).await?;
    suffix.clone_into(&mut versions.suffix);
    for service in &mut project.services {
        let is_one_off = one_off == Some(&service.name);
        versions.name(service, is_one_off);
    }
    Ok(())
}

/// Returns whether one of Docker Compose's boolean variables is true.
pub(crate) fn is_set(options: &Options, variable: &str) -> bool {
    options.environment.get(variable).is_some_and(|value| matches!(value.to_lowercase().as_str(), "1" | "true"))
}

/// Tells the user that the project has services which the given files do not define.
pub(crate) fn warn_of_orphans(session: &mut Session<'_>, options: &Options, orphans: &[&str]) -> io::Result<()> {
    if orphans.is_empty() || is_set(options, "COMPOSE_IGNORE_ORPHANS") {
        return Ok(());
    }
    let names = orphans.join(", ");
    writeln!(
        session.console.err,
        "warning: kept {names}, which other files have defined (--remove-orphans deletes them)"
    )
}

/// Returns the services that a command works on.
pub(crate) fn selected(project: &Project) -> Vec<&Service> {
    project.services.iter().filter(|service| service.is_selected).collect()
}

/// Deselects the services that were selected only as dependencies of `names`.
pub(crate) fn deselect_dependencies(project: &mut Project, names: &[String]) {
    for service in &mut project.services {
        let is_named = is_named(service, names);
        service.is_selected &= is_named;
    }
}

/// Returns whether the command line names a service. A command line without names selects all services.
pub(crate) fn is_named(service: &Service, names: &[String]) -> bool {
    names.is_empty() || names.iter().any(|name| runs(service, name))
}

/// Returns whether a workload runs the service that the file calls `name`. Services that share a
/// network namespace share a workload.
pub(crate) fn runs(service: &Service, name: &str) -> bool {
    container_names(service).contains(&dns_label(name).as_str())
}

/// Returns the names of a service's containers, which are those of the services that share its workload.
pub(crate) fn container_names(service: &Service) -> Vec<&str> {
    let containers = service.workload.object["spec"]["template"]["spec"]["containers"].as_array();
    containers.into_iter().flatten().filter_map(|container| container["name"].as_str()).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use quorate_compose::{Cluster, ExistingClaim, Site};

    use super::*;

    #[test]
    fn volumes_of_earlier_images_do_not_conflict_in_a_draft() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("compose.yaml"), "name: shop\nservices: {db: {image: i}}").unwrap();
        let mut cluster = Cluster::default();
        for (name, path, node) in [("db-old", "/old", "n1"), ("db-new", "/new", "n2")] {
            let role = Some(ClaimRole::Anonymous { service: "db".to_owned(), path: path.to_owned() });
            let node = Some(node.to_owned());
            let claim = ExistingClaim { is_own: true, role, is_bound: true, node, ..ExistingClaim::default() };
            cluster.claims.insert(name.to_owned(), claim);
        }
        let site = Site { cluster: Some(cluster), ..Site::default() };
        let options = Options { working_directory: directory.path().to_owned(), site, ..Options::default() };
        let conflict = convert_silently(&options).unwrap_err();
        assert!(conflict.because.contains("db must run on one node"), "{conflict}");
        assert_eq!(draft(&options).unwrap().services[0].images, ["i"]);
    }
}
