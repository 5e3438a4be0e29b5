//! The error of a backup annotation, and the durations that several of them hold.

use std::{ops::RangeInclusive, time::Duration};

use quorate_objects::meta::duration;

use crate::standby::STANDBY;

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

/// Checks the value of [`STANDBY`].
#[must_use]
pub fn check_standby(value: Option<&str>) -> Option<AnnotationError> {
    let is_invalid = value.is_some_and(|value| value.parse::<bool>().is_err());
    is_invalid.then(|| AnnotationError::new(STANDBY, "must be `true` or `false`"))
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
