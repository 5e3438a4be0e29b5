//! The backups whose freeze has met its limit, so that a schedule does not stop their pods again at each retry.

use std::{collections::BTreeMap, time::Duration};

use parking_lot::Mutex;
use quorate_proto::clock::Instant;

/// Time for which scheduled backups leave a method out.
pub(crate) const PAUSE: Duration = Duration::from_hours(6);

/// The volumes of a backup, whether it was made from a copy, and the limit that was too short.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Freeze {
    pub volumes: Vec<String>,
    pub has_copy: bool,
    pub limit: Duration,
}

/// They are in memory, so a restart of the daemon allows one more attempt.
#[derive(Default)]
pub(crate) struct ExpiredFreezes(Mutex<BTreeMap<Freeze, (Instant, String)>>);

impl ExpiredFreezes {
    pub(crate) fn record(&self, freeze: Freeze, error: String, now: Instant) {
        self.0.lock().insert(freeze, (now, error));
    }

    pub(crate) fn forget(&self, freeze: &Freeze) {
        self.0.lock().remove(freeze);
    }

    /// Returns the error of a recent attempt at the same freeze.
    pub(crate) fn recent_error(&self, freeze: &Freeze, now: Instant) -> Option<String> {
        let mut expired = self.0.lock();
        expired.retain(|_, (at, _)| now.since(*at) < PAUSE);
        expired.get(freeze).map(|(_, error)| error.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn freeze_is_not_repeated_until_the_pause_ends_or_its_limit_is_raised() {
        let (expired, start) = (ExpiredFreezes::default(), Instant(Duration::ZERO));
        let freeze = Freeze { volumes: vec!["pvc-1".to_owned()], has_copy: false, limit: Duration::from_secs(30) };
        expired.record(freeze.clone(), "too short".to_owned(), start);
        assert_eq!(expired.recent_error(&freeze, start + PAUSE / 2).as_deref(), Some("too short"));
        assert_eq!(expired.recent_error(&Freeze { limit: freeze.limit * 2, ..freeze.clone() }, start), None);
        assert_eq!(expired.recent_error(&Freeze { has_copy: true, ..freeze.clone() }, start), None);
        assert_eq!(expired.recent_error(&freeze, start + PAUSE), None);
    }
}
