//! Key ranges for queries, deletes, compares and watches.
//!
//! Keys are ordered bytewise. A range is half-open, and its bounds need not be valid keys.
//!
//! Invariant: the end is greater than the start, and neither is longer than [`MAX_BOUND`]. This
//! also holds for decoded ranges.

use std::{fmt, ops::Bound};

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::kv::key::{Key, MAX_KEY};

/// Maximum length of a range bound in bytes. The successor of the longest key is one byte longer
/// than that key.
pub const MAX_BOUND: usize = MAX_KEY + 1;

/// The half-open key range from `from` (inclusive) to `to` (exclusive).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "Bounds")]
pub struct KeyRange {
    from: String,
    to: Option<String>,
}

/// The reason a range is invalid.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum RangeError {
    /// The end is not greater than the start.
    #[error("invalid key range: end `{to}` must be greater than start `{from}`")]
    Backwards {
        /// The start of the range.
        from: String,
        /// The end of the range.
        to: String,
    },
    /// Too long.
    #[error("key range bound is {0} bytes, exceeding the limit of {MAX_BOUND}")]
    Length(usize),
}

/// The unvalidated wire form of a range.
#[derive(Deserialize)]
struct Bounds {
    from: String,
    to: Option<String>,
}

impl KeyRange {
    /// One key.
    #[must_use]
    pub fn key(key: &Key) -> Self {
        Self { from: key.as_str().to_owned(), to: Some(format!("{key}\0")) }
    }

    /// Creates the range of all keys with `prefix`. An empty prefix matches every key.
    ///
    /// # Errors
    /// Fails if the prefix is longer than [`MAX_BOUND`].
    pub fn prefix(prefix: &str) -> Result<Self, RangeError> {
        Self::new(prefix.to_owned(), prefix_end(prefix))
    }

    /// Creates the range from `from` (inclusive) to `to` (exclusive).
    ///
    /// # Errors
    /// Fails if the range is empty or a bound is longer than [`MAX_BOUND`].
    pub fn between(from: &str, to: &str) -> Result<Self, RangeError> {
        Self::new(from.to_owned(), Some(to.to_owned()))
    }

    /// Creates the range of all keys at or after `from`.
    ///
    /// # Errors
    /// Fails if `from` is longer than [`MAX_BOUND`].
    pub fn starting_at(from: &str) -> Result<Self, RangeError> {
        Self::new(from.to_owned(), None)
    }

    /// Every key.
    #[must_use]
    pub const fn all() -> Self {
        Self { from: String::new(), to: None }
    }

    /// Returns the part of the range after `key`, for the next page of a query. Returns `None` if
    /// it is empty.
    #[must_use]
    pub fn after(&self, key: &Key) -> Option<Self> {
        let from = format!("{key}\0").max(self.from.clone());
        Self::new(from, self.to.clone()).ok()
    }

    fn new(from: String, to: Option<String>) -> Result<Self, RangeError> {
        let longest = from.len().max(to.as_ref().map_or(0, String::len));
        match to {
            _ if longest > MAX_BOUND => Err(RangeError::Length(longest)),
            Some(to) if to <= from => Err(RangeError::Backwards { from, to }),
            to => Ok(Self { from, to }),
        }
    }

    /// Returns the inclusive start.
    #[must_use]
    pub fn from(&self) -> &str {
        &self.from
    }

    /// Returns the exclusive end, or `None` if the range is unbounded.
    #[must_use]
    pub fn to(&self) -> Option<&str> {
        self.to.as_deref()
    }

    /// Returns the bounds for a range lookup in an ordered map.
    #[must_use]
    pub fn bounds(&self) -> (Bound<&str>, Bound<&str>) {
        (Bound::Included(&self.from), self.to.as_deref().map_or(Bound::Unbounded, Bound::Excluded))
    }

    /// Whether a key is in it.
    #[must_use]
    pub fn contains(&self, key: &Key) -> bool {
        key.as_str() >= self.from.as_str() && self.to.as_deref().is_none_or(|to| key.as_str() < to)
    }

