//! `quorate rollout status`: waits until a rollout is done.
//!
//! Invariant: exit code 0 says that all replicas are of the wanted template and available, but for those that a partition leaves alone; a
//! rollout that was given up is a failure, also when an earlier revision runs well instead.

use quorate_objects::{
    kinds::{DAEMONSETS, DEPLOYMENTS, Kind, STATEFULSETS},
    object::Object,
    workload::rollout::{ROLLED_BACK, revision},
};
use quorate_proto::{
    error::{Reason, Refusal},
    kv::query::Read,
    rpc::{Answer, EventKind, Shape},
};
use serde_json::Value;
use tokio::time::{Instant, timeout_at};

use super::{meant, not_done};
use crate::{
    args::RolloutStatus,
    client::watch::{Told, Watching},
    error::Failure,
    output::{self, qualified_name},
    session::{Filter, Session},
};

/// How far a rollout is.
#[derive(Debug, PartialEq, Eq)]
enum Progress {
    Waits(String),
    Done(String),
}

pub(super) async fn run(session: &mut Session<'_>, arguments: &RolloutStatus) -> Result<(), Failure> {
    let deadline = (!arguments.timeout.is_zero()).then(|| Instant::now() + arguments.timeout);
    for (kind, name) in meant(&arguments.what, "followed")? {
        let followed = follow(session, kind, &name, arguments);
        let Some(deadline) = deadline else {
            followed.await?;
            continue;
        };
        match timeout_at(deadline, followed).await {
            Ok(done) => done?,
            Err(_) => {
                let because = "it was still under way when the time was over";
                let refusal = not_done(kind, &name, "rolled out", Reason::Timeout, because);
                let hint = format!("`quorate describe {}` shows what it waits for", qualified_name(kind, &name));
                return Err(refusal.hint(hint).into());
            }
        }
    }
    Ok(())
}

/// Says how far a rollout is whenever that changes, until it is done.
async fn follow(session: &mut Session<'_>, kind: &Kind, name: &str, arguments: &RolloutStatus) -> Result<(), Failure> {
    // Whoever names what is not there learns it at once.
    let object = session.get(kind, name, Read::Linearizable).await?;
    let mut told = String::new();
    if tell(session, kind, &object, arguments, &mut told)? || !arguments.watch {
        return Ok(());
    }
    let selection = session.selection(kind, &Filter::default().named(name), Shape::Objects);
    let mut watching = Watching::new(&session.client, selection);
    while let Some(news) = watching.next().await? {
        let Told::Changes(answers) = news else { continue };
        for answer in answers {
            match answer {
                Answer::Event { kind: EventKind::Deleted, .. } => {
                    return Err(not_done(kind, name, "rolled out", Reason::NotFound, "it was deleted").into());
                }
                Answer::Event { object, .. } => {
                    if tell(session, kind, &output::read(&object)?, arguments, &mut told)? {
                        return Ok(());
                    }
                }
                answer => return Err(watching.unexpected(&answer).into()),
            }
        }
    }
    Err(not_done(kind, name, "followed", Reason::Unavailable, "the node that was asked stopped")
        .hint("try again")
        .into())
}

/// Prints how far a rollout is, unless that was told last; says whether it is done.
fn tell(
    session: &mut Session<'_>,
    kind: &Kind,
    object: &Object,
    arguments: &RolloutStatus,
    told: &mut String,
) -> Result<bool, Failure> {
    let (line, done) = match progress(kind, object, arguments.revision)? {
        Progress::Waits(line) => (line, false),
        Progress::Done(line) => (line, true),
    };
    if line != *told {
        writeln!(session.console.out, "{line}")?;
        session.console.out.flush()?;
        *told = line;
    }
    Ok(done)
}

