//! Confirmation that a worker has stopped routing to removed endpoints (pure).
//!
//! A terminating pod is stopped only after that. A worker confirms only the updates that move
//! endpoints, so all other updates cost no response.

use quorate_proto::kv::txn::Revision;

use super::view::PrivateView;

/// The progress of one subscription.
#[derive(Debug, Default)]
pub(super) struct SessionProgress {
    /// The revision of the last update.
    last_sent: Revision,
    /// The revision of the last update that moved endpoints.
    last_endpoint_change: Revision,
    /// The revision that the worker last reported for its routes.
    last_routed: Revision,
}

impl SessionProgress {
    /// Records the update to `revision`. An empty one counts too, although it is not sent.
    pub(super) const fn record_update(&mut self, revision: Revision, moves_endpoints: bool) {
        self.last_sent = revision;
        if moves_endpoints {
            self.last_endpoint_change = revision;
        }
    }

    /// Records that the worker's routes have reached `revision`.
    pub(super) const fn record_routed(&mut self, revision: Revision) {
        self.last_routed = revision;
    }

    /// Returns whether a pod that stopped being an endpoint at `revision` no longer has to wait for
    /// the worker whose private view is `view`.
    pub(super) fn has_routed(&self, view: Option<&PrivateView>, revision: Revision) -> bool {
        let Some(view) = view else {
            return true; // Nothing has been sent on this subscription.
        };
        if view.is_metered {
            return true; // Its updates are up to 20 s late, so pods do not wait for it.
        }
        if self.last_sent < revision {
            return false;
        }
        // The worker confirms no revision after the last endpoint change. A change after `revision`
        // concerns other pods, so this one does not wait for it.
        let must_confirm = self.last_endpoint_change.min(revision);
        self.last_routed >= must_confirm
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Clone, Copy)]
    enum Event {
        /// An update that moves no endpoint.
        Sent(u64),
        /// An update that moves endpoints.
        Moved(u64),
        Routed(u64),
    }

    fn progress_after(events: &[Event]) -> SessionProgress {
        let mut progress = SessionProgress::default();
        for event in events {
            match *event {
                Event::Sent(revision) => progress.record_update(Revision(revision), false),
                Event::Moved(revision) => progress.record_update(Revision(revision), true),
                Event::Routed(revision) => progress.record_routed(Revision(revision)),
            }
        }
        progress
    }

    #[test]
    fn pod_waits_for_the_confirmation_of_its_own_removal() {
        use Event::{Moved, Routed, Sent};
        // The pod stops being an endpoint at revision 10.
        let cases: [(&str, &[Event], bool); 11] = [
            ("no update yet", &[], false),
            ("only earlier updates", &[Moved(9), Routed(9)], false),
            ("unconfirmed", &[Moved(10)], false),
            ("confirmed", &[Moved(10), Routed(10)], true),
            ("only an earlier change is confirmed", &[Moved(5), Moved(10), Routed(5)], false),
            ("a later update does not confirm it", &[Moved(10), Sent(11)], false),
            ("batched and unconfirmed", &[Moved(5), Routed(5), Moved(12)], false),
            ("batched and confirmed", &[Moved(12), Routed(12)], true),
            ("a later change is unconfirmed", &[Moved(10), Routed(10), Moved(20)], true),
            ("the worker never had the endpoint", &[Moved(5), Routed(5), Sent(10)], true),
            ("an earlier change is unconfirmed", &[Moved(5), Sent(10)], false),
        ];
        let view = PrivateView::default();
        for (case, events, expected) in cases {
            assert_eq!(progress_after(events).has_routed(Some(&view), Revision(10)), expected, "{case}");
        }
    }

    #[test]
    fn pod_does_not_wait_for_a_metered_or_unserved_worker() {
        let metered = PrivateView { is_metered: true, ..PrivateView::default() };
        assert!(progress_after(&[Event::Moved(10)]).has_routed(Some(&metered), Revision(10)));
        assert!(progress_after(&[]).has_routed(None, Revision(10)));
    }
}
