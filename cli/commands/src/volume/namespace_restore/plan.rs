//! The choice of what the restore of a namespace does with each claim (pure).

use std::collections::BTreeMap;

use quorate_client::output::short_backup_id;
use quorate_objects::object::Object;
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::volume::{BackupSnapshot, OperationStatus, Phase, RestoredObjects},
};
use quorate_storage::{
    volume_backup::selection::{self, SelectError, SiteMoment, WantedClaim},
    volume_operation::create::Hold,
};

use crate::volume::{backups::Origins, restore::has_data};

/// What the cluster and the backup target have of a namespace.
pub(super) struct Situation<'a> {
    pub(super) namespace: &'a str,
    pub(super) objects: &'a RestoredObjects,
    /// Oldest first.
    pub(super) backups: &'a [BackupSnapshot],
    pub(super) operations: &'a [OperationStatus],
    pub(super) claims: &'a [Object],
    /// Whether the volumes return to the time of the site backup, instead of their latest backups.
    pub(super) is_point_in_time: bool,
    /// The time, as a Unix timestamp.
    pub(super) now: i64,
}

pub(super) struct ClaimRestore {
    pub(super) claim: String,
    pub(super) backup: BackupSnapshot,
    pub(super) origin: String,
}

#[derive(Default)]
pub(super) struct Plan {
    pub(super) restores: Vec<ClaimRestore>,
    /// The unfinished restores of the claims, such as those of an interrupted command.
    pub(super) running: Vec<OperationStatus>,
    /// The claims that have no data and get none.
    pub(super) unrestorable: Vec<ApiError>,
    pub(super) notes: Vec<String>,
}

impl Plan {
    pub(super) fn new(situation: &Situation<'_>) -> Self {
        let mut plan = Self::default();
        for operation in situation.operations {
            let is_active = !operation.phase.is_final() && operation.phase != Phase::Aborting;
            let has_claim = operation.claims.iter().any(|claim| situation.objects.claims.contains_key(claim));
            if operation.action == "Restore" && is_active && has_claim {
                plan.running.push(operation.clone());
            }
        }
        for (claim, volume) in &situation.objects.claims {
            if !plan.running.iter().any(|operation| operation.claims.contains(claim)) {
                plan.add_claim(situation, claim, volume);
            }
        }
        plan
    }

    /// Decides about a claim that had `volume` at the time of the site backup.
    fn add_claim(&mut self, situation: &Situation<'_>, claim: &str, volume: &str) {
        let namespace = situation.namespace;
        let command = |id: &str| format!("`quorate restore claim {claim} --snapshot {id} -n {namespace}`");
        let list = format!("`quorate backup list {claim} -n {namespace}`");
        let chosen = choose(situation, claim, volume);
        if is_left_alone(situation.claims, claim) {
            let replacement = match &chosen {
                Ok(backup) => format!("{} replaces it", command(short_backup_id(&backup.id))),
                Err(SelectError::MustChoose { .. }) => format!("{} replaces it", command("ID")),
                Err(_) => "it has no backup".to_owned(),
            };
            self.notes.push(format!("pvc/{claim} has data and is left alone; {replacement}"));
            return;
        }

        let what = format!("cannot restore pvc/{claim}");
        match chosen {
            Ok(backup) => {
                let named = [claim.to_owned()];
                let origins = Origins::with_volumes(BTreeMap::from([(claim, volume)]), &named);
                let origin = origins.origin(&backup);
                let mut all = situation.backups.iter().filter(|other| selection::volume_of(other, claim).is_some());
                if all.any(|other| origins.origin(other) != origin) {
                    self.notes.push(format!("pvc/{claim} also has backups of another origin; see {list}"));
                }
                self.restores.push(ClaimRestore { claim: claim.to_owned(), backup, origin });
            }
            Err(SelectError::MustChoose { doubt, .. }) => {
                let hint = format!("choose a backup from {list}, and run {}", command("ID"));
                self.unrestorable.push(ApiError::new(Reason::Conflict, what, doubt.to_string()).hint(hint));
            }
            Err(error) => {
                let hint = "its pods wait; to start with an empty volume, delete the claim and create it again";
                self.unrestorable.push(ApiError::new(Reason::NotFound, what, error.to_string()).hint(hint));
            }
        }
    }

    /// Drops the restores of the claims that have data by now, and returns a warning for each.
    pub(super) fn skip_claims_with_data(&mut self, claims: &[Object]) -> Vec<String> {
        let skipped = self.restores.extract_if(.., |restore| is_left_alone(claims, &restore.claim));
        skipped.map(|restore| format!("pvc/{} has got data meanwhile, and is left alone", restore.claim)).collect()
    }

    /// Returns the claims to restore, by the ID of their backup.
    pub(super) fn claims_by_backup(&self) -> BTreeMap<String, Vec<String>> {
        let mut groups: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for restore in &self.restores {
            groups.entry(restore.backup.id.clone()).or_default().push(restore.claim.clone());
        }
        groups
    }
}

/// Returns whether the claim of this name has data, or gets it from a clone.
fn is_left_alone(claims: &[Object], name: &str) -> bool {
    let claim = claims.iter().find(|claim| claim.name() == name);
    claim.is_some_and(|claim| has_data(claim) || Hold::of(claim) == Some(Hold::Uncloned))
}

fn choose(situation: &Situation<'_>, claim: &str, volume: &str) -> Result<BackupSnapshot, SelectError> {
    let moment = SiteMoment::new(situation.objects, situation.is_point_in_time);
    let wanted = WantedClaim { name: claim, volume: Some(volume) };
    let selected = selection::select_for_site(situation.backups, wanted, moment, situation.now)?;
    // Its origin is shown as this cluster sees it, which need not be the one that wrote the site backup.
    selection::find(situation.backups, &selected.id).cloned()
}
