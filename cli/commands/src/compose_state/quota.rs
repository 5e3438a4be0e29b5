//! The room that the earlier revisions of a project's Deployments take in a quota of Secrets.

use quorate_client::session::Session;
use quorate_objects::{
    kinds::{Kind, REPLICASETS, RESOURCEQUOTAS, SECRETS},
    meta::quantity::Quantity,
    object::Object,
};
use quorate_policy::workload::rollout::revision;
use quorate_proto::{error::ApiError, rpc::Propagation};

use super::{
    inventory::{self, service_of},
    observed_storage::list_if_allowed,
    secret_versions::{self, SecretVersions},
};

/// The shortage of room in a quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pressure {
    /// The quota has enough room.
    None,
    /// The history takes more than it leaves to the namespace's users.
    Crowded,
    /// The objects that are about to be created would not fit.
    Full,
}

impl Pressure {
    /// Judges a quota with `free` places, of which `wanted` will be used, and in which the history takes `held`.
    #[must_use]
    pub const fn new(free: usize, wanted: usize, held: usize) -> Self {
        match free.checked_sub(wanted) {
            None => Self::Full,
            Some(left) if left < held => Self::Crowded,
            Some(_) => Self::None,
        }
    }
}

/// The use of a namespace's quotas by one kind.
#[derive(Debug)]
pub struct Room {
    /// The number of further objects that they allow.
    pub free: usize,
    /// The objects that count towards them.
    pub objects: Vec<Object>,
}

/// Returns the room for a kind, or `None` if no quota limits it.
pub async fn room(session: &Session<'_>, kind: &Kind) -> Result<Option<Room>, ApiError> {
    let quotas = list_if_allowed(session, &RESOURCEQUOTAS).await?;
    let keys = [kind.plural.to_string(), format!("count/{}", kind.plural)];
    let texts = quotas.iter().flat_map(|quota| keys.iter().filter_map(|key| quota.text(&["spec", "hard", key])));
    let limits = texts.filter_map(|text| usize::try_from(text.parse::<Quantity>().ok()?.units()).ok());
    let Some(limit) = limits.min() else { return Ok(None) };
    let objects = list_if_allowed(session, kind).await?;
    Ok(Some(Room { free: limit.saturating_sub(objects.len()), objects }))
}

/// Deletes the oldest revisions with their Secrets while a quota has too little room for `wanted` more Secrets. The
/// revision that `rollout undo` returns to is deleted only if the new Secrets would not fit otherwise.
pub async fn shorten_revisions(session: &Session<'_>, project: &str, wanted: usize) -> Result<(), ApiError> {
    while let Some(Room { free, .. }) = room(session, &SECRETS).await? {
        let held = Box::pin(SecretVersions::read(session, project)).await?.earlier().len();
        let min_depth = match Pressure::new(free, wanted, held) {
            Pressure::None => break,
            Pressure::Crowded => 2,
            Pressure::Full => 1,
        };
        let sets = inventory::list(session, project, &[&REPLICASETS]).await?;
        let depth = |set: &Object| {
            sets.iter().filter(|other| service_of(other) == service_of(set) && revision(other) > revision(set)).count()
        };
        let idle = sets.iter().filter(|set| set.as_workload().replicas() == Some(0) && !set.is_terminating());
        let Some(oldest) = idle.filter(|set| held > 0 && depth(set) >= min_depth).max_by_key(|set| depth(set)) else {
            break;
        };
        inventory::delete(session, oldest, Propagation::Background).await?;
        let versions = Box::pin(SecretVersions::read(session, project)).await?;
        for name in secret_versions::referenced_by(std::slice::from_ref(oldest)).difference(&versions.needed()) {
            // An `external` Secret is not the project's.
            if versions.contains(name) {
                session.delete_if_exists(&SECRETS, name, None, Propagation::Background).await?;
            }
        }
    }
    Ok(())
}
