//! `quorate apply`, `create` and `replace`: make objects be as their manifests say.
//!
//! Invariant: all manifests are read and checked before the first is sent; after a refusal the others are still sent, and the exit
//! code tells.

use std::io::Read;

use quorate_objects::{kinds::Kind, manifest::ManifestObject, object::Object};
use quorate_proto::{
    error::{Reason, Refusal},
    rpc::{ChangeKind, Request},
};

use crate::{
    args::Apply,
    error::Failure,
    output::object_name,
    resource::manifests,
    session::{Changed, Session},
};

/// What is done with a manifest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Way {
    /// An object that is there is changed, any other is created.
    Apply,
    /// It must not be there. It may leave the end of its name to the cluster.
    Create,
    /// It must be there, and keeps nothing that its manifest does not say.
    Replace,
}

impl Way {
    const fn done(self) -> &'static str {
        match self {
            Self::Apply => "applied",
            Self::Create => "created",
            Self::Replace => "replaced",
        }
    }
}

pub(crate) async fn run(
    session: &mut Session<'_>,
    way: Way,
    arguments: Apply,
    stdin: &mut dyn Read,
) -> Result<(), Failure> {
    let manifests = manifests::collect(&arguments.files, stdin, way.done())?;
    let mut refusals = Vec::new();
    for manifest in manifests {
        for warning in &manifest.warnings {
            let place = manifest.locate(&warning.path);
            writeln!(session.console.err, "warning: {place}: {}", warning.message)?;
        }
        match write(session, way, &manifest, arguments.trial.dry_run).await {
            Ok(Changed { change, object, warnings }) => {
                // What is said of fields was said with their lines.
                let known = |warning: &String| manifest.warnings.iter().any(|known| known.message == *warning);
                for warning in warnings.iter().filter(|warning| !known(warning)) {
                    writeln!(session.console.err, "warning: {}: {warning}", manifest.origin)?;
                }
                let note = if arguments.trial.dry_run { " (dry run)" } else { "" };
                let done = match change {
                    ChangeKind::Configured if way == Way::Replace => way.done(),
                    change => word(change),
                };
                writeln!(session.console.out, "{} {done}{note}", object_name(&object))?;
            }
            Err(refusal) => refusals.push(refusal),
        }
    }
    Failure::if_any(refusals)
}

/// What was done, as `kubectl` calls it.
const fn word(change: ChangeKind) -> &'static str {
    match change {
        ChangeKind::Created => "created",
        ChangeKind::Configured => "configured",
        ChangeKind::Unchanged => "unchanged",
        ChangeKind::Deleted => "deleted",
    }
}

/// Asks for what a manifest says.
pub(super) async fn write(
    session: &Session<'_>,
    way: Way,
    manifest: &ManifestObject,
    dry_run: bool,
) -> Result<Changed, Refusal> {
    let object = in_namespace(session, manifest, way.done())?.to_document();
    let request = session.client.request_id();
    let request = match way {
        Way::Apply => Request::Apply { request, object, dry_run },
        Way::Create => Request::Create { request, object, dry_run },
        Way::Replace => Request::Replace { request, object, dry_run },
    };
    session.change(request).await.map_err(|refusal| match refusal.reason {
        // A node's refusal names fields; the user wants to know in which file.
        Reason::Invalid | Reason::BadRequest => {
            Refusal { because: format!("{}: {}", manifest.origin, refusal.because), ..refusal }
        }
        _ => refusal,
    })
}

/// The object in its namespace: its own, else the one that is meant. `done` is what did not happen if these are two.
pub(crate) fn in_namespace(session: &Session<'_>, manifest: &ManifestObject, done: &str) -> Result<Object, Refusal> {
    let mut object = manifest.object.clone();
    let namespaced = Kind::of(object.api_version(), object.kind()).is_some_and(|kind| kind.namespaced);
    match (object.namespace(), session.named_namespace.as_deref()) {
        (Some(own), Some(named)) if namespaced && own != named => Err(Refusal::new(
            Reason::BadRequest,
            format!("{} was not {done}", object_name(&object)),
            format!("{}: it says namespace `{own}`, the command line says `{named}`", manifest.origin),
        )
        .hint("leave out -n, or take the namespace out of the manifest")),
        (None, _) if namespaced => {
            object.set(&["metadata", "namespace"], session.namespace());
            Ok(object)
        }
        _ => Ok(object),
    }
}
