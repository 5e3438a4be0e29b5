//! `quorate dev clock`: moves the wall clock of a host's daemon.
//!
//! Linux has one wall clock for all namespaces, so the daemon adds an offset that it reads from a
//! file. The host's Docker Engine and containers keep the real time.

use std::path::PathBuf;

use quorate_args::DevTarget;
use quorate_client::{error::CliError, output::Console};
use quorate_fs::atomic_file;
use quorate_host::clock::SystemClock;
use quorate_proto::{
    clock::{Clock as _, Timestamp, rfc3339},
    error::{ApiError, Reason},
};

use crate::{error::file_error, state_dir::StateDir, topology::Host};

const DAY: i64 = 24 * 60 * 60;

/// The seconds in each unit of an offset.
const UNITS: [(char, i64); 4] = [('s', 1), ('m', 60), ('h', 60 * 60), ('d', DAY)];

/// The largest offset in either direction, in days.
const MAX_DAYS: i64 = 36_500;

/// Returns the file with a host's offset. It is outside the host's directory, so that nothing that
/// happens to the host changes it.
pub(crate) fn offset_file(host: &Host) -> PathBuf {
    host.directory.with_extension("clock")
}

pub(crate) fn run(which: &DevTarget, name: &str, offset: &str, console: &mut Console<'_>) -> Result<(), CliError> {
    let what = format!("failed to move the clock of {name}");
    let now = SystemClock::start().wall();
    let seconds = parse_offset(offset, now).ok_or_else(|| {
        ApiError::new(
            Reason::BadRequest,
            what.as_str(),
            format!("`{offset}` is not an offset of at most {MAX_DAYS} days"),
        )
        .hint("use a sign, a number and one of s, m, h and d, as in +365d or -2h; or 1970; or 0 for the real time")
    })?;
    let state_dir = StateDir::new(which.simulated, &what)?;
    let topology = state_dir.require_topology(&what)?;
    let path = offset_file(&state_dir.host(&topology, name, &what)?);
    atomic_file::write(&path, seconds.to_string().as_bytes()).map_err(|error| file_error(&what, &path, &error))?;
    let shown = Timestamp::from_second((now.as_second() + seconds).max(0)).unwrap_or(now);
    writeln!(console.out, "the clock of {name} shows {}", rfc3339(shown))?;
    Ok(())
}

/// Returns the seconds to add to the real time `now`.
fn parse_offset(text: &str, now: Timestamp) -> Option<i64> {
    match text {
        "0" => return Some(0),
        "1970" => return Some(-now.as_second()),
        _ if !text.starts_with(['+', '-']) => return None,
        _ => {}
    }
    let (count, unit) = UNITS.into_iter().find_map(|(suffix, unit)| Some((text.strip_suffix(suffix)?, unit)))?;
    let seconds = count.parse::<i64>().ok()?.checked_mul(unit)?;
    (-MAX_DAYS * DAY..=MAX_DAYS * DAY).contains(&seconds).then_some(seconds)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offset_needs_a_sign_and_a_unit() {
        let now = Timestamp::from_second(1_800_000_000).unwrap();
        for (text, seconds) in [("0", 0), ("1970", -1_800_000_000), ("+365d", 365 * DAY), ("-2h", -7200), ("+90s", 90)]
        {
            assert_eq!(parse_offset(text, now), Some(seconds), "{text}");
        }
        for text in ["", "2h", "+2", "+h", "+-2h", "+1.5h", "1971", "+36501d", "-9223372036854775807d", "+2\u{e9}"] {
            assert_eq!(parse_offset(text, now), None, "{text}");
        }
    }
}
