//! The self-test as a condition of a trial: the new version must pass what the previous one passed.
//!
//! The previous version leaves the names of those checks in a file of their own, because an older
//! launcher would drop a new field from its state.

use std::{collections::BTreeSet, fs, io, path::Path};

use quorate_fs::{atomic_file, if_exists};
use quorate_proto::rpc::self_test::{Check, Outcome, SettledOutcomes};
use serde::{Deserialize, Serialize};

const FILE: &str = "passed-checks.json";

/// The checks that the previous version passed when a trial began.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Baseline {
    attempt_id: String,
    passed: BTreeSet<String>,
}

/// What the self-test says about the version on trial.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Pending,
    Passed,
    /// The node goes back, for this reason.
    Regressed(String),
}

impl Baseline {
    pub(super) fn new(attempt_id: &str, outcomes: &SettledOutcomes) -> Self {
        let passed = outcomes.iter().filter(|(_, outcome)| matches!(outcome, Outcome::Passed(_)));
        let passed = passed.map(|(check, _)| check.name().to_owned()).collect();
        Self { attempt_id: attempt_id.to_owned(), passed }
    }

    pub(super) fn save(&self, directory: &Path) -> io::Result<()> {
        atomic_file::write_durable(&directory.join(FILE), &serde_json::to_vec(self)?)
    }

    /// Reads the baseline of an attempt. It is empty if the previous version saved none.
    pub(super) fn load(directory: &Path, attempt_id: &str) -> io::Result<Self> {
        let Some(bytes) = if_exists(fs::read(directory.join(FILE)))? else { return Ok(Self::default()) };
        let saved: Self = serde_json::from_slice(&bytes)?;
        Ok(if saved.attempt_id == attempt_id { saved } else { Self::default() })
    }

    pub(super) fn judge(&self, outcomes: &SettledOutcomes) -> Verdict {
        // Every version has started containers, or its node would not have been Ready for its turn.
        let is_required = |check: &Check| *check == Check::Containers || self.passed.contains(check.name());
        let mut verdict = Verdict::Passed;
        for check in Check::ALL.into_iter().filter(is_required) {
            match outcomes.get(&check) {
                Some(Outcome::Failed(failure)) => {
                    let (name, cause) = (check.name(), &failure.cause);
                    return Verdict::Regressed(format!("the new version fails the check `{name}`: {cause}"));
                }
                Some(Outcome::Passed(_) | Outcome::Skipped(_)) => {}
                None => verdict = Verdict::Pending,
            }
        }
        verdict
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcomes(passed: &[Check], failed: &[Check]) -> SettledOutcomes {
        let passed = passed.iter().map(|check| (*check, Outcome::Passed(String::new())));
        passed.chain(failed.iter().map(|check| (*check, Outcome::failed("no answer", "")))).collect()
    }

    #[test]
    fn new_version_must_pass_only_what_the_previous_one_passed() {
        use Check::{Containers, Peers, Services};
        let baseline = Baseline::new("1", &outcomes(&[Containers, Services], &[Peers]));
        assert_eq!(baseline.judge(&outcomes(&[Containers], &[])), Verdict::Pending);
        assert_eq!(baseline.judge(&outcomes(&[Containers, Services], &[Peers])), Verdict::Passed);
        let reason = "the new version fails the check `services`: no answer".to_owned();
        assert_eq!(baseline.judge(&outcomes(&[], &[Services])), Verdict::Regressed(reason));
    }

    #[test]
    fn baseline_of_the_last_release_is_read() {
        let saved = r#"{"attemptId": "1", "passed": ["disk"], "hasStricterChecks": true}"#;
        let baseline: Baseline = serde_json::from_str(saved).unwrap();
        assert!(matches!(baseline.judge(&outcomes(&[Check::Containers], &[Check::Disk])), Verdict::Regressed(_)));
    }

    #[test]
    fn without_a_baseline_of_its_attempt_a_version_must_start_containers() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(Baseline::load(directory.path(), "1").unwrap(), Baseline::default());
        let saved = Baseline::new("1", &outcomes(&[Check::Services], &[]));
        saved.save(directory.path()).unwrap();
        assert_eq!(Baseline::load(directory.path(), "1").unwrap(), saved);

        let baseline = Baseline::load(directory.path(), "2").unwrap();
        assert_eq!(baseline.judge(&outcomes(&[], &[])), Verdict::Pending);
        assert_eq!(baseline.judge(&outcomes(&[Check::Containers], &[Check::Services])), Verdict::Passed);
        assert!(matches!(baseline.judge(&outcomes(&[], &[Check::Containers])), Verdict::Regressed(_)));
    }
}
