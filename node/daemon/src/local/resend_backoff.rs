//! Backoff for a node status that a member has accepted but not stored (pure).
//!
//! A member leaves out the fields that it refuses, such as another node's address, so the status keeps
//! differing from the Node. The refusal can end without any change of that Node, as when the other node
//! is lost. The same status is therefore sent again, but ever less often.

use std::time::Duration;

use quorate_proto::{clock::Instant, kv::txn::Revision, limits::backoff::Backoff};
use serde_json::Value;

const INITIAL_DELAY: Duration = Duration::from_secs(1);
const MAX_DELAY: Duration = Duration::from_secs(300);

/// The last report that a member accepted.
#[derive(Debug, Default)]
pub(crate) struct ResendBackoff(Option<Accepted>);

#[derive(Debug)]
struct Accepted {
    /// The revision of the Node from which the status was computed.
    revision: Revision,
    status: Value,
    resend_at: Instant,
    backoff: Backoff,
}

impl Accepted {
    fn is_same(&self, revision: Revision, status: &Value) -> bool {
        self.revision == revision && self.status == *status
    }
}

impl ResendBackoff {
    /// Returns the time for which a status must still wait, or `None` if it is to be sent now.
    pub(super) fn remaining(&self, revision: Revision, status: &Value, now: Instant) -> Option<Duration> {
        let last = self.0.as_ref().filter(|last| last.is_same(revision, status))?;
        (now < last.resend_at).then(|| last.resend_at.since(now))
    }

    /// Records an accepted report. Returns the time after which to check whether it was stored.
    pub(super) fn record(&mut self, revision: Revision, status: Value, now: Instant) -> Duration {
        let repeated = self.0.take().filter(|last| last.is_same(revision, &status));
        let mut backoff = repeated.map_or(Backoff::new(INITIAL_DELAY, MAX_DELAY), |last| last.backoff);
        let delay = backoff.next_delay();
        self.0 = Some(Accepted { revision, status, resend_at: now + delay, backoff });
        delay
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_repetition_waits_and_ever_longer() {
        let (mut resends, status, now) = (ResendBackoff::default(), json!({"addresses": []}), Instant::default());
        assert_eq!(resends.remaining(Revision(1), &status, now), None);
        let delays = [(); 3].map(|()| resends.record(Revision(1), status.clone(), now).as_secs());
        assert_eq!(delays, [1, 2, 4]);
        assert_eq!(resends.remaining(Revision(1), &status, now + INITIAL_DELAY), Some(Duration::from_secs(3)));
        assert_eq!(resends.remaining(Revision(1), &status, now + Duration::from_secs(4)), None);
        assert_eq!(resends.remaining(Revision(2), &status, now), None, "the Node has changed");
        assert_eq!(resends.remaining(Revision(1), &json!({}), now), None, "the status has changed");
        assert_eq!(resends.record(Revision(2), status, now), INITIAL_DELAY);
    }
}
