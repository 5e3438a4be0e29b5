//! How long an idle connection to a backend may be reused (pure).
//!
//! A request that meets the server's close on its way is lost, and only an idempotent one can be sent again.

use std::time::Duration;

use hyper::HeaderMap;
use quorate_proto::clock::Instant;

/// The margin before an announced timeout. It is also the idle time within which no server closes a connection
/// unannounced.
const MARGIN: Duration = Duration::from_secs(1);

/// The times until which a connection may take another request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Reuse {
    retriable_until: Instant,
    others_until: Instant,
}

impl Reuse {
    /// Decides by the header of a response that has arrived `now`. `limit` is the cluster's setting.
    pub(super) fn after(headers: &HeaderMap, limit: Duration, now: Instant) -> Self {
        let announced = announced_timeout(headers).map(|timeout| timeout - MARGIN.min(timeout / 2));
        Self {
            retriable_until: now + announced.unwrap_or(limit).min(limit),
            others_until: now + announced.unwrap_or(MARGIN).min(limit),
        }
    }

    pub(super) fn allows(self, can_retry: bool, now: Instant) -> bool {
        now < if can_retry { self.retriable_until } else { self.others_until }
    }
}

fn announced_timeout(headers: &HeaderMap) -> Option<Duration> {
    let parameters = headers.get("keep-alive")?.to_str().ok()?.split(',');
    let mut pairs = parameters.filter_map(|parameter| parameter.split_once('='));
    let (_, seconds) = pairs.find(|(name, _)| name.trim().eq_ignore_ascii_case("timeout"))?;
    seconds.trim().parse().ok().map(Duration::from_secs)
}

#[cfg(test)]
mod tests {
    use quorate_proto::{clock::Clock as _, testing::FakeClock};

    use super::*;

    #[test]
    fn connection_is_reused_only_well_before_the_server_closes_it() {
        let now = FakeClock::default().now();
        for (header, limit, retriable_millis, other_millis) in [
            (None, 60, 60_000, 1000),
            (Some("timeout=5, max=100"), 60, 4000, 4000),
            (Some("max=9,Timeout = 1"), 60, 500, 500),
            (Some("timeout=18446744073709551615"), 10, 10_000, 10_000),
            (Some("timeout=soon"), 0, 0, 0),
        ] {
            let headers = header.map(|value| ("keep-alive".parse().unwrap(), value.parse().unwrap()));
            let reuse = Reuse::after(&headers.into_iter().collect(), Duration::from_secs(limit), now);
            let expected = Reuse {
                retriable_until: now + Duration::from_millis(retriable_millis),
                others_until: now + Duration::from_millis(other_millis),
            };
            assert_eq!(reuse, expected, "{header:?}");
        }
    }
}
