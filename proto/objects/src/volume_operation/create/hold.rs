//! The reasons for which a claim is held.
//!
//! Invariant: a hold that marks a volume without data outlives its operation. Only a successful
//! restore or clone removes it.

use crate::{object::Object, volume_operation::HOLD};

/// A value of the [`HOLD`] annotation. The texts are stored, so they cannot change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hold {
    /// A move copies the last changes.
    Moving,
    /// A restore replaces the data.
    Restoring,
    /// The claim has no data until a restore succeeds.
    Unrestored,
    /// The claim has no data until its clone or a restore succeeds.
    Uncloned,
}

impl Hold {
    /// Returns the annotation's value.
    #[must_use]
    pub const fn reason(self) -> &'static str {
        match self {
            Self::Moving => "its volume is moving to another node",
            Self::Restoring => "its data is being replaced with a backup",
            Self::Unrestored => {
                "it has no data until a restore completes; if that has failed, restore it again or delete the claim"
            }
            Self::Uncloned => {
                "it has no data until its source is copied; if that has failed, delete the claim and create it again"
            }
        }
    }

    /// Holds a claim.
    pub fn set(self, claim: &mut Object) {
        claim.set(&["metadata", "annotations", HOLD], self.reason());
    }

    /// Returns whether a claim is held because it has never received its data.
    #[must_use]
    pub fn awaits_data(claim: &Object) -> bool {
        [Self::Unrestored, Self::Uncloned].into_iter().any(|hold| held_reason(claim) == Some(hold.reason()))
    }
}

/// Returns the reason why no pod may start on a claim, if it is held.
#[must_use]
pub fn held_reason(claim: &Object) -> Option<&str> {
    claim.annotation(HOLD)
}
