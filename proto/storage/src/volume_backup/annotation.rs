//! The error of a backup annotation, and the durations that several of them hold.

use std::{ops::RangeInclusive, time::Duration};

use quorate_objects::meta::duration;

use super::RELEASE_COPIES;
use crate::standby::{FAILOVER_CHOICES, FailoverChoice, STANDBY, STANDBY_FAILOVER};

/// Lowers the number of the claim's local copies from before releases. That of the last good release always stays.
/// Manual: annotations/quorate; on: Claim
pub const LOCAL_COPIES: &str = "quorate.dev/local-copies";

/// An annotation with an invalid value. It does not quote the value, which can hold a password.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the annotation {key} {requirement}")]
pub struct AnnotationError {
    /// The annotation's key.
    pub key: &'static str,
    /// The rule that the value breaks, as in "must be a number".
    pub requirement: String,
}

impl AnnotationError {
    pub(super) fn new(key: &'static str, requirement: impl Into<String>) -> Self {
        Self { key, requirement: requirement.into() }
    }
}

/// Checks the annotations about a claim's copies on nodes. `value` looks one up.
#[must_use]
pub fn check_copies<'a>(value: impl Fn(&str) -> Option<&'a str>) -> Vec<AnnotationError> {
    let mut errors = Vec::new();
    if value(STANDBY).is_some_and(|text| text.parse::<bool>().is_err()) {
        errors.push(AnnotationError::new(STANDBY, "must be `true` or `false`"));
    }
    if value(STANDBY_FAILOVER).is_some_and(|text| FailoverChoice::parse(text).is_none()) {
        errors.push(AnnotationError::new(STANDBY_FAILOVER, format!("must be {FAILOVER_CHOICES}")));
    }
    errors.extend(value(LOCAL_COPIES).and_then(|text| parse_local_copies(text).err()));
    errors
}

/// Parses the value of [`LOCAL_COPIES`].
///
/// # Errors
/// Fails for 0, because the newest copy may be that of a release in progress.
pub fn parse_local_copies(text: &str) -> Result<usize, AnnotationError> {
    let count = text.trim().parse().ok().filter(|count| (1..=RELEASE_COPIES).contains(count));
    count.ok_or_else(|| AnnotationError::new(LOCAL_COPIES, format!("must be a number from 1 to {RELEASE_COPIES}")))
}

/// Parses a duration whose seconds must be within `limits`.
pub(super) fn parse_duration(
    key: &'static str,
    text: &str,
    limits: RangeInclusive<u64>,
) -> Result<Duration, AnnotationError> {
    // A YAML block scalar ends with a newline.
    let parsed = duration::parse(text.trim()).filter(|parsed| limits.contains(&parsed.as_secs()));
    parsed.ok_or_else(|| {
        let shortest = duration::format(*limits.start());
        let longest = duration::format(*limits.end());
        AnnotationError::new(key, format!("must be a duration from `{shortest}` to `{longest}`"))
    })
}
