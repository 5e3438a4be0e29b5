//! `quorate compose restore`: replace a project's data, bring it back on another node, or create it again.
//!
//! The client chooses the backups, and the project's operation takes the steps. Each of them can be repeated.
//!
//! Invariant: nothing is changed before the confirmation, and no object that exists is replaced.

mod plan;

use std::io::Read;

use quorate_args::{compose::ComposeRestore, volume::OperationWaitArgs};
use quorate_client::{error::CliError, output::short_backup_id, session::Session};
use quorate_objects::compose::{
    PROJECT_CLAIM,
    release::{CopyKind, CopyPart},
};
use quorate_objects::{
    kinds::{CONFIGMAPS, NAMESPACES},
    object::Object,
    source,
};
use quorate_proto::{
    error::{ApiError, Reason},
    ids::RequestId,
    rpc::volume::{BackupSnapshot, Intent, RestoredObjects, StandbyStatus},
};
use quorate_storage::volume_backup::{
    namespace_identity::NAMESPACE_IDENTITY,
    selection::{self, SelectError},
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use self::plan::{Plan, Situation};
use super::{Project, by_node, node_name};
use crate::volume::{
    backups, format,
    namespace_restore::{refusals, restore_objects},
    restore::replace_once,
    standby,
};

/// The backups from which a project is restored.
struct Sources {
    /// Those of the namespace's volumes, oldest first.
    volumes: Vec<BackupSnapshot>,
    /// The one of them that the user has named.
    named: Option<BackupSnapshot>,
    /// What the site backup would create. It is read only if the project has no services, or if the user has named it.
    objects: Option<RestoredObjects>,
    /// Whether the user was refused the site backup.
    is_tenant: bool,
}

/// The restore of a project in the session's namespace, in the steps between which its release can change.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Restoration {
    name: String,
    plan: Plan,
    node: Option<String>,
    force: bool,
    /// The site backup that has the project's objects, if the cluster lacks them.
    site_backup: Option<String>,
    /// The namespace that new claims need otherwise.
    namespace: Option<Value>,
    /// The ID of the release that has written the newest of the chosen backups. A release can run on older data, which it
    /// migrates, but not on newer data.
    pub release: Option<String>,
    /// Whether the restored Compose files were backed up with another release.
    pub has_other_files: bool,
    /// The claims of each standby that takes over, instead of a backup.
    #[serde(default)]
    standbys: Vec<Vec<String>>,
    /// Whether the standby has taken over by itself.
    #[serde(default)]
    is_takeover: bool,
}

fn failed(name: &str) -> String {
    format!("failed to restore project {name}")
}

impl Restoration {
    /// Chooses the backups and prints them. A project of which nothing is left comes back on `local_node` by default.
    ///
    /// # Errors
    /// Fails unless it is clear which backup is meant.
    pub async fn plan(
        session: &mut Session<'_>,
        name: &str,
        arguments: &ComposeRestore,
        local_node: Option<&str>,
    ) -> Result<Self, CliError> {
        let what = failed(name);
        let is_restored = |standby: &StandbyStatus| standby.project.as_deref() == Some(name);
        Box::pin(standby::check_no_failover(session, is_restored, arguments.snapshot.is_some(), &what)).await?;
        let project = Box::pin(Project::load(session, name)).await?;
        let nodes = match super::list_nodes(session).await {
            Err(error) if error.reason == Reason::Forbidden => Vec::new(),
            listed => listed?,
        };
        let sources = Box::pin(Sources::read(session, &project, name, arguments.snapshot.as_deref(), &what)).await?;
        // Only an administrator may choose a node.
        let default_node = local_node.filter(|_| project.volumes.is_empty() && !sources.is_tenant);
        let node = arguments.node.as_deref().map(node_name).or(default_node);
        let plan = Plan::new(&Situation {
            name,
            project: &project,
            sources: &sources,
            nodes: &nodes,
            node,
            is_point_in_time: arguments.snapshot.is_some() && sources.named.is_none(),
            namespace: session.namespace(),
            now: session.clock.wall().as_second(),
            what: &what,
        })?;
        print_plan(session, &project, &sources, &plan)?;
        if let Some(target) = nodes.iter().find(|listed| Some(listed.name()) == node) {
            warn_of_obstacles(session, &project, target)?;
        }
        let newest = sources.volumes.iter().rfind(|backup| plan.restores.contains_key(&backup.id));
        let mut releases =
            newest.iter().flat_map(|backup| &backup.volumes).filter_map(|volume| volume.release.as_ref());
        let may_lack_namespace = project.workloads.is_empty() && project.claims.is_empty() && !sources.is_tenant;
        Ok(Self {
            name: name.to_owned(),
            node: node.map(str::to_owned),
            force: arguments.force,
            site_backup: sources.objects.as_ref().map(|objects| objects.snapshot.clone()),
            namespace: may_lack_namespace.then(|| namespace_manifest(session.namespace(), newest)),
            release: releases.find(|release| release.project == name).map(|release| release.id.clone()),
            has_other_files: plan.has_other_files(&sources.volumes),
            plan,
            standbys: Vec::new(),
            is_takeover: false,
        })
    }

