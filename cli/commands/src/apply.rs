//! `quorate apply`, `create` and `replace`: write objects from manifests.
//!
//! All manifests are read and validated before the first is sent. If one is rejected, the rest are
//! still sent, and the exit code reports the failure.

use std::{
    collections::BTreeSet,
    io::{self, Read},
};

use futures_util::future::LocalBoxFuture;
use quorate_args::Apply;
use quorate_client::{
    error::CliError,
    output::object_name,
    session::{Session, WriteResult},
};
use quorate_manifest::manifest::{MAX_BYTES, ManifestObject};
use quorate_objects::{
    compose::SERVICE_LABEL,
    kinds::{Registry, SECRETS},
    object::Object,
};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::{ChangeKind, write::WriteOperation},
};

use crate::{
    compose_state::{applied_secrets, apply_guard, inventory::WORKLOAD_KINDS},
    resource::{custom_kinds, manifests},
};

/// How a manifest is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteMode {
    /// Updates the object if it exists, and creates it otherwise.
    Apply,
    /// Creates an object that must not exist yet. Supports `generateName`.
    Create,
    /// Replaces an existing object, dropping every field that the manifest omits.
    Replace,
}

impl WriteMode {
    const fn verb(self) -> &'static str {
        match self {
            Self::Apply => "apply",
            Self::Create => "create",
            Self::Replace => "replace",
        }
    }
}

pub(crate) async fn run(
    session: &mut Session<'_>,
    mode: WriteMode,
    arguments: Apply,
    stdin: &mut dyn Read,
) -> Result<(), CliError> {
    let mut input = manifests::collect_with_compose(&arguments.files, stdin, mode.verb(), session.console.err)?;
    let dry_run = arguments.trial.dry_run;
    if let Some(project) = &input.project {
        Box::pin(apply_guard::check(session, project, dry_run)).await?;
        if mode == WriteMode::Apply {
            Box::pin(applied_secrets::prepare(session, project, &mut input.objects, dry_run)).await?;
        }
    }
    write_all(session, mode, input.objects, dry_run).await.map(drop)
}

/// Writes manifests in order and prints each change. Returns the stored objects if all were accepted.
pub async fn write_all(
    session: &mut Session<'_>,
    mode: WriteMode,
    manifests: Vec<ManifestObject>,
    dry_run: bool,
) -> Result<Vec<Object>, CliError> {
    let (mut written, mut errors, mut kinds) = (Vec::new(), Vec::new(), Registry::builtin());
    let mut lacking_secrets = BTreeSet::new();
    // Custom resources come last, after the definitions of their kinds.
    let first_custom = manifests.iter().position(|manifest| manifest.object.is_custom());
    for (index, manifest) in manifests.into_iter().enumerate() {
        if Some(index) == first_custom {
            match custom_kinds::fetch(session).await {
                Ok(fetched) => kinds = fetched,
                Err(error) => return Err(CliError::Api(errors.into_iter().chain([error]).collect())),
            }
        }
        for warning in &manifest.warnings {
            let location = manifest.locate(&warning.path);
            writeln!(session.console.err, "warning: {location}: {}", warning.message)?;
        }
        // The old pod of a Compose service would stop for one that cannot start.
        let service = manifest.object.label(SERVICE_LABEL).map(str::to_owned);
        let is_workload = WORKLOAD_KINDS.iter().any(|kind| kind.kind == manifest.object.kind());
        if is_workload && service.as_ref().is_some_and(|service| lacking_secrets.contains(service)) {
            let what = format!("failed to {} {}", mode.verb(), object_name(&manifest.object));
            errors.push(ApiError::new(Reason::Conflict, what, "one of its Secrets was refused, so it stays as it is"));
            continue;
        }
        match write(session, kinds, mode, &manifest, dry_run).await {
            Ok(WriteResult { change, object, warnings }) => {
                print_server_warnings(session, &manifest, &warnings)?;
                let note = if dry_run { " (dry run)" } else { "" };
                let done = match change {
                    ChangeKind::Configured if mode == WriteMode::Replace => "replaced",
                    change => change_label(change),
                };
                writeln!(session.console.out, "{} {done}{note}", object_name(&object))?;
                written.push(object);
            }
            Err(error) => {
                let is_missing = manifest.object.kind() == SECRETS.kind && error.reason != Reason::AlreadyExists;
                lacking_secrets.extend(service.filter(|_| is_missing));
                errors.push(error);
            }
        }
    }
    CliError::if_any(errors).map(|()| written)
}

