//! The choice of what `down` deletes, which is at most what Docker Compose would.

use std::collections::BTreeSet;

use quorate_args::compose::ComposeDown;
use quorate_client::{
    error::CliError,
    session::{Filter, Session},
};
use quorate_commands::{
    compose_state::{
        inventory::{self, ROUTING_KINDS, SUPPORT_KINDS, service_of},
        observed_storage::MOUNTS_KEY,
        record,
    },
    resource::compose::{self, LocalFiles},
};
use quorate_compose::{
    ClaimRole, Declarations, MountRecord, ONE_OFF_LABEL, Options, PIN_CLAIM, PROJECT_LABEL, ROLE_ANNOTATION,
};
use quorate_objects::{
    kinds::{PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES, PODS},
    object::Object,
};
use quorate_proto::error::ApiError;
use quorate_storage::in_place::HOST_PATH;

use crate::{
    definitions::{self, Definitions},
    deployed::{DeployedProject, DeployedService, Selection},
    prepare,
};

const FAILED: &str = "failed to remove the services";

/// The objects that one `down` deletes.
#[derive(Default)]
pub(crate) struct Plan {
    /// The names of the services that are deleted, including services that have no workload.
    selection: Selection,
    /// Whether no service stays, so that the objects that belong to no particular service are deleted too.
    is_whole: bool,
    /// In start order.
    pub(super) services: Vec<DeployedService>,
    pub(super) one_off_pods: Vec<Object>,
    /// The Services, Ingresses, policies, ConfigMaps and Secrets.
    pub(super) support: Vec<Object>,
    pub(super) claims: Vec<Object>,
    /// The PersistentVolumes of NFS claims. The exports keep their data.
    pub(super) volumes: Vec<Object>,
    /// Whether the record is reduced to what the data that stays needs.
    pub(super) reduces_record: bool,
    pub(super) keeps_pin_claim: bool,
    pub(super) keeps_claims: bool,
    /// What stays, and why.
    pub(super) notes: Vec<String>,
}

impl Plan {
    pub(crate) async fn new(
        session: &mut Session<'_>,
        options: &Options,
        project: &str,
        arguments: &ComposeDown,
    ) -> Result<Self, CliError> {
        let deployed = DeployedProject::load(session, options, project).await?;
        let pods = inventory::list(session, project, &[&PODS]).await?;
        if !arguments.services.is_empty() {
            if arguments.volumes {
                let because = "other services may need the named volumes of these";
                let hint = "omit -v; `quorate compose rm -s -v` deletes anonymous volumes";
                return Err(CliError::usage(FAILED, because, hint));
            }
            // The Service objects stay, so that the services keep their addresses for the next `up`.
            let selection = deployed.select(session, &arguments.services, FAILED)?;
            let services = deployed.selected(&selection).into_iter().cloned().collect();
            let mut plan = Self { selection, services, ..Self::default() };
            plan.one_off_pods = pods.into_iter().filter(|pod| !pod.is_owned() && plan.removes(pod)).collect();
            return Ok(plan);
        }

        let mut all = definitions::services_with_objects(session, project).await?;
        all.extend(pods.iter().filter_map(service_or_run_of).map(str::to_owned));
        let scope = Box::pin(Scope::new(session, options, project, arguments, all.clone())).await?;
        let staying = deployed.services.iter().filter(|service| !scope.selection.contains(&service.name));
        let staying: Vec<&DeployedService> = staying.collect();

        let mut plan =
            Self { is_whole: all.is_subset(&scope.selection), selection: scope.selection, ..Self::default() };
        plan.services = deployed.selected(&plan.selection).into_iter().cloned().collect();
        plan.one_off_pods = pods.into_iter().filter(|pod| !pod.is_owned() && plan.removes(pod)).collect();
        let support = inventory::list(session, project, &[ROUTING_KINDS, SUPPORT_KINDS].concat()).await?;
        plan.support = support.into_iter().filter(|object| plan.removes(object)).collect();
        plan.reduces_record = arguments.volumes && staying.is_empty();

        let is_defined = |name: &&str| scope.declared.as_ref().is_some_and(|it| it.services.contains_key(*name));
        let (inactive, orphans): (Vec<&str>, Vec<&str>) =
            staying.iter().map(|it| it.name.as_str()).partition(is_defined);
        prepare::warn_of_orphans(session, options, &orphans)?;
        if !inactive.is_empty() {
            plan.notes.push(format!("kept {}, whose profiles are not active", inactive.join(", ")));
        }
        Box::pin(plan.add_claims(session, project, scope.declared.as_ref(), &staying, arguments.volumes)).await?;
        Ok(plan)
    }

