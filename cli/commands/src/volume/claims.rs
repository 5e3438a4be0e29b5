//! Look-ups of claims and of the pods that use them, with suggestions for a name that does not exist.

use quorate_client::{
    session::{Filter, Session},
    volumes,
};
use quorate_compose::dns_label;
use quorate_objects::{
    compose::POPULATION_SOURCE,
    kinds::{PERSISTENTVOLUMECLAIMS, PODS},
    object::Object,
};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::query::ReadConsistency,
    rpc::volume::{UnprotectedData, VolumeList, VolumeRequest, VolumeSummary},
};

/// Maximum number of edits between a mistyped name and a suggestion.
const MAX_TYPOS: usize = 2;

/// Lists the claims of the built-in classes.
pub(crate) async fn summaries(session: &Session<'_>, all_namespaces: bool) -> Result<Vec<VolumeSummary>, ApiError> {
    Ok(list(session, all_namespaces).await?.items)
}

/// Like [`summaries`], with the data that no backup covers.
pub(super) async fn list(session: &Session<'_>, all_namespaces: bool) -> Result<VolumeList, ApiError> {
    let namespace = (!all_namespaces).then(|| session.namespace().to_owned());
    volumes::request(&session.client, VolumeRequest::List { namespace }, "failed to list volumes").await
}

/// Returns the listed claim that has this data. There is none if backups cannot include the data.
pub(super) fn summary_of<'a>(list: &'a VolumeList, data: &UnprotectedData) -> Option<&'a VolumeSummary> {
    let namespace = data.namespace.as_deref()?;
    let claim = data.object.strip_prefix("pvc/")?;
    list.items.iter().find(|summary| summary.namespace == namespace && summary.claim == claim)
}

/// Gets a claim in the session's namespace.
pub(super) async fn get(session: &Session<'_>, name: &str) -> Result<Object, ApiError> {
    match session.get(&PERSISTENTVOLUMECLAIMS, name, ReadConsistency::Linearizable).await {
        Ok(claim) => Ok(claim),
        Err(error) => Err(with_suggestion(session, error, &[name.to_owned()]).await),
    }
}

/// Lists the pods that have or may start a program on a claim. A copy pod has none.
pub(super) async fn users(session: &Session<'_>, claim: &Object) -> Result<Vec<Object>, ApiError> {
    let mut pods = session.list(&PODS, &Filter::default()).await?;
    pods.retain(|pod| pod.as_pod().uses_claim(claim) && !pod.as_pod().is_finished());
    pods.retain(|pod| pod.annotation(POPULATION_SOURCE).is_none());
    Ok(pods)
}

/// Formats pods as `pod/a, pod/b`.
pub(super) fn pod_names(pods: &[Object]) -> String {
    pods.iter().map(|pod| format!("pod/{}", pod.name())).collect::<Vec<_>>().join(", ")
}

/// Adds a hint to an error, if it may be about one of `names` that resembles an existing claim.
pub(super) async fn with_suggestion(session: &Session<'_>, error: ApiError, names: &[String]) -> ApiError {
    // A Compose volume's name may be invalid for a claim.
    if !matches!(error.reason, Reason::NotFound | Reason::Invalid | Reason::BadRequest) {
        return error;
    }
    match suggestion(session, names).await {
        Some(hint) => error.hint(hint),
        None => error,
    }
}

/// Returns a question that names the claim that one of `names` may stand for.
pub(super) async fn suggestion(session: &Session<'_>, names: &[String]) -> Option<String> {
    // A Compose project has a namespace of its own, but the user may lack the right to look there.
    let claims = match session.list(&PERSISTENTVOLUMECLAIMS, &Filter::everywhere()).await {
        Ok(listed) => listed,
        Err(_) => session.list(&PERSISTENTVOLUMECLAIMS, &Filter::default()).await.ok()?,
    };
    names.iter().find_map(|name| suggest(&claims, session.namespace(), name))
}

fn suggest(claims: &[Object], namespace: &str, name: &str) -> Option<String> {
    let (near, far): (Vec<&Object>, Vec<&Object>) = claims.iter().partition(|it| it.namespace() == Some(namespace));
    if near.iter().any(|claim| claim.name() == name) {
        return None;
    }
    let label = dns_label(name);
    let is_alias = |claim: &Object| {
        // Docker puts the project before a volume's name, and a claimed directory has a prefix.
        let docker_name = format!("{}-{}", claim.namespace().unwrap_or_default(), claim.name());
        claim.name() == label || docker_name == label || claim.name().strip_prefix("bind-") == Some(label.as_str())
    };
    let is_similar = |claim: &Object| strsim::damerau_levenshtein(claim.name(), &label) <= MAX_TYPOS;
    let alias = near.iter().chain(&far).find(|claim| is_alias(claim));
    let claim = alias.or_else(|| near.iter().find(|claim| is_similar(claim)))?;
    Some(match claim.namespace().filter(|other| *other != namespace) {
        Some(other) => format!("did you mean `{} -n {other}`?", claim.name()),
        None => format!("did you mean `{}`?", claim.name()),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn compose_names_and_typos_lead_to_the_claim() {
        let claims = ["db-data", "bind-uploads"].map(|name| {
            let metadata = json!({"name": name, "namespace": "shop"});
            Object::from_value(json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata}))
                .unwrap()
        });
        for (namespace, name, expected) in [
            ("shop", "db_data", Some("db-data")),
            ("shop", "shop_db_data", Some("db-data")),
            ("shop", "uploads", Some("bind-uploads")),
            ("shop", "db-dtaa", Some("db-data")),
            ("default", "db_data", Some("db-data -n shop")),
            ("default", "db-dtaa", None),
            ("shop", "db-data", None),
            ("shop", "cache", None),
        ] {
            let expected = expected.map(|claim| format!("did you mean `{claim}`?"));
            assert_eq!(suggest(&claims, namespace, name), expected, "{namespace} {name}");
        }
    }
}
