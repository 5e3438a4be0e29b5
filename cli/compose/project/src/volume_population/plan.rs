//! The choice of the claims to populate, and of their sources (pure).
//!
//! Invariant: a claim is discarded only if its population was interrupted, or if it is anonymous and the
//! user asked to renew it. Any other claim is written only if it is known or found to be empty.

use std::{
    collections::BTreeSet,
    fmt,
    path::{Path, PathBuf},
};

use quorate_commands::compose_state::docker_volumes::EngineVolumes;
use quorate_compose::{ClaimMount, ClaimOrigin, PROJECT_LABEL, ProjectId, SERVICE_LABEL, dns_label};
pub(super) use quorate_objects::compose::{POPULATED, POPULATION_SOURCE};
use quorate_objects::{
    accessors::{Container, VolumeMount},
    object::Object,
};
use quorate_proto::error::{ApiError, Reason};
use quorate_storage::in_place::HOST_PATH;
use serde_json::Value;

const IMAGE: &str = "image";
const DIRECTORY: &str = "directory";
const IMPORT: &str = "import";
const CONTAINER: &str = "container";

/// A service's mount of a claim.
#[derive(Debug, Clone, Copy)]
pub(super) struct Target<'a> {
    pub(super) service: &'a str,
    pub(super) mount: &'a ClaimMount,
}

impl<'a> Target<'a> {
    pub(super) fn claim(&self) -> &'a str {
        &self.mount.claim
    }

    /// Returns an error that names the volume and its line in the file.
    pub(super) fn error(&self, cause: &str) -> ApiError {
        let because = format!("{}: {cause}", self.mount.location);
        let what = format!("failed to prepare volume {}", self.claim());
        ApiError::new(Reason::Conflict, what, because)
    }

    /// Returns the steps that give the service a new, empty claim.
    fn discard_steps(&self, project: &ProjectId) -> String {
        format!("run `quorate compose down` and `quorate delete pvc {} -n {}`", self.claim(), project.namespace)
    }
}

/// The origin of a claim's first files.
#[derive(Debug, Clone, Copy)]
pub(super) enum Source<'a> {
    /// The image's files at the mount's path.
    Image,
    /// A directory of this machine.
    Directory(&'a Path),
    /// A volume of the local Docker Engine.
    Engine(&'a str),
    /// The service's present pod, which keeps the data of an image's `VOLUME` in its container.
    Container(&'a Object),
}

impl Source<'_> {
    /// Returns the value for [`POPULATION_SOURCE`].
    pub(super) const fn kind(&self) -> &'static str {
        match self {
            Self::Image => IMAGE,
            Self::Directory(_) => DIRECTORY,
            Self::Engine(_) => IMPORT,
            Self::Container(_) => CONTAINER,
        }
    }
}

impl fmt::Display for Source<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Image => formatter.write_str("the image's files"),
            Self::Directory(directory) => write!(formatter, "{}", directory.display()),
            Self::Engine(volume) => write!(formatter, "Docker's volume {volume}"),
            Self::Container(pod) => write!(formatter, "the data of pod/{}", pod.name()),
        }
    }
}

/// One copy into a claim.
#[derive(Debug)]
pub(super) struct Population<'a> {
    pub(super) target: Target<'a>,
    pub(super) source: Source<'a>,
    /// Whether the claim has no volume yet.
    pub(super) is_known_empty: bool,
    /// Whether the claim's files are those of an interrupted population.
    pub(super) is_interrupted: bool,
}

