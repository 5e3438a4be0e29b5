//! The record of which files have defined each service of a project, and under which names.
//!
//! Several files and directories can share a project's name, so a command cannot take the absence of a service from
//! its own files for a wish to delete it.
//!
//! Invariant: without `--remove-orphans`, a service is deleted only by files that define it, or once did.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use quorate_client::session::Session;
use quorate_commands::{
    compose_state::{
        inventory::{self, ROUTING_KINDS, SUPPORT_KINDS, WORKLOAD_KINDS, service_of},
        record,
    },
    resource::compose::{self, LocalFiles},
};
use quorate_compose::{
    ClaimRole, Declarations, Dependency, Options, Project, ProjectId, ROLE_ANNOTATION, Service, dns_label,
};
use quorate_objects::{kinds::PERSISTENTVOLUMECLAIMS, object::Object};
use quorate_proto::error::{ApiError, Reason};
use serde::{Deserialize, Serialize};

/// The key of the record that lists the files of the last `up`.
const FILES_KEY: &str = "files";

/// The key of the record with the [`Definitions`].
pub(crate) const DEFINITIONS_KEY: &str = "definitions";

/// Stored as JSON, so fields can only be added.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Definitions {
    /// The project's name as Docker Compose normalises it.
    name: Option<String>,
    /// The definition of each service, by the name of its workload.
    services: BTreeMap<String, Definition>,
    /// The name in the file of each service, by its DNS label.
    service_names: BTreeMap<String, String>,
    /// The name in the file of each named volume, by its claim.
    volumes: BTreeMap<String, String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Definition {
    /// The files of the last `up` that has written the service.
    files: Vec<PathBuf>,
    dependencies: Vec<Dependency>,
}

/// The files that define a project, and the names in them.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Origin {
    files: Vec<PathBuf>,
    volume_names: BTreeMap<String, String>,
    service_names: BTreeMap<String, String>,
}

impl Origin {
    pub(crate) fn read(options: &Options) -> Result<Self, ApiError> {
        let files = quorate_compose::file_paths(options, &LocalFiles).map_err(compose::load_error)?;
        let declared = quorate_compose::declarations(options, &LocalFiles).map_err(compose::load_error)?;
        Ok(Self { files, volume_names: declared.volume_names, service_names: declared.services })
    }
}

impl Definitions {
    /// Reads the record. Version 0.3 wrote no definitions, but its `up` deleted the services of all other files, so the
    /// recorded files define every service.
    pub(crate) async fn read(session: &Session<'_>, project: &str) -> Result<Self, ApiError> {
        if let Some(stored) = record::read::<Option<Self>>(session, project, DEFINITIONS_KEY).await? {
            return Ok(stored);
        }
        let files: Vec<PathBuf> = record::read(session, project, FILES_KEY).await?;
        let mut definitions = Self::default();
        if !files.is_empty() {
            for service in services_with_objects(session, project).await? {
                definitions.services.insert(service, Definition { files: files.clone(), dependencies: Vec::new() });
            }
        }
        Ok(definitions)
    }

    /// Records that `services` are about to be written from these files.
    pub(crate) async fn commit(
        mut self,
        session: &Session<'_>,
        origin: &Origin,
        project: &Project,
        services: &[&Service],
    ) -> Result<(), ApiError> {
        let Origin { files, volume_names, service_names } = origin.clone();
        self.name = Some(project.id.engine_name.clone());
        self.volumes.extend(volume_names);
        self.service_names.extend(service_names);
        for Service { name, dependencies, .. } in services {
            self.services.insert(name.clone(), Definition { files: files.clone(), dependencies: dependencies.clone() });
        }
        record::write(session, &project.id.name, DEFINITIONS_KEY, &self).await?;
        record::write(session, &project.id.name, FILES_KEY, &files).await
    }

    /// Returns whether all files that have defined a service are among `files`. Standard input is never the same twice.
    pub(crate) fn was_defined_by(&self, service: &str, files: &[PathBuf]) -> bool {
        let is_given = |file: &PathBuf| files.contains(file) && file != Path::new("-");
        self.services.get(service).is_some_and(|definition| definition.files.iter().all(is_given))
    }

