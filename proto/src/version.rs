//! Version numbers, and the rule that nodes and clients may be one version apart.
//!
//! The rule counts minor versions. A patch version changes no format and no protocol.

use std::fmt;

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// The number of a version of Quorate, without the build that may follow it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Version {
    major: u32,
    minor: u32,
    patch: u32,
}

/// Two versions that cannot be in one running cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("{newer} does not work beside {older}, because nodes may be only one release apart")]
pub struct StepTooLong {
    /// The older version.
    pub older: Version,
    /// The newer version.
    pub newer: Version,
}

impl Version {
    /// The version of this program.
    pub const CURRENT: Self = Self::new(
        number(env!("CARGO_PKG_VERSION_MAJOR")),
        number(env!("CARGO_PKG_VERSION_MINOR")),
        number(env!("CARGO_PKG_VERSION_PATCH")),
    );

    /// Creates a version number.
    #[must_use]
    pub const fn new(major: u32, minor: u32, patch: u32) -> Self {
        Self { major, minor, patch }
    }

    /// Reads the number from a version such as `0.3.0`, `v0.3.0+8cc39183b0dd` or `0.4.0-rc.1`.
    #[must_use]
    pub fn parse(version: &str) -> Option<Self> {
        let version = version.strip_prefix('v').unwrap_or(version);
        let mut numbers = version.split(['+', '-']).next()?.split('.');
        let major = numbers.next()?.parse().ok()?;
        let minor = numbers.next()?.parse().ok()?;
        let patch = numbers.next()?.parse().ok()?;
        numbers.next().is_none().then_some(Self { major, minor, patch })
    }

    /// Returns the minor version that this version is or patches.
    #[must_use]
    pub const fn without_patch(self) -> Self {
        Self { patch: 0, ..self }
    }
}

impl StepTooLong {
    /// Compares two versions as text. A text without a version number, as in a test, works beside any version.
    #[must_use]
    pub fn between(one: &str, other: &str) -> Option<Self> {
        Self::between_versions(Version::parse(one)?, Version::parse(other)?)
    }

    /// Compares a version with that of this program.
    #[must_use]
    pub fn from_version(version: &str) -> Option<Self> {
        Self::between_versions(Version::parse(version)?, Version::CURRENT)
    }

    /// Compares two version numbers, in either order.
    #[must_use]
    pub fn between_versions(one: Version, other: Version) -> Option<Self> {
        let (older, newer) = (one.min(other), one.max(other));
        let is_one_step = match newer.major - older.major {
            0 => newer.minor - older.minor <= 1,
            // Only the newer program can know which minor version was the last of its predecessor.
            1 => newer.minor == 0,
            _ => false,
        };
        (!is_one_step).then_some(Self { older, newer })
    }

    /// Returns both ways in which a cluster of the older version reaches the newer version.
    #[must_use]
    pub fn ways_forward(self) -> String {
        let next = Version::new(self.older.major, self.older.minor.saturating_add(1), 0);
        format!(
            "upgrade to {next} and finalize first, and so through each release; or stop Quorate on all nodes, install \
             {} on each, and start them, which keeps their data",
            self.newer
        )
    }

    /// Returns the remedy for a node of the older version, which may be the only one or stand for its cluster.
    #[must_use]
    pub fn remedy(self) -> String {
        format!(
            "if only this node is behind, install the other nodes' version on it, which keeps its data, or delete \
             it; otherwise {}",
            self.ways_forward()
        )
    }
}

/// Reads a number of Cargo's version while the program is compiled.
const fn number(digits: &str) -> u32 {
    match u32::from_str_radix(digits, 10) {
        Ok(number) => number,
        // Cargo accepts only numbers there. A constant function cannot format a message.
        Err(_) => unreachable!(),
    }
}

impl fmt::Display for Version {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}.{}.{}", self.major, self.minor, self.patch)
    }
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    #[test]
    fn release_is_read_from_a_version() {
        for (version, expected) in [
            ("0.3.0", Some(Version::new(0, 3, 0))),
            ("v0.2.0+8cc39183b0dd", Some(Version::new(0, 2, 0))),
            ("1.20.3-rc.1+ab", Some(Version::new(1, 20, 3))),
            ("", None),
            ("test", None),
            ("0.3", None),
            ("0.3.0.1", None),
            ("0.99999999999.0", None),
        ] {
            assert_eq!(Version::parse(version), expected, "{version}");
        }
    }

    #[test]
    fn releases_work_together_only_one_step_apart() {
        for (one, other, is_refused) in [
            ("0.6.0", "0.6.3+ab", false),
            ("0.5.0", "0.6.9", false),
            ("0.4.9", "0.6.0", true),
            ("v0.1.0+ab", "0.6.0-rc.1", true),
            ("0.9.0", "1.0.2", false),
            ("0.9.0", "1.1.0", true),
            ("0.9.0", "2.0.0", true),
            ("test", "0.6.0", false),
        ] {
            assert_eq!(StepTooLong::between(one, other).is_some(), is_refused, "{one} {other}");
            assert_eq!(StepTooLong::between(one, other), StepTooLong::between(other, one));
        }
        let ways = StepTooLong::between("0.6.0", "0.3.1").unwrap().ways_forward();
        assert!(ways.starts_with("upgrade to 0.4.0 ") && ways.contains("install 0.6.0 on each"), "{ways}");
        assert_eq!(Version::parse(env!("CARGO_PKG_VERSION")), Some(Version::CURRENT));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn releases_round_trip_and_compare_by_number(one in any::<(u32, u32, u32)>(), other in any::<(u32, u32, u32)>()) {
            let first = Version::new(one.0, one.1, one.2);
            let second = Version::new(other.0, other.1, other.2);
            let version = format!("v{first}+ab");
            prop_assert_eq!(Version::parse(&version), Some(first));
            prop_assert_eq!(first.cmp(&second), one.cmp(&other));
        }
    }
}
