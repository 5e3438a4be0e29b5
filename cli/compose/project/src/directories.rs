//! The directories that a client has shipped to the cluster in claims, and that follow their source.
//!
//! A changed directory gets a new claim, so the old pods keep their files until the new pods are ready, and a rollback
//! finds the old files. The claim's annotation has the digests of what was shipped.
//!
//! Invariant: a claim to which a container has written is replaced only if the user has asked for the replacement.

use std::{
    collections::BTreeSet,
    env, io,
    path::{Path, PathBuf},
};

use quorate_client::{error::CliError, session::Session};
use quorate_commands::{
    compose_state::{
        inventory::{self, WORKLOAD_KINDS},
        observed_storage::{self, MOUNTS_KEY},
        record,
    },
    volume_copy::{
        copy_pod::PodModel,
        tree_digests::{self, TreeDigests},
    },
};
use quorate_compose::{
    ClaimMount, ClaimOrigin, Cluster, IS_LFS_POINTER, Location, Project, ProjectId, Service, first_version,
};
use quorate_objects::{
    compose::release::Release,
    kinds::{PERSISTENTVOLUMECLAIMS, PODS, RESOURCEQUOTAS},
    object::Object,
};
use quorate_proto::{
    clock::Timestamp,
    error::{ApiError, Reason},
    rpc::Propagation,
};
use quorate_storage::in_place::HOST_PATH;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{
    release::{Contents, History},
    settings::{Tasks, UpSettings},
    volume_population::{MIN_STEP_TIMEOUT, copy_pod, with_copy_pod},
};

/// The annotation of a claim with its [`Shipment`].
const SHIPMENT: &str = "quorate.dev/compose-directory";

/// The state of the directory from which a claim was filled. It is a stored format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Shipment {
    /// See [`tree_digests::stamp`].
    stamp: String,
    /// See [`TreeDigests`].
    exact: String,
    contents: String,
    /// The user's answer to a conflict.
    winner: Option<Winner>,
    /// Whether a container has written to the claim while its successor was filled. Only a user deletes such a claim.
    has_late_writes: bool,
}

/// The side whose files count if both have changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Winner {
    Cluster,
    Source,
}

impl Shipment {
    /// Reads the annotation of a claim. Version 0.5 did not write it.
    fn of(claim: &Object) -> Option<Self> {
        serde_json::from_str(claim.annotation(SHIPMENT)?).ok()
    }

    pub(crate) async fn store(&self, session: &Session<'_>, claim: &str) -> Result<(), ApiError> {
        let patch = json!({"metadata": {"annotations": {SHIPMENT: json!(self).to_string()}}});
        session.patch(&PERSISTENTVOLUMECLAIMS, claim, &patch, false).await.map(drop)
    }
}

/// A directory of this machine that a service mounts through a claim.
pub(crate) struct Directory<'a> {
    service: &'a Service,
    mount: &'a ClaimMount,
    pub(crate) path: &'a Path,
}

/// What `up` does about a directory.
pub(crate) struct Decision {
    /// The claim that the services mount now.
    pub(crate) claim: String,
    /// Whether a new claim replaces `claim`.
    pub(crate) is_replaced: bool,
    /// The annotation of the claim that the services will mount.
    pub(crate) shipment: Shipment,
}

impl Decision {
    /// Returns whether the claim is replaced only because no container has written to it so far.
    pub(crate) fn assumes_no_writes(&self) -> bool {
        self.is_replaced && self.shipment.winner.is_none()
    }
}

/// Returns the directories of `services`, one for each claim.
pub(crate) fn of<'a>(services: &[&'a Service]) -> Vec<Directory<'a>> {
    let mut found: Vec<Directory<'a>> = Vec::new();
    for service in services.iter().copied() {
        for mount in &service.claims {
            let ClaimOrigin::Bind { directory } = &mount.origin else { continue };
            if directory.is_dir() && found.iter().all(|other| other.mount.claim != mount.claim) {
                found.push(Directory { service, mount, path: directory });
            }
        }
    }
    found
}

