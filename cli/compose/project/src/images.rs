//! The resolution of a project's image names, once for all nodes.
//!
//! The record's key `images` plays the part of Docker's image cache: `pull` updates it, and `up` uses it. An image from
//! a registry is named by digest. Any other image keeps its name, and is loaded into the cluster if it comes from this
//! machine's engine.

mod engine;
mod entry;
mod node;
mod policy;
pub(crate) mod updates;

use std::{collections::BTreeMap, io};

use quorate_args::compose::PullFlag;
use quorate_client::{error::CliError, session::Session};
use quorate_commands::{
    compose_state::{inventory, record},
    image,
};
use quorate_compose::{Build, Project, PullPolicy, ResolvedImage, Service};
use quorate_objects::{image::annotated_pin, kinds::REPLICASETS, object::Object};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::{
        image::{ImageAction, ImageName, LoadedImage},
        image_config::{ImageConfig, ImageDescription},
    },
};

pub(crate) use self::engine::LocalEngine;
use self::{
    engine::EngineImage,
    entry::{Entry, Origin},
    policy::{Pull, Source},
};
use crate::{build, release::LoadedName};

/// The key of the record that maps names to entries.
const RECORD_KEY: &str = "images";

/// The number of entries above which the record drops the image names that the project no longer uses.
const MAX_ENTRIES: usize = 200;

/// An image of the selected services.
pub(crate) struct Wanted<'a> {
    pub(crate) name: &'a str,
    /// The policy that the command line or the file sets.
    pub(crate) policy: Option<PullPolicy>,
    pub(crate) builds: Vec<&'a Build>,
}

/// Returns the images of `services` in start order, so that one build can use the result of another.
pub(crate) fn wanted<'a>(services: &[&'a Service], flag: Option<PullFlag>) -> Vec<Wanted<'a>> {
    let forced = flag.map(|flag| match flag {
        PullFlag::Always => PullPolicy::Always,
        PullFlag::Missing => PullPolicy::Missing,
        PullFlag::Never => PullPolicy::Never,
    });
    let mut images: Vec<Wanted<'a>> = Vec::new();
    for name in services.iter().copied().flat_map(|service| &service.images) {
        if images.iter().any(|image| image.name == name.as_str()) {
            continue;
        }
        let in_file = services.iter().filter_map(|service| service.pull_policies.get(name).copied()).max();
        let policy = if in_file == Some(PullPolicy::Build) { in_file } else { forced.or(in_file) };
        let builds = services.iter().copied().flat_map(|service| &service.builds);
        images.push(Wanted { name, policy, builds: builds.filter(|build| build.image == *name).collect() });
    }
    images
}

/// When `up` builds an image that has a `build`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BuildMode {
    Always,
    ByPolicy,
    Never,
}

impl Wanted<'_> {
    /// Returns whether `up` builds the image without trying a pull first.
    fn is_built_first(&self, mode: BuildMode, is_loaded: bool) -> bool {
        let has_dockerfile = || self.builds.iter().all(|build| build::has_dockerfile(build));
        match mode {
            _ if self.builds.is_empty() => false,
            BuildMode::Always => true,
            BuildMode::ByPolicy => policy::prefers_build(self.policy, has_dockerfile(), is_loaded),
            BuildMode::Never => false,
        }
    }
}

