//! A directory of manifests: applying it, and deleting the objects that have left it.
//!
//! Invariant: an object is listed before it is applied, and is deleted only if it also names this source itself. An
//! editor can change the list, but not the objects of another namespace.

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
};

use quorate_args::Files;
use quorate_client::{error::CliError, output::object_name, session::Session};
use quorate_commands::{
    apply::{self, WriteMode},
    resource::{custom_kinds, manifests},
    sources,
};
use quorate_manifest::manifest::ManifestObject;
use quorate_objects::{
    kinds::{CONFIGMAPS, Registry, SECRETS},
    object::Object,
    source::{self, APPLIED_BY, Contents, OBJECTS_KEY},
};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::query::ReadConsistency,
    rpc::{Propagation, Reference},
};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{
    checkout::{Checkout, is_encrypted, list_files},
    deployment::Run,
    stored_data,
};

/// Maximum number of objects in a directory of manifests.
/// Manual: limits/sources
///
/// Twice as many fit the ConfigMap.
const MAX_OBJECTS: usize = 1000;

/// Maximum size of all manifests together.
/// Manual: limits/sources; unit: bytes
const MAX_TOTAL_BYTES: u64 = 16 << 20;

/// The files that mark the input of another tool.
const TEMPLATE_FILES: [&str; 3] = ["Chart.yaml", "kustomization.yaml", "kustomization.yml"];

/// An object that a commit has contained. It is a stored format.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ListedObject {
    api_version: String,
    kind: String,
    /// Meaningless if the kind has no namespaces.
    namespace: String,
    name: String,
}

/// Returns the manifests below a directory, relative to it. Hidden files, such as a CI workflow, are not manifests.
pub(super) fn find(checkout: &Checkout, directory: &Path) -> Result<Vec<PathBuf>, ApiError> {
    let is_visible = |path: &Path| path.file_name().is_some_and(|name| !name.as_encoded_bytes().starts_with(b"."));
    let all = list_files(directory, &is_visible).map_err(|error| refuse(error.to_string()))?;
    let plain = all.into_iter().map(|path| if is_encrypted(&path) { path.with_extension("") } else { path });
    let is_manifest =
        |path: &PathBuf| matches!(path.extension().and_then(|it| it.to_str()), Some("yaml" | "yml" | "json"));
    let manifests: BTreeSet<PathBuf> = plain.filter(is_manifest).collect();
    manifests.iter().for_each(|path| checkout.prepare(path));
    let files: Vec<PathBuf> =
        manifests.iter().filter_map(|path| Some(path.strip_prefix(directory).ok()?.to_owned())).collect();
    if let Some(file) = files.iter().find(|path| TEMPLATE_FILES.iter().any(|name| path.ends_with(name))) {
        let because = format!("{} needs Helm or Kustomize", file.display());
        return Err(refuse(because).hint("commit the rendered manifests, or use Flux or Argo CD"));
    }
    let is_project =
        |path: &&PathBuf| path.file_stem().is_some_and(|stem| stem == "compose" || stem == "docker-compose");
    if let Some(file) = files.iter().find(is_project) {
        let because = format!("its path has no Compose file, but {} is below it", file.display());
        return Err(refuse(because).hint("name that file's directory with --path of `quorate follow set`"));
    }
    if files.is_empty() {
        return Err(refuse("its path has neither compose.yaml nor manifests".to_owned())
            .hint("correct --path with `quorate follow set`"));
    }
    Ok(files)
}

pub(super) async fn apply(run: &mut Run<'_>, mut manifests: Vec<ManifestObject>) -> Result<(), CliError> {
    let namespace = run.session.namespace().to_owned();
    let mark = format!("{namespace}/{}", run.tracker.name);
    for manifest in &manifests {
        stored_data::check_scaling(&run.session, &manifest.object).await?;
    }
    let mut current = BTreeSet::new();
    for ManifestObject { object, .. } in &mut manifests {
        object.set(&["metadata", "annotations", APPLIED_BY], mark.as_str());
        current.insert(ListedObject {
            api_version: object.api_version().to_owned(),
            kind: object.kind().to_owned(),
            namespace: object.namespace().unwrap_or(&namespace).to_owned(),
            name: object.name().to_owned(),
        });
    }
    let earlier = read_list(run).await?;
    write_list(run, &earlier.union(&current).cloned().collect()).await?;
    run.status().contents = Some(Contents::Manifests);
    run.attempt().has_changed = true;

    // As without `-n`, a manifest may name any namespace.
    run.session.named_namespace = None;
    let applied = Box::pin(apply::write_all(&mut run.session, WriteMode::Apply, manifests, false)).await?;
    // An object can be listed in another way, as under a new API version, and still be the same.
    let applied: BTreeSet<&str> = applied.iter().map(Object::uid).collect();
    let obsolete: Vec<&ListedObject> = earlier.difference(&current).collect();
    if !obsolete.is_empty() {
        let kinds = match custom_kinds::load(&run.session).await {
            // A user who is limited to the namespace knows only the built-in kinds.
            Err(error) if error.reason == Reason::Forbidden => None,
            loaded => Some(loaded?),
        };
        for listed in obsolete {
            let is_obsolete = |object: &Object| {
                object.annotation(APPLIED_BY) == Some(&mark) && !object.is_owned() && !applied.contains(object.uid())
            };
            match Box::pin(prune(&mut run.session, kinds.as_ref(), listed, is_obsolete)).await {
                // A commit that has named an object beyond the author's rights must not fail all later ones.
                Err(CliError::Api(errors)) if errors.iter().all(|error| error.reason == Reason::Forbidden) => {
                    let ListedObject { kind, name, .. } = listed;
                    let warning = format!("{kind}/{name} has left the repository, and the source may not delete it");
                    run.session.warn(&[warning])?;
                }
                pruned => pruned?,
            }
        }
    }
    Ok(write_list(run, &current).await?)
}

