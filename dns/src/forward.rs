//! Caching forwarder for external names, using the host's upstream DNS servers.
//!
//! Servers are queried in order, as in glibc, because the first may know private names that the
//! others deny. The next server is queried only after a timeout or failure, and an unresponsive
//! server is skipped for a while.
//!
//! Names are forwarded verbatim, without the host's search list, and never to this server itself.
//! Queries beyond the in-flight limits get SERVFAIL immediately. This bounds memory when upstreams
//! are slow, and stops one client's unresolvable queries from starving other clients.

use std::{
    future::poll_fn,
    net::{IpAddr, SocketAddr},
    pin::pin,
    sync::atomic::{AtomicU64, Ordering},
    task::Poll,
    time::Duration,
};

use hickory_net::{DnsError, NetError, runtime::TokioRuntimeProvider};
use hickory_proto::{
    op::ResponseCode,
    rr::{Name, Record, RecordType},
};
use hickory_resolver::{
    TokioResolver,
    config::{ConnectionConfig, NameServerConfig, ResolveHosts, ResolverConfig},
    lookup::Lookup,
};
use quorate_proto::{
    clock::Instant,
    limits::{fair_share::FairShareLimiter, log_throttle::Throttle},
};
use tokio::time::{self, timeout};

use crate::{answer::ResponseSections, config::Limits};

/// Timeout for one upstream server.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// Total timeout for a query. Pods retry after 2 s and give up after 4 s.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of seconds for which a server is skipped after it fails to respond.
const SKIP_SECONDS: u64 = 15;
/// Maximum time to cache NXDOMAIN, regardless of the zone's SOA record.
const NEGATIVE_TTL: Duration = Duration::from_secs(30);

/// One upstream DNS server.
struct UpstreamServer {
    resolver: TokioResolver,
    /// Number of responses received from this server.
    responses: AtomicU64,
    /// Time until which the server is skipped, in seconds since the [`Forwarder`] was created.
    skip_until: AtomicU64,
}

impl UpstreamServer {
    fn new(at: SocketAddr, limits: Limits) -> Result<Self, NetError> {
        let connections = [ConnectionConfig::udp(), ConnectionConfig::tcp()].map(|mut connection| {
            connection.port = at.port();
            connection
        });
        let server = NameServerConfig::new(at.ip(), true, connections.into());
        let config = ResolverConfig::from_name_servers(vec![server]);
        let mut builder = TokioResolver::builder_with_config(config, TokioRuntimeProvider::default());
        let options = builder.options_mut();
        options.timeout = ATTEMPT_TIMEOUT;
        options.attempts = 1;
        options.cache_size = limits.cache;
        options.negative_max_ttl = Some(NEGATIVE_TTL);
        options.try_tcp_on_error = true;
        // Ignore the host's `/etc/hosts`. Pods have their own.
        options.use_hosts_file = ResolveHosts::Never;
        Ok(Self { resolver: builder.build()?, responses: AtomicU64::new(0), skip_until: AtomicU64::new(0) })
    }

    /// Queries this server. `now` is in seconds since the forwarder was created.
    async fn lookup(&self, name: &Name, kind: RecordType, time_limit: Duration, now: u64) -> Result<Lookup, NetError> {
        let responses_before = self.responses.load(Ordering::Relaxed);
        let mut pending = pin!(self.resolver.lookup(name.clone(), kind));
        // An immediate result comes from the cache and is no evidence that the server is still up.
        if let Poll::Ready(cached) = poll_fn(|context| Poll::Ready(pending.as_mut().poll(context))).await {
            return cached;
        }
        let result = timeout(time_limit, pending).await.unwrap_or(Err(NetError::Timeout));
        match &result {
            Ok(_) | Err(NetError::Dns(_)) => {
                self.responses.fetch_add(1, Ordering::Relaxed);
            }
            Err(NetError::Busy) => {}
            // A server that responded to other queries in the meantime is up. Only this name is
            // slow.
            Err(_) if self.responses.load(Ordering::Relaxed) == responses_before => {
                self.skip_until.store(now + SKIP_SECONDS, Ordering::Relaxed);
            }
            Err(_) => {}
        }
        result
    }
}

/// Forwards queries to the upstream servers.
pub(crate) struct Forwarder {
    /// Servers in the order of the host's configuration.
    servers: Vec<UpstreamServer>,
    in_flight: FairShareLimiter,
    /// Rate limit for the overload warning.
    throttle: Throttle,
    /// Time origin for `throttle`.
    started_at: time::Instant,
}

impl Forwarder {
    /// Creates a forwarder for `resolvers`, or returns `None` if the list is empty.
    pub(crate) fn new(resolvers: &[SocketAddr], limits: Limits) -> Result<Option<Self>, NetError> {
        if resolvers.is_empty() {
            return Ok(None);
        }
        let servers = resolvers.iter().map(|at| UpstreamServer::new(*at, limits)).collect::<Result<_, _>>()?;
        let in_flight = FairShareLimiter::new(limits.forwards).with_max_per_address(limits.forwards_per_client);
        let (throttle, started_at) = (Throttle::default(), time::Instant::now());
        Ok(Some(Self { servers, in_flight, throttle, started_at }))
    }

    /// Resolves records of one type on behalf of the client at `source`.
    pub(crate) async fn forward(&self, name: &Name, kind: RecordType, source: IpAddr) -> ResponseSections {
        let Some(_permit) = self.in_flight.try_acquire(source) else {
            if self.throttle.allows(Instant(self.started_at.elapsed())) {
                tracing::warn!(%name, from = %source, "too many concurrent upstream DNS queries");
            }
            return ResponseSections::empty(ResponseCode::ServFail);
        };
        let mut name = name.clone();
        name.set_fqdn(true);
        match timeout(QUERY_TIMEOUT, self.lookup(&name, kind)).await {
            Ok(Ok(found)) => ResponseSections { answers: found.answers().to_vec(), ..ResponseSections::default() },
            Ok(Err(NetError::Dns(DnsError::NoRecordsFound(negative)))) => ResponseSections {
                code: negative.response_code,
                authorities: negative.soa.into_iter().map(|soa| Record::into_record_of_rdata(*soa)).collect(),
                ..ResponseSections::default()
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

    /// Returns the result of the first server that neither times out nor fails.
    async fn lookup(&self, name: &Name, kind: RecordType) -> Result<Lookup, NetError> {
        let now = self.started_at.elapsed().as_secs();
        let (mut servers, silent): (Vec<&UpstreamServer>, Vec<&UpstreamServer>) =
            self.servers.iter().partition(|server| server.skip_until.load(Ordering::Relaxed) <= now);
        if servers.is_empty() {
            servers = silent;
        }
        let time_limit = if servers.len() == 1 { QUERY_TIMEOUT } else { ATTEMPT_TIMEOUT };
        let mut result = Err(NetError::NoConnections);
        for server in servers {
            result = server.lookup(name, kind, time_limit, now).await;
            if matches!(result, Ok(_) | Err(NetError::Dns(DnsError::NoRecordsFound(_)))) {
                break;
            }
        }
        result
    }
}
