//! `quorate rollout undo`: gives a deployment, a daemon set or a stateful set the pod template of an earlier revision.
//!
//! What is in config maps and secrets does not go back with it.
//!
//! Invariant: only the template changes, and the annotations that go with a revision, as with `kubectl`.

use quorate_objects::{kinds::Kind, workload::rollout::back_to};
use quorate_proto::error::{Reason, Refusal};

use super::{
    history::{revisions, unknown},
    is_paused, meant, not_done,
};
use crate::{args::What, error::Failure, output::qualified_name, session::Session};

/// What `undo` says that it did.
const DONE: &str = "rolled back";

pub(super) async fn run(
    session: &mut Session<'_>,
    what: &What,
    revision: Option<i64>,
    dry_run: bool,
) -> Result<(), Failure> {
    let mut refusals = Vec::new();
    let note = if dry_run { " (dry run)" } else { "" };
    for (kind, name) in meant(what, DONE)? {
        match undo(session, kind, &name, revision.filter(|revision| *revision > 0), dry_run).await {
            Ok(done) => writeln!(session.console.out, "{} {done}{note}", qualified_name(kind, &name))?,
            Err(refusal) => refusals.push(refusal),
        }
    }
    Failure::if_any(refusals)
}

async fn undo(
    session: &Session<'_>,
    kind: &Kind,
    name: &str,
    wanted: Option<i64>,
    dry_run: bool,
) -> Result<String, Refusal> {
    let (owner, revisions) = revisions(session, kind, name).await?;
    if is_paused(&owner) {
        let refusal = not_done(kind, name, DONE, Reason::Conflict, "it is paused: nothing would happen");
        return Err(refusal.hint(format!("`quorate rollout resume {}/{name}` first", kind.singular)));
    }
    let patch = match wanted {
        Some(wanted) => {
            let found = revisions.iter().find(|(revision, _)| *revision == wanted);
            let (revision, kept) = found.ok_or_else(|| unknown(kind, name, DONE, wanted))?;
            let Some(patch) = back_to(&owner, kept) else {
                return Ok(format!("skipped rollback (current template already matches revision {revision})"));
            };
            patch
        }
        // The newest with another template: a change of configuration makes a revision with the same one.
        None => revisions.iter().rev().find_map(|(_, kept)| back_to(&owner, kept)).ok_or_else(|| {
            not_done(kind, name, DONE, Reason::NotFound, "it has no earlier revision with another pod template")
        })?,
    };
    session.patch(kind, name, &patch, dry_run).await.map(|_| DONE.to_owned())
}