/// Prints the server's warnings about a manifest, except those about its fields, which have been printed with their lines.
pub fn print_server_warnings(
    session: &mut Session<'_>,
    manifest: &ManifestObject,
    warnings: &[String],
) -> io::Result<()> {
    let is_known = |warning: &String| manifest.warnings.iter().any(|known| known.message == *warning);
    for warning in warnings.iter().filter(|warning| !is_known(warning)) {
        writeln!(session.console.err, "warning: {}: {warning}", manifest.origin)?;
    }
    Ok(())
}

/// Returns the word that `kubectl` prints for a change.
pub const fn change_label(change: ChangeKind) -> &'static str {
    match change {
        ChangeKind::Created => "created",
        ChangeKind::Configured => "configured",
        ChangeKind::Unchanged => "unchanged",
        ChangeKind::Deleted => "deleted",
    }
}

/// Sends the write request for one manifest.
pub fn write<'a>(
    session: &'a Session<'_>,
    kinds: &'a Registry,
    mode: WriteMode,
    manifest: &'a ManifestObject,
    dry_run: bool,
) -> LocalBoxFuture<'a, Result<WriteResult, ApiError>> {
    Box::pin(async move {
        let object = in_namespace(session, kinds, manifest, mode.verb())?.to_document();
        // The transport would reject the request without naming the object.
        if object.0.len() > MAX_BYTES {
            let (origin, size) = (&manifest.origin, object.0.len());
            let because =
                format!("{origin}: the object is {size} bytes, which exceeds the limit of {MAX_BYTES} (1.5 MiB)");
            let what = format!("failed to {} {}", mode.verb(), object_name(&manifest.object));
            return Err(ApiError::new(Reason::TooLarge, what, because).hint("split it into several objects"));
        }
        let operation = match mode {
            WriteMode::Apply => WriteOperation::Apply(object),
            WriteMode::Create => WriteOperation::Create(object),
            WriteMode::Replace => WriteOperation::Replace(object),
        };
        session.write(operation, dry_run).await.map_err(|error| match error.reason {
            // The server's error names only the fields, so add the file name.
            Reason::Invalid | Reason::BadRequest => {
                ApiError { because: format!("{}: {}", manifest.origin, error.because), ..error }
            }
            _ => error,
        })
    })
}

/// Returns the object with its namespace defaulted from the session. `verb` names the operation in
/// the error if the manifest's namespace conflicts with `-n`.
pub(crate) fn in_namespace(
    session: &Session<'_>,
    kinds: &Registry,
    manifest: &ManifestObject,
    verb: &str,
) -> Result<Object, ApiError> {
    let mut object = manifest.object.clone();
    let namespaced = kinds.by_type_meta(object.api_version(), object.kind()).is_some_and(|kind| kind.namespaced);
    if !namespaced {
        object.unset(&["metadata", "namespace"]);
    }
    match (object.namespace(), session.named_namespace.as_deref()) {
        (Some(own), Some(named)) if namespaced && own != named => Err(ApiError::new(
            Reason::BadRequest,
            format!("failed to {verb} {}", object_name(&object)),
            format!(
                "{}: the manifest's namespace `{own}` does not match `{named}` from the command line",
                manifest.origin
            ),
        )
        .hint("omit -n, or remove the namespace from the manifest")),
        (None, _) if namespaced => {
            object.set(&["metadata", "namespace"], session.namespace());
            Ok(object)
        }
        _ => Ok(object),
    }
}
