//! The age of the revisions at which lists are being paged (pure).
//!
//! The store keeps history for much longer than a client should take between pages. As in Kubernetes, a
//! continue token expires after minutes, so that the old pages do not pass for the current state.

use std::{collections::BTreeMap, time::Duration};

use parking_lot::Mutex;
use quorate_proto::{clock::Instant, kv::txn::Revision};

pub(super) const TOKEN_LIFETIME: Duration = Duration::from_secs(5 * 60);

/// Maximum number of recorded revisions. A forgotten one only gets a new lifetime.
const MAX_REVISIONS: usize = 4096;

/// For each revision, when this node last began a list at it, or first continued one of another node.
#[derive(Default)]
pub(in crate::handlers) struct PageRevisions(Mutex<BTreeMap<Revision, Instant>>);

impl PageRevisions {
    /// Records a page that has a token or follows one. Returns whether the revision has expired.
    pub(super) fn record(&self, revision: Revision, is_first_page: bool, now: Instant) -> bool {
        let mut began = self.0.lock();
        if began.len() >= MAX_REVISIONS {
            began.pop_first();
        }
        let since = began.entry(revision).or_insert(now);
        if is_first_page {
            *since = now;
        }
        now.since(*since) >= TOKEN_LIFETIME
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::{clock::Clock as _, testing::FakeClock};

    use super::*;

    #[test]
    fn token_expires_unless_a_new_list_began_at_its_revision() {
        let (revisions, start) = (PageRevisions::default(), FakeClock::default().now());
        assert!(!revisions.record(Revision(7), true, start));
        assert!(!revisions.record(Revision(7), false, start + TOKEN_LIFETIME / 2));
        assert!(revisions.record(Revision(7), false, start + TOKEN_LIFETIME));
        assert!(!revisions.record(Revision(8), false, start + TOKEN_LIFETIME), "another node issued that token");
        assert!(!revisions.record(Revision(7), true, start + TOKEN_LIFETIME * 2));
        assert!(!revisions.record(Revision(7), false, start + TOKEN_LIFETIME * 2));
    }
}
