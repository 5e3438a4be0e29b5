//! What the user has written, asked for and given up, and so may count on.
//!
//! Invariant: data that the user has not knowingly deleted exists in a volume, in replaced data or in a backup.

use std::collections::{BTreeMap, BTreeSet};

use super::{Contents, EMPTY};

/// The expectations of the user, and what the run has shown of them.
#[derive(Default)]
pub(super) struct Ledger {
    /// The contents that each volume must have, by its name.
    pub(super) expected: BTreeMap<String, Contents>,
    /// The volumes whose claims the user has asked to delete.
    pub(super) forfeited: BTreeSet<String>,
    /// The source volume of each unfinished clone, by the name of the clone's claim.
    pub(super) clones: BTreeMap<String, String>,
    /// The contents of the backup that each restore has named, by the ID of its operation.
    pub(super) promised: BTreeMap<String, Contents>,
    /// What restores and clones have put in place, by the ID of their operation.
    pub(super) installs: BTreeMap<String, Install>,
    pub(super) violations: Vec<String>,
    pub(super) coverage: BTreeSet<&'static str>,
}

/// Data that a restore or a clone has put in place.
pub(super) struct Install {
    pub(super) volume: String,
    pub(super) contents: Contents,
    /// Whether it came from a backup.
    pub(super) is_from_backup: bool,
    /// The contents that it has replaced, until an undo brings them back.
    pub(super) replaced: Contents,
}

impl Ledger {
    pub(super) fn violate(&mut self, violation: String) {
        self.violations.push(violation);
    }

    pub(super) fn reach(&mut self, point: &'static str) {
        self.coverage.insert(point);
    }

    /// Returns whether the user still needs a volume, for its own claim or for a clone.
    pub(super) fn is_wanted(&self, volume: &str) -> bool {
        !self.forfeited.contains(volume) || self.clones.values().any(|source| source == volume)
    }

    /// Returns whether a backup has ever been restored into a volume.
    pub(super) fn was_restored(&self, volume: &str) -> bool {
        self.installs.values().any(|install| install.is_from_backup && install.volume == volume)
    }

    pub(super) fn record_install(&mut self, operation: &str, install: Install) {
        self.expected.insert(install.volume.clone(), install.contents);
        self.installs.insert(operation.to_owned(), install);
    }

    /// Checks that an undo brings back what the restore `undone` has replaced in this volume.
    pub(super) fn record_undo(&mut self, undone: &str, volume: &str, contents: Contents) {
        match self.installs.get_mut(undone) {
            Some(install) if install.volume == volume && install.replaced == contents => install.replaced = EMPTY,
            _ => self.violations.push(format!("the undo of {undone} has put version {contents} into {volume}")),
        }
    }

    /// Checks that nothing is lost, and that each restore has installed what it has named.
    pub(super) fn check(&mut self, existing: &BTreeSet<Contents>) {
        let mut violations = Vec::new();
        let current = self.expected.iter().map(|(volume, contents)| (volume, *contents));
        let replaced = self.installs.values().map(|install| (&install.volume, install.replaced));
        for (volume, contents) in current.chain(replaced) {
            if contents != EMPTY && self.is_wanted(volume) && !existing.contains(&contents) {
                violations.push(format!("the last copy of version {contents} of {volume} is gone"));
            }
        }
        for (operation, promised) in &self.promised {
            let installed = self.installs.get(operation).map(|install| install.contents);
            if let Some(installed) = installed.filter(|installed| installed != promised) {
                violations.push(format!("restore {operation} has installed version {installed} instead of {promised}"));
            }
        }
        self.violations.extend(violations);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn restored() -> Ledger {
        let mut ledger = Ledger::default();
        ledger.record_install("r", Install { volume: "v".to_owned(), contents: 1, is_from_backup: true, replaced: 2 });
        ledger
    }

    #[test]
    fn loss_is_found_unless_the_user_has_given_the_volume_up() {
        for (is_forfeited, has_clone, lost) in [(false, false, 2), (true, true, 2), (true, false, 0)] {
            let mut ledger = restored();
            ledger.forfeited.extend(is_forfeited.then(|| "v".to_owned()));
            ledger.clones.extend(has_clone.then(|| ("copy".to_owned(), "v".to_owned())));
            ledger.check(&BTreeSet::new());
            assert_eq!(ledger.violations.len(), lost, "{:?}", ledger.violations);
        }
    }

    #[test]
    fn wrong_restore_and_wrong_undo_are_found() {
        let mut ledger = restored();
        ledger.promised.insert("r".to_owned(), 3);
        ledger.check(&BTreeSet::from([1, 2, 3]));
        ledger.record_undo("r", "v", 3);
        let expected = ["restore r has installed version 1 instead of 3", "the undo of r has put version 3 into v"];
        assert_eq!(ledger.violations, expected);
    }
}
