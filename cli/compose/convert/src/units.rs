//! Durations, byte sizes and file modes in Compose's notation.

use std::time::Duration;

use quorate_objects::meta::duration::parse_exact;

use crate::{diagnostic::Result, node::Node};

/// Splits off the decimal number at the start of `text`.
fn split_number(text: &str) -> Option<(f64, &str)> {
    let end = text.find(|letter: char| !letter.is_ascii_digit() && letter != '.').unwrap_or(text.len());
    Some((text[..end].parse().ok()?, &text[end..]))
}

/// Parses a duration such as `1m30s`, and rounds it up to seconds.
pub(crate) fn seconds(node: &Node) -> Result<u32> {
    node.parse("a duration such as `30s` or `1m30s`", parse_seconds)
}

/// Docker takes any decimal number, such as `.5s` or `0.333h`. The common parser does not, so it reads the units only.
pub(crate) fn parse_seconds(text: &str) -> Option<u32> {
    let (mut total, mut rest) = (Duration::ZERO, text);
    while !rest.is_empty() && text != "0" {
        let (number, tail) = split_number(rest)?;
        let end = tail.find(|letter: char| !letter.is_alphabetic()).unwrap_or(tail.len());
        let unit = parse_exact(&format!("1{}", &tail[..end]))?;
        total = total.checked_add(Duration::try_from_secs_f64(number * unit.as_secs_f64()).ok()?)?;
        rest = &tail[end..];
    }
    let seconds = total.as_secs_f64().ceil();
    (!text.is_empty() && seconds <= f64::from(i32::MAX)).then_some(seconds as u32)
}

/// Parses a size such as `512m`. Docker's units are binary.
fn parse_bytes(text: &str) -> Option<u64> {
    let (number, unit) = split_number(text)?;
    let unit = unit.trim_start().to_ascii_lowercase();
    let prefix = unit.strip_suffix("ib").or(unit.strip_suffix('b')).unwrap_or(&unit);
    let power = ["", "k", "m", "g", "t"].iter().position(|name| *name == prefix)?;
    Some(number * (1_u64 << (10 * power)) as f64).filter(|bytes| *bytes < 1e18).map(|bytes| bytes as u64)
}

pub(crate) fn bytes(node: &Node) -> Result<u64> {
    node.parse("a size such as `10m`", parse_bytes)
}

/// Converts a size to a Kubernetes quantity.
pub(crate) fn parse_size(text: &str) -> Option<String> {
    let bytes = parse_bytes(text)?;
    let unit =
        [(30, "Gi"), (20, "Mi"), (10, "Ki")].into_iter().find(|(bits, _)| bytes > 0 && bytes.trailing_zeros() >= *bits);
    Some(unit.map_or_else(|| bytes.to_string(), |(bits, name)| format!("{}{name}", bytes >> bits)))
}

pub(crate) fn size(node: &Node) -> Result<String> {
    node.parse("a size such as `512m` or `2g`", parse_size)
}

/// Converts a number of CPUs to a Kubernetes quantity.
pub(crate) fn cpus(node: &Node) -> Result<String> {
    node.parse("a number of CPUs such as `0.5`", |text| match split_number(text)? {
        (0.0, "") => Some("0".to_owned()),
        (number, "") if number < 1e6 => Some(format!("{}m", (number * 1000.0).round().max(1.0))),
        _ => None,
    })
}

/// Parses a file mode, which is octal if it starts with `0`.
pub(crate) fn mode(node: &Node) -> Result<u32> {
    node.parse("a file mode such as `0440`", |text| {
        let mode = match text.starts_with('0') {
            true => u32::from_str_radix(text.strip_prefix("0o").unwrap_or(text), 8),
            false => text.parse(),
        };
        mode.ok().filter(|mode| *mode <= 0o777)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_has_the_decimal_numbers_of_docker() {
        for (text, seconds) in [("0", 0), (".5s", 1), ("1.s", 1), ("1m.5s", 61), ("0.333h", 1199), ("1.1h", 3960)] {
            assert_eq!(parse_seconds(text), Some(seconds), "{text}");
        }
        for text in ["", "5", "1m30", "s", "1..2s", "5M", "-1s", "1 s", "99999999999999999999d"] {
            assert_eq!(parse_seconds(text), None, "{text}");
        }
    }
}
