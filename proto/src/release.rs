//! Release numbers, by which nodes of different versions are compared.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The number of a release, without the build that a version may name after it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Release {
    major: u32,
    minor: u32,
    patch: u32,
}

impl Release {
    /// Creates a release number.
    #[must_use]
    pub const fn new(major: u32, minor: u32, patch: u32) -> Self {
        Self { major, minor, patch }
    }

    /// Reads the release from a version such as `0.3.0`, `v0.3.0+8cc39183b0dd` or `0.4.0-rc.1`.
    #[must_use]
    pub fn parse(version: &str) -> Option<Self> {
        let version = version.strip_prefix('v').unwrap_or(version);
        let mut numbers = version.split(['+', '-']).next()?.split('.');
        let major = numbers.next()?.parse().ok()?;
        let minor = numbers.next()?.parse().ok()?;
        let patch = numbers.next()?.parse().ok()?;
        numbers.next().is_none().then_some(Self { major, minor, patch })
    }
}

impl fmt::Display for Release {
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
            ("0.3.0", Some(Release::new(0, 3, 0))),
            ("v0.2.0+8cc39183b0dd", Some(Release::new(0, 2, 0))),
            ("1.20.3-rc.1+ab", Some(Release::new(1, 20, 3))),
            ("", None),
            ("test", None),
            ("0.3", None),
            ("0.3.0.1", None),
            ("0.99999999999.0", None),
        ] {
            assert_eq!(Release::parse(version), expected, "{version}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn releases_round_trip_and_compare_by_number(one in any::<(u32, u32, u32)>(), other in any::<(u32, u32, u32)>()) {
            let first = Release::new(one.0, one.1, one.2);
            let second = Release::new(other.0, other.1, other.2);
            let version = format!("v{first}+ab");
            prop_assert_eq!(Release::parse(&version), Some(first));
            prop_assert_eq!(first.cmp(&second), one.cmp(&other));
        }
    }
}
