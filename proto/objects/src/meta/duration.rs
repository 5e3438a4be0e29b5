//! Durations in annotations, settings, flags and Compose files, such as `24h` and `1h30m`.

use std::time::Duration;

const UNITS: [(char, u64); 4] = [('d', 24 * 3600), ('h', 3600), ('m', 60), ('s', 1)];

/// Parses a sequence of numbers with units from `ns` to `w`, as in `1h30m`.
#[must_use]
pub fn parse_exact(text: &str) -> Option<Duration> {
    // The library also knows months and years, and would read a mistyped `5M` as five months.
    let has_known_units = text.chars().all(|letter| letter.is_ascii_digit() || ".nuµmshdw".contains(letter));
    humantime::parse_duration(text).ok().filter(|_| has_known_units)
}

/// Parses a duration of whole seconds. An empty text is zero.
#[must_use]
pub fn parse(text: &str) -> Option<Duration> {
    if text.is_empty() {
        Some(Duration::ZERO)
    } else {
        parse_exact(text).filter(|duration| duration.subsec_nanos() == 0)
    }
}

/// Formats seconds in the longest unit that divides them, but a single day as `24h`.
#[must_use]
pub fn format(seconds: u64) -> String {
    let units = UNITS.into_iter().skip(usize::from(seconds == 24 * 3600));
    let mut exact = units.filter(|(_, length)| seconds.is_multiple_of(*length));
    exact.next().map(|(unit, length)| format!("{}{unit}", seconds / length)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formatted_duration_is_parsed_back() {
        for (seconds, text) in [(1, "1s"), (90, "90s"), (5400, "90m"), (86_400, "24h"), (604_800, "7d")] {
            assert_eq!(format(seconds), text);
            assert_eq!(parse(text), Some(Duration::from_secs(seconds)));
        }
        assert_eq!(parse("1h30m"), Some(Duration::from_secs(5400)));
    }

    #[test]
    fn malformed_duration_is_refused() {
        for text in ["5", "h", "5M", "-1h", "1 h", "500ms", "1é", "99999999999999999999d", "18446744073709551615d"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
