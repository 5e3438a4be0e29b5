//! The room that a project's history takes in the quotas of its namespace.
//!
//! Invariant: a release is never deleted for a quota if it is current, if a rollback after a failure needs it, or if a
//! manual or scheduled backup names it.

use std::{collections::BTreeSet, io};

use quorate_client::session::Session;
use quorate_commands::{
    compose_state::{
        inventory,
        quota::{self, Pressure},
        secret_versions::SecretVersions,
    },
    volume::project::release_copy,
};
use quorate_compose::Service;
use quorate_objects::{
    compose::{RECORD_LABEL, release::Release},
    kinds::{CONFIGMAPS, PERSISTENTVOLUMECLAIMS, SECRETS},
};
use quorate_proto::error::ApiError;
use quorate_storage::volume_backup;

use super::{History, needed_for_rollback};

impl History {
    /// Deletes the oldest revisions and releases while a quota has too little room for a release of these services. A
    /// failure only leaves the quota as full as it is, so it is a warning.
    pub(crate) async fn make_room(&mut self, session: &mut Session<'_>, services: &[&Service]) -> io::Result<()> {
        match Box::pin(self.shorten(session, services)).await {
            Ok(()) => Ok(()),
            Err(error) => session.warn(&[format!("failed to shorten the project's history: {}", error.because)]),
        }
    }

    async fn shorten(&mut self, session: &Session<'_>, services: &[&Service]) -> Result<(), ApiError> {
        let mut backed_up = None;
        loop {
            let pressure = Box::pin(self.pressure(session, services)).await?;
            if pressure == Pressure::None {
                return Ok(());
            }
            let named = match backed_up.take() {
                Some(named) => named,
                None => Box::pin(self.deliberately_backed_up(session)).await?,
            };
            let Some(index) = first_to_give_way(&self.releases, &named, pressure) else { return Ok(()) };
            backed_up = Some(named);
            let oldest = self.releases.remove(index);
            self.delete(session, &[oldest]).await?;
        }
    }

    /// Deletes old revisions, whose contents the releases have too, and returns the pressure on the quotas that
    /// remains.
    async fn pressure(&self, session: &Session<'_>, services: &[&Service]) -> Result<Pressure, ApiError> {
        let mut highest = Pressure::None;
        for kind in [&SECRETS, &CONFIGMAPS] {
            let Some(mut room) = quota::room(session, kind).await? else { continue };
            // A release has one object of each kind.
            let mut wanted = 1;
            if kind == &SECRETS {
                let versions = Box::pin(SecretVersions::read(session, &self.project)).await?;
                wanted += versions.count_new(services.iter().copied());
                Box::pin(quota::shorten_revisions(session, &self.project, wanted)).await?;
                room = quota::room(session, kind).await?.unwrap_or(room);
            }
            let held = room.objects.iter().filter(|object| object.label(RECORD_LABEL) == Some(&self.project)).count();
            highest = highest.max(Pressure::new(room.free, wanted, held));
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
}

/// Returns the index of the oldest release that may be deleted. `named` has the IDs of the releases that backups need.
fn first_to_give_way(releases: &[Release], named: &BTreeSet<String>, pressure: Pressure) -> Option<usize> {
    let (_, earlier) = releases.split_last()?;
    let after_failure = needed_for_rollback(releases);
    // The releases that a plain `rollback` needs are deleted only if the quota is full.
    let plain_rollback = if pressure == Pressure::Full { 0..0 } else { needed_for_rollback(earlier) };
    let is_needed = |index: &usize| after_failure.contains(index) || plain_rollback.contains(index);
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
