//! The version of restic, and what depends on it.

use std::fmt;

/// A version of restic, without its patch number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version {
    major: u32,
    minor: u32,
}

impl Version {
    /// The first version that opens the repositories which later versions create.
    pub const OLDEST: Self = Self { major: 0, minor: 14 };

    /// Parses the output of `restic version`. A build without a number counts as the newest.
    #[must_use]
    pub fn parse(output: &str) -> Self {
        let mut numbers = output.split([' ', '.']).skip(1).map(str::parse);
        match (numbers.next(), numbers.next()) {
            (Some(Ok(major)), Some(Ok(minor))) => Self { major, minor },
            _ => Self { major: u32::MAX, minor: 0 },
        }
    }

    /// Returns whether a restore keeps holes. Otherwise it needs the full size of sparse files until its end.
    #[must_use]
    pub fn restores_holes(self) -> bool {
        self >= Self { major: 0, minor: 15 }
    }

    /// Returns whether a restore checks the files that an earlier one has left, and downloads only what differs.
    #[must_use]
    pub fn resumes_restores(self) -> bool {
        self >= Self { major: 0, minor: 17 }
    }

    /// Returns whether restic lists remote directories to find out their layout, unless it is told.
    pub(super) fn detects_layout(self) -> bool {
        self < Self { major: 0, minor: 17 }
    }
}

impl fmt::Display for Version {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}.{}", self.major, self.minor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_are_ordered_by_their_numbers() {
        assert!(Version::parse("restic 0.12.1 compiled with go1.18.1 on linux/amd64") < Version::OLDEST);
        assert!(Version::parse("restic 0.9.6 compiled with go1.12") < Version::OLDEST);
        assert_eq!(Version::parse("restic 0.14.0 compiled with go1.19.8"), Version::OLDEST);
        assert!(Version::parse("restic 0.18.0-dev (compiled manually)").resumes_restores());
        assert!(Version::parse("restic (unknown)").resumes_restores());
    }
}
