//! The room that a project's history takes in the quotas of its namespace.
//!
//! Invariant: no release gives way that is current, that a rollback after a failure needs, or that a manual or scheduled
//! backup names.

use std::collections::BTreeSet;

use quorate_client::session::Session;
use quorate_commands::{
    compose_state::{
        inventory::{self, service_of},
        observed_storage::list_if_allowed,
        secret_versions::{self, SecretVersions},
    },
    volume::project::release_copy,
};
use quorate_objects::{
    compose::{RECORD_LABEL, release::Release},
    kinds::{CONFIGMAPS, Kind, PERSISTENTVOLUMECLAIMS, REPLICASETS, RESOURCEQUOTAS, SECRETS},
    meta::quantity::Quantity,
    object::Object,
};
use quorate_policy::workload::rollout::revision;
use quorate_proto::{error::ApiError, rpc::Propagation};
use quorate_storage::volume_backup;

use super::{History, needed_for_rollback};

/// The Secrets that a typical deployment adds: its release, and a new version of some variables.
const ROOM_OF_DEPLOYMENT: usize = 2;

/// The shortage of room in a quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Pressure {
    None,
    /// The history takes more than it leaves to the namespace's users.
    Crowded,
    /// The next deployment would not fit.
    Full,
}

impl Pressure {
    const fn new(free: usize, history: usize) -> Self {
        if free < ROOM_OF_DEPLOYMENT {
            Self::Full
        } else if free < history {
            Self::Crowded
        } else {
            Self::None
        }
    }
}

impl History {
    /// Deletes the oldest releases, and the revisions of workloads from their time, while they crowd a quota.
    pub(crate) async fn leave_room(&mut self, session: &Session<'_>) -> Result<(), ApiError> {
        let quotas = list_if_allowed(session, &RESOURCEQUOTAS).await?;
        let mut backed_up = None;
        loop {
            let pressure = Box::pin(self.pressure(session, &quotas)).await?;
            if pressure == Pressure::None {
                return Ok(());
            }
            let named = match backed_up.take() {
                Some(named) => named,
                None => Box::pin(self.deliberately_backed_up(session)).await?,
            };
            let oldest = first_to_give_way(&self.releases, &named, pressure).map(|index| self.releases.remove(index));
            backed_up = Some(named);
            self.delete(session, oldest.as_slice()).await?;
            Box::pin(self.delete_older_revisions(session)).await?;
            if oldest.is_none() {
                return Ok(());
            }
        }
    }

    async fn pressure(&self, session: &Session<'_>, quotas: &[Object]) -> Result<Pressure, ApiError> {
        let mut highest = Pressure::None;
        for kind in [&SECRETS, &CONFIGMAPS] {
            let Some(limit) = limit(quotas, kind) else { continue };
            let objects = list_if_allowed(session, kind).await?;
            let mut history = objects.iter().filter(|it| it.label(RECORD_LABEL) == Some(&self.project)).count();
            if kind == &SECRETS {
                history += Box::pin(SecretVersions::read(session, &self.project)).await?.earlier().len();
            }
            highest = highest.max(Pressure::new(limit.saturating_sub(objects.len()), history));
        }
        Ok(highest)
    }

    /// Returns the IDs of the releases that manual and scheduled backups name.
    async fn deliberately_backed_up(&self, session: &Session<'_>) -> Result<BTreeSet<String>, ApiError> {
        let claims = inventory::list(session, &self.project, &[&PERSISTENTVOLUMECLAIMS]).await?;
        if claims.iter().all(|claim| volume_backup::last_backup(claim).is_none()) {
            return Ok(BTreeSet::new());
        }
        release_copy::backed_up_releases(session, |backup| !backup.is_before_release).await
    }

    /// Leaves each Deployment as many revisions as there are releases, and deletes the Secrets of the others.
    async fn delete_older_revisions(&self, session: &Session<'_>) -> Result<(), ApiError> {
        let sets = inventory::list(session, &self.project, &[&REPLICASETS]).await?;
        let is_older = |set: &&Object| {
            let newer = sets.iter().filter(|it| service_of(it) == service_of(set) && revision(it) > revision(set));
            set.as_workload().replicas() == Some(0) && newer.count() >= self.releases.len().max(1)
        };
        let older: Vec<Object> = sets.iter().filter(is_older).cloned().collect();
        for set in &older {
            inventory::delete(session, set, Propagation::Background).await?;
        }
        let versions = Box::pin(SecretVersions::read(session, &self.project)).await?;
        for name in secret_versions::referenced_by(&older).difference(&versions.needed()) {
            // An `external` Secret is not the project's.
            if versions.contains(name) {
                session.delete_if_exists(&SECRETS, name, None, Propagation::Background).await?;
            }
        }
        Ok(())
    }
}

/// Returns the lowest number of objects of a kind that the quotas allow.
fn limit(quotas: &[Object], kind: &Kind) -> Option<usize> {
    let keys = [kind.plural.to_string(), format!("count/{}", kind.plural)];
    let texts = quotas.iter().flat_map(|quota| keys.iter().filter_map(|key| quota.text(&["spec", "hard", key])));
    texts.filter_map(|text| usize::try_from(text.parse::<Quantity>().ok()?.units()).ok()).min()
}

/// Returns the index of the oldest release that may be deleted. `named` has the IDs of those that backups need.
fn first_to_give_way(releases: &[Release], named: &BTreeSet<String>, pressure: Pressure) -> Option<usize> {
    let (_, earlier) = releases.split_last()?;
    let after_failure = needed_for_rollback(releases);
    // Only a full quota costs the user the plain `rollback`.
    let way_back = if pressure == Pressure::Full { 0..0 } else { needed_for_rollback(earlier) };
    let is_needed = |index: &usize| after_failure.contains(index) || way_back.contains(index);
    (0..earlier.len()).find(|index| !is_needed(index) && !named.contains(&earlier[*index].id))
}

#[cfg(test)]
mod tests {
    use quorate_objects::compose::release::Outcome::{self, Failed, Ready};

    use super::*;

    #[test]
    fn oldest_release_gives_way_unless_it_is_needed() {
        let first = |outcomes: &[Outcome], named: &[&str], pressure| {
            let release = |(index, outcome): (usize, &Outcome)| Release {
                id: index.to_string(),
                outcome: *outcome,
                ..Release::default()
            };
            let releases: Vec<Release> = outcomes.iter().enumerate().map(release).collect();
            first_to_give_way(&releases, &named.iter().map(|id| (*id).to_owned()).collect(), pressure)
        };
        assert_eq!(first(&[Ready; 4], &[], Pressure::Crowded), Some(0));
        assert_eq!(first(&[Ready; 4], &["0"], Pressure::Crowded), Some(1));
        assert_eq!(first(&[Ready; 2], &[], Pressure::Crowded), None);
        assert_eq!(first(&[Ready; 2], &[], Pressure::Full), Some(0));
        assert_eq!(first(&[Ready, Failed, Failed], &[], Pressure::Full), Some(1));
    }
}