    /// Describes the start of a project on the standbys of its lost nodes.
    #[must_use]
    pub fn from_standbys(name: &str, standbys: &[StandbyStatus], force: bool) -> Self {
        let newest = standbys.iter().filter_map(|standby| standby.copy.as_ref()).max_by_key(|copy| copy.time);
        Self {
            name: name.to_owned(),
            plan: Plan { gives_up_node: true, ..Plan::default() },
            node: None,
            force,
            site_backup: None,
            namespace: None,
            release: newest.and_then(|copy| copy.release.clone()),
            has_other_files: false,
            standbys: standbys.iter().map(|standby| standby.claims.clone()).collect(),
            is_takeover: false,
        }
    }

    /// Returns whether it brings back the files in the project's directory.
    #[must_use]
    pub fn restores_files(&self) -> bool {
        self.plan.restores.values().flatten().any(|claim| claim == PROJECT_CLAIM)
    }

    /// Describes the start of a project on a standby that has taken over. `release` has written its copy.
    #[must_use]
    pub fn from_takeover(name: &str, claims: Vec<String>, release: Option<String>) -> Self {
        Self { release, standbys: vec![claims], is_takeover: true, ..Self::from_standbys(name, &[], true) }
    }

    /// Returns whether the data on a node that is not Ready is given up.
    #[must_use]
    pub const fn gives_up_node(&self) -> bool {
        self.plan.gives_up_node
    }

    /// Returns whether the pods move to a node that need not have their images. That of a standby has them.
    #[must_use]
    pub const fn needs_images(&self) -> bool {
        self.plan.gives_up_node && self.standbys.is_empty()
    }

    /// Returns whether one operation replaces all the data, so that its failure leaves everything as it was.
    #[must_use]
    pub fn is_atomic(&self) -> bool {
        self.plan.restores.len() + self.plan.separate.len() + self.standbys.len() == 1
    }

    /// Asks for a confirmation.
    ///
    /// # Errors
    /// Fails without one.
    pub fn confirm(&self, session: &mut Session<'_>, stdin: &mut dyn Read) -> Result<(), CliError> {
        let place = self.node.as_ref().map(|node| format!(" on node/{node}")).unwrap_or_default();
        let question =
            format!("Stop project {}, and replace its volumes, bind mounts and files{place} with these?", self.name);
        backups::confirm(session, &question, &failed(&self.name), stdin)
    }

    /// Creates the missing objects of the site backup, or else the namespace. Their claims wait for their data. Returns
    /// the refusals.
    ///
    /// # Errors
    /// Fails if the site backup cannot be read.
    pub async fn create_objects(&self, session: &mut Session<'_>) -> Result<Vec<ApiError>, CliError> {
        if self.site_backup.is_some() {
            let what = failed(&self.name);
            let objects = restore_objects(session, Some(&self.name), self.site_backup.clone(), false, &what).await?;
            writeln!(session.console.out, "Objects created: {}", objects.created.len())?;
            return Ok(refusals(&objects));
        }
        if let Some(manifest) = &self.namespace
            && session.find(&NAMESPACES, session.namespace()).await?.is_none()
        {
            session.create(manifest).await?;
        }
        Ok(Vec::new())
    }

