//! Accessors for status conditions.

views! {
    /// An entry of `status.conditions`. These fields are the same for all kinds.
    struct Condition: PodCondition {
        type_: Option<&'a str> = ["type"];
        status: Option<&'a str> = ["status"];
        reason: Option<&'a str> = ["reason"];
        message: Option<&'a str> = ["message"];
        last_transition_time: Option<&'a str> = ["lastTransitionTime"];
    }
}

impl Condition<'_> {
    /// Returns whether the status is `True`.
    #[must_use]
    pub fn is_true(self) -> bool {
        self.status() == Some("True")
    }
}
