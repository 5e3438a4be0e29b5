//! `quorate problems silence` and `unsilence`.

use std::time::Duration;

use quorate_args::{ProblemName, ProblemsCommand};
use quorate_client::{error::CliError, session::Session};
use quorate_objects::{kinds::CONFIGMAPS, object::Object, settings::NAMESPACE};
use quorate_problems::silence;
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::{
        Reference,
        problem::{Silence, Subject},
    },
};
use serde_json::json;

use super::{describe, fetch};

const FAILED: &str = "failed to change the silences";

/// Maximum length of an administrator's reason in bytes.
const MAX_REASON: usize = 200;

pub(super) async fn run(session: &mut Session<'_>, command: ProblemsCommand) -> Result<(), CliError> {
    let (name, silence) = match command {
        ProblemsCommand::Silence { problem, because, period } => {
            (problem, Some(new_silence(session, because, period)?))
        }
        ProblemsCommand::Unsilence(problem) => (problem, None),
    };
    let reference = Reference {
        kind: CONFIGMAPS.request_name(),
        namespace: Some(NAMESPACE.to_owned()),
        name: silence::NAME.to_owned(),
    };
    let stored = session.find_by_reference(reference).await?;
    let object = find_subject(session, &name, stored.as_ref()).await?;
    let key = silence::key(&object, &name.reason);
    let entry = silence.as_ref().map(|silence| json!(silence).to_string());
    match stored {
        Some(mut stored) => {
            stored.merge(&json!({"data": {key: entry}}));
            session.replace(&stored).await?;
        }
        None if entry.is_some() => {
            let metadata = json!({"name": silence::NAME, "namespace": NAMESPACE});
            let created = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {key: entry}});
            session.create(&created).await?;
        }
        None => {}
    }
    let state = if silence.is_some() { "silenced" } else { "not silenced" };
    Ok(writeln!(session.console.out, "{} of {} is {state}.", name.reason, describe(&object))?)
}

fn new_silence(session: &Session<'_>, because: String, period: Option<Duration>) -> Result<Silence, CliError> {
    if because.trim().is_empty() || because.len() > MAX_REASON || because.contains(char::is_control) {
        let rule = format!("--because must be one line of 1 to {MAX_REASON} bytes");
        return Err(CliError::usage(FAILED, rule, "say briefly why the problem is deliberate"));
    }
    let until = period.map(|period| session.clock.wall().checked_add(period)).transpose();
    let until =
        until.map_err(|_| CliError::usage(FAILED, "--for is too long", "leave it out for a silence without an end"))?;
    Ok(Silence { because, until: until.map(|until| until.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()) })
}

/// Finds the object among those that have the problem now, or a silence for it.
async fn find_subject(session: &Session<'_>, name: &ProblemName, stored: Option<&Object>) -> Result<Subject, ApiError> {
    if !silence::is_allowed(&name.reason) {
        let because = format!("{} says that the list is not reliable, so it is always shown", name.reason);
        return Err(ApiError::new(Reason::Invalid, FAILED, because));
    }
    let listed = fetch(&session.client, session.named_namespace.clone()).await?.problems;
    let current = listed.into_iter().filter(|problem| problem.reason == name.reason).map(|problem| problem.object);
    let entries = stored.and_then(|stored| stored.at(&["data"])?.as_object()).into_iter().flatten();
    let mut found: Vec<Subject> =
        current.chain(entries.filter_map(|(key, _)| silence::subject(key, &name.reason))).collect();
    found.retain(|object| {
        let is_elsewhere =
            session.named_namespace.as_ref().zip(object.namespace.as_ref()).is_some_and(|(named, own)| named != own);
        !is_elsewhere && format!("{}/{}", object.kind, object.name).eq_ignore_ascii_case(&name.object)
    });
    found.dedup();
    match found.as_slice() {
        [object] => Ok(object.clone()),
        [] => {
            let because = format!("{} has no problem {}", name.object, name.reason);
            Err(ApiError::new(Reason::NotFound, FAILED, because).hint("copy both from `quorate problems`"))
        }
        _ => {
            let because = format!("{} has that problem in several namespaces", name.object);
            Err(ApiError::new(Reason::Invalid, FAILED, because).hint("select one with -n"))
        }
    }
}