impl Population<'_> {
    /// Decides about a claim that already has data.
    pub(super) fn accept_existing_data(&self, project: &ProjectId) -> Result<(), ApiError> {
        self.keep_claim(project, "it already has data, which")
    }

    /// Decides about a claim that a pod uses. The pod may write at any moment, so it never counts as empty.
    fn accept_user(&self, project: &ProjectId, pod: &Object) -> Result<(), ApiError> {
        self.keep_claim(project, &format!("pod/{} uses it, so it may have data that", pod.name()))
    }

    /// Leaves the claim as it is, so the command must fail if the user counts on the source's data.
    fn keep_claim(&self, project: &ProjectId, obstacle: &str) -> Result<(), ApiError> {
        let way_out = match self.source {
            Source::Image | Source::Directory(_) => return Ok(()),
            Source::Engine(_) => "to keep it, omit --import-volumes",
            Source::Container(_) => "to discard both, add --renew-anon-volumes",
        };
        let error = self.target.error(&format!("{obstacle} {} would overwrite", self.source));
        Err(error.hint(format!("{way_out}; to replace it, {}", self.replacement_steps(project))))
    }

    fn replacement_steps(&self, project: &ProjectId) -> String {
        match self.source {
            // `down` would delete the container with the data.
            Source::Container(_) => {
                format!("run `quorate delete pvc {} -n {}`", self.target.claim(), project.namespace)
            }
            _ => self.target.discard_steps(project),
        }
    }
}

/// The steps that prepare the claims, in the order of the fields.
#[derive(Debug, Default)]
pub(super) struct Plan<'a> {
    pub(super) warnings: Vec<String>,
    /// The services whose pods hold a claim that is replaced.
    pub(super) stopped_services: BTreeSet<&'a str>,
    pub(super) replaced_claims: Vec<Target<'a>>,
    /// The claims whose interrupted copy from an image is no longer wanted. Their mark must go, or a
    /// later command would take their data for that of the copy.
    pub(super) abandoned_populations: Vec<Target<'a>>,
    /// The external claims that an import creates.
    pub(super) created_claims: Vec<Target<'a>>,
    pub(super) populations: Vec<Population<'a>>,
}

impl Plan<'_> {
    /// Reduces the plan to the claims whose files come from the client. It then stops nothing.
    pub(super) fn for_client(mut self) -> Self {
        self.populations.retain(|population| matches!(population.source, Source::Directory(_) | Source::Engine(_)));
        let is_populated = |target: &Target<'_>| self.populations.iter().any(|it| it.target.claim() == target.claim());
        self.replaced_claims.retain(is_populated);
        self.stopped_services.clear();
        self.abandoned_populations.clear();
        self
    }
}

/// The inputs of a plan, other than the project's mounts.
pub(super) struct Facts<'a> {
    pub(super) project: &'a ProjectId,
    /// All claims of the namespace.
    pub(super) claims: &'a [Object],
    /// All pods of the namespace.
    pub(super) pods: &'a [Object],
    pub(super) engine: Option<&'a EngineVolumes>,
    pub(super) import_volumes: bool,
    pub(super) renew_anon_volumes: bool,
    /// The service whose workload stays as it is.
    pub(super) one_off: Option<&'a str>,
    pub(super) directory_exists: fn(&Path) -> bool,
}

/// What a claim's object tells about its contents. The default describes a new claim.
#[derive(Debug, Clone, Copy, Default)]
struct ClaimState<'a> {
    is_bound: bool,
    is_populated: bool,
    source_kind: Option<&'a str>,
}

impl<'a> ClaimState<'a> {
    fn find(claims: &'a [Object], name: &str) -> Option<Self> {
        let claim = claims.iter().find(|claim| claim.name() == name)?;
        Some(Self {
            is_bound: claim.as_claim().bound_volume().is_some(),
            is_populated: claim.annotation(POPULATED).is_some(),
            source_kind: claim.annotation(POPULATION_SOURCE),
        })
    }

    /// Returns the kind of source of a population that began and did not end.
    fn interrupted_kind(&self) -> Option<&'a str> {
        self.source_kind.filter(|_| !self.is_populated)
    }
}

