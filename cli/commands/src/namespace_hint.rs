//! The hint for a user who has looked in the wrong namespace, as after `quorate compose up`.

use quorate_args::Verb;
use quorate_client::{
    error::CliError,
    session::{Filter, Session},
};
use quorate_objects::{diagnosis::enumerate, kinds::NAMESPACES, object::Object};
use quorate_proto::error::Reason;

use crate::resource::targets;

/// Returns whether a verb looks for objects in the session's namespace.
pub fn applies_to(verb: &Verb) -> bool {
    let is_namespaced =
        |what: &[String]| targets::parse(what).is_ok_and(|all| all.iter().all(|target| target.kind.namespaced));
    match verb {
        Verb::Get(get) => is_namespaced(&get.what),
        Verb::Describe(describe) => is_namespaced(&describe.what),
        Verb::Logs(_) | Verb::Exec(_) | Verb::Attach(_) | Verb::PortForward(_) | Verb::Scale(_) | Verb::Rollout(_) => {
            true
        }
        _ => false,
    }
}

/// Adds the hint to the error of an object that was not found.
pub async fn add_to_error(session: &Session<'_>, mut result: Result<(), CliError>) -> Result<(), CliError> {
    if let Err(CliError::Api(errors)) = &mut result
        && let Some(error) = errors.last_mut().filter(|error| error.reason == Reason::NotFound)
        && let Some(hint) = find(session).await
    {
        error.hint = Some(Vec::from_iter(error.hint.take().into_iter().chain([hint])).join("; "));
    }
    result
}

/// Returns the hint, if there is one. A failure only leaves it out, because the command has its own result.
pub(crate) async fn find(session: &Session<'_>) -> Option<String> {
    let namespaces = session.list(&NAMESPACES, &Filter { stale: true, ..Filter::default() }).await.ok()?;
    let names: Vec<&str> = namespaces.iter().map(Object::name).collect();
    describe(session.namespace(), session.named_namespace.is_some(), &names)
}

fn describe(used: &str, is_named: bool, existing: &[&str]) -> Option<String> {
    let is_of_users = |name: &&str| *name != "default" && !name.starts_with("kube-") && *name != "quorate-system";
    let others: Vec<&str> = existing.iter().copied().filter(is_of_users).filter(|name| *name != used).collect();
    let listed = enumerate(others.iter().map(|name| (*name).to_owned()));
    match others.first() {
        None if !existing.contains(&used) => Some(format!("namespace {used} does not exist")),
        Some(_) if !existing.contains(&used) => Some(format!("namespace {used} does not exist; try {listed}")),
        Some(first) if !is_named => Some(format!(
            "a project has a namespace of its own, here {listed}: add `-n {first}`, or use `quorate compose` in its directory"
        )),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hint_names_the_namespaces_of_users() {
        let existing = ["default", "kube-system", "shop"];
        assert!(describe("default", false, &existing).unwrap().contains("here shop: add `-n shop`"));
        assert_eq!(describe("shpo", true, &existing).unwrap(), "namespace shpo does not exist; try shop");
        assert_eq!(describe("default", true, &existing), None);
        assert_eq!(describe("default", false, &existing[..2]), None);
    }
}
