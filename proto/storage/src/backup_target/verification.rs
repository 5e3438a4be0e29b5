//! The results of reading backups back: the check of a repository, and the test restore of a claim.
//!
//! Invariant: damage stays on record until a verification passes that has read at least as much.

use quorate_objects::object::Object;
use serde::{Deserialize, Serialize};
use serde_json::json;

/// The annotation of a claim with the [`Verification`] of its test restores, in JSON.
pub const VERIFICATION: &str = "quorate.dev/backup-verification";

/// Maximum length of a recorded error, in bytes.
pub(crate) const MAX_ERROR_LEN: usize = 1024;

/// Seconds between scheduled verifications. It is less than a day, so that each daily backup has one.
const INTERVAL_SECONDS: i64 = 20 * 3600;

/// Seconds after which one that has failed is repeated.
const RETRY_SECONDS: i64 = 3600;

/// What a verification has found.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Verdict {
    /// Whether it was to read only a share of the data.
    pub is_partial: bool,
    /// `None` if it has passed.
    pub fault: Option<Fault>,
}

/// The reason why a verification has not passed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Fault {
    /// Whether the backups are at fault. Otherwise the verification could not be completed.
    pub is_damage: bool,
    /// What has failed. Tenants read it.
    pub error: String,
}

/// The verifications of a repository or of a claim so far. Fields can only be added.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Verification {
    /// The ID of the target, for those of a claim. They say nothing about another target.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub target: String,
    /// The time of the last one, as a Unix timestamp.
    pub attempted: Option<i64>,
    /// The time of the last one that has passed, as a Unix timestamp.
    pub passed: Option<i64>,
    /// Whether that one has read only a share of the data.
    pub is_partial: bool,
    /// The fault that has been found since.
    pub fault: Option<Fault>,
    /// Whether a verification of all data has found it, so that the next share may not contain it.
    pub needs_all_data: bool,
}

impl Verification {
    /// Reads the test restores of a claim's backups in the target with this ID. Only the cluster writes them, so an
    /// invalid value is a fault too.
    #[must_use]
    pub fn of_claim(claim: &Object, target: &str) -> Self {
        match claim.annotation(VERIFICATION).map(serde_json::from_str::<Self>) {
            Some(Ok(verification)) if verification.target == target => verification,
            Some(Ok(_)) | None => Self { target: target.to_owned(), ..Self::default() },
            Some(Err(error)) => {
                let error = format!("the annotation {VERIFICATION} is unreadable: {error}");
                Self { target: target.to_owned(), fault: Some(Fault { is_damage: false, error }), ..Self::default() }
            }
        }
    }

    /// Stores the test restores of a claim.
    pub fn write_to(&self, claim: &mut Object) {
        claim.set(&["metadata", "annotations", VERIFICATION], json!(self).to_string());
    }

    /// Returns the damage on record.
    #[must_use]
    pub fn damage(&self) -> Option<&str> {
        self.fault.as_ref().filter(|fault| fault.is_damage).map(|fault| fault.error.as_str())
    }

    /// Returns whether a scheduled backup at `now` is followed by a verification. `configured` is the time at
    /// which the target or its schedule has changed. Both are Unix timestamps.
    #[must_use]
    pub fn is_due(&self, configured: i64, now: i64) -> bool {
        let Some(attempted) = self.attempted.filter(|time| (configured.min(now)..=now).contains(time)) else {
            return true;
        };
        now - attempted >= if self.fault.is_some() { RETRY_SECONDS } else { INTERVAL_SECONDS }
    }

    /// Adds a verdict at the Unix time `now`.
    pub fn record(&mut self, verdict: Verdict, now: i64) {
        self.attempted = Some(now);
        let has_damage = self.damage().is_some();
        let may_have_missed_it = has_damage && self.needs_all_data && verdict.is_partial;
        match verdict.fault {
            _ if may_have_missed_it => {}
            Some(Fault { is_damage: false, .. }) if has_damage => {}
            Some(mut fault) => {
                fault.error.truncate(fault.error.floor_char_boundary(MAX_ERROR_LEN));
                self.needs_all_data = !verdict.is_partial;
                self.fault = Some(fault);
            }
            None => {
                self.passed = Some(now);
                self.is_partial = verdict.is_partial;
                self.fault = None;
                self.needs_all_data = false;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(is_partial: bool, is_damage: Option<bool>) -> Verdict {
        Verdict { is_partial, fault: is_damage.map(|is_damage| Fault { is_damage, error: format!("{is_damage}") }) }
    }

    #[test]
    fn damage_stays_until_as_much_has_been_read_again() {
        let mut verification = Verification::default();
        verification.record(verdict(false, Some(true)), 1);
        for later in [verdict(true, None), verdict(false, Some(false)), verdict(true, Some(true)), verdict(true, None)]
        {
            verification.record(later, 2);
            assert_eq!((verification.damage(), verification.passed), (Some("true"), None));
        }
        verification.record(verdict(false, None), 3);
        assert_eq!((&verification.fault, verification.passed), (&None, Some(3)));

        verification.record(verdict(true, Some(true)), 4);
        verification.record(verdict(true, None), 5);
        assert_eq!((verification.fault, verification.is_partial), (None, true));
    }

    #[test]
    fn verification_is_due_daily_after_a_change_and_after_a_wrong_clock() {
        let mut verification = Verification::default();
        assert!(verification.is_due(0, 100_000));
        verification.record(verdict(true, None), 100_000);
        assert!(!verification.is_due(0, 103_600));
        assert!(verification.is_due(0, 186_400) && verification.is_due(100_001, 100_002) && verification.is_due(0, 9));
        verification.record(verdict(true, Some(false)), 100_000);
        assert!(verification.is_due(0, 103_600));
    }
}
