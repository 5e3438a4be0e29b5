//! `quorate explain why`: diagnose why an object is pending, restarting or unreachable.
//!
//! The diagnosis uses existing objects and events, arranged as a tree from the requested object
//! down to the root causes. A healthy object takes one line. Omitted unhealthy pods are counted.
//! It shares its checks with `quorate problems`, but uses only what the user may read.

mod context;
mod fetch;
pub(crate) mod field;
mod ingress;
mod listening;
mod network_policy;
mod node;
mod pod;
mod scheduling;
mod service;
mod workload;

use quorate_args::{Explain, ExplainCommand};
use quorate_client::{error::CliError, output, session::Session};
use quorate_commands::{node_loss, problems, resource::targets};
use quorate_objects::{
    kinds::{Kind, PODS, SERVICES},
    object::Object,
};

use self::context::ExplainContext;

pub(crate) async fn run(session: &mut Session<'_>, arguments: Explain) -> Result<(), CliError> {
    let (what, from) = match arguments {
        Explain { story: Some(ExplainCommand::Why { what, from }), .. } => (what, from),
        Explain { story: Some(ExplainCommand::Loss { what, output: format }), .. } => {
            return Box::pin(node_loss::run(session, &what, format)).await;
        }
        Explain { field, .. } => return field::run(&field.unwrap_or_default(), &mut session.console),
    };
    // `problems` names the claim of a Compose project as its volume.
    let as_claim = |word: String| word.strip_prefix("volume/").map(|name| format!("pvc/{name}")).unwrap_or(word);
    let what: Vec<String> = what.into_iter().map(as_claim).collect();
    let mut named = Vec::new();
    for target in targets::parse(&what)? {
        named.push(target.require_name("explain")?);
    }
    if from.is_some() && named.iter().any(|(kind, _)| ![&PODS, &SERVICES].contains(kind)) {
        let hint = "use service/NAME or pod/NAME, or omit --from";
        return Err(CliError::usage("failed to explain the connection", "--from needs a Service or a pod", hint));
    }
    let mut errors = Vec::new();
    for (kind, name) in named {
        match session
            .query_for_display(async |session| Box::pin(fetch::fetch(session, kind, &name, from.as_ref())).await)
            .await?
        {
            Ok((object, mut context)) => {
                add_leader_reasons(session, kind, &object, &mut context).await;
                Box::pin(add_reported_problems(session, &object, &mut context)).await;
                let targets = listening::targets(context.inspector(), &object);
                let tests = Box::pin(listening::test(session, targets)).await;
                context.add_port_tests(tests);
                output::lines(&context.explain(&object), session.console.out)?;
            }
            Err(error) => errors.push(error),
        }
    }
    CliError::if_any(errors)
}

/// Adds the leader's latest reasons why the object is pending.
async fn add_leader_reasons(session: &Session<'_>, kind: &Kind, object: &Object, context: &mut ExplainContext) {
    let Ok(key) = kind.key(object.namespace(), object.name()) else { return };
    match session.pending_reasons(key).await {
        Ok(reasons) => context.leader_reasons = reasons,
        Err(error) => context.mark_unchecked("the leader's decisions", &error.because),
    }
}

/// Adds the cluster's problems, because no object that a client can read shows what the nodes have found.
async fn add_reported_problems(session: &Session<'_>, object: &Object, context: &mut ExplainContext) {
    let namespace = object.namespace().map(str::to_owned);
    match problems::fetch(&session.client, namespace).await {
        Ok(list) => context.reported_problems = list.problems,
        Err(error) => context.mark_unchecked("what the nodes have found", &error.because),
    }
}

#[cfg(test)]
mod tests;