/// Returns whether an import must be repeated, which needs the local engine.
pub(super) fn has_interrupted_import(targets: &[Target<'_>], claims: &[Object]) -> bool {
    let mut states = targets.iter().filter_map(|target| ClaimState::find(claims, target.claim()));
    states.any(|state| state.interrupted_kind() == Some(IMPORT))
}

/// Returns whether a claim is missing or has yet to get its first files.
pub(super) fn has_new_claim(targets: &[Target<'_>], claims: &[Object]) -> bool {
    let mut states = targets.iter().map(|target| ClaimState::find(claims, target.claim()).unwrap_or_default());
    states.any(|state| !state.is_bound || state.interrupted_kind().is_some())
}

/// Returns whether a claim's data is a directory of the user's. A service can mount such a claim as an external volume
/// or from another machine, but it is never populated or replaced.
pub(super) fn is_in_place(name: &str, claims: &[Object]) -> bool {
    claims.iter().any(|claim| claim.name() == name && claim.annotation(HOST_PATH).is_some())
}

/// Returns whether a pod only serves to populate the project's claims.
pub(super) fn is_copy_pod(pod: &Object, project: &str) -> bool {
    pod.annotation(POPULATION_SOURCE).is_some() && pod.label(PROJECT_LABEL) == Some(project) && !pod.is_owned()
}

/// Plans all claims, or returns the error of each that cannot be prepared.
pub(super) fn decide<'a>(targets: &[Target<'a>], facts: &Facts<'a>) -> Result<Plan<'a>, Vec<ApiError>> {
    let mut plan = Plan::default();
    let mut errors = Vec::new();
    let mut seen = BTreeSet::new();
    for first in targets {
        if seen.insert(first.claim()) {
            let mounts: Vec<_> = targets.iter().copied().filter(|target| target.claim() == first.claim()).collect();
            errors.extend(decide_claim(*first, &mounts, facts, &mut plan).err());
        }
    }
    if errors.is_empty() { Ok(plan) } else { Err(errors) }
}

/// Plans one claim. `mounts` are all of its mounts, starting with `first`.
fn decide_claim<'a>(
    first: Target<'a>,
    mounts: &[Target<'a>],
    facts: &Facts<'a>,
    plan: &mut Plan<'a>,
) -> Result<(), ApiError> {
    let origin = &first.mount.origin;
    let engine_volume = facts.engine.and_then(|engine| mounts.iter().find_map(|it| engine.volume_for(it.mount)));
    let users = users(first.claim(), facts);
    let state = match ClaimState::find(facts.claims, first.claim()) {
        Some(state) => state,
        None if facts.import_volumes && engine_volume.is_some() => {
            plan.created_claims.push(first);
            ClaimState::default()
        }
        None => return Err(missing_claim(first, engine_volume, facts.project)),
    };
    if facts.renew_anon_volumes && matches!(origin, ClaimOrigin::Anonymous { .. }) {
        return renew(first, mounts, state, &users, plan);
    }

    let interrupted = state.interrupted_kind();
    let is_imported = state.is_populated && state.source_kind == Some(IMPORT);
    let wants_import = (facts.import_volumes || interrupted == Some(IMPORT)) && !is_imported;
    // The other mounts of an anonymous volume inherit it through `volumes_from`.
    let is_owner = |target: &Target<'_>| owning_container(target.mount).is_some_and(|it| it == target.mount.container);
    let replaced_owner = mounts.iter().find(|target| is_owner(target) && facts.one_off != Some(target.service));
    let mut old_pods = if state.is_populated { Vec::new() } else { old_pods(first.mount, facts) };
    let old_container = match (old_pods.pop(), replaced_owner) {
        (None, _) => None,
        (Some(pod), Some(owner)) if old_pods.is_empty() => Some((*owner, pod)),
        (Some(_), Some(owner)) => {
            let cause = format!("{} pods have their own data in {}", old_pods.len() + 1, owner.mount.path);
            let hint = "scale the service to one pod first, or discard the data with --renew-anon-volumes";
            return Err(owner.error(&cause).hint(hint));
        }
        // A one-off pod needs none of its service's anonymous data, so the copy is left to the next `up`.
        (Some(_), None) if interrupted.is_none() && mounts.iter().all(is_owner) => return Ok(()),
        (Some(pod), None) => {
            let error =
                first.error(&format!("its data is still in pod/{}, which this command leaves running", pod.name()));
            return Err(error.hint("run `quorate compose up` for all services first"));
        }
    };
    let sources = match (old_container, engine_volume, origin) {
        (Some((target, pod)), _, _) => vec![(target, Source::Container(pod))],
        (None, Some(volume), _) if wants_import => vec![(first, Source::Engine(volume))],
        _ if state.is_populated => Vec::new(),
        (_, _, ClaimOrigin::Bind { directory }) if (facts.directory_exists)(directory) => {
            vec![(first, Source::Directory(directory))]
        }
        _ => image_sources(mounts),
    };
    let kind = sources.first().map(|(_, source)| source.kind());
    // Any source may replace an image's files, but nothing may replace the user's data silently.
    if let Some(lost) = interrupted.filter(|begun| *begun != IMAGE && Some(*begun) != kind) {
        let error = first.error(&format!("a copy into it was interrupted, and its source ({lost}) is not available"));
        let steps = first.discard_steps(facts.project);
        return Err(error.hint(format!("run `up` again where it began; to start without that data, {steps}")));
    }
    if !state.is_bound && matches!(kind, None | Some(IMAGE)) {
        plan.warnings.extend(import_warning(first, engine_volume, facts));
    }

    let mut is_known_empty = !state.is_bound;
    if let Some(begun) = interrupted {
        if let Some(user) = users.first() {
            let error =
                first.error(&format!("a copy ({begun}) into it was interrupted, and pod/{} uses it", user.name()));
            return Err(error.hint("stop that pod, and the next `up` repeats the copy"));
        }
        // The files that the source has lost since the interruption must not remain. Replacing the claim
        // would not empty an NFS export, and an external claim is not the project's.
        let can_replace = !matches!(origin, ClaimOrigin::Nfs | ClaimOrigin::External { .. });
        if can_replace && state.is_bound {
            plan.replaced_claims.push(first);
            is_known_empty = true;
        } else if sources.is_empty() {
            plan.abandoned_populations.push(first);
        }
    }
    for (target, source) in sources {
        let population = Population { target, source, is_known_empty, is_interrupted: interrupted.is_some() };
        match users.first() {
            Some(user) => population.accept_user(facts.project, user)?,
            None => plan.populations.push(population),
        }
    }
    Ok(())
}

/// Plans `--renew-anon-volumes` for one claim.
fn renew<'a>(
    first: Target<'a>,
    mounts: &[Target<'a>],
    state: ClaimState<'_>,
    users: &[&Object],
    plan: &mut Plan<'a>,
) -> Result<(), ApiError> {
    let is_replaced =
        |pod: &Object| pod.is_owned() && mounts.iter().any(|it| pod.label(SERVICE_LABEL) == Some(it.service));
    if let Some(other) = users.iter().find(|pod| !is_replaced(pod) && !pod.is_terminating()) {
        let error = first.error(&format!("pod/{} uses it too, so it cannot be renewed", other.name()));
        return Err(error.hint("select that pod's service as well, or delete the pod"));
    }
    if state.is_bound || state.is_populated || state.source_kind.is_some() {
        plan.stopped_services.extend(mounts.iter().map(|target| target.service));
        plan.replaced_claims.push(first);
    }
    for (target, source) in image_sources(mounts) {
        plan.populations.push(Population { target, source, is_known_empty: true, is_interrupted: false });
    }
    Ok(())
}

fn image_sources<'a>(mounts: &[Target<'a>]) -> Vec<(Target<'a>, Source<'a>)> {
    mounts.iter().filter(|target| target.mount.copies_image).map(|target| (*target, Source::Image)).collect()
}

