//! A Compose file that is pasted into the dashboard's editor, and converted on a node.
//!
//! Invariant: the conversion sees none of the daemon's files and variables.

use std::{
    cell::RefCell,
    collections::BTreeSet,
    io::{self, Write},
    path::{Path, PathBuf},
};

use quorate_client::{error::CliError, output::object_name, session::Session};
use quorate_commands::{
    compose_state::{
        applied_secrets, apply_guard,
        inventory::{self, WORKLOAD_KINDS},
    },
    resource::compose,
};
use quorate_compose::{FileSystem, Metadata, Options, PROJECT_LABEL, Project};
use quorate_dashboard::Manifests;
use quorate_manifest::manifest::ManifestObject;
use quorate_objects::{kinds::PERSISTENTVOLUMECLAIMS, object::Object};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::Reference,
};
use serde_json::Value;

/// Maximum size to which a pasted Compose file may expand in memory.
/// Manual: limits/dashboard; unit: bytes
///
/// A node runs several commands at once, and aliases can expand a short text to any size.
const MEMORY_LIMIT: usize = 8 << 20;

/// The objects of a pasted project.
pub(super) struct PastedProject {
    /// The objects to write.
    pub(super) objects: Vec<ManifestObject>,
    /// Whether they include the project's namespace, which does not exist yet.
    pub(super) creates_namespace: bool,
}

/// Converts the editor's text and prints its warnings. `name` is its file name in messages.
///
/// # Errors
/// Fails if the file is invalid, or if its objects would take over another project's or hide data.
pub(super) async fn read(
    session: &mut Session<'_>,
    given: &Manifests,
    name: &str,
    is_review: bool,
) -> Result<PastedProject, CliError> {
    let project = convert(given, name, session.console.err)?;
    Box::pin(check_name(session, given, &project)).await?;
    let namespace = compose::to_manifest(&project.namespace, "create")?;
    let creates_namespace = match find(session, &namespace.object).await {
        Ok(stored) => stored.is_none(),
        // A user whose rights are limited to the namespace may not be allowed to read it.
        Err(error) if error.reason == Reason::Forbidden => false,
        Err(error) => return Err(error.into()),
    };

    let mut objects = Vec::new();
    let mut errors = Vec::new();
    for resource in project.resources().filter(|resource| resource.object["kind"] != "Namespace") {
        let manifest = compose::to_manifest(resource, "apply")?;
        if let Some(stored) = find(session, &manifest.object).await? {
            errors.extend(check_replacement(&stored, &manifest, &project.id.name).err());
        }
        objects.push(manifest);
    }
    CliError::if_any(errors)?;
    // The workloads show neither the node of a path, nor anything after `down`.
    Box::pin(apply_guard::check(session, &project, is_review)).await?;
    Box::pin(applied_secrets::prepare(session, &project, &mut objects, is_review)).await?;
    if creates_namespace {
        objects.insert(0, namespace);
    }
    Ok(PastedProject { objects, creates_namespace })
}

fn convert(given: &Manifests, name: &str, err: &mut dyn Write) -> Result<Project, CliError> {
    // A project without a `name` is named after its directory, and so after the namespace.
    let directory = Path::new("/").join(given.namespace.as_deref().unwrap_or("default"));
    let files = EditorFiles { path: directory.join(name), text: &given.text, missing: RefCell::default() };
    let options = Options {
        files: vec![name.into()],
        working_directory: directory.clone(),
        namespace: given.namespace.clone(),
        memory_limit: Some(MEMORY_LIMIT),
        ..Options::default()
    };
    let project = quorate_compose::convert(&options, &files).map_err(compose::load_error)?;
    compose::warn(&project.warnings, err)?;
    compose::warn(&project.manifest_warnings, err)?;

    for path in files.missing.into_inner() {
        // Every conversion looks for `.env`, and reports the variables that it then lacks.
        if path == directory.join(".env") {
            continue;
        }
        let shown = path.strip_prefix(&directory).map_or_else(|_| path.clone(), |below| Path::new(".").join(below));
        let warning = format!(
            "`{}` counts as missing, because a pasted file has no files beside it (if a service needs its contents, \
             run `quorate compose up`)",
            shown.display()
        );
        writeln!(err, "warning: {warning}")?;
    }
    Ok(project)
}

