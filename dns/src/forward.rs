//! Caching forwarder for external names, using the host's upstream DNS servers.
//!
//! The client receives the upstream response code, the AD bit and all record sections. The forwarder
//! neither follows CNAME chains nor validates signatures.
//!
//! Servers are queried in order, as in glibc, because the first may know private names that the
//! others deny. The next server is queried only after a timeout or failure, and an unresponsive
//! server is skipped for a while.
//!
//! Names are forwarded verbatim, without the host's search list, and never to this server itself.
//! Queries beyond the in-flight limits get SERVFAIL immediately. This bounds memory when upstreams
//! are slow, and stops one client's unresolvable queries from starving other clients.

mod cache;
mod exchange;
mod special_use;

use std::{
    net::{IpAddr, SocketAddr},
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use hickory_net::NetError;
use hickory_proto::{
    op::{Message, ResponseCode},
    rr::{Name, RecordType},
};
use quorate_proto::{
    clock::Instant,
    limits::{budget::Budget, log_throttle::Throttle},
};
use tokio::time::{self, timeout};

use self::{
    cache::ResponseCache,
    exchange::{ATTEMPT_TIMEOUT, UpstreamQuery, exchange},
};
use crate::{config::Limits, message::DnssecFlags, sections::ResponseSections};

/// Total timeout for a query. Pods retry after 2 s and give up after 4 s.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of seconds for which a server is skipped after it fails to respond.
const SKIP_SECONDS: u64 = 15;

/// One upstream DNS server.
struct UpstreamServer {
    address: SocketAddr,
    cache: ResponseCache,
    /// Number of responses received from this server. Cache hits do not count.
    responses: AtomicU64,
    /// Time until which the server is skipped, in seconds since the [`Forwarder`] was created.
    skip_until: AtomicU64,
}

impl UpstreamServer {
    fn new(address: SocketAddr, limits: Limits) -> Self {
        let cache = ResponseCache::new(limits.cache);
        Self { address, cache, responses: AtomicU64::new(0), skip_until: AtomicU64::new(0) }
    }

    /// Queries this server or its cache. `now` is in seconds since the forwarder was created.
    async fn lookup(&self, query: &UpstreamQuery, time_limit: Duration, now: u64) -> Result<Message, NetError> {
        let fetch = async {
            let responses_before = self.responses.load(Ordering::Relaxed);
            // Boxed, so that queries for cluster names do not carry this large future.
            let result = timeout(time_limit, Box::pin(exchange(self.address, query))).await;
            let result = result.unwrap_or(Err(NetError::Timeout));
            if result.is_ok() {
                self.responses.fetch_add(1, Ordering::Relaxed);
            } else if self.responses.load(Ordering::Relaxed) == responses_before {
                // A server that responded to other queries in the meantime is not skipped, because
                // only this name is slow.
                self.skip_until.store(now + SKIP_SECONDS, Ordering::Relaxed);
            }
            result
        };
        self.cache.get_or_fetch(query, fetch).await
    }
}

/// Forwards queries to the upstream servers.
pub(crate) struct Forwarder {
    /// Servers in the order of the host's configuration.
    servers: Vec<UpstreamServer>,
    in_flight: Budget<IpAddr>,
    /// Rate limit for the overload warning.
    throttle: Throttle,
    /// Time origin for `throttle`.
    started_at: time::Instant,
}

impl Forwarder {
    /// Creates a forwarder for `resolvers`, or returns `None` if the list is empty.
    pub(crate) fn new(resolvers: &[SocketAddr], limits: Limits) -> Option<Self> {
        if resolvers.is_empty() {
            return None;
        }
        let servers = resolvers.iter().map(|at| UpstreamServer::new(*at, limits)).collect();
        let in_flight = limits.forward_budget();
        let (throttle, started_at) = (Throttle::default(), time::Instant::now());
        Some(Self { servers, in_flight, throttle, started_at })
    }

    /// Resolves records of one type on behalf of the client at `source`.
    pub(crate) async fn forward(
        &self,
        name: &Name,
        kind: RecordType,
        flags: DnssecFlags,
        source: IpAddr,
    ) -> ResponseSections {
        let mut name = name.clone();
        name.set_fqdn(true);
        if let Some(response) = special_use::resolve(&name, kind) {
            return response;
        }
        let Some(_permit) = self.in_flight.try_acquire(&source.to_canonical(), false, 1) else {
            if self.throttle.allows(Instant(self.started_at.elapsed())) {
                tracing::warn!(%name, from = %source, "too many concurrent upstream DNS queries");
            }
            return ResponseSections::empty(ResponseCode::ServFail);
        };
        let query = UpstreamQuery { name: name.clone().into(), kind, flags };
        match timeout(QUERY_TIMEOUT, self.lookup(&query)).await {
            // An extended response code refers to the EDNS exchange with the upstream server.
            Ok(Ok(response)) if response.metadata.response_code.high() > 0 => {
                tracing::debug!(%name, %kind, code = %response.metadata.response_code, "upstream DNS query failed");
                ResponseSections::empty(ResponseCode::ServFail)
            }
            Ok(Ok(response)) => ResponseSections {
                code: response.metadata.response_code,
                authoritative: false,
                authentic: response.metadata.authentic_data,
                answers: response.answers,
                authorities: response.authorities,
                additionals: response.additionals,
            },
            Ok(Err(error)) => {
                tracing::debug!(%name, %kind, %error, "upstream DNS query failed");
                ResponseSections::empty(ResponseCode::ServFail)
            }
            Err(_) => {
                tracing::debug!(%name, %kind, "upstream DNS query timed out after {QUERY_TIMEOUT:?}");
                ResponseSections::empty(ResponseCode::ServFail)
            }
        }
    }

    /// Returns the response of the first server that neither times out nor fails. If all fail,
    /// returns the last error response.
    async fn lookup(&self, query: &UpstreamQuery) -> Result<Message, NetError> {
        let now = self.started_at.elapsed().as_secs();
        let (mut servers, silent): (Vec<&UpstreamServer>, Vec<&UpstreamServer>) =
            self.servers.iter().partition(|server| server.skip_until.load(Ordering::Relaxed) <= now);
        if servers.is_empty() {
            servers = silent;
        }
        let time_limit = if servers.len() == 1 { QUERY_TIMEOUT } else { ATTEMPT_TIMEOUT };
        let mut result = Err(NetError::NoConnections);
        for server in servers {
            match server.lookup(query, time_limit, now).await {
                Ok(response) if matches!(response.response_code, ResponseCode::NoError | ResponseCode::NXDomain) => {
                    return Ok(response);
                }
                Ok(response) => result = Ok(response),
                Err(error) => result = result.or(Err(error)),
            }
        }
        result
    }
}

#[cfg(test)]
mod tests;
