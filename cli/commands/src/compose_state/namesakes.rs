//! The refusal of a volume that Docker would share with a project in another namespace.
//!
//! Docker has one set of volume names for all projects, but a claim belongs to its namespace.

use std::collections::BTreeSet;

use quorate_client::{
    error::CliError,
    session::{Filter, Session},
};
use quorate_compose::{ClaimMount, ClaimOrigin, PROJECT_LABEL, Project, Service, dns_label};
use quorate_objects::{kinds::PERSISTENTVOLUMECLAIMS, object::Object};
use quorate_proto::error::{ApiError, Reason};

/// Fails for each new volume of `services` whose name another project already uses.
pub async fn check(session: &Session<'_>, project: &Project, services: &[&Service]) -> Result<(), CliError> {
    let mounts = services.iter().flat_map(|service| &service.claims);
    let mounts: Vec<&ClaimMount> = mounts.filter(|mount| has_own_name(&mount.origin, &project.engine_name)).collect();
    if mounts.is_empty() {
        return Ok(());
    }
    let claims = match session.list(&PERSISTENTVOLUMECLAIMS, &Filter::everywhere()).await {
        // A user whose rights end at the namespace could not use the other claim either.
        Err(error) if error.reason == Reason::Forbidden => return Ok(()),
        listed => listed?,
    };
    let names: BTreeSet<&str> = mounts.iter().map(|mount| mount.claim.as_str()).collect();
    CliError::if_any(names.into_iter().filter_map(|name| refusal(name, &project.id.namespace, &claims)).collect())
}

/// Returns whether Docker's name for a volume is independent of the project's name.
fn has_own_name(origin: &ClaimOrigin, project: &str) -> bool {
    match origin {
        ClaimOrigin::Named { key, engine_name } => *engine_name != format!("{project}_{key}"),
        ClaimOrigin::External { .. } => true,
        ClaimOrigin::Nfs | ClaimOrigin::Anonymous { .. } | ClaimOrigin::Bind { .. } => false,
    }
}

/// Returns the error for the claim `name`, if `namespace` lacks it and a project elsewhere has it.
fn refusal(name: &str, namespace: &str, claims: &[Object]) -> Option<ApiError> {
    let is_here = |claim: &Object| claim.namespace() == Some(namespace);
    if claims.iter().any(|claim| is_here(claim) && claim.name() == name) {
        return None;
    }
    claims.iter().filter(|claim| !is_here(claim)).find_map(|claim| {
        let owner = claim.label(PROJECT_LABEL)?;
        let (other_namespace, other_name) = (claim.namespace()?, claim.name());
        // Docker calls the volume `data` of project `shop` `shop_data`.
        let is_same = other_name == name || dns_label(&format!("{owner}_{other_name}")) == name;
        is_same.then(|| {
            let because = format!(
                "Docker would share volume {other_name} of project {owner}, but that is in another namespace, so this \
                 one would start empty"
            );
            ApiError::new(Reason::Conflict, format!("failed to create volume {name}"), because).hint(format!(
                "to share it, make it `external` with the name {other_name}, and use `-n {other_namespace}`; for a \
                 volume of its own, give it another `name`"
            ))
        })
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_name_from_the_file_can_be_shared() {
        let named = |name: &str| ClaimOrigin::Named { key: "data".to_owned(), engine_name: name.to_owned() };
        assert!(has_own_name(&named("common"), "shop"));
        assert!(!has_own_name(&named("shop_data"), "shop"));
        assert!(!has_own_name(&ClaimOrigin::Nfs, "shop"));
    }

    #[test]
    fn only_a_new_claim_with_a_namesake_elsewhere_is_refused() {
        let metadata = json!({"name": "data", "namespace": "team", "labels": {PROJECT_LABEL: "shop"}});
        let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata});
        let claims = [Object::from_value(claim).unwrap()];
        for name in ["data", "shop_data"] {
            let text = format!("{:?}", refusal(&dns_label(name), "blog", &claims).unwrap());
            assert!(text.contains("volume data of project shop") && text.contains("`-n team`"), "{text}");
        }
        assert_eq!(refusal("data", "team", &claims), None);
        assert_eq!(refusal("other", "blog", &claims), None);
    }
}