    /// Returns all objects in the order of their deletion.
    pub(crate) fn objects(&self) -> impl Iterator<Item = &Object> {
        let workloads = self.services.iter().rev().map(|service| &service.workload);
        self.one_off_pods.iter().chain(workloads).chain(&self.support).chain(&self.claims).chain(&self.volumes)
    }

    /// Returns whether one of the project's objects belongs to a service that goes.
    pub(super) fn removes(&self, object: &Object) -> bool {
        service_or_run_of(object).map_or(self.is_whole, |service| self.selection.contains(service))
    }

    async fn add_claims(
        &mut self,
        session: &Session<'_>,
        project: &str,
        declared: Option<&Declarations>,
        staying: &[&DeployedService],
        deletes_volumes: bool,
    ) -> Result<(), ApiError> {
        let claims = inventory::list(session, project, &[&PERSISTENTVOLUMECLAIMS]).await?;
        let with_role = |wanted: Role| claims.iter().filter(move |claim| role(claim, declared) == wanted);
        let forever = "`quorate delete pvc` deletes them";
        if deletes_volumes {
            let mounts: Option<MountRecord> = record::read(session, project, MOUNTS_KEY).await?;
            let has_pin_claim = with_role(Role::Pin).next().is_some();
            self.keeps_pin_claim = mounts.map_or(has_pin_claim, |mounts| mounts.needs_pin_claim());

            // Like Docker, keep a volume that another container mounts, whether that container is running or stopped.
            let pods = session.list(&PODS, &Filter::default()).await?;
            let others = pods.iter().filter(|pod| pod.label(PROJECT_LABEL) != Some(project) || !self.removes(pod));
            let mut in_use: BTreeSet<&str> = others.flat_map(|pod| pod.as_pod().named_claims()).collect();
            let templates = staying.iter().flat_map(|service| service.workload.as_workload().pod_spec().volumes());
            in_use.extend(templates.filter_map(|volume| volume.claim_name()));

            let pin_claims = with_role(Role::Pin).filter(|_| !self.keeps_pin_claim);
            let deletable = with_role(Role::Volume).chain(with_role(Role::Marker)).chain(pin_claims);
            self.claims = deletable.filter(|claim| !in_use.contains(claim.name())).cloned().collect();
            self.volumes = nfs_volumes(session, project, &self.claims).await?;
            let shared = with_role(Role::Volume).filter(|claim| in_use.contains(claim.name()));
            self.note_kept(shared, ", which other pods mount");
            let directories = self.claims.iter().filter(|claim| is_directory(claim));
            let paths: Vec<&str> = directories.filter_map(|claim| claim.annotation(HOST_PATH)).collect();
            if !paths.is_empty() {
                self.notes.push(format!("the files in {} stay, and are no longer backed up", paths.join(", ")));
            }
        } else {
            self.note_kept(with_role(Role::Volume), "; -v deletes them");
        }
        self.keeps_claims = self.claims.len() < claims.len();
        self.note_kept(with_role(Role::Directory), &format!(", which hold the data of bind mounts; {forever}"));
        let remark = format!(", which are external, or which no enabled service in the files mounts; {forever}");
        self.note_kept(with_role(Role::Retained), &remark);
        Ok(())
    }

    fn note_kept<'a>(&mut self, claims: impl Iterator<Item = &'a Object>, remark: &str) {
        let names: Vec<_> = claims.map(Object::name).collect();
        if !names.is_empty() {
            self.notes.push(format!("kept the volumes {}{remark}", names.join(", ")));
        }
    }
}

/// The part of a project that the command's files define.
struct Scope {
    selection: Selection,
    /// `None` without files, when the last `up` decides which volumes `-v` deletes.
    declared: Option<Declarations>,
}