impl Directory<'_> {
    /// Returns a fingerprint of the directory, which tells a repeated command from a command that follows an edit.
    pub(crate) fn stamp(&self) -> Option<String> {
        tree_digests::stamp(self.path).ok()
    }

    fn winner(&self, settings: &UpSettings) -> Option<Winner> {
        let own = self.path.canonicalize().ok()?;
        let is_among = |paths: &[PathBuf]| paths.iter().any(|path| path.canonicalize().is_ok_and(|path| path == own));
        let kept = is_among(&settings.kept_directories).then_some(Winner::Cluster);
        kept.or_else(|| is_among(&settings.replaced_directories).then_some(Winner::Source))
    }

    /// Returns the state of the directory and its digests, unless it has not changed since `known`.
    fn read_if_changed(&self, known: Option<&Shipment>) -> io::Result<Option<(Shipment, TreeDigests)>> {
        let stamp = tree_digests::stamp(self.path)?;
        if known.is_some_and(|known| known.stamp == stamp) {
            return Ok(None);
        }
        let local = tree_digests::of_directory(self.path)?;
        Ok(Some((
            Shipment { stamp, exact: local.exact.clone(), contents: local.contents.clone(), ..Shipment::default() },
            local,
        )))
    }

    /// Returns whether the directory differs from what was last shipped.
    pub(crate) fn has_changed(&self, claims: &[Object]) -> bool {
        let known = claims.iter().find(|claim| claim.name() == self.mount.claim).and_then(Shipment::of);
        known.filter(|known| known.winner != Some(Winner::Cluster)).is_some_and(
            |known| matches!(self.read_if_changed(Some(&known)), Ok(Some((now, _))) if now.exact != known.exact),
        )
    }
}

