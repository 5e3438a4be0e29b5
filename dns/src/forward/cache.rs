//! Cache of one upstream server's responses.
//!
//! A response is cached whole under its query, so its records never affect the response to another
//! query. Concurrent identical queries share one upstream exchange, which also denies a spoofer the
//! better odds of many outstanding IDs (RFC 5452 §5).
//!
//! Invariant: a response is not served after the TTL of any of its records has expired.

use std::sync::Arc;

use hickory_net::NetError;
use hickory_proto::{
    op::{DnsResponse, Message, ResponseCode},
    rr::RecordType,
};
use quick_cache::{Weighter, sync::Cache};
use tokio::time::Instant;

use super::exchange::UpstreamQuery;

/// Maximum time to cache a response, in seconds.
const MAX_TTL: u32 = 86_400;
/// Maximum time to cache NXDOMAIN and NODATA, in seconds, regardless of the zone's SOA record.
const MAX_NEGATIVE_TTL: u32 = 30;
/// Encoded size in bytes that counts as one cached response. A larger response counts as several.
const WEIGHT_UNIT: usize = 512;

/// The result of an exchange. A failure expires immediately, so only the queries that were waiting
/// for it receive it.
struct Entry {
    result: Result<Message, NetError>,
    received: Instant,
    /// Lifetime in seconds.
    ttl: u32,
    weight: u64,
}

impl Entry {
    fn new(kind: RecordType, result: Result<DnsResponse, NetError>) -> Self {
        let (ttl, size) = result.as_ref().map_or((0, 1), |response| (ttl(kind, response), response.as_buffer().len()));
        let weight = size.div_ceil(WEIGHT_UNIT) as u64;
        Self { result: result.map(DnsResponse::into_message), received: Instant::now(), ttl, weight }
    }

    /// Returns the seconds since the response was received.
    fn age(&self) -> u32 {
        u32::try_from(self.received.elapsed().as_secs()).unwrap_or(u32::MAX)
    }

    fn is_expired(&self) -> bool {
        self.age() >= self.ttl
    }

    /// Returns the result, with every TTL reduced by the time spent in the cache.
    fn aged(&self) -> Result<Message, NetError> {
        let (mut message, age) = (self.result.clone()?, self.age());
        for record in message.answers.iter_mut().chain(&mut message.authorities).chain(&mut message.additionals) {
            record.ttl = record.ttl.saturating_sub(age);
        }
        Ok(message)
    }
}

#[derive(Clone)]
struct BySize;

impl Weighter<UpstreamQuery, Arc<Entry>> for BySize {
    fn weight(&self, _: &UpstreamQuery, entry: &Arc<Entry>) -> u64 {
        entry.weight
    }
}

/// A bounded cache of responses.
pub(super) struct ResponseCache(Cache<UpstreamQuery, Arc<Entry>, BySize>);

impl ResponseCache {
    /// Creates a cache for `capacity` responses of up to [`WEIGHT_UNIT`] bytes.
    pub(super) fn new(capacity: u64) -> Self {
        Self(Cache::with_weighter(usize::try_from(capacity).unwrap_or(usize::MAX), capacity, BySize))
    }

    /// Returns the cached response to `query`. Otherwise waits for the exchange in flight, or runs
    /// `exchange` if there is none.
    pub(super) async fn get_or_fetch(
        &self,
        query: &UpstreamQuery,
        exchange: impl Future<Output = Result<DnsResponse, NetError>>,
    ) -> Result<Message, NetError> {
        self.0.remove_if(query, |entry| entry.is_expired());
        let fetch = async { Ok::<_, !>(Arc::new(Entry::new(query.kind, exchange.await))) };
        let Ok(entry) = self.0.get_or_insert_async(query, fetch).await;
        entry.aged()
    }
}

