//! `quorate explain why`: diagnose why an object is pending, restarting or unreachable.
//!
//! The diagnosis uses existing objects and events, arranged as a tree from the requested object
//! down to the root causes. A healthy object takes one line. Omitted unhealthy pods are counted.

mod context;
pub(crate) mod field;
mod node;
mod pod;
mod service;
mod workload;

use quorate_objects::{
    kinds::{CONFIGMAPS, Kind, RELEASE_0_1_KINDS, SECRETS},
    object::Object,
};
use quorate_proto::{error::ApiError, kv::query::ReadConsistency};

use self::context::ExplainContext;
use crate::{
    args::{Explain, ExplainCommand},
    error::CliError,
    resource::targets,
    session::{Filter, Session},
};

pub(crate) async fn run(session: &mut Session<'_>, arguments: Explain) -> Result<(), CliError> {
    let what = match arguments {
        Explain { story: Some(ExplainCommand::Why { what }), .. } => what,
        Explain { field, .. } => return field::run(&field.unwrap_or_default(), &mut session.console),
    };
    let mut named = Vec::new();
    for target in targets::parse(&what)? {
        named.push(target.require_name("explain")?);
    }
    let mut errors = Vec::new();
    for (kind, name) in named {
        match session.query_for_display(async |session| fetch_context(session, kind, &name).await).await? {
            Ok((object, context)) => {
                let mut explanation = context.explain(&object);
                // The leader's latest decision may not be reflected in any object yet.
                for reason in leader_reasons(session, kind, &object).await {
                    if !explanation.contains(&reason) {
                        explanation.push_str(&format!("  leader: {reason}\n"));
                    }
                }
                write!(session.console.out, "{explanation}")?;
            }
            Err(error) => errors.push(error),
        }
    }
    CliError::if_any(errors)
}

/// Returns the leader's latest reasons why the object is pending.
async fn leader_reasons(session: &Session<'_>, kind: &Kind, object: &Object) -> Vec<String> {
    let Ok(key) = kind.key(object.namespace(), object.name()) else { return Vec::new() };
    match session.pending_reasons(key).await {
        Ok(reasons) => reasons,
        Err(error) => vec![format!("query failed: {}", error.because)],
    }
}

/// Fetches the object and all objects that may be related to it.
async fn fetch_context(session: &Session<'_>, kind: &Kind, name: &str) -> Result<(Object, ExplainContext), ApiError> {
    let object = session.get(kind, name, ReadConsistency::Linearizable).await?;
    let filter = Filter { all_namespaces: !kind.namespaced, ..Filter::default() };
    let mut context = ExplainContext::new(session.clock.wall());
    // The contents of config maps and secrets are irrelevant. A missing one is reported on the
    // object that needs it. Newer kinds are left out, because an older node cannot list them.
    let explains = |kind: &&Kind| ![&CONFIGMAPS, &SECRETS].contains(kind);
    for kind in RELEASE_0_1_KINDS.iter().copied().filter(explains) {
        for object in session.list(kind, &filter).await?.1 {
            context.add(kind, &object);
        }
    }
    Ok((object, context))
}

#[cfg(test)]
mod tests;