impl Scope {
    async fn new(
        session: &Session<'_>,
        options: &Options,
        project: &str,
        arguments: &ComposeDown,
        mut selection: Selection,
    ) -> Result<Self, ApiError> {
        let definitions = Definitions::read(session, project).await?;
        let Some(files) = definitions.given_files(options) else { return Ok(Self { selection, declared: None }) };
        let removes_orphans = arguments.remove_orphans || prepare::is_set(options, "COMPOSE_REMOVE_ORPHANS");
        let is_implied = options.project_name.is_some() && options.files.is_empty();
        let mut declared = match quorate_compose::declarations(options, &LocalFiles) {
            Ok(declared) => declared,
            // `-p` without `-f` is the remedy that the error below suggests, so it must work with unreadable files.
            Err(_) if is_implied => return Ok(Self { selection, declared: None }),
            Err(error) if arguments.volumes => return Err(suggest_name(compose::load_error(error), project)),
            // Unreadable files still select the services that they defined at the last `up`.
            Err(_) => {
                selection.retain(|name| removes_orphans || definitions.was_defined_by(name, &files));
                return Ok(Self { selection, declared: None });
            }
        };
        selection.retain(|name| match declared.services.contains_key(name) {
            true => declared.enabled.contains(name),
            false => removes_orphans || definitions.was_defined_by(name, &files),
        });
        if removes_orphans {
            declared.enabled.extend(selection.iter().cloned());
        }
        Ok(Self { selection, declared: Some(declared) })
    }
}

/// Returns the service to which an object belongs, also if `compose run` has created the object.
fn service_or_run_of(object: &Object) -> Option<&str> {
    object.label(ONE_OFF_LABEL).or_else(|| service_of(object))
}

/// Adds the way to delete a project whose files cannot be loaded to an error's hint.
pub(crate) fn suggest_name(mut error: ApiError, project: &str) -> ApiError {
    let way_out = format!("to delete the project without its files, use `-p {project}` and no `-f`");
    let hint = match error.hint.take() {
        Some(hint) => format!("{hint}; {way_out}"),
        None => way_out,
    };
    error.hint(hint)
}

/// What `down -v` needs to know of a [`ClaimRole`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    /// A named or an anonymous volume.
    Volume,
    /// A claim that holds the data of a bind mount.
    Directory,
    /// A claim whose deletion deletes no data: the project claim, or a directory in place.
    Marker,
    Pin,
    Retained,
}

fn role(claim: &Object, declared: Option<&Declarations>) -> Role {
    let name = claim.name();
    let is_external = declared.is_some_and(|volumes| volumes.external.contains(name));
    let is_named = declared.is_none_or(|volumes| volumes.named.contains(name));
    let is_anonymous = declared.is_none_or(|volumes| volumes.anonymous.contains(name));
    let volume_if = |is_declared: bool| if is_declared && !is_external { Role::Volume } else { Role::Retained };
    match claim.annotation(ROLE_ANNOTATION).map(ClaimRole::parse) {
        Some(ClaimRole::Named) => volume_if(is_named),
        Some(ClaimRole::Anonymous { service, .. }) => {
            let service = claim.label(ONE_OFF_LABEL).unwrap_or(&service);
            volume_if(declared.is_none_or(|declared| declared.enabled.contains(service)))
        }
        Some(ClaimRole::Directory) if claim.annotation(HOST_PATH).is_some() => Role::Marker,
        Some(ClaimRole::Directory) => Role::Directory,
        Some(ClaimRole::Project) => Role::Marker,
        Some(ClaimRole::Pin) => Role::Pin,
        Some(ClaimRole::Retained) => Role::Retained,
        // Version 0.2 recorded no role, so the name has to tell. `bind` is the project's own directory.
        None if name == "bind" || name.starts_with("bind-") => Role::Directory,
        None if name == PIN_CLAIM => Role::Pin,
        None => volume_if(is_named || is_anonymous),
    }
}

fn is_directory(claim: &Object) -> bool {
    claim.annotation(ROLE_ANNOTATION).map(ClaimRole::parse) == Some(ClaimRole::Directory)
}

/// Returns the PersistentVolumes of NFS claims.
async fn nfs_volumes(session: &Session<'_>, project: &str, claims: &[Object]) -> Result<Vec<Object>, ApiError> {
    // Only the claim of an NFS volume has no storage class. Listing volumes needs cluster-wide rights.
    let nfs_claims: Vec<&Object> = claims.iter().filter(|claim| claim.as_storage().class_name() == Some("")).collect();
    if nfs_claims.is_empty() {
        return Ok(Vec::new());
    }
    let mut volumes = inventory::list(session, project, &[&PERSISTENTVOLUMES]).await?;
    volumes.retain(|volume| nfs_claims.iter().any(|claim| is_reserved_for(volume, claim)));
    Ok(volumes)
}