/// Fails if `up` would build one of `images` and this machine has no Docker. Changes nothing.
pub(crate) async fn ensure_buildable(
    session: &Session<'_>,
    images: &[Wanted<'_>],
    mode: BuildMode,
) -> Result<(), ApiError> {
    if images.iter().all(|image| image.builds.is_empty()) {
        return Ok(());
    }
    let names = images.iter().map(|image| image.name.to_owned()).collect();
    let loaded = build::loaded_images(session, names).await?.unwrap_or_default();
    let is_built = |image: &&Wanted<'_>| image.is_built_first(mode, !build::loaded_ids(&loaded, image.name).is_empty());
    let Some(first) = images.iter().find(is_built).and_then(|image| image.builds.first()) else { return Ok(()) };
    build::ensure_engine(session, first).await
}

/// The reason why a name was not resolved.
#[derive(Debug)]
pub(crate) enum ImageFailure {
    /// No source has the image.
    Unobtainable(ApiError),
    /// The user may not create pods.
    Forbidden(ApiError),
    Other(CliError),
}

impl From<io::Error> for ImageFailure {
    fn from(error: io::Error) -> Self {
        Self::Other(error.into())
    }
}

impl From<ImageFailure> for CliError {
    fn from(failure: ImageFailure) -> Self {
        match failure {
            ImageFailure::Unobtainable(error) | ImageFailure::Forbidden(error) => error.into(),
            ImageFailure::Other(error) => error,
        }
    }
}

/// The images of one project during one command.
pub(crate) struct Resolver {
    entries: BTreeMap<String, Entry>,
    /// The entries as the record has them.
    saved: BTreeMap<String, Entry>,
    /// The names of the project's images.
    names: Vec<String>,
    loaded: Vec<LoadedImage>,
    /// The project's ReplicaSets that have pods.
    deployed: Vec<Object>,
    engine: Option<LocalEngine>,
    is_quiet: bool,
}

impl Resolver {
    /// Reads what the cluster knows about a project's images.
    pub(crate) async fn open(session: &Session<'_>, project: &Project, is_quiet: bool) -> Result<Self, ApiError> {
        let (saved, mut deployed) = tokio::try_join!(
            record::read::<BTreeMap<String, Entry>>(session, &project.id.name, RECORD_KEY),
            inventory::list(session, &project.id.name, &[&REPLICASETS]),
        )?;
        deployed.retain(|set| set.as_workload().replicas().is_some_and(|replicas| replicas != 0));
        let names = project.services.iter().flat_map(|service| service.images.clone()).collect();
        let (entries, loaded) = (saved.clone(), Vec::new());
        let mut resolver = Self { entries, saved, names, loaded, deployed, engine: None, is_quiet };
        resolver.read_loaded(session).await?;
        Ok(resolver)
    }

    /// Lets this machine's Docker Engine be a source of images.
    pub(crate) fn use_local_engine(&mut self, engine: Option<LocalEngine>) {
        self.engine = engine;
    }

    async fn engine_image(&mut self, name: &str) -> Option<EngineImage> {
        self.engine.as_mut()?.image(name).await
    }

    async fn read_loaded(&mut self, session: &Session<'_>) -> Result<(), ApiError> {
        // A user who may not list the loaded images gets the recorded IDs. Assuming that no image is loaded would
        // replace the pods of an unchanged project.
        let last_known = self.saved.iter().flat_map(|(name, entry)| {
            let name = name.parse::<ImageName>().map(|name| name.to_string()).unwrap_or_default();
            entry.loaded_ids.iter().map(move |id| LoadedImage { name: name.clone(), id: id.clone(), nodes: Vec::new() })
        });
        self.loaded = build::loaded_images(session, self.names.clone()).await?.unwrap_or_else(|| last_known.collect());
        Ok(())
    }

    /// Writes the entries to the record, if they have changed.
    pub(crate) async fn save(&mut self, session: &Session<'_>, project: &Project) -> Result<(), ApiError> {
        if self.entries.len() > MAX_ENTRIES {
            self.entries.retain(|name, _| project.services.iter().any(|service| service.images.contains(name)));
        }
        self.write(session, &project.id.name).await
    }

    /// Like [`Self::save`], for a caller that does not know which names the project uses.
    pub(crate) async fn write(&mut self, session: &Session<'_>, project: &str) -> Result<(), ApiError> {
        if self.entries != self.saved {
            record::write(session, project, RECORD_KEY, &self.entries).await?;
            self.saved.clone_from(&self.entries);
        }
        Ok(())
    }

    /// Returns the images for a conversion.
    pub(crate) fn resolved(&self) -> BTreeMap<String, ResolvedImage> {
        let resolve = |(name, entry): (&String, &Entry)| {
            (name.clone(), ResolvedImage { reference: entry.reference(name), config: entry.config.clone() })
        };
        self.entries.iter().map(resolve).collect()
    }

    /// Returns the reference by which templates name an image.
    pub(crate) fn reference(&self, name: &str) -> String {
        self.entries.get(name).map_or_else(|| name.to_owned(), |entry| entry.reference(name))
    }

    /// Describes what has happened to an obtained image since the last [`Self::save`].
    pub(crate) fn unsaved_change(&self, name: &str) -> Option<&'static str> {
        self.entries.get(name).map(|entry| entry.change_from(self.saved.get(name)))
    }

    /// Returns the IDs of the loaded images that a name's pods run. A template does not show them.
    fn loaded_ids(&self, name: &str) -> Vec<String> {
        build::loaded_ids(&self.loaded, &self.reference(name))
    }

    /// Describes a name for a release, if its pods run loaded images.
    pub(crate) fn loaded_name(&self, name: &str) -> Option<LoadedName> {
        let ids = self.loaded_ids(name);
        (!ids.is_empty()).then(|| LoadedName { name: self.reference(name), ids, retained_as: None })
    }

    /// Makes the name in a digest reference refer to that image.
    pub(crate) async fn pin(&mut self, session: &Session<'_>, reference: &str) -> Result<(), ImageFailure> {
        let name = without_digest(reference);
        if self.reference(name) == reference {
            return Ok(());
        }
        let ImageDescription { id, config, .. } = match if_obtainable(node::find(session, reference).await)? {
            Some(description) => description,
            None => node::pull(session, reference).await?,
        };
        let known = self.entries.remove(name).unwrap_or_default();
        let entry = Entry { origin: Origin::Registry, digest: entry::digest_of(reference), id, config, ..known };
        self.entries.insert(name.to_owned(), entry);
        Ok(())
    }

    /// Builds or obtains an image for `up`. The conversion needs the image's description, because the data in a
    /// `VOLUME` would otherwise get no claim.
    pub(crate) async fn build_or_obtain(
        &mut self,
        session: &mut Session<'_>,
        image: &Wanted<'_>,
        mode: BuildMode,
        is_quiet_build: bool,
    ) -> Result<(), CliError> {
        let can_build = !image.builds.is_empty() && mode != BuildMode::Never;
        let is_loaded = !self.loaded_ids(image.name).is_empty();
        if !image.is_built_first(mode, is_loaded) {
            match Box::pin(self.obtain(session, image.name, image.policy.unwrap_or(PullPolicy::Missing))).await {
                Err(ImageFailure::Unobtainable(error)) if can_build => note(session, &error, "building it instead")?,
                result => return Ok(result?),
            }
        }
        for build in &image.builds {
            Box::pin(build::build_and_load(session, build, is_quiet_build)).await?;
        }
        self.engine.iter_mut().for_each(LocalEngine::forget_images);
        self.read_loaded(session).await?;
        // The result may equal an earlier build, which a pull has superseded since.
        self.entries.remove(image.name);
        Ok(Box::pin(self.obtain(session, image.name, PullPolicy::Build)).await?)
    }

    /// Decides which image a name refers to, and pulls it if `policy` says so.
    pub(crate) async fn obtain(
        &mut self,
        session: &mut Session<'_>,
        name: &str,
        policy: PullPolicy,
    ) -> Result<(), ImageFailure> {
        let parsed = name.parse::<ImageName>().map_err(|error| {
            let what = format!("failed to resolve image {name}");
            let error = ApiError::new(Reason::Invalid, what, error.to_string());
            ImageFailure::Other(error.hint("use a name such as `web:1`, and check the variables in it").into())
        })?;
        let recorded = self.entries.get(name).cloned();
        let engine_id = self.engine.as_ref().map(|engine| engine.id.clone()).filter(|_| engine::can_differ(&parsed));
        let local = self.engine_image(name).await;
        let pinned = self.pinned_source(name);
        let source = policy::source(&policy::Facts {
            recorded: recorded.as_ref(),
            loaded_ids: &build::loaded_ids(&self.loaded, name),
            engine_id: engine_id.as_deref(),
            local_id: local.as_ref().map(|image| image.id.as_str()),
            is_deployed: pinned.is_some(),
        });
        let mut local_id = local.as_ref().map(|image| image.id.clone());
        // The engine's image is uploaded only if no pull supersedes it.
        let local = local.filter(|_| source == Source::Engine);
        let present = match (source, &recorded) {
            (Source::Engine, _) => None,
            (Source::Record, Some(entry)) => Some(refresh(session, name, entry).await?),
            (Source::Deployment, _) => look_up(session, name, pinned.as_deref().unwrap_or(name)).await?,
            _ => look_up(session, name, name).await?,
        };

        let now = session.clock.wall().as_second();
        let origin = present.as_ref().map(|entry| entry.origin).or(local.as_ref().map(|_| Origin::Engine));
        let age = recorded.as_ref().and_then(|entry| entry.pulled_at).map(|pulled_at| now.abs_diff(pulled_at));
        let pull = policy::pull(policy, &parsed, origin, age);
        let mut pulled = None;
        if pull != Pull::Skip {
            if !self.is_quiet {
                writeln!(session.console.err, "Pulling {name}")?;
            }
            match node::pull(session, name).await {
                Ok(description) => {
                    let mut entry = Entry::pulled(description.clone(), present.as_ref(), now);
                    // Some registries delete a digest once no tag names it, even if the image is the same.
                    let is_earlier = description.source.as_deref().and_then(entry::digest_of) != entry.digest;
                    if is_earlier && confirm(session, name, Some(&entry.reference(name))).await?.is_none() {
                        entry = Entry::pulled(description, None, now);
                    }
                    pulled = Some(entry);
                }
                Err(ImageFailure::Unobtainable(error)) if pull == Pull::Attempt => {
                    note(session, &error, "using the present image")?;
                }
                Err(failure) => return Err(failure),
            }
        }

        let mut entry = match (pulled.or(present), local) {
            (Some(entry), _) => entry,
            (None, Some(local)) => Box::pin(self.adopt(session, name, &local, recorded.is_some())).await?,
            (None, None) => {
                let because = "it is neither loaded nor on a node, and its policy forbids a pull";
                let error = ApiError::new(Reason::NotFound, format!("failed to find image {name}"), because);
                return Err(ImageFailure::Unobtainable(error.hint("build it, or load it with `quorate image load`")));
            }
        };
        entry.loaded_ids = build::loaded_ids(&self.loaded, name);
        entry.engines = recorded.map(|entry| entry.engines).unwrap_or_default();
        if let Some(engine_id) = &engine_id {
            // Any other source may have caused a pull, which moves the tag if this machine is the node.
            if source != Source::Record || pull != Pull::Skip {
                local_id = self.engine_image(name).await.map(|image| image.id);
            }
            entry.remember_engine(engine_id, local_id);
        }
        self.entries.insert(name.to_owned(), entry);
        Ok(())
    }

    /// Returns the digest reference that the running pods of a name are pinned to. Version 0.2 kept no record, and its
    /// projects must not change their images by being deployed again.
    fn pinned_source(&self, name: &str) -> Option<String> {
        self.deployed.iter().find_map(|set| {
            let mut containers = set.as_workload().pod_spec().containers();
            containers.find_map(|container| annotated_pin(set, container.name()?, name)?.source)
        })
    }

    /// Makes the image of this machine's engine available to all nodes. `is_update` tells whether the
    /// user has replaced an image that the project already had.
    async fn adopt(
        &mut self,
        session: &mut Session<'_>,
        name: &str,
        local: &EngineImage,
        is_update: bool,
    ) -> Result<Entry, ImageFailure> {
        if let Some(entry) = confirm(session, name, local.source.as_deref()).await? {
            return Ok(entry);
        }
        if !self.is_quiet {
            writeln!(session.console.err, "Loading {name} from this machine's Docker Engine")?;
        }
        match Box::pin(build::load(session, name, &local.id)).await {
            Ok(()) => {}
            Err(error) if is_update => return Err(ImageFailure::Other(error)),
            // The user may not load images, or this machine has another architecture than the nodes.
            Err(error) => {
                let cause = error.cause();
                writeln!(session.console.err, "note: failed to load image {name}: {cause}")?;
                return match look_up(session, name, name).await? {
                    Some(entry) => Ok(entry),
                    None => Ok(Entry::pulled(node::pull(session, name).await?, None, session.clock.wall().as_second())),
                };
            }
        }
        self.read_loaded(session).await.map_err(|error| ImageFailure::Other(error.into()))?;
        Ok(Entry::new(Origin::Engine, node::find(session, name).await?))
    }
}