    /// Returns the key if this is a single-key range.
    #[must_use]
    pub fn single(&self) -> Option<Key> {
        let to = self.to.as_deref()?;
        (to.strip_suffix('\0') == Some(&self.from)).then(|| Key::parse(&self.from).ok()).flatten()
    }

    /// Returns the total size of both bounds in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.from.len() + self.to.as_ref().map_or(0, String::len)
    }
}

/// Returns the smallest string greater than all strings with `prefix`, if there is one. UTF-8 byte
/// order equals character order.
fn prefix_end(prefix: &str) -> Option<String> {
    let mut chars = prefix.chars();
    while let Some(last) = chars.next_back() {
        // A `char` range skips the surrogates.
        if let Some(next) = (last..=char::MAX).nth(1) {
            let mut end = chars.as_str().to_owned();
            end.push(next);
            return Some(end);
        }
    }
    None
}

impl fmt::Display for KeyRange {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.to {
            Some(to) => write!(formatter, "`{}` up to `{to}`", self.from),
            None => write!(formatter, "`{}` and all later keys", self.from),
        }
    }
}

impl TryFrom<Bounds> for KeyRange {
    type Error = RangeError;

    fn try_from(bounds: Bounds) -> Result<Self, RangeError> {
        Self::new(bounds.from, bounds.to)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::codec::{self, cap};

    fn key(name: &str) -> Key {
        Key::new("", "pods", Some("a"), name).unwrap()
    }

    #[test]
    fn single_key_range_contains_only_that_key() {
        let range = KeyRange::key(&key("web"));
        assert!(range.contains(&key("web")));
        assert!(!range.contains(&key("web-1")) && !range.contains(&key("we")));
        assert_eq!(range.single(), Some(key("web")));
        assert_eq!(KeyRange::prefix("/core/").unwrap().single(), None);
    }

    #[test]
    fn empty_or_oversized_range_is_rejected() {
        let error = KeyRange::between("/b", "/a").unwrap_err();
        assert_eq!(error.to_string(), "invalid key range: end `/a` must be greater than start `/b`");
        assert!(KeyRange::between("/a", "/a").is_err());
        let error = KeyRange::prefix(&"x".repeat(MAX_BOUND + 1)).unwrap_err();
        assert_eq!(error.to_string(), "key range bound is 1018 bytes, exceeding the limit of 1017");
    }

    #[test]
    fn decoded_range_is_validated() {
        let sent = codec::encode(&("/b", Some("/a")), cap::CONTROL).unwrap();
        assert!(
            codec::decode::<KeyRange>(&sent, cap::CONTROL)
                .unwrap_err()
                .to_string()
                .contains("must be greater than start")
        );
        let range = KeyRange::between("/a", "/b").unwrap();
        let sent = codec::encode(&range, cap::CONTROL).unwrap();
        assert_eq!(codec::decode::<KeyRange>(&sent, cap::CONTROL).unwrap(), range);
    }

    #[test]
    fn after_excludes_last_seen_key() {
        let range = KeyRange::prefix("/core/pods/a/").unwrap();
        let rest = range.after(&key("m")).unwrap();
        assert!(!rest.contains(&key("m")) && rest.contains(&key("m-1")));
        assert_eq!(rest.to(), range.to());
        assert_eq!(KeyRange::key(&key("m")).after(&key("m")), None);
    }

    #[test]
    fn prefix_of_max_chars_is_unbounded() {
        assert_eq!(KeyRange::prefix("").unwrap(), KeyRange::all());
        assert_eq!(KeyRange::prefix("\u{10ffff}").unwrap().to(), None);
        assert_eq!(KeyRange::prefix("/a\u{d7ff}").unwrap().to(), Some("/a\u{e000}"));
    }

    proptest! {
        #[test]
        fn prefix_range_matches_starts_with(prefix in "/[a-c\u{10fffe}\u{10ffff}]{0,3}", name in "[a-c\u{10fffe}\u{10ffff}]{1,4}") {
            let key = Key::parse(&format!("/{name}/b/c/d")).unwrap();
            let range = KeyRange::prefix(&prefix).unwrap();
            prop_assert_eq!(range.contains(&key), key.as_str().starts_with(&prefix));
        }
    }
}