fn missing_claim(target: Target<'_>, engine_volume: Option<&str>, project: &ProjectId) -> ApiError {
    let cause = format!("the volume is external, and namespace {} has no claim of that name", project.namespace);
    let hint = match engine_volume {
        Some(volume) => format!("add --import-volumes to copy Docker's volume {volume} into a new claim"),
        None => "create the PersistentVolumeClaim, or remove `external`".to_owned(),
    };
    ApiError { reason: Reason::NotFound, ..target.error(&cause).hint(hint) }
}

/// Returns the warning for a new claim that starts without the data that the user may expect.
fn import_warning(target: Target<'_>, engine_volume: Option<&str>, facts: &Facts<'_>) -> Option<String> {
    let (location, claim) = (&target.mount.location, target.claim());
    match (engine_volume, &target.mount.origin) {
        (Some(volume), _) => {
            let steps = target.discard_steps(facts.project);
            Some(format!(
                "{location}: volume {claim} starts without the data of Docker's volume {volume} (to take that over, \
                 {steps}, then `quorate compose up --import-volumes`)"
            ))
        }
        (None, ClaimOrigin::Named { engine_name, .. } | ClaimOrigin::External { engine_name })
            if facts.import_volumes =>
        {
            Some(format!("{location}: volume {claim} is not imported: Docker has no volume {engine_name}"))
        }
        (None, ClaimOrigin::Anonymous { service }) if facts.import_volumes => Some(format!(
            "{location}: volume {claim} is not imported: Docker has no container of service {service} with that volume"
        )),
        _ => None,
    }
}

