//! The shared networks that other projects define as `internal`.
//!
//! In Docker that is a property of the network, so it also holds for a project that joins it as `external`.

use std::collections::BTreeSet;

use quorate_client::session::{Filter, Session};
use quorate_compose::{INTERNAL_NETWORKS, PROJECT_LABEL, ProjectId};
use quorate_objects::{kinds::NETWORKPOLICIES, object::Object};
use quorate_proto::error::{ApiError, Reason};

/// Returns the names of those networks, from the namespaces that the user may read.
pub async fn observe(session: &Session<'_>, id: &ProjectId) -> Result<BTreeSet<String>, ApiError> {
    for all_namespaces in [true, false] {
        match session.list(&NETWORKPOLICIES, &Filter { all_namespaces, ..Filter::labelled(PROJECT_LABEL) }).await {
            Err(error) if error.reason == Reason::Forbidden => {}
            listed => return Ok(of_other_projects(&listed?, id)),
        }
    }
    Ok(BTreeSet::new())
}

/// The project's own policies are about to be replaced, and its file may no longer say `internal`.
fn of_other_projects(policies: &[Object], id: &ProjectId) -> BTreeSet<String> {
    let is_own =
        |policy: &Object| policy.namespace() == Some(&id.namespace) && policy.label(PROJECT_LABEL) == Some(&id.name);
    let lists = policies.iter().filter(|policy| !is_own(policy)).filter_map(|it| it.annotation(INTERNAL_NETWORKS));
    lists.flat_map(|names| names.split(',')).map(str::to_owned).collect()
}
