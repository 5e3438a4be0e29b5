//! `quorate explain why`: diagnose why an object is pending, restarting or unreachable.
//!
//! The diagnosis uses existing objects and events, arranged as a tree from the requested object
//! down to the root causes. A healthy object takes one line. Omitted unhealthy pods are counted.

mod context;
pub(crate) mod field;
mod network_policy;
mod node;
mod pod;
mod service;
mod workload;

use quorate_objects::{
    kinds::{CONFIGMAPS, Kind, NETWORKPOLICIES, PODS, RELEASE_0_1_KINDS, SECRETS, SERVICES},
    object::Object,
};
use quorate_proto::{error::ApiError, kv::query::ReadConsistency, rpc::Reference};

use self::context::ExplainContext;
use crate::{
    args::{ClientPod, Explain, ExplainCommand},
    error::CliError,
    resource::targets,
    session::{Filter, Session},
};

pub(crate) async fn run(session: &mut Session<'_>, arguments: Explain) -> Result<(), CliError> {
    let (what, from) = match arguments {
        Explain { story: Some(ExplainCommand::Why { what, from }), .. } => (what, from),
        Explain { field, .. } => return field::run(&field.unwrap_or_default(), &mut session.console),
    };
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
            .query_for_display(async |session| fetch_context(session, kind, &name, from.as_ref()).await)
            .await?
        {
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
async fn fetch_context(
    session: &Session<'_>,
    kind: &Kind,
    name: &str,
    from: Option<&ClientPod>,
) -> Result<(Object, ExplainContext), ApiError> {
    let object = session.get(kind, name, ReadConsistency::Linearizable).await?;
    let mut context = ExplainContext::new(session.clock.wall());
    if let Some(ClientPod { namespace, name }) = from {
        let own = session.reference(&PODS, name);
        let client = Reference { namespace: namespace.clone().or(own.namespace), ..own };
        context.client = Some(session.get_by_reference(client, ReadConsistency::Linearizable).await?);
    }
    let crosses_namespaces = context.client.as_ref().is_some_and(|client| client.namespace() != object.namespace());
    let filter = Filter { all_namespaces: !kind.namespaced || crosses_namespaces, ..Filter::default() };
    // The contents of config maps and secrets are irrelevant. A missing one is reported on the
    // object that needs it. Newer kinds are left out, because an older node cannot list them.
    let explains = |kind: &&Kind| ![&CONFIGMAPS, &SECRETS].contains(kind);
    for kind in RELEASE_0_1_KINDS.iter().copied().filter(explains) {
        for object in session.list(kind, &filter).await?.1 {
            context.add(kind, &object);
        }
    }
    if [&PODS, &SERVICES].contains(&kind) {
        match session.list(&NETWORKPOLICIES, &filter).await {
            Ok((_, policies)) => policies.iter().for_each(|policy| context.add(&NETWORKPOLICIES, policy)),
            // An older node cannot list them, and the rest of the explanation is still valid.
            Err(error) => {
                tracing::debug!(?error, "failed to list NetworkPolicies");
                context.policy_error = Some(error.because);
            }
        }
    }
    Ok((object, context))
}

#[cfg(test)]
mod tests;
