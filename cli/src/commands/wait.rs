//! `quorate wait`: waits until objects are there, are gone, or say of themselves what is waited for.
//!
//! Invariant: exit code 0 says that it was so of each of them at some time since the command was given.

use futures_util::future;
use quorate_objects::{kinds::Kind, object::Object};
use quorate_proto::{
    error::{Reason, Refusal},
    rpc::{Answer, EventKind, Shape},
};
use tokio::time::timeout;

use super::label;
use crate::{
    args::{Awaited, Wait},
    client::watch::{Told, Watching},
    error::Failure,
    output::{self, qualified_name},
    session::{Filter, Session},
};

pub(crate) async fn run(session: &mut Session<'_>, arguments: Wait) -> Result<(), Failure> {
    let labels = arguments.selector.as_deref().or(arguments.all.then_some(""));
    let meant = label::meant(session, "waited for", &arguments.what, labels).await?;
    if meant.is_empty() && arguments.awaited != Awaited::Deleted {
        return Err(Refusal::new(Reason::NotFound, "nothing was waited for", "no object was selected").into());
    }
    // All at once: of one that goes and comes again, both must be seen.
    let waits = meant.iter().map(|(kind, name)| until(session, kind, name, &arguments));
    let met = future::join_all(waits).await;
    let mut refusals = Vec::new();
    for ((kind, name), met) in meant.iter().zip(met) {
        match met {
            Ok(()) => writeln!(session.console.out, "{} condition met", qualified_name(kind, name))?,
            Err(refusal) => refusals.push(refusal),
        }
    }
    Failure::if_any(refusals)
}

async fn until(session: &Session<'_>, kind: &Kind, name: &str, arguments: &Wait) -> Result<(), Refusal> {
    let followed = follow(session, kind, name, arguments);
    if arguments.timeout.is_zero() {
        return followed.await;
    }
    timeout(arguments.timeout, followed).await.unwrap_or_else(|_| Err(too_late(kind, name)))
}

fn too_late(kind: &Kind, name: &str) -> Refusal {
    let name = qualified_name(kind, name);
    let because = "what was waited for was not so yet when the time was over";
    Refusal::new(Reason::Timeout, format!("{name} did not meet the condition"), because)
        .hint(format!("`quorate describe {name}` shows what it waits for"))
}

/// Follows an object until it is as it is to be, or looks once if there is no time.
async fn follow(session: &Session<'_>, kind: &Kind, name: &str, arguments: &Wait) -> Result<(), Refusal> {
    let selection = session.selection(kind, &Filter::default().named(name), Shape::Objects);
    let mut watching = Watching::new(&session.client, selection);
    let mut first: Option<Option<String>> = None;
    while let Some(told) = watching.next().await? {
        let Told::Changes(answers) = told else { continue };
        // What is not there is told by nothing.
        let mut states = if answers.is_empty() { vec![None] } else { Vec::new() };
        for answer in answers {
            states.push(match answer {
                Answer::Event { kind: EventKind::Deleted, .. } => None,
                Answer::Event { object, .. } => Some(output::read(&object)?),
                answer => return Err(watching.unexpected(&answer)),
            });
        }
        for state in states {
            let uid = first.get_or_insert_with(|| state.as_ref().map(|object| object.uid().to_owned()));
            if is_so(&arguments.awaited, state.as_ref(), uid.as_deref()) {
                return Ok(());
            }
            if uid.is_none() && arguments.awaited != Awaited::Created {
                let what = format!("{} was not waited for", qualified_name(kind, name));
                return Err(Refusal::new(Reason::NotFound, what, format!("there is no {} `{name}`", kind.singular)));
            }
        }
        if arguments.timeout.is_zero() {
            return Err(too_late(kind, name));
        }
    }
    let what = format!("{} is not followed any more", qualified_name(kind, name));
    Err(Refusal::new(Reason::Unavailable, what, "the node that was asked stopped").hint("try again"))
}