/// Returns whether a volume belongs to a claim. Any editor of a claim can make it name a volume, so only the volume's
/// own reference counts.
fn is_reserved_for(volume: &Object, claim: &Object) -> bool {
    let reference = volume.as_volume().claim_ref();
    let is_same_claim = reference.uid().is_none_or(|uid| uid == claim.uid());
    reference.namespace() == claim.namespace() && reference.name() == Some(claim.name()) && is_same_claim
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn claim(name: &str, annotation: Option<&str>) -> Object {
        let mut metadata = json!({"name": name});
        if let Some(annotation) = annotation {
            metadata["annotations"][ROLE_ANNOTATION] = json!(annotation);
        }
        Object::from_value(json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata})).unwrap()
    }

    #[test]
    fn volumes_that_the_file_has_given_up_are_kept() {
        let directory = tempfile::tempdir().unwrap();
        let text = "name: shop\nvolumes: {my_data: , unused: , extra: , shared: {external: true}}\nservices:\n  \
             db: {image: i, volumes: [/cache, 'my_data:/a']}\n  off: {image: i, profiles: [p], volumes: ['extra:/a']}";
        std::fs::write(directory.path().join("compose.yaml"), text).unwrap();
        let options = Options { working_directory: directory.path().to_owned(), ..Options::default() };
        let declared = quorate_compose::declarations(&options, &LocalFiles).unwrap();
        for (name, annotation, expected) in [
            ("my-data", Some("named"), Role::Volume),
            ("my-data", None, Role::Volume),
            ("db-cache", None, Role::Volume),
            ("db-state", Some("anonymous:db:/state"), Role::Volume),
            ("shared", Some("named"), Role::Retained),
            ("shared", None, Role::Retained),
            ("unused", Some("named"), Role::Retained),
            ("extra", Some("named"), Role::Retained),
            ("off-state", Some("anonymous:off:/state"), Role::Retained),
            ("other-state", Some("anonymous:other:/state"), Role::Retained),
            ("removed", Some("named"), Role::Retained),
            ("db-removed", None, Role::Retained),
        ] {
            assert_eq!(role(&claim(name, annotation), Some(&declared)), expected, "{name} {annotation:?}");
        }
    }

    #[test]
    fn only_named_and_anonymous_volumes_are_deleted() {
        for (name, annotation, expected) in [
            ("data", None, Role::Volume),
            ("bind-data", None, Role::Directory),
            ("bind", None, Role::Directory),
            ("compose-node", None, Role::Pin),
            ("bind-cache", Some("named"), Role::Volume),
            ("bind-data", Some("anonymous:bind:/data"), Role::Volume),
            ("bind-data", Some("directory"), Role::Directory),
            ("data", Some("retained"), Role::Retained),
        ] {
            assert_eq!(role(&claim(name, annotation), None), expected, "{name} {annotation:?}");
        }
    }

    #[test]
    fn only_a_file_that_docker_refuses_hides_the_volumes() {
        let directory = tempfile::tempdir().unwrap();
        let options = Options { working_directory: directory.path().to_owned(), ..Options::default() };
        let load = |keys: &str| {
            let text = format!("name: shop\nservices: {{db: {{{keys}}}}}\nvolumes: {{data: }}");
            std::fs::write(directory.path().join("compose.yaml"), text).unwrap();
            quorate_compose::declarations(&options, &LocalFiles)
        };
        for keys in [
            "image: '${UNSET}', ports: ['${UNSET}:80'], volumes: ['${UNSET}/a:/a']",
            "image: i, env_file: missing.env, volumes: ['./missing.conf:/a:ro']",
            "image: i, network_mode: 'container:other', volumes_from: ['container:other']",
            "image: i, volumes: [{type: image, source: i, target: /a}]",
        ] {
            assert!(load(keys).unwrap().enabled.contains("db"), "{keys}");
        }
        for keys in ["image: '${UNSET:?}'", "imgae: i", "image: ["] {
            let error = suggest_name(compose::load_error(load(keys).unwrap_err()), "shop");
            assert!(error.hint.unwrap().contains("`-p shop`"), "{keys}");
        }
    }

    #[test]
    fn volume_counts_as_the_claims_only_if_it_names_the_claim() {
        let mut own = claim("share", None);
        own.set(&["metadata", "namespace"], "shop");
        own.set(&["metadata", "uid"], "1");
        for (reference, expected) in [
            (json!({"namespace": "shop", "name": "share", "uid": "1"}), true),
            (json!({"namespace": "shop", "name": "share"}), true),
            (json!({"namespace": "blog", "name": "share"}), false),
            (json!({"namespace": "shop", "name": "share", "uid": "2"}), false),
            (json!(null), false),
        ] {
            let volume = json!({"kind": "PersistentVolume", "apiVersion": "v1", "metadata": {"name": "shop.share"}, "spec": {"claimRef": reference}});
            assert_eq!(is_reserved_for(&Object::from_value(volume).unwrap(), &own), expected, "{reference}");
        }
    }
}