/// How far a rollout is, as `kubectl` says it.
fn progress(kind: &Kind, object: &Object, wanted: Option<i64>) -> Result<Progress, Refusal> {
    let name = object.name();
    let number = |path: [&str; 2]| object.at(&path).and_then(Value::as_i64).unwrap_or_default();
    if wanted.is_some() && kind != &DEPLOYMENTS {
        let because = format!("a {} does not say which revision it is at", kind.singular);
        return Err(not_done(kind, name, "followed", Reason::BadRequest, because).hint("leave out `--revision`"));
    }
    if let Some(wanted) = wanted.filter(|wanted| revision(object) != Some(*wanted)) {
        let running = revision(object).unwrap_or_default();
        let because = format!("revision {wanted} is asked about, and revision {running} is the present one");
        return Err(not_done(kind, name, "rolled out", Reason::Conflict, because));
    }
    if object.generation() > number(["status", "observedGeneration"]) {
        return Ok(Progress::Waits(format!("Waiting for {} spec update to be observed...", words(kind))));
    }
    if let Some(refusal) = never_done(kind, object) {
        return Err(refusal);
    }
    if kind == &STATEFULSETS {
        return Ok(of_stateful(object));
    }
    let status = |field: &str| number(["status", field]);
    let left = if kind == &DAEMONSETS {
        let [wanted, updated, available] =
            ["desiredNumberScheduled", "updatedNumberScheduled", "numberAvailable"].map(status);
        if updated < wanted {
            Some(format!("{updated} out of {wanted} new pods have been updated"))
        } else {
            (available < wanted).then(|| format!("{available} of {wanted} updated pods are available"))
        }
    } else {
        let wanted = object.at(&["spec", "replicas"]).and_then(Value::as_i64).unwrap_or(1);
        let [replicas, updated, available] = ["replicas", "updatedReplicas", "availableReplicas"].map(status);
        if updated < wanted {
            Some(format!("{updated} out of {wanted} new replicas have been updated"))
        } else if replicas > updated {
            Some(format!("{} old replicas are pending termination", replicas - updated))
        } else {
            (available < updated).then(|| format!("{available} of {updated} updated replicas are available"))
        }
    };
    let what = words(kind);
    Ok(match left {
        Some(left) => Progress::Waits(format!("Waiting for {what} \"{name}\" rollout to finish: {left}...")),
        None => Progress::Done(format!("{what} \"{name}\" successfully rolled out")),
    })
}

/// How far the rollout of a stateful set is, of which `kubectl` speaks in other words.
fn of_stateful(set: &Object) -> Progress {
    let number = |path: &[&str]| set.at(path).and_then(Value::as_i64);
    let [ready, updated] =
        ["readyReplicas", "updatedReplicas"].map(|field| number(&["status", field]).unwrap_or_default());
    let replicas = number(&["spec", "replicas"]).unwrap_or(1);
    let wanted = replicas - number(&["spec", "updateStrategy", "rollingUpdate", "partition"]).unwrap_or_default();
    if ready < replicas {
        Progress::Waits(format!("Waiting for {} pods to be ready...", replicas - ready))
    } else if updated < wanted {
        Progress::Waits(format!(
            "Waiting for partitioned roll out to finish: {updated} out of {wanted} new pods have been updated..."
        ))
    } else {
        Progress::Done(format!("partitioned roll out complete: {updated} new pods have been updated..."))
    }
}

fn words(kind: &Kind) -> &'static str {
    if kind == &DAEMONSETS { "daemon set" } else { kind.singular }
}

/// Why waiting is of no use: the rollout has failed, or it is up to the user.
fn never_done(kind: &Kind, object: &Object) -> Option<Refusal> {
    let name = object.name();
    if object.text(&["spec", "updateStrategy", "type"]) == Some("OnDelete") {
        let because = "its update strategy is OnDelete: its pods are replaced when they are deleted";
        return Some(not_done(kind, name, "followed", Reason::BadRequest, because));
    }
    let text = |condition: &str, field: &str| object.condition(condition)?.get(field)?.as_str();
    if text("Progressing", "reason") != Some("ProgressDeadlineExceeded") {
        return None;
    }
    let mut because = "it exceeded its progress deadline".to_owned();
    if let Some(rolled_back) = text(ROLLED_BACK, "message") {
        because = format!("{because}. {}", rolled_back.trim_end_matches('.'));
    }
    let refusal = not_done(kind, name, "rolled out", Reason::Conflict, because);
    Some(refusal.hint(format!(
        "`quorate get pods` shows how its pods are; `quorate rollout undo {}` goes back for good",
        qualified_name(kind, name)
    )))
}
