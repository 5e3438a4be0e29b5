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
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwapOption;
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

/// What has happened to forwarded queries in some period.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Activity {
    /// Whether a server has shown that it works. Cache hits do not count.
    pub(crate) has_answered: bool,
    /// Whether a client's query has got no usable response from any server, or a denial that may be wrong.
    pub(crate) has_failed: bool,
}

/// Returns whether a response tells a client anything about its name, unlike SERVFAIL or REFUSED.
const fn is_usable(code: ResponseCode) -> bool {
    matches!(code, ResponseCode::NoError | ResponseCode::NXDomain)
}

fn has_records(response: &Message) -> bool {
    response.response_code == ResponseCode::NoError && !response.answers.is_empty()
}

/// One upstream DNS server.
struct UpstreamServer {
    address: SocketAddr,
    cache: ResponseCache,
    /// Number of responses received from this server. Cache hits do not count.
    responses: AtomicU64,
    /// Time until which the server is skipped, in seconds since the [`Forwarder`] was created.
    skip_until: AtomicU64,
    /// See [`Activity::has_answered`].
    has_answered: AtomicBool,
    /// Whether the server has denied a name, after it has known one. A router may deny all when its uplink fails.
    has_denied: AtomicBool,
    /// The latest query whose response had records.
    last_answered: ArcSwapOption<UpstreamQuery>,
}

impl UpstreamServer {
    fn new(address: SocketAddr, limits: Limits) -> Self {
        Self {
            address,
            cache: ResponseCache::new(limits.cache),
            responses: AtomicU64::new(0),
            skip_until: AtomicU64::new(0),
            has_answered: AtomicBool::new(false),
            has_denied: AtomicBool::new(false),
            last_answered: ArcSwapOption::empty(),
        }
    }

    /// Returns whether the server answers a query for the root zone, or the last query that it has
    /// answered. A server without access to the Internet knows only its own names.
    async fn probe(&self) -> bool {
        let root = UpstreamQuery { name: Name::root().into(), kind: RecordType::NS, flags: DnssecFlags::default() };
        let Some(known) = self.last_answered.load_full() else {
            return self.ask(&root).await.is_some_and(|response| is_usable(response.response_code));
        };
        let responses: [Option<Message>; 2] = tokio::join!(self.ask(&root), self.ask(&known)).into();
        responses.iter().flatten().any(has_records)
    }

    /// Returns the server's response, if it sends one. Bypasses the cache.
    async fn ask(&self, query: &UpstreamQuery) -> Option<Message> {
        let response = timeout(ATTEMPT_TIMEOUT, Box::pin(exchange(self.address, query))).await.ok()?;
        response.ok().map(Message::from)
    }

    fn record_usable(&self, query: &UpstreamQuery, response: &Message) {
        if has_records(response) {
            self.last_answered.store(Some(Arc::new(query.clone())));
        } else if self.last_answered.load().is_some() {
            return self.has_denied.store(true, Ordering::Relaxed);
        }
        self.has_answered.store(true, Ordering::Relaxed);
    }

    /// Queries this server or its cache. `now` is in seconds since the forwarder was created.
    async fn lookup(&self, query: &UpstreamQuery, time_limit: Duration, now: u64) -> Result<Message, NetError> {
        let fetch = async {
            let responses_before = self.responses.load(Ordering::Relaxed);
            // Boxed, so that queries for cluster names do not carry this large future.
            let result = timeout(time_limit, Box::pin(exchange(self.address, query))).await;
            let result = result.unwrap_or(Err(NetError::Timeout));
            if let Ok(response) = &result
                && is_usable(response.response_code)
            {
                self.record_usable(query, response);
            }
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
    /// See [`Activity::has_failed`].
    has_failed: AtomicBool,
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
        Some(Self { servers, in_flight, has_failed: AtomicBool::new(false), throttle, started_at })
    }

    /// Returns the activity since the previous call.
    pub(crate) fn take_activity(&self) -> Activity {
        let mut has_answered = false;
        let mut has_failed = self.has_failed.swap(false, Ordering::Relaxed);
        for server in &self.servers {
            has_answered |= server.has_answered.swap(false, Ordering::Relaxed);
            has_failed |= server.has_denied.swap(false, Ordering::Relaxed);
        }
        Activity { has_answered, has_failed }
    }

    /// Returns whether any server answers now.
    pub(crate) async fn probe(&self) -> bool {
        for server in &self.servers {
            if server.probe().await {
                return true;
            }
        }
        false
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
        let sections = match timeout(QUERY_TIMEOUT, self.lookup(&query)).await {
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
        };
        if !is_usable(sections.code) {
            self.has_failed.store(true, Ordering::Relaxed);
        }
        sections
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
                Ok(response) if is_usable(response.response_code) => {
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