/// Returns the pods that may read or write a claim.
fn users<'a>(claim: &str, facts: &Facts<'a>) -> Vec<&'a Object> {
    let has_claim = |pod: &Object| pod.as_pod().named_claims().any(|name| name == claim);
    let is_active = |pod: &Object| !pod.as_pod().is_finished() && !is_copy_pod(pod, &facts.project.name);
    facts.pods.iter().filter(|pod| has_claim(pod) && is_active(pod)).collect()
}

/// Returns the name of the container that declares an anonymous volume.
fn owning_container(mount: &ClaimMount) -> Option<String> {
    match &mount.origin {
        ClaimOrigin::Anonymous { service } => Some(dns_label(service)),
        _ => None,
    }
}

/// Returns the pods that have an anonymous volume's data in their container, because they mount nothing at the path.
/// Version 0.2 and `quorate apply` deploy an image's `VOLUME` in that way.
fn old_pods<'a>(mount: &ClaimMount, facts: &Facts<'a>) -> Vec<&'a Object> {
    // The container's name identifies it, because `network_mode` can move it to another service's pod.
    let Some(container) = owning_container(mount) else { return Vec::new() };
    let is_replica = |pod: &Object| pod.label(PROJECT_LABEL) == Some(facts.project.name.as_str()) && pod.is_owned();
    let has_data = |pod: &Object| {
        let is_mounted = mount_paths(pod, &container).any(|path| path == Path::new(&mount.path));
        !pod.is_terminating() && !is_mounted && has_run(pod, &container)
    };
    let pods = facts.pods.iter().filter(|pod| is_replica(pod) && has_data(pod));
    let (finished, active): (Vec<&Object>, Vec<&Object>) = pods.partition(|pod| pod.as_pod().is_finished());
    if !active.is_empty() {
        return active;
    }
    // A finished Job keeps a pod for each attempt, and the last one has its result.
    let is_attempt = |pod: &&Object| pod.items(&["metadata", "ownerReferences"]).iter().any(|it| it["kind"] == "Job");
    let last = finished.into_iter().filter(is_attempt).max_by_key(|&pod| pod.creation_timestamp());
    last.into_iter().collect()
}

fn has_run(pod: &Object, container: &str) -> bool {
    let status = pod.as_pod().status().container_statuses().find(|status| status.name() == Some(container));
    status.is_some_and(|status| {
        let terminated = [status.state().terminated(), status.last_state().terminated()];
        let has_exited = terminated.into_iter().flatten().any(|instance| instance.as_json().is_object());
        has_exited || status.state().running().is_some_and(Value::is_object)
    })
}

fn mount_paths<'a>(pod: &'a Object, container: &str) -> impl Iterator<Item = &'a Path> {
    let spec = pod.as_pod().spec().containers().find(|spec| spec.name() == Some(container));
    spec.into_iter().flat_map(Container::volume_mounts).filter_map(VolumeMount::mount_path).map(Path::new)
}

/// Returns the pod's mounts inside a volume, relative to it. Their files are not the volume's.
pub(super) fn nested_mounts(pod: &Object, mount: &ClaimMount) -> Vec<PathBuf> {
    let inside = mount_paths(pod, &mount.container).filter_map(|path| path.strip_prefix(&mount.path).ok());
    inside.map(Path::to_owned).collect()
}

#[cfg(test)]
mod tests;