/// Refuses a file without a `name` if a project has the name that it gets. Nothing tells whether they are the same
/// application, and the second would replace the first and mount its data.
async fn check_name(session: &mut Session<'_>, given: &Manifests, project: &Project) -> Result<(), ApiError> {
    if project.is_named_by_file {
        return Ok(());
    }
    let (name, namespace) = (&project.id.name, &project.id.namespace);
    let selected = session.named_namespace.replace(namespace.clone());
    let existing = inventory::list(session, name, &[WORKLOAD_KINDS, &[&PERSISTENTVOLUMECLAIMS]].concat()).await;
    session.named_namespace = selected;
    if existing?.is_empty() {
        return Ok(());
    }
    let because = format!("the file has no `name`, and namespace {namespace} already has the project {name}");
    let place = if given.namespace.is_some() { ", in a namespace of its own" } else { "" };
    Err(ApiError::new(Reason::Conflict, "failed to apply the Compose file", because).hint(format!(
        "to update that project, add `name: {name}` to the file; for another application, add another name{place}"
    )))
}

/// Returns the stored version of an object, if there is one.
async fn find(session: &Session<'_>, object: &Object) -> Result<Option<Object>, ApiError> {
    let reference = Reference {
        kind: object.kind().to_owned(),
        namespace: object.namespace().map(str::to_owned),
        name: object.name().to_owned(),
    };
    session.find_by_reference(reference).await
}

/// Checks that a project may overwrite a stored object.
fn check_replacement(stored: &Object, manifest: &ManifestObject, project: &str) -> Result<(), ApiError> {
    let conflict = |cause: String| {
        let what = format!("failed to apply {}", object_name(stored));
        ApiError::new(Reason::Conflict, what, format!("{}: {cause}", manifest.origin))
    };
    if stored.label(PROJECT_LABEL) != Some(project) {
        let error = conflict(format!("it exists and is not part of project {project}"));
        let hint = if stored.kind() == PERSISTENTVOLUMECLAIMS.kind {
            "to use its data, mark the volume `external`; `quorate compose up` also adopts a restored claim"
        } else {
            "delete it, or select another namespace"
        };
        return Err(error.hint(hint));
    }
    // `quorate compose up` also mounts a node's directories and the volumes that an image declares.
    let kept = data_sources(&manifest.object);
    if let Some(lost) = data_sources(stored).into_iter().find(|source| !kept.contains(source)) {
        let error = conflict(format!("its pods would no longer mount `{lost}`, which may hold their data"));
        return Err(error.hint("update the project with `quorate compose up`, or delete the workload first"));
    }
    Ok(())
}

/// Returns the names of the claims and the paths of the host that a workload's pods mount.
fn data_sources(workload: &Object) -> BTreeSet<&str> {
    let volumes = workload.as_workload().pod_spec().volumes().as_json();
    let claims = volumes.iter().filter_map(|volume| volume.pointer("/persistentVolumeClaim/claimName"));
    let paths = volumes.iter().filter_map(|volume| volume.pointer("/hostPath/path"));
    claims.chain(paths).filter_map(Value::as_str).collect()
}

/// A file system that contains only the editor's text.
struct EditorFiles<'a> {
    path: PathBuf,
    text: &'a str,
    /// The other paths that the conversion has looked for.
    missing: RefCell<BTreeSet<PathBuf>>,
}

fn no_such_file() -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, "a pasted file has no files beside it; run `quorate compose up` instead")
}