/// Returns the configuration of the image that a template names as `reference`, unless no node has it.
pub(crate) async fn deployed_config(
    session: &Session<'_>,
    project: &str,
    reference: &str,
) -> Result<Option<ImageConfig>, ImageFailure> {
    let entries: BTreeMap<String, Entry> =
        record::read(session, project, RECORD_KEY).await.map_err(|error| ImageFailure::Other(error.into()))?;
    if let Some((_, entry)) = entries.into_iter().find(|(name, entry)| entry.reference(name) == reference) {
        return Ok(Some(entry.config));
    }
    Ok(if_obtainable(node::find(session, reference).await)?.map(|description| description.config))
}

/// Returns the name and the tag in a reference.
pub(crate) fn without_digest(reference: &str) -> &str {
    reference.split_once('@').map_or(reference, |(name, _)| name)
}

/// Keeps the images that are loaded under a name for a later rollback, and returns their lasting name.
pub(crate) async fn retain(session: &mut Session<'_>, name: &str) -> Result<Option<String>, CliError> {
    let action = ImageAction::Retain { request: session.client.request_id(), name: name.to_owned() };
    match image::request_images(&session.client, &image::in_namespace(session.namespace(), action)).await {
        Ok(retained) => Ok(retained.into_iter().next().map(|image| image.name)),
        Err(error) if matches!(error.reason, Reason::Forbidden | Reason::TooLarge | Reason::NotFound) => {
            note(session, &error, "a rollback may lack it")?;
            Ok(None)
        }
        Err(error) => Err(error.into()),
    }
}