/// Returns the seconds for which the response to a query of type `kind` may be cached. A negative
/// response without an SOA record is not cached (RFC 2308 §5), and neither is an error.
fn ttl(kind: RecordType, response: &DnsResponse) -> u32 {
    let has_answer = response.answers.iter().any(|record| kind == RecordType::ANY || record.record_type() == kind);
    let limit = match response.response_code {
        ResponseCode::NoError if has_answer => MAX_TTL,
        ResponseCode::NoError | ResponseCode::NXDomain => response.negative_ttl().unwrap_or(0).min(MAX_NEGATIVE_TTL),
        _ => 0,
    };
    response.all_sections().map(|record| record.ttl).fold(limit, u32::min)
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, time::Duration};

    use hickory_proto::rr::Record;
    use tokio::time::{advance, sleep};

    use super::*;
    use crate::{
        forward::tests::{address, alias, name, soa},
        message::DnssecFlags,
    };

    fn query(host: &str) -> UpstreamQuery {
        UpstreamQuery { name: name(host).into(), kind: RecordType::A, flags: DnssecFlags::default() }
    }

    fn response(code: ResponseCode, answers: Vec<Record>, authorities: Vec<Record>) -> DnsResponse {
        let mut message = Message::query().into_response();
        (message.metadata.response_code, message.answers, message.authorities) = (code, answers, authorities);
        DnsResponse::from_message(message).unwrap()
    }

    #[test]
    fn lifetime_is_shortest_ttl_within_limits() {
        let lifetime = |code, answers, authorities| ttl(RecordType::A, &response(code, answers, authorities));
        assert_eq!(lifetime(ResponseCode::NoError, vec![alias("www", "web"), address("web", 7)], vec![]), 7);
        assert_eq!(lifetime(ResponseCode::NoError, vec![address("web", 1_000_000)], vec![]), MAX_TTL);
        assert_eq!(lifetime(ResponseCode::NXDomain, vec![], vec![soa(5)]), 5);
        assert_eq!(lifetime(ResponseCode::NXDomain, vec![], vec![soa(900)]), MAX_NEGATIVE_TTL);
        assert_eq!(lifetime(ResponseCode::NoError, vec![alias("www", "web")], vec![soa(900)]), MAX_NEGATIVE_TTL);
        assert_eq!(lifetime(ResponseCode::NXDomain, vec![], vec![]), 0);
        assert_eq!(lifetime(ResponseCode::ServFail, vec![], vec![soa(900)]), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn cached_ttl_counts_down_until_expiry() {
        let (cache, mut ttls) = (ResponseCache::new(8), Vec::new());
        for _ in 0..4 {
            let exchange = async { Ok(response(ResponseCode::NoError, vec![address("web", 60)], vec![])) };
            ttls.push(cache.get_or_fetch(&query("web"), exchange).await.unwrap().answers[0].ttl);
            advance(Duration::from_secs(20)).await;
        }
        assert_eq!(ttls, [60, 40, 20, 60]);
    }

    #[tokio::test(start_paused = true)]
    async fn failure_is_shared_by_waiting_queries_but_not_cached() {
        let (cache, query, exchanges) = (ResponseCache::new(8), query("web"), Cell::new(0));
        let lookup = || {
            cache.get_or_fetch(&query, async {
                exchanges.set(exchanges.get() + 1);
                sleep(Duration::from_secs(2)).await;
                Err(NetError::Timeout)
            })
        };
        assert!(matches!(tokio::join!(lookup(), lookup(), lookup()), (Err(_), Err(_), Err(_))));
        assert_eq!(exchanges.get(), 1);
        lookup().await.unwrap_err();
        assert_eq!(exchanges.get(), 2);
    }

    #[tokio::test]
    async fn large_responses_count_as_several() {
        let cache = ResponseCache::new(32);
        for host in 0..32 {
            let exchange = async { Ok(response(ResponseCode::NoError, vec![address("web", 60); 100], vec![])) };
            cache.get_or_fetch(&query(&host.to_string()), exchange).await.unwrap();
        }
        assert!((1..=8).contains(&cache.0.len()), "{}", cache.0.len());
    }
}