impl FileSystem for EditorFiles<'_> {
    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        self.missing.borrow_mut().insert(path.to_owned());
        Err(no_such_file())
    }

    fn read(&self, path: &Path, limit: usize) -> io::Result<Vec<u8>> {
        if path == self.path { Ok(self.text.bytes().take(limit).collect()) } else { Err(no_such_file()) }
    }

    fn list(&self, _: &Path) -> io::Result<Vec<PathBuf>> {
        Err(no_such_file())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns the project and its warnings, or the error.
    fn pasted(text: &str, namespace: Option<&str>) -> Result<(Project, String), String> {
        let given = Manifests { text: text.to_owned(), namespace: namespace.map(str::to_owned), replace: false };
        let mut err = Vec::new();
        let project = convert(&given, "editor", &mut err).map_err(|error| error.to_string())?;
        Ok((project, String::from_utf8(err).unwrap()))
    }

    #[test]
    fn selected_namespace_wins_over_the_name_of_the_project() {
        for (name, selected, expected) in [
            ("", None, ("default", "default")),
            ("", Some("team"), ("team", "team")),
            ("name: shop\n", None, ("shop", "shop")),
            ("name: shop\n", Some("team"), ("shop", "team")),
        ] {
            let (project, _) = pasted(&format!("{name}services: {{web: {{image: web}}}}"), selected).unwrap();
            assert_eq!((project.id.name.as_str(), project.id.namespace.as_str()), expected);
        }
    }

    #[test]
    fn files_and_variables_of_the_daemon_are_not_read() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("settings");
        std::fs::write(&file, "A=b\n").unwrap();
        let file = file.display();
        for text in [
            format!("services: {{web: {{image: web, env_file: '{file}'}}}}"),
            format!("services: {{web: {{extends: {{file: '{file}', service: web}}}}}}"),
            format!("include: ['{file}']"),
        ] {
            let error = pasted(&text, None).unwrap_err();
            assert!(error.contains("a pasted file has no files beside it; run `quorate compose up`"), "{error}");
        }

        let text = "services: {web: {image: web, environment: {A: '${PATH}'}, volumes: ['./data:/data']}}";
        let (_, warnings) = pasted(text, None).unwrap();
        assert!(warnings.contains("editor:1: the variable `PATH` is not set"), "{warnings}");
        assert!(warnings.contains("`./data` counts as missing, because a pasted file has no files"), "{warnings}");
        assert!(!warnings.contains(".env`"), "{warnings}");
    }

    #[test]
    fn expansion_stops_at_the_memory_limit() {
        let aliases = format!("x-a: &a '{}'\nx-b: [{}]\n", "a".repeat(10_000), "*a,".repeat(1_000));
        let warnings = format!("x-a: '{}'\n", "$A".repeat(100_000));
        for prefix in [aliases, warnings] {
            let error = pasted(&format!("{prefix}services: {{web: {{image: web}}}}"), None).unwrap_err();
            assert!(error.contains("expands beyond the limit of 8 MiB"), "{error}");
        }
    }

    #[test]
    fn replacement_needs_the_same_project_and_keeps_mounted_data() {
        let text =
            "name: shop\nservices: {db: {image: db, restart: always, volumes: ['data:/data']}}\nvolumes: {data: {}}";
        let (project, _) = pasted(text, None).unwrap();
        let manifest = compose::to_manifest(&project.services[0].workload, "apply").unwrap();
        assert!(check_replacement(&manifest.object, &manifest, "shop").is_ok());

        let foreign = check_replacement(&manifest.object, &manifest, "blog").unwrap_err();
        assert!(foreign.because.ends_with("it exists and is not part of project blog"), "{foreign}");

        for (volume, source) in [
            (json!({"name": "a", "hostPath": {"path": "/srv/db"}}), "/srv/db"),
            (json!({"name": "a", "persistentVolumeClaim": {"claimName": "db-files"}}), "db-files"),
        ] {
            let mut stored = manifest.object.clone();
            stored.set(&["spec", "template", "spec", "volumes"], json!([volume]));
            let error = check_replacement(&stored, &manifest, "shop").unwrap_err();
            assert!(error.because.contains(&format!("its pods would no longer mount `{source}`")), "{error}");
        }
    }
}