const IMAGE_GONE: &str = "push that image again, or take the tag's present one with `quorate compose up --pull always`";

/// Warns if neither a Ready node nor the registry has an image that a template names by its digest.
pub(crate) async fn warn_if_gone(session: &mut Session<'_>, reference: &str) -> Result<(), CliError> {
    let is_unobtainable = |found| matches!(found, Err(ImageFailure::Unobtainable(_)));
    if reference.contains('@')
        && is_unobtainable(node::find(session, reference).await)
        && is_unobtainable(node::pull(session, reference).await)
    {
        session.warn(&[format!(
            "its service will not start, because no node and no registry has {reference}; {IMAGE_GONE}"
        )])?;
    }
    Ok(())
}

/// Brings the image that a template names to a node.
pub(crate) async fn fetch_on(session: &mut Session<'_>, node: &str, reference: &str) -> Result<(), CliError> {
    let is_pinned = reference.contains('@');
    let mut fetched = node::resolve_on(session, node, reference, false).await;
    if is_pinned && matches!(fetched, Err(ImageFailure::Unobtainable(_))) {
        fetched = node::resolve_on(session, node, reference, true).await;
    }
    match fetched {
        Err(ImageFailure::Unobtainable(error)) if is_pinned => {
            Err(error.hint(format!("node {node} needs it, so no service was changed; {IMAGE_GONE}")).into())
        }
        // The node tries again when the pod starts, with means that only a pod has.
        Ok(_) | Err(ImageFailure::Unobtainable(_) | ImageFailure::Forbidden(_)) => Ok(()),
        Err(ImageFailure::Other(error)) => {
            Ok(session.warn(&[format!("node {node} may lack {reference}: {}", error.cause())])?)
        }
    }
}

