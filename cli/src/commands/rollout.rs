//! `quorate rollout`: follows, pauses, resumes, restarts and undoes the rollouts of deployments, daemon sets and stateful sets, in
//! `kubectl`'s words.
//!
//! Invariant: what is rolled out is said by the pod template alone; everything here but `status` and `history` is a patch.

mod history;
mod status;
mod undo;

use quorate_objects::{
    kinds::{DAEMONSETS, DEPLOYMENTS, Kind, STATEFULSETS},
    object::Object,
};
use quorate_proto::{
    clock::rfc3339,
    error::{Reason, Refusal},
    kv::query::Read,
    rpc::ChangeKind,
};
use serde_json::{Value, json};

use super::label;
use crate::{
    args::{Rollout, What},
    error::Failure,
    output::qualified_name,
    resource::targets,
    session::Session,
};

/// The annotation of a pod template by which `kubectl` restarts what is made from it.
const RESTARTED_AT: &str = "kubectl.kubernetes.io/restartedAt";

pub(crate) async fn run(session: &mut Session<'_>, verb: Rollout) -> Result<(), Failure> {
    match verb {
        Rollout::Status(arguments) => status::run(session, &arguments).await,
        Rollout::History { what, revision } => history::run(session, &what, revision).await,
        Rollout::Undo { what, to_revision, trial } => undo::run(session, &what, to_revision, trial.dry_run).await,
        Rollout::Pause(what) => pause(session, &what, true).await,
        Rollout::Resume(what) => pause(session, &what, false).await,
        Rollout::Restart { what, selector } => restart(session, &what, &selector).await,
    }
}

/// What is meant, which must be of a kind that is rolled out.
fn meant(what: &What, done: &str) -> Result<Vec<(&'static Kind, String)>, Failure> {
    let mut meant = Vec::new();
    for target in targets::parse(&what.what)? {
        let (kind, name) = target.one(done)?;
        is_rolled_out(kind, &name, done)?;
        meant.push((kind, name));
    }
    Ok(meant)
}

fn is_rolled_out(kind: &Kind, name: &str, done: &str) -> Result<(), Refusal> {
    if [&DEPLOYMENTS, &DAEMONSETS, &STATEFULSETS].contains(&kind) {
        return Ok(());
    }
    let because = format!("a {} is not rolled out", kind.singular);
    let refusal = not_done(kind, name, done, Reason::BadRequest, because);
    Err(refusal.hint("deployments, daemonsets and statefulsets are"))
}

fn not_done(kind: &Kind, name: &str, done: &str, reason: Reason, because: impl Into<String>) -> Refusal {
    Refusal::new(reason, format!("{} was not {done}", qualified_name(kind, name)), because)
}

fn is_paused(object: &Object) -> bool {
    object.at(&["spec", "paused"]).and_then(Value::as_bool) == Some(true)
}

async fn pause(session: &mut Session<'_>, what: &What, paused: bool) -> Result<(), Failure> {
    let done = if paused { "paused" } else { "resumed" };
    let mut refusals = Vec::new();
    for (kind, name) in meant(what, done)? {
        if kind != &DEPLOYMENTS {
            let because = format!("a {} cannot be paused", kind.singular);
            let hint = "with the update strategy `OnDelete` its pods stay as they are until you delete them";
            refusals.push(not_done(kind, &name, done, Reason::BadRequest, because).hint(hint));
            continue;
        }
        let patch = json!({"spec": {"paused": if paused { Value::Bool(true) } else { Value::Null }}});
        match session.patch(kind, &name, &patch, false).await {
            Ok(changed) if changed.change == ChangeKind::Unchanged => {
                let because = if paused { "it is paused already" } else { "it is not paused" };
                refusals.push(not_done(kind, &name, done, Reason::Conflict, because));
            }
            Ok(_) => writeln!(session.console.out, "{} {done}", qualified_name(kind, &name))?,
            Err(refusal) => refusals.push(refusal),
        }
    }
    Failure::if_any(refusals)
}

async fn restart(session: &mut Session<'_>, what: &[String], labels: &str) -> Result<(), Failure> {
    let meant = label::meant(session, "restarted", what, Some(labels)).await?;
    if meant.is_empty() {
        session.note_nothing(true)?;
    }
    let mut refusals = Vec::new();
    for (kind, name) in meant {
        match restarted(session, kind, &name).await {
            Ok(()) => writeln!(session.console.out, "{} restarted", qualified_name(kind, &name))?,
            Err(refusal) => refusals.push(refusal),
        }
    }
    Failure::if_any(refusals)
}

async fn restarted(session: &Session<'_>, kind: &Kind, name: &str) -> Result<(), Refusal> {
    is_rolled_out(kind, name, "restarted")?;
    if is_paused(&session.get(kind, name, Read::Linearizable).await?) {
        let refusal = not_done(kind, name, "restarted", Reason::Conflict, "it is paused: nothing would happen");
        return Err(refusal.hint(format!("`quorate rollout resume {}` first", qualified_name(kind, name))));
    }
    let now = rfc3339(session.clock.wall());
    let patch = json!({"spec": {"template": {"metadata": {"annotations": {RESTARTED_AT: now}}}}});
    match session.patch(kind, name, &patch, false).await?.change {
        ChangeKind::Unchanged => {
            let because = "it was restarted in this very second";
            Err(not_done(kind, name, "restarted", Reason::Conflict, because))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