/// Fails if a flag names a path that is none of the directories.
pub(crate) fn check_flags(directories: &[Directory<'_>], settings: &UpSettings) -> Result<(), CliError> {
    let is_known = |path: &&PathBuf| {
        path.canonicalize()
            .is_ok_and(|path| directories.iter().any(|it| it.path.canonicalize().is_ok_and(|own| own == path)))
    };
    let Some(other) = settings.kept_directories.iter().chain(&settings.replaced_directories).find(|it| !is_known(it))
    else {
        return Ok(());
    };
    let because = format!("no selected service has a copy of {} in a volume", other.display());
    Err(CliError::usage("failed to choose a directory's files", because, "give the path as the conflict has named it"))
}

/// Decides about one directory. Returns `None` if nothing changes. `claims` are those of the namespace, and `updated` the
/// services that the command writes.
pub(crate) async fn decide(
    session: &mut Session<'_>,
    project: &Project,
    directory: &Directory<'_>,
    (cluster, claims): (&Cluster, &[Object]),
    (updated, settings): (&[&Service], &UpSettings),
) -> Result<Option<Decision>, CliError> {
    // A commit is checked out in a temporary directory that the user does not know, so messages use relative paths.
    let in_commit = env::current_dir().ok().filter(|_| settings.commit.is_some());
    let relative = in_commit.and_then(|base| Some(Path::new(".").join(directory.path.strip_prefix(base).ok()?)));
    let (name, path) = (&directory.mount.claim, relative.as_deref().unwrap_or(directory.path).display());
    let command = settings.answering_command(&project.id);
    let stored = claims.iter().find(|claim| claim.name() == name && claim.as_claim().bound_volume().is_some());
    let known = stored.and_then(Shipment::of);
    let answer = directory.winner(settings);
    let winner = answer.or(known.as_ref().and_then(|known| known.winner));
    let decision = |is_replaced, shipment| {
        Some(Decision { claim: name.clone(), is_replaced, shipment: Shipment { winner, ..shipment } })
    };
    if stored.is_some_and(|claim| claim.annotation(HOST_PATH).is_some()) {
        return Ok(None);
    }
    if stored.is_some() && winner == Some(Winner::Cluster) {
        return Ok(answer.and_then(|_| decision(false, known.unwrap_or_default())));
    }
    let (shipment, local) = match directory.read_if_changed(known.as_ref().filter(|_| answer.is_none())) {
        Ok(Some(changed)) => changed,
        Ok(None) => return Ok(None),
        Err(error) if settings.commit.is_some() => {
            return Err(ApiError::new(Reason::Invalid, format!("failed to ship {path}"), error.to_string()).into());
        }
        Err(error) => {
            session.warn(&[format!("changes to {path} are not shipped: {error}")])?;
            return Ok(None);
        }
    };
    if let Some(file) = &local.lfs_pointer {
        session.warn(&[format!("{} in {path} {IS_LFS_POINTER}", file.display())])?;
    }
    let Some(stored) = stored else { return Ok(decision(false, shipment)) };
    if known.as_ref().is_some_and(|known| known.exact == shipment.exact) && answer.is_none() {
        return Ok(decision(false, shipment));
    }
    // A checkout without its build output must not empty the site.
    if local.last_modified.is_none() && answer.is_none() {
        return Ok(None);
    }
    let is_updated = |service: &String| updated.iter().any(|it| it.name == *service);
    let mut users = cluster.services.iter().filter(|(_, service)| service.claims.contains(name));
    let replaces_pods = settings.is_release() && !settings.keeps_running && matches!(settings.tasks, Tasks::All);
    if !replaces_pods || cluster.record.is_none() || !users.all(|(service, _)| is_updated(service)) {
        session.warn(&[format!("changes to {path} wait for an `up` of all services that mount it")])?;
        return Ok(None);
    }
    if winner == Some(Winner::Source) {
        if answer.is_none() {
            let effect = format!("whatever containers have written to volume {name} is no longer mounted");
            session.warn(&[format!("{path} is shipped as `--replace-directory` has asked earlier, so {effect}")])?;
        }
        return Ok(decision(true, shipment));
    }

    let (spec, location) = (&directory.service.workload.object["spec"]["template"]["spec"], &directory.mount.location);
    let remote = Box::pin(read_claim(session, &project.id, spec, &directory.mount.container, name, location)).await;
    let Some(known) = known else {
        // Without recorded digests, only the modification times tell which side has changed. Reading the claim may also
        // fail, as with a live database.
        let created =
            stored.creation_timestamp().and_then(|time| time.parse::<Timestamp>().ok()).map(Timestamp::as_second);
        let is_unwritten = remote.as_ref().is_ok_and(|remote| remote.last_modified <= created);
        let differs = !remote.is_ok_and(|remote| remote.contents == local.contents);
        let is_edited = local.last_modified > created;
        // If neither side has a newer file, one of them has lost a file, and a container may have deleted it.
        let is_shipped = differs && is_unwritten && is_edited;
        if differs && !is_shipped && (is_edited || is_unwritten) {
            session.warn(&[format!(
                "volume {name} differs from {path}, and keeps its data; `{command} --replace-directory {path}` ships \
                 those files without what containers have written"
            )])?;
        }
        return Ok(decision(is_shipped, shipment));
    };
    if [&known.contents, &local.contents].contains(&&remote?.contents) {
        return Ok(decision(true, shipment));
    }
    let because = format!("{location}: it has changed here, and a container has written to its copy in volume {name}");
    let hint = format!(
        "`{command} --keep-directory {path}` keeps what the cluster has, and `--replace-directory {path}` ships the new \
         files without what containers have written; either choice is remembered"
    );
    Err(ApiError::new(Reason::Conflict, format!("failed to ship {path}"), because).hint(hint).into())
}

/// Records the user's answer on a claim that is about to be replaced, because a rollback may mount the claim again.
pub(crate) async fn remember_answer(
    session: &Session<'_>,
    decision: &Decision,
    claims: &[Object],
) -> Result<(), ApiError> {
    let known = claims.iter().find(|claim| claim.name() == decision.claim).and_then(Shipment::of);
    let Some(known) = known.filter(|known| known.winner != decision.shipment.winner) else { return Ok(()) };
    // Without a stamp, the next `up` compares the files again.
    Shipment { winner: decision.shipment.winner, stamp: String::new(), ..known }.store(session, &decision.claim).await
}

/// Returns the digests of a claim that a container of a pod with this `spec` mounts.
async fn read_claim(
    session: &mut Session<'_>,
    project: &ProjectId,
    spec: &Value,
    container: &str,
    claim: &str,
    location: &Location,
) -> Result<TreeDigests, CliError> {
    // The pod lists only this claim. The other claims of a new spec may not exist yet, and the new spec may no longer
    // list this claim.
    let mut spec = spec.clone();
    spec["volumes"] = json!([{"persistentVolumeClaim": {"claimName": claim}}]);
    let copier = copy_pod(project, PodModel { spec: &spec, container, is_running: true }, &[claim]);
    let read = async |session: &mut Session<'_>| Ok(copier.volume(claim).digests(&session.client).await?);
    with_copy_pod(session, &copier, location, MIN_STEP_TIMEOUT, read).await
}

/// Marks the claims to which a container has written after they were compared, so that they are not deleted, and
/// returns an error for each. `replaced` are the claims that a release has replaced as unwritten.
pub(crate) async fn keep_late_writes(
    session: &mut Session<'_>,
    project: &Project,
    replaced: &BTreeSet<String>,
) -> Result<Vec<ApiError>, CliError> {
    let mut errors = Vec::new();
    for name in replaced {
        let mut mounts = project.services.iter().flat_map(|service| service.claims.iter().map(move |it| (service, it)));
        let successor = mounts.find(|(_, mount)| first_version(&mount.claim) == first_version(name));
        let known = session.find(&PERSISTENTVOLUMECLAIMS, name).await?.as_ref().and_then(Shipment::of);
        let Some(((service, mount), known)) = successor.zip(known) else { continue };
        let spec = &service.workload.object["spec"]["template"]["spec"];
        let remote = Box::pin(read_claim(session, &project.id, spec, &mount.container, name, &mount.location)).await?;
        let shipped = session.find(&PERSISTENTVOLUMECLAIMS, &mount.claim).await?.as_ref().and_then(Shipment::of);
        if remote.contents == known.contents || shipped.is_some_and(|shipped| shipped.contents == remote.contents) {
            continue;
        }
        Shipment { has_late_writes: true, ..known }.store(session, name).await?;
        let because =
            format!("{}: the new pods have volume {} in its place, without those writes", mount.location, mount.claim);
        let hint = format!(
            "it stays until you delete it; `quorate volume export {name} DIRECTORY -n {}` saves its files, and \
             `quorate compose rollback` mounts it again",
            project.id.namespace
        );
        let what = format!("a container has written to volume {name} during the release");
        errors.push(ApiError::new(Reason::Conflict, what, because).hint(hint));
    }
    Ok(errors)
}

/// Lets an earlier release mount the present version of each directory to which a container has written.
pub(crate) async fn keep_written(
    session: &mut Session<'_>,
    id: &ProjectId,
    contents: &mut Contents,
) -> Result<(), CliError> {
    let workloads = inventory::list(session, &id.name, WORKLOAD_KINDS).await?;
    let mut seen = BTreeSet::new();
    for workload in &workloads {
        let spec = workload.as_workload().pod_spec().as_json();
        for present in quorate_compose::written_claims(spec).into_iter().filter(|claim| seen.insert(*claim)) {
            let is_other_version = |name: &&mut Value| {
                name.as_str().is_some_and(|name| name != present && first_version(name) == first_version(present))
            };
            let volumes =
                contents.services.iter_mut().filter_map(|it| it.workload.pointer_mut("/spec/template/spec/volumes"));
            let volumes = volumes.filter_map(Value::as_array_mut).flatten();
            let names = volumes.filter_map(|volume| volume.pointer_mut("/persistentVolumeClaim/claimName"));
            let earlier: Vec<&mut Value> = names.filter(is_other_version).collect();
            if earlier.is_empty() {
                continue;
            }
            let known = session.find(&PERSISTENTVOLUMECLAIMS, present).await?.as_ref().and_then(Shipment::of);
            let container = spec["containers"][0]["name"].as_str().unwrap_or_default();
            let location = Location { file: "the present release".into(), line: 1 };
            let remote = Box::pin(read_claim(session, id, spec, container, present, &location)).await;
            if known.zip(remote.ok()).is_none_or(|(known, remote)| known.contents != remote.contents) {
                session
                    .warn(&[format!("volume {present} stays mounted, because a container may have written to it")])?;
                earlier.into_iter().for_each(|name| *name = json!(present));
            }
        }
    }
    Ok(())
}

/// If a quota counts claims, deletes the earlier versions of a project's directories. The versions that the last good
/// release or a later release mounts stay.
pub(crate) async fn make_room(session: &Session<'_>, project: &str) -> Result<(), ApiError> {
    let quotas = observed_storage::list_if_allowed(session, &RESOURCEQUOTAS).await?;
    let counts_claims = |key: &&str| key.ends_with("persistentvolumeclaims") || key.ends_with("requests.storage");
    if !quotas.iter().any(|quota| quota.strings(&["spec", "hard"]).keys().any(counts_claims)) {
        return Ok(());
    }
    let releases = History::read(session, project).await?.releases;
    prune_versions(session, project, &releases[releases.iter().rposition(Release::is_good).unwrap_or(0)..]).await
}

/// Records which version of each directory is mounted, and deletes the versions that none of `releases` mounts.
pub(crate) async fn prune_versions(session: &Session<'_>, project: &str, releases: &[Release]) -> Result<(), ApiError> {
    let claims = inventory::list(session, project, &[&PERSISTENTVOLUMECLAIMS]).await?;
    if claims.iter().all(|claim| first_version(claim.name()) == claim.name()) {
        return Ok(());
    }
    let cluster = observed_storage::storage(session, project).await?;
    if let Some(mounts) = &cluster.record {
        record::write(session, project, MOUNTS_KEY, mounts).await?;
    }
    let mounted: Vec<&String> = cluster.services.values().flat_map(|service| &service.claims).collect();
    let pods = inventory::list(session, project, &[&PODS]).await?;
    let is_disposable = |claim: &&Object| Shipment::of(claim).is_none_or(|known| !known.has_late_writes);
    for name in claims.iter().filter(is_disposable).map(Object::name) {
        let is_superseded = mounted.iter().any(|other| first_version(other) == first_version(name));
        let is_in_release = releases.iter().any(|release| match &release.claims {
            Some(claims) => claims.contains(name),
            None => first_version(name) == name,
        });
        let is_used = mounted.iter().any(|it| *it == name)
            || pods.iter().any(|pod| pod.as_pod().named_claims().any(|it| it == name));
        if is_superseded && !is_in_release && !is_used {
            session.delete_if_exists(&PERSISTENTVOLUMECLAIMS, name, None, Propagation::Background).await?;
        }
    }
    Ok(())
}
