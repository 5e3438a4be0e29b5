//! The reasons for which a claim is held.
//!
//! Invariant: a hold that marks a volume without data outlives its operation. Only a successful
//! restore or clone removes it.

use quorate_objects::object::Object;

use crate::volume_operation::HOLD;

/// A value of the [`HOLD`] annotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hold {
    /// A move copies the last changes, or switches to the other copy.
    Moving,
    /// A migration copies the last changes.
    Migrating,
    /// A restore replaces the data.
    Restoring,
    /// The claim has no complete data until a restore succeeds.
    Unrestored,
    /// The claim has no data until its clone or a restore succeeds.
    Uncloned,
}

impl Hold {
    const ALL: [Self; 5] = [Self::Moving, Self::Migrating, Self::Restoring, Self::Unrestored, Self::Uncloned];

    /// Returns the annotation's value. It is stored, so it cannot change.
    #[must_use]
    pub const fn keyword(self) -> &'static str {
        match self {
            Self::Moving => "Moving",
            Self::Migrating => "Migrating",
            Self::Restoring => "Restoring",
            Self::Unrestored => "Unrestored",
            Self::Uncloned => "Uncloned",
        }
    }

    /// Returns the sentence that users see.
    #[must_use]
    pub const fn reason(self) -> &'static str {
        match self {
            Self::Moving => "its volume is moving to another node",
            Self::Migrating => "its data is being copied to a replicated volume",
            Self::Restoring => "its data is being replaced with a backup",
            Self::Unrestored => {
                "it has no data until a restore completes; if that has failed, restore it again or delete the claim"
            }
            Self::Uncloned => {
                "it has no data until its source is copied; if that has failed, create another clone, and then delete \
                 this claim"
            }
        }
    }

    /// Returns the hold of a claim, if this release knows its keyword.
    #[must_use]
    pub fn of(claim: &Object) -> Option<Self> {
        let keyword = claim.annotation(HOLD)?;
        Self::ALL.into_iter().find(|hold| hold.keyword() == keyword)
    }

    /// Holds a claim.
    pub fn set(self, claim: &mut Object) {
        claim.set(&["metadata", "annotations", HOLD], self.keyword());
    }

    /// Returns whether a claim is held because it has not received its data.
    #[must_use]
    pub fn awaits_data(claim: &Object) -> bool {
        matches!(Self::of(claim), Some(Self::Unrestored | Self::Uncloned))
    }
}

/// Returns the reason why no pod may start on a claim, if it is held. The keyword of a later release
/// holds the claim too, and is returned as it is.
#[must_use]
pub fn held_reason(claim: &Object) -> Option<&str> {
    match Hold::of(claim) {
        Some(hold) => Some(hold.reason()),
        None => claim.annotation(HOLD),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn keyword_is_stored_and_sentence_is_shown() {
        let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"}});
        let mut claim = Object::from_value(claim).unwrap();
        assert_eq!(held_reason(&claim), None);

        Hold::Unrestored.set(&mut claim);
        assert_eq!(claim.annotation(HOLD), Some("Unrestored"));
        assert_eq!(held_reason(&claim), Some(Hold::Unrestored.reason()));
        assert!(Hold::awaits_data(&claim));

        claim.set(&["metadata", "annotations", HOLD], "Later");
        assert_eq!(held_reason(&claim), Some("Later"));
    }
}