    /// Returns the project's name as Docker Compose normalises it.
    pub(crate) fn name(&self) -> Option<&str> {
        self.name.as_deref()
    }

    /// Returns the dependencies that a service had when it was written.
    pub(crate) fn dependencies(&self, service: &str) -> Vec<Dependency> {
        self.services.get(service).map(|definition| definition.dependencies.clone()).unwrap_or_default()
    }

    /// Returns the files that a command works with. With only `-p`, the files in the working directory may belong to
    /// another project, and the command then concerns all services.
    pub(crate) fn given_files(&self, options: &Options) -> Option<Vec<PathBuf>> {
        let files = quorate_compose::file_paths(options, &LocalFiles).ok()?;
        let is_implied = options.project_name.is_some() && options.files.is_empty();
        let is_known = |definition: &Definition| definition.files.iter().any(|file| files.contains(file));
        let are_foreign = is_implied && !self.services.is_empty() && !self.services.values().any(is_known);
        (!are_foreign).then_some(files)
    }

    /// Fails if the files have a volume or a service that would take the place of a deployed one with another name.
    fn check_names(&self, declared: &Declarations, files: &[PathBuf], objects: &[Object]) -> Result<(), ApiError> {
        let is_claim = |object: &&Object| object.kind() == PERSISTENTVOLUMECLAIMS.kind;
        let has_claim = |claim: &str| objects.iter().filter(is_claim).any(|object| object.name() == claim);
        for (claim, name) in &declared.volume_names {
            if let Some(other) = self.volumes.get(claim).filter(|other| *other != name && has_claim(claim)) {
                let because = format!("it and the deployed volume `{other}` both become the claim {claim}");
                let error = ApiError::new(Reason::Conflict, format!("failed to select volume `{name}`"), because);
                return Err(error.hint(format!("rename it; to use that data, give it `name: {other}`")));
            }
        }
        // The anonymous volumes of a service outlive its workload.
        let owner = |object: &Object| match object.annotation(ROLE_ANNOTATION).map(ClaimRole::parse) {
            Some(ClaimRole::Anonymous { service, .. }) => Some(service),
            _ => service_of(object).map(str::to_owned),
        };
        let deployed: BTreeSet<String> = objects.iter().filter_map(owner).collect();
        for (label, name) in &declared.services {
            let other = self.service_names.get(label).filter(|other| *other != name && deployed.contains(label));
            // In its own files, the service has only been renamed.
            if let Some(other) = other.filter(|_| !self.was_defined_by(label, files)) {
                let because = format!("it and the service `{other}` of other files both become {label}");
                let error = ApiError::new(Reason::Conflict, format!("failed to select service `{name}`"), because);
                return Err(error.hint("rename it"));
            }
        }
        Ok(())
    }

    /// Returns the name of the deployed project, if it differs from that of `id`.
    fn other_name(&self, id: &ProjectId, files: &[PathBuf]) -> Option<String> {
        if let Some(name) = &self.name {
            return (*name != id.engine_name).then(|| name.clone());
        }
        // Version 0.3 has recorded only the files, whose directory is the usual source of the name.
        let deployed = self.services.values().next()?.files.first().filter(|file| !files.contains(file))?;
        let directory = deployed.parent()?.file_name()?.to_str()?.to_lowercase();
        let is_valid = directory.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_".contains(letter));
        (is_valid && dns_label(&directory) == id.name && directory != id.engine_name).then_some(directory)
    }
}

/// Returns the names of the services of which the cluster has any object.
pub(crate) async fn services_with_objects(session: &Session<'_>, project: &str) -> Result<BTreeSet<String>, ApiError> {
    let objects = inventory::list(session, project, &[WORKLOAD_KINDS, ROUTING_KINDS, SUPPORT_KINDS].concat()).await?;
    Ok(objects.iter().filter_map(service_of).map(str::to_owned).collect())
}

