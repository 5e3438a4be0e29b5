//! `quorate problems silence` and `unsilence`.

use std::{collections::BTreeSet, time::Duration};

use quorate_args::{ProblemName, ProblemsCommand};
use quorate_client::{error::CliError, session::Session};
use quorate_objects::{kinds::CONFIGMAPS, settings::NAMESPACE};
use quorate_problems::silence::{self, Entry, Terms};
use quorate_proto::{
    clock::{Timestamp, rfc3339},
    error::{ApiError, Reason},
    rpc::{
        Reference,
        problem::{ProblemList, Scope, Severity, Silence, Subject},
    },
};
use serde_json::{Map, Value, json};

use super::fetch;

const FAILED: &str = "failed to change the silences";

/// Maximum length of an administrator's reason in bytes.
const MAX_REASON: usize = 200;

/// A new value for one entry of the ConfigMap.
struct Change {
    key: String,
    namespace: Option<String>,
    /// The problem's subject, as the list shows it.
    subject: String,
    /// `None` removes the entry.
    terms: Option<Terms>,
}

pub(super) async fn run(session: &mut Session<'_>, command: ProblemsCommand) -> Result<(), CliError> {
    let (name, silence) = match command {
        ProblemsCommand::Silence { problem, because, period } => {
            (problem, Some(new_silence(session, because, period)?))
        }
        ProblemsCommand::Unsilence(problem) => (problem, None),
    };
    if !silence::is_allowed(&name.reason) {
        let because = format!("{} says that the list is not reliable, so it is always shown", name.reason);
        return Err(ApiError::new(Reason::Invalid, FAILED, because).into());
    }
    let reference = Reference {
        kind: CONFIGMAPS.request_name(),
        namespace: Some(NAMESPACE.to_owned()),
        name: silence::NAME.to_owned(),
    };
    let stored = session.find_by_reference(reference).await?;
    let list = fetch(&session.client, session.named_namespace.clone()).await?;
    let entries = stored.as_ref().map(silence::entries).unwrap_or_default();
    let mut changes = plan(&name, silence.as_ref(), &list, entries, session.clock.wall());
    if let Some(named) = &session.named_namespace {
        changes.retain(|change| change.namespace.as_ref().is_none_or(|own| own == named));
    }
    check_unambiguous(&name, &changes)?;

    let value = |change: &Change| json!(change.terms.as_ref().map(|terms| json!(terms).to_string()));
    let data: Map<String, Value> = changes.iter().map(|change| (change.key.clone(), value(change))).collect();
    match stored {
        Some(mut stored) => {
            stored.merge(&json!({"data": data}));
            session.replace(&stored).await?;
        }
        None if silence.is_some() => {
            let metadata = json!({"name": silence::NAME, "namespace": NAMESPACE});
            session
                .create(&json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data}))
                .await?;
        }
        None => {}
    }
    let state = if silence.is_some() { "silenced" } else { "not silenced" };
    for subject in changes.iter().map(|change| &change.subject).collect::<BTreeSet<_>>() {
        writeln!(session.console.out, "{} of {subject} is {state}.", name.reason)?;
    }
    Ok(())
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

/// Returns the changes for the problems with this name, and for the stored silences of such problems.
fn plan(
    name: &ProblemName,
    silence: Option<&Silence>,
    list: &ProblemList,
    entries: Vec<Entry>,
    now: Timestamp,
) -> Vec<Change> {
    let is_named = |object: &Subject, scope: &Scope, reason: &str| {
        let names = [scope.name(object), Scope::default().name(object)];
        let is_on_port = name.port.is_none() || name.port == scope.port;
        reason == name.reason && is_on_port && names.iter().any(|known| known.eq_ignore_ascii_case(&name.object))
    };
    let change = |key: String, object: &Subject, scope: Scope, severity: Option<Severity>| Change {
        key,
        namespace: object.namespace.clone(),
        subject: scope.describe(object),
        terms: silence.map(|silence| Terms { silence: silence.clone(), scope, severity, set_at: Some(rfc3339(now)) }),
    };
    let mut changes = Vec::new();
    for Entry { key, object, reason, terms } in entries {
        // The problem may have had another pod or another reason when it was silenced.
        let mut covered = list.silenced.iter().filter(|silenced| silenced.key == key);
        let covers_named = covered.any(|silenced| is_named(&silenced.object, &silenced.scope, &silenced.reason));
        if covers_named || is_named(&object, &terms.scope, &reason) {
            changes.push(change(key, &object, terms.scope, terms.severity));
        }
    }
    for problem in list.problems.iter().filter(|problem| is_named(&problem.object, &problem.scope, &problem.reason)) {
        changes.push(change(silence::key(problem), &problem.object, problem.scope.clone(), Some(problem.severity)));
    }
    changes
}

fn check_unambiguous(name: &ProblemName, changes: &[Change]) -> Result<(), ApiError> {
    let Some(first) = changes.first() else {
        let because = format!("{} has no problem {}", name.object, name.reason);
        return Err(ApiError::new(Reason::NotFound, FAILED, because).hint("copy both from `quorate problems`"));
    };
    if changes.iter().any(|change| change.namespace != first.namespace) {
        let because = format!("{} has that problem in several namespaces", name.object);
        return Err(ApiError::new(Reason::Invalid, FAILED, because).hint("select one with -n"));
    }
    Ok(())
}
