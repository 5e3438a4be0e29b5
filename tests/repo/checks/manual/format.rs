//! Writes the values of constants as the manual does, such as `1.5 MiB` or `10 min`.

use std::time::Duration;

use super::constant::Value;

/// Formats a value. `unit` is `bytes` or `seconds` for a number that counts those, `code` for a value that a user
/// types, or empty.
pub(crate) fn value(value: &Value, unit: &str) -> Result<String, String> {
    match (value, unit) {
        (Value::Number(number), "") => Ok(grouped(*number)),
        (Value::Number(number), "code") => Ok(format!("`{number}`")),
        (Value::Number(number), "bytes") => Ok(size(*number)),
        (Value::Number(number), "seconds") => Ok(time(Duration::from_secs(*number))),
        (Value::Time(duration), "") => Ok(time(*duration)),
        (Value::Text(text), "" | "code") => Ok(format!("`{text}`")),
        (Value::Nothing, "" | "code") => Ok("None".to_owned()),
        _ => Err(format!("{value:?} cannot have the unit `{unit}`; a number can have `bytes`, `seconds` or `code`")),
    }
}

fn grouped(number: u64) -> String {
    if number < 1000 { number.to_string() } else { format!("{},{:03}", grouped(number / 1000), number % 1000) }
}

/// Uses the largest unit in which the size is exact with three decimals.
fn size(bytes: u64) -> String {
    for (name, unit) in [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)] {
        if bytes >= unit && bytes.is_multiple_of(unit / 8) {
            return format!("{} {name}", bytes as f64 / unit as f64);
        }
    }
    format!("{} bytes", grouped(bytes))
}

/// Uses the largest unit in which the time is a whole number, and hours for a single day.
fn time(duration: Duration) -> String {
    let millis = duration.as_millis();
    for (name, unit, least) in [("days", 86_400_000, 2), ("h", 3_600_000, 1), ("min", 60_000, 1), ("s", 1000, 1)] {
        if millis >= least * unit && millis.is_multiple_of(unit) {
            return format!("{} {name}", millis / unit);
        }
    }
    format!("{millis} ms")
}

#[test]
fn values_are_exact_in_their_largest_unit() {
    for (number, unit, text) in [
        (1_002_003, "", "1,002,003"),
        (8080, "code", "`8080`"),
        (11 << 17, "bytes", "1.375 MiB"),
        (900 << 10, "bytes", "900 KiB"),
        (4095, "bytes", "4,095 bytes"),
        (90, "seconds", "90 s"),
        (86_400, "seconds", "24 h"),
        (3 * 86_400, "seconds", "3 days"),
    ] {
        assert_eq!(value(&Value::Number(number), unit).unwrap(), text);
    }
    assert!(value(&Value::Time(Duration::ZERO), "bytes").is_err());
}