    /// Returns the errors of the claims that have no data and get none.
    #[must_use]
    pub fn unrestorable(&self) -> &[ApiError] {
        &self.plan.unrestorable
    }

    /// Restores the data, and prints where it is. A repeated call with the same `key` restores nothing twice.
    /// Returns the copies of the data that it has replaced.
    ///
    /// # Errors
    /// Fails if a restore does.
    pub async fn restore_data(
        &self,
        session: &mut Session<'_>,
        wait: OperationWaitArgs,
        key: RequestId,
    ) -> Result<Vec<CopyPart>, CliError> {
        let Self { name, plan, node, force, standbys, .. } = self.clone();
        let failover = if self.is_takeover { Intent::Takeover } else { Intent::Failover { accepts_loss: true, force } };
        for claims in &standbys {
            Box::pin(replace_once(session, claims, &failover, wait, key)).await?;
        }
        let mut replaced = Vec::new();
        // The separate volumes come first. A service that starts without one may write to it, and those files would stay.
        let separate = plan.separate.into_iter().map(|(claim, backup)| (backup, vec![claim]));
        for (snapshot, claims) in separate.chain(plan.restores.clone()) {
            let intent = match node.clone() {
                Some(node) => Intent::RestoreOn { snapshot, node, force },
                None => Intent::Restore { snapshot: Some(snapshot), from: None, force },
            };
            let mut undoable = claims.clone();
            undoable.retain(|claim| plan.replaced.contains(claim));
            let id = Box::pin(replace_once(session, &claims, &intent, wait, key)).await?;
            replaced.extend((!undoable.is_empty()).then_some(CopyPart {
                kind: CopyKind::Replaced,
                id,
                claims: undoable,
            }));
        }
        if wait.no_wait || !plan.unrestorable.is_empty() {
            return Ok(replaced);
        }
        let restored: Vec<String> = plan.restores.into_values().chain(standbys).flatten().collect();
        let is_undoable = restored.iter().all(|claim| plan.replaced.contains(claim));
        let project = Box::pin(Project::load(session, &name)).await?;
        let volumes = project.volumes.iter().filter(|volume| restored.contains(&volume.claim));
        for (node, claims) in by_node(volumes) {
            project.print_places(session, &claims, node.unwrap_or(format::NONE), is_undoable)?;
        }
        Ok(replaced)
    }

    /// Says that a project is restored, and what follows. `runs` tells whether its services start by themselves.
    ///
    /// # Errors
    /// Fails if the project cannot be read.
    pub async fn print_result(session: &mut Session<'_>, name: &str, runs: bool) -> Result<(), CliError> {
        let project = Box::pin(Project::load(session, name)).await?;
        if runs && !project.workloads.is_empty() {
            let next = "`quorate compose ps` shows its services as they start";
            return Ok(writeln!(session.console.out, "Project {name} is restored. {next}.")?);
        }
        let location =
            project.directory_volume().and_then(|volume| volume.host_path.as_ref().zip(volume.node.as_ref()));
        let is_followed = session.find(&CONFIGMAPS, &source::object_name(name)).await?.is_some();
        let command = match location {
            _ if is_followed => format!("`quorate follow run {name} -n {}`", session.namespace()),
            Some((directory, node)) => format!("`quorate compose up` in {directory} on node/{node}"),
            None => "`quorate compose up` with its files".to_owned(),
        };
        Ok(writeln!(session.console.out, "The data of project {name} is restored. Run {command}.")?)
    }
}