/// Reads and checks all manifests.
pub(super) fn read(checkout: &Checkout, files: Vec<PathBuf>) -> Result<Vec<ManifestObject>, CliError> {
    let directory = std::env::current_dir()?;
    // Parsed YAML is many times larger than its text. A file that is unreadable fails below.
    let size: u64 = files.iter().filter_map(|file| Some(file.metadata().ok()?.len())).sum();
    if size > MAX_TOTAL_BYTES {
        return Err(refuse(format!("its manifests exceed the limit of {} MiB", MAX_TOTAL_BYTES >> 20)).into());
    }
    let manifests = manifests::collect(&Files { filename: files, recursive: false }, &mut io::empty(), "apply")?;
    if manifests.len() > MAX_OBJECTS {
        return Err(refuse(format!("it exceeds the limit of {MAX_OBJECTS} objects")).into());
    }
    for ManifestObject { object, origin, .. } in &manifests {
        if checkout.is_decrypted(&directory.join(&origin.file)) && object.kind() != SECRETS.kind {
            let because = format!("{origin}: an encrypted file may have only Secrets, because viewers read the rest");
            return Err(refuse(because).into());
        }
        if let Some(because) = stored_data::endangers_data(object) {
            return Err(refuse(format!("{origin}: {because}"))
                .hint("remove the field, or set it with `quorate apply`")
                .into());
        }
    }
    Ok(manifests)
}

async fn prune(
    session: &mut Session<'_>,
    kinds: Option<&Registry>,
    listed: &ListedObject,
    is_obsolete: impl Fn(&Object) -> bool,
) -> Result<(), CliError> {
    let Some(kind) = kinds.unwrap_or(Registry::builtin()).by_group_kind(&listed.api_version, &listed.kind) else {
        // The objects of a kind that is no longer defined have gone with it.
        let warning = format!(
            "{}/{} has left the repository, and stays because the source may not read its kind",
            listed.kind, listed.name
        );
        return Ok(session.warn(&Vec::from_iter(kinds.is_none().then_some(warning)))?);
    };
    let namespace = kind.namespaced.then(|| listed.namespace.clone());
    let reference = Reference { kind: kind.request_name(), namespace, name: listed.name.clone() };
    let Some(object) = session.find_by_reference(reference.clone()).await?.filter(is_obsolete) else { return Ok(()) };
    if let Some(because) = Box::pin(stored_data::reason_to_keep(session, kinds, &object)).await? {
        return Ok(session
            .warn(&[format!("{} has left the repository, and stays because {because}", object_name(&object))])?);
    }
    session.delete(reference, None, Propagation::Background).await?;
    Ok(writeln!(session.console.out, "{} deleted", object_name(&object))?)
}

async fn read_list(run: &Run<'_>) -> Result<BTreeSet<ListedObject>, ApiError> {
    let name = source::object_name(&run.tracker.name);
    let config_map = run.session.get(&CONFIGMAPS, &name, ReadConsistency::Linearizable).await?;
    serde_json::from_str(config_map.text(&["data", OBJECTS_KEY]).unwrap_or("[]")).map_err(|error| {
        refuse(format!("the key `{OBJECTS_KEY}` of configmap/{name} is invalid: {error}")).hint("remove that key")
    })
}

async fn write_list(run: &Run<'_>, objects: &BTreeSet<ListedObject>) -> Result<(), ApiError> {
    sources::set(&run.session, &run.tracker.name, json!({OBJECTS_KEY: json!(objects).to_string()})).await
}

fn refuse(because: String) -> ApiError {
    ApiError::new(Reason::Invalid, "the commit is refused", because)
}
