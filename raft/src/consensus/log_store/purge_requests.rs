//! Detection of a log purge that openraft keeps postponing.
//!
//! openraft postpones a purge while a replication stream needs the entries. A short delay is
//! normal, so a purge counts as overdue only when the log has grown enough to need the next one.

/// The last two log indexes up to which a purge was requested.
#[derive(Debug, Default)]
pub(super) struct PurgeRequests {
    latest: Option<u64>,
    previous: Option<u64>,
}

impl PurgeRequests {
    /// Records a request to purge the log up to the index `upto`. A repeated request is ignored.
    pub(super) fn record(&mut self, upto: u64) {
        if Some(upto) > self.latest {
            self.previous = self.latest.replace(upto);
        }
    }

    /// Returns the index of the overdue purge, given the last index that was `purged`.
    pub(super) fn overdue(&self, purged: Option<u64>) -> Option<u64> {
        self.previous.filter(|requested| Some(*requested) > purged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn purge_is_overdue_from_the_next_request_until_it_happens() {
        let mut requests = PurgeRequests::default();
        requests.record(10);
        requests.record(10);
        requests.record(5);
        assert_eq!(requests.overdue(None), None);

        requests.record(20);
        assert_eq!(requests.overdue(None), Some(10));
        assert_eq!(requests.overdue(Some(9)), Some(10));
        assert_eq!(requests.overdue(Some(10)), None);
    }
}