/// Fails if a name of the project, of a service or of a volume would select something that has another name in Docker.
pub(crate) async fn check_names(session: &Session<'_>, options: &Options, id: &ProjectId) -> Result<(), ApiError> {
    // The dashboard knows a project only by its label.
    if options.ignores_files {
        return Ok(());
    }
    let observed = async {
        let definitions = Definitions::read(session, &id.name).await?;
        let objects =
            inventory::list(session, &id.name, &[WORKLOAD_KINDS, &[&PERSISTENTVOLUMECLAIMS]].concat()).await?;
        Ok::<_, ApiError>((definitions, objects))
    };
    let (definitions, objects) = match observed.await {
        // A user who may not read these objects can run only the commands that change nothing of the project.
        Err(error) if error.reason == Reason::Forbidden => return Ok(()),
        observed => observed?,
    };
    let files = definitions.given_files(options).unwrap_or_default();
    if let Some(other) = definitions.other_name(id, &files).filter(|_| !objects.is_empty()) {
        let because = format!("it and the deployed project {other} both have the name {} in the cluster", id.name);
        let error = ApiError::new(Reason::Conflict, format!("failed to select project {}", id.engine_name), because);
        return Err(error.hint(format!("use `-p {other}` for that project, and another name or -n for this one")));
    }
    match quorate_compose::declarations(options, &LocalFiles) {
        Ok(declared) if !files.is_empty() => definitions.check_names(&declared, &files, &objects),
        // Each command that needs the files reports why they cannot be read.
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn paths(files: &str) -> Vec<PathBuf> {
        files.split(' ').map(PathBuf::from).collect()
    }

    fn deployed_from(files: &str) -> Definitions {
        let definition = Definition { files: paths(files), dependencies: Vec::new() };
        Definitions { services: BTreeMap::from([("web".to_owned(), definition)]), ..Definitions::default() }
    }

    #[test]
    fn only_all_of_its_files_speak_for_a_service() {
        for (recorded, given, expected) in [
            ("/a/c.yaml", "/a/c.yaml", true),
            ("/a/c.yaml", "/a/c.yaml /a/more.yaml", true),
            ("/a/c.yaml /a/more.yaml", "/a/c.yaml", false),
            ("/a/c.yaml", "/a/more.yaml", false),
            ("/a/c.yaml", "/old/a/c.yaml", false),
            ("-", "-", false),
        ] {
            assert_eq!(deployed_from(recorded).was_defined_by("web", &paths(given)), expected, "{recorded}: {given}");
        }
        assert!(!deployed_from("/a/c.yaml").was_defined_by("unrecorded", &paths("/a/c.yaml")));
    }

    #[test]
    fn names_that_share_a_label_are_told_apart() {
        let id = |name: &str| ProjectId { name: "my-app".into(), namespace: "my-app".into(), engine_name: name.into() };
        let (own, other) = (paths("/srv/my_app/c.yaml"), paths("/srv/my-app/c.yaml"));
        let mut definitions = deployed_from("/srv/my_app/c.yaml");
        assert_eq!(definitions.other_name(&id("my-app"), &other).as_deref(), Some("my_app"));
        assert_eq!(definitions.other_name(&id("my-app"), &own), None, "the file may set that name");
        definitions.name = Some("my_app".to_owned());
        assert_eq!(definitions.other_name(&id("my-app"), &own).as_deref(), Some("my_app"));
        assert_eq!(definitions.other_name(&id("my_app"), &other), None);
    }

    #[test]
    fn other_spelling_does_not_select_a_deployed_service_or_volume() {
        let names = |label: &str, name: &str| BTreeMap::from([(label.to_owned(), name.to_owned())]);
        let mut definitions = deployed_from("/a/c.yaml");
        definitions.service_names = names("web", "Web");
        definitions.volumes = names("db-data", "db_data");
        let metadata = json!({"name": "db-data", "annotations": {ROLE_ANNOTATION: "anonymous:web:/data"}});
        let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata});
        let objects = [Object::from_value(claim).unwrap()];
        let of_service = Declarations { services: names("web", "web"), ..Declarations::default() };
        let of_volume = Declarations { volume_names: names("db-data", "db-data"), ..Declarations::default() };
        for (declared, file, is_accepted) in
            [(&of_service, "/a/c.yaml", true), (&of_service, "/a/two.yaml", false), (&of_volume, "/a/c.yaml", false)]
        {
            assert_eq!(definitions.check_names(declared, &paths(file), &objects).is_ok(), is_accepted, "{declared:?}");
            assert!(definitions.check_names(declared, &paths(file), &[]).is_ok(), "nothing is deployed");
        }
    }
}
