//! The header `grpc-timeout`: a number of at most eight digits, and a unit.

use std::time::Duration;

pub(super) const HEADER: &str = "grpc-timeout";

const MAX_COUNT: u32 = 99_999_999;

const UNITS: [(char, Duration); 6] = [
    ('n', Duration::from_nanos(1)),
    ('u', Duration::from_micros(1)),
    ('m', Duration::from_millis(1)),
    ('S', Duration::from_secs(1)),
    ('M', Duration::from_secs(60)),
    ('H', Duration::from_secs(3600)),
];

/// Uses the finest unit that fits. Rounds up, so that the server never gives up before the client.
pub(super) fn to_header(timeout: Duration) -> String {
    for (symbol, unit) in UNITS {
        let count = timeout.as_nanos().div_ceil(unit.as_nanos());
        if count <= u128::from(MAX_COUNT) {
            return format!("{count}{symbol}");
        }
    }
    format!("{MAX_COUNT}H")
}

/// Returns `None` if the value is malformed.
pub(super) fn from_header(value: &[u8]) -> Option<Duration> {
    let (last, digits) = value.split_last()?;
    let (_, unit) = UNITS.into_iter().find(|(symbol, _)| *symbol == char::from(*last))?;
    let count: u32 = std::str::from_utf8(digits).ok()?.parse().ok()?;
    (count <= MAX_COUNT).then(|| unit * count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_have_at_most_eight_digits() {
        for (timeout, header) in [
            (Duration::from_millis(50), "50000000n"),
            (Duration::from_nanos(100_000_001), "100001u"),
            (Duration::from_secs(120), "120000m"),
            (Duration::MAX, "99999999H"),
        ] {
            assert_eq!(to_header(timeout), header);
        }
        assert_eq!(from_header(b"2M"), Some(Duration::from_secs(120)));
        for malformed in ["", "S", "10", "10s", "-1S", "100000000S"] {
            assert_eq!(from_header(malformed.as_bytes()), None, "{malformed}");
        }
    }
}
