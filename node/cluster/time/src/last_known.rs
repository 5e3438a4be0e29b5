//! The saved time from which a node continues if it starts without a usable clock.
//!
//! The file holds the time of the next save, not of the last one. A credential that had expired
//! when the power failed is therefore still expired afterwards.

use std::{fs, io, path::Path, time::Duration};

use quorate_fs::atomic_file;
use quorate_mesh::Identity;
use quorate_proto::clock::{Timestamp, distance, rfc3339};
use quorate_state::data_dir::LAST_KNOWN_TIME;

/// Interval between two saves.
pub(super) const SAVE_INTERVAL: Duration = Duration::from_secs(600);

/// Validity of a node's certificate.
const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(30 * 24 * 3600);

/// 2025-01-01, for a machine that has never known the time. It does not count as set, so stamps that
/// start from it can be recognised. Unlike 1970, it gives a new cluster a CA that has not expired.
const ORIGIN: Timestamp = Timestamp::constant(1_735_689_600, 0);

/// Returns the last time that the node in a data directory has known.
pub fn load(directory: &Path) -> Timestamp {
    // A machine that is not a node yet knows no time. Startup reports a corrupt identity.
    let Ok(identity) = Identity::load(directory) else { return ORIGIN };
    // Releases 0.1 and 0.2 saved no time, but the certificate shows when it was issued.
    let issued = identity.credentials.not_after.checked_sub(CERTIFICATE_LIFETIME).ok();
    read(directory).or(issued).unwrap_or(ORIGIN).max(ORIGIN)
}

/// Returns the saved time. A missing or damaged file has none, and the next save replaces it.
pub(super) fn read(directory: &Path) -> Option<Timestamp> {
    fs::read_to_string(directory.join(LAST_KNOWN_TIME)).ok()?.trim().parse().ok()
}

/// Returns whether the `saved` time must be replaced: it has passed, or the time was set back.
pub(super) fn is_due(saved: Option<Timestamp>, time: Timestamp, is_confirmed: bool) -> bool {
    saved.is_none_or(|saved| time >= saved || (is_confirmed && distance(saved, time) > SAVE_INTERVAL * 2))
}

/// Saves the time of the next save after `time`, and returns it.
pub(super) fn save(directory: &Path, time: Timestamp) -> io::Result<Timestamp> {
    let next = time.checked_add(SAVE_INTERVAL).unwrap_or(time);
    atomic_file::write_durable(&directory.join(LAST_KNOWN_TIME), format!("{}\n", rfc3339(next)).as_bytes())?;
    Ok(next)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saved_time_covers_the_interval_and_only_a_confirmed_time_lowers_it() {
        let directory = tempfile::tempdir().unwrap();
        let now = Timestamp::from_second(1_800_000_000).unwrap();
        assert!(is_due(read(directory.path()), now, false));

        save(directory.path(), now).unwrap();
        let saved = read(directory.path());
        assert_eq!(saved, Some(now + SAVE_INTERVAL));
        assert!(!is_due(saved, now, true) && is_due(saved, now + SAVE_INTERVAL, false));
        let set_back = now - SAVE_INTERVAL * 6;
        assert!(is_due(saved, set_back, true) && !is_due(saved, set_back, false));
        assert_eq!(load(directory.path()), ORIGIN, "the file of a former node does not count");
    }
}