/// Returns a recorded entry with the current configuration of its image. The configuration can have changed unless the
/// entry names a digest.
async fn refresh(session: &Session<'_>, name: &str, entry: &Entry) -> Result<Entry, ImageFailure> {
    if entry.origin == Origin::Registry {
        return Ok(entry.clone());
    }
    match if_obtainable(node::find(session, name).await)? {
        Some(ImageDescription { id, config, .. }) => Ok(Entry { id, config, ..entry.clone() }),
        None => Ok(entry.clone()),
    }
}

/// Returns the entry of `name` for the image that the cluster has as `reference`, if it has one.
async fn look_up(session: &Session<'_>, name: &str, reference: &str) -> Result<Option<Entry>, ImageFailure> {
    let Some(description) = if_obtainable(node::find(session, reference).await)? else { return Ok(None) };
    if description.is_loaded {
        return Ok(Some(Entry::new(Origin::Loaded, description)));
    }
    let confirmed = confirm(session, name, description.source.as_deref()).await?;
    Ok(Some(confirmed.unwrap_or_else(|| Entry::new(Origin::Node, description))))
}

/// Returns the entry for an engine's digest reference, if the registry serves it to the namespace.
/// Otherwise the other nodes could not obtain the image by that digest.
async fn confirm(session: &Session<'_>, name: &str, source: Option<&str>) -> Result<Option<Entry>, ImageFailure> {
    let Some(digest) = source.and_then(entry::digest_of) else { return Ok(None) };
    let pulled = if_obtainable(node::pull(session, &entry::with_digest(name, &digest)).await)?;
    Ok(pulled.map(|description| Entry { digest: Some(digest), ..Entry::new(Origin::Registry, description) }))
}

fn if_obtainable(result: Result<ImageDescription, ImageFailure>) -> Result<Option<ImageDescription>, ImageFailure> {
    match result {
        Err(ImageFailure::Unobtainable(_)) => Ok(None),
        result => result.map(Some),
    }
}

/// Reports a failure that the command survives.
fn note(session: &mut Session<'_>, error: &ApiError, remedy: &str) -> io::Result<()> {
    writeln!(session.console.err, "note: {}: {}; {remedy}", error.what, error.because)
}