/// Whether an object is as it is to be. `first` is the uid of the one that was there when the command was given.
fn is_so(awaited: &Awaited, now: Option<&Object>, first: Option<&str>) -> bool {
    match (awaited, now) {
        (Awaited::Created, now) => now.is_some(),
        (Awaited::Deleted, now) => now.is_none_or(|object| first != Some(object.uid())),
        (Awaited::Condition { name, value }, Some(object)) => has(object, name, value),
        (Awaited::Field { path, value }, Some(object)) => {
            let found = path.of(&object.clone().into_value());
            found.is_ok_and(|found| value.as_ref().map_or(!found.is_empty(), |value| *value == found))
        }
        (_, None) => false,
    }
}

/// Whether an object has a condition, and not only from an earlier spec.
fn has(object: &Object, name: &str, value: &str) -> bool {
    let is =
        |text: &serde_json::Value, wanted: &str| text.as_str().is_some_and(|text| text.eq_ignore_ascii_case(wanted));
    let mut conditions = object.items(&["status", "conditions"]).iter();
    conditions.find(|condition| is(&condition["type"], name)).is_some_and(|condition| {
        let observed = condition.get("observedGeneration").or_else(|| object.at(&["status", "observedGeneration"]));
        let observed = observed.and_then(serde_json::Value::as_i64);
        is(&condition["status"], value) && observed.is_none_or(|observed| observed >= object.generation())
    })
}

#[cfg(test)]
mod tests {
    use quorate_proto::kv::txn::Revision;
    use serde_json::{Value, json};

    use super::*;
    use crate::{commands::tests::typed, session::tests::document};

    fn job(complete: &str, observed: i64) -> Option<Value> {
        Some(json!({
            "apiVersion": "batch/v1", "kind": "Job",
            "metadata": {"name": "once", "namespace": "default", "uid": "u1", "generation": 2},
            "status": {"observedGeneration": observed, "conditions": [{"type": "Complete", "status": complete}]},
        }))
    }

    /// What `quorate wait` prints of a job that is in one of these states after the other.
    async fn waited(line: &str, states: &[Option<Value>]) -> String {
        let mut answers = Vec::new();
        let (mut last, mut revision) = (None, 50);
        for state in states {
            match (state, &last) {
                (Some(state), _) => {
                    answers.push(Answer::Event { kind: EventKind::Modified, object: document(state) });
                    last = Some(document(state));
                }
                (None, Some(object)) => {
                    answers.push(Answer::Event { kind: EventKind::Deleted, object: object.clone() });
                }
                (None, None) => {}
            }
            answers.push(Answer::Bookmark(Revision(revision)));
            revision += 1;
        }
        let printed = typed(line, "", vec![Ok(answers)]).await;
        printed.lines().skip(1).collect::<Vec<_>>().join("\n")
    }

    #[tokio::test(start_paused = true)]
    async fn it_waits_until_it_is_so() {
        const MET: &str = "job.batch/once condition met";
        let complete = "quorate wait --for=condition=complete job/once";
        assert_eq!(waited(complete, &[job("False", 2), job("True", 2)]).await, MET);
        let field = "quorate wait --for=jsonpath={.status.observedGeneration}=2 job/once";
        assert_eq!(waited(field, &[job("False", 1), job("False", 2)]).await, MET);
        assert_eq!(waited("quorate wait --for=create job/once", &[None, job("False", 1)]).await, MET);
        let delete = "quorate wait --for=delete job/once";
        assert_eq!(waited(delete, &[job("True", 2), None]).await, MET);
        assert_eq!(waited(delete, &[None]).await, MET, "what is gone already is gone");
    }

    #[tokio::test(start_paused = true)]
    async fn what_is_not_so_is_refused_when_the_time_is_over() {
        let look = "quorate wait --for=condition=complete --timeout=0s job/once";
        let late = "error: job.batch/once did not meet the condition\n  \
            because: what was waited for was not so yet when the time was over\n  \
            hint: `quorate describe job.batch/once` shows what it waits for\n[exit code 3]";
        assert_eq!(waited(look, &[job("False", 2)]).await, late);
        assert_eq!(waited(look, &[job("True", 1)]).await, late, "that was said of an earlier spec");
        let missing = "error: job.batch/once was not waited for\n  because: there is no job `once`\n[exit code 1]";
        assert_eq!(waited("quorate wait --for=condition=complete job/once", &[None]).await, missing);
    }
}