impl Sources {
    /// `id` is the start of the ID of a backup of the volumes, or else of the site.
    async fn read(
        session: &mut Session<'_>,
        project: &Project,
        name: &str,
        id: Option<&str>,
        what: &str,
    ) -> Result<Self, CliError> {
        let volumes = backups::list(session, None).await?;
        let namespace = session.namespace().to_owned();
        let (named, site_id) = match id.map(|id| selection::find(&volumes, id)) {
            None => (None, None),
            Some(Ok(backup)) => (Some(backup.clone()), None),
            Some(Err(SelectError::UnknownId(id))) => (None, Some(id)),
            Some(Err(error)) => return Err(backups::selection_error(what, &error, &namespace).into()),
        };
        let mut sources = Self { volumes, named, objects: None, is_tenant: false };
        if !project.workloads.is_empty() && site_id.is_none() {
            return Ok(sources);
        }

        let read = Box::pin(restore_objects(session, Some(name), site_id.clone(), true, what)).await;
        let error = match read {
            Ok(objects)
                if sources.named.as_ref().is_none_or(|it| it.may_be_of(objects.namespace_identity.as_deref())) =>
            {
                return Ok(Self { objects: Some(objects), ..sources });
            }
            Ok(_) => ApiError::new(Reason::NotFound, what, "the latest one has another namespace of this name"),
            Err(error) => error,
        };
        // In a new cluster, the error lists the site backups of the others, of which the user must name one.
        let is_new_cluster = id.is_none() && sources.volumes.iter().all(|backup| backup.is_foreign);
        let is_absent = matches!(error.reason, Reason::NotFound | Reason::Forbidden);
        let is_unusable = error.reason == Reason::Conflict && site_id.is_none() && !is_new_cluster;
        if !is_absent && !is_unusable {
            return Err(error.into());
        }
        if let Some(id) = site_id {
            return Err(backups::selection_error(what, &SelectError::UnknownId(id), &namespace).into());
        }
        writeln!(session.console.err, "note: the services are not restored from a site backup: {}", error.because)?;
        sources.is_tenant = error.reason == Reason::Forbidden;
        Ok(sources)
    }
}

fn print_plan(session: &mut Session<'_>, project: &Project, sources: &Sources, plan: &Plan) -> Result<(), CliError> {
    let now = session.clock.wall();
    if let Some(objects) = sources.objects.as_ref().filter(|objects| !objects.created.is_empty()) {
        let (id, ago) = (short_backup_id(&objects.snapshot), format::ago(Some(objects.time), now));
        writeln!(session.console.out, "Site backup {id} ({ago}): {}", objects.created.join(", "))?;
        session.warn(&objects.access_warnings)?;
    }
    for backup in &sources.volumes {
        let Some(claims) = plan.restores.get(&backup.id) else { continue };
        let (id, size_and_age) = (short_backup_id(&backup.id), format::size_and_age(backup.bytes, backup.time, now));
        writeln!(session.console.out, "Backup {id} ({size_and_age}): {}", format::volumes(claims))?;
        for place in project.places(claims) {
            writeln!(session.console.out, "  {place}")?;
        }
        if let Some(note) =
            backups::newer_copies_note(&sources.volumes, backup, now).filter(|_| sources.named.is_none())
        {
            writeln!(session.console.err, "{note}")?;
        }
        let warning = backups::earlier_namespace_warning(backup, session.namespace());
        session.warn(warning.as_slice())?;
    }
    for (claim, backup) in &plan.separate {
        let place = project.separate_path(claim).unwrap_or_else(|| "its path".to_owned());
        let id = short_backup_id(backup);
        writeln!(session.console.out, "Backup {id}: volume {claim}, but only if {place} has no files")?;
    }
    let unrestorable = plan.unrestorable.iter().map(|error| format!("{}: {}", error.what, error.because));
    let warnings: Vec<String> = plan.warnings.iter().cloned().chain(unrestorable).collect();
    Ok(session.warn(&warnings)?)
}

/// Warns about the services with volumes that need more of their old node. The data is worth restoring all the same.
fn warn_of_obstacles(session: &mut Session<'_>, project: &Project, target: &Object) -> Result<(), CliError> {
    if project.volumes.iter().all(|volume| volume.node.as_deref() == Some(target.name())) {
        return Ok(());
    }
    let obstacles = project.workloads.iter().flat_map(|workload| project.obstacles(workload, target));
    let warnings: Vec<String> =
        obstacles.map(|obstacle| format!("the restore does not change that {obstacle}")).collect();
    Ok(session.warn(&warnings)?)
}

/// Returns a namespace with the identity that it has in a backup.
fn namespace_manifest(name: &str, backup: Option<&BackupSnapshot>) -> Value {
    let mut metadata = json!({"name": name});
    if let Some(identity) = backup.and_then(|backup| backup.namespace_identity.as_ref()) {
        metadata["annotations"] = json!({NAMESPACE_IDENTITY: identity});
    }
    json!({"apiVersion": "v1", "kind": NAMESPACES.kind, "metadata": metadata})
}
