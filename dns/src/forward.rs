//! Names of others: asked of the host's resolvers, cached.
//!
//! The resolvers are asked in order, as glibc does: the first may know names of a private network that the others deny. The next one is asked
//! only if one does not answer or fails, and one that is silent is passed over for a while.
//!
//! Invariant: a name is asked as it was given, with no search list of the host's behind it; no question is passed to ourselves; and
//! beyond the limits of questions under way the answer is a failure at once, so that slow resolvers do not fill the memory, and who asks for
//! many names that nobody answers keeps no others from theirs.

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
    limits::{fair_share::Places, log_throttle::Throttle},
};
use tokio::time::{self, timeout};

use crate::{answer::Answer, responder::Limits};

/// How long one resolver may take.
const ATTEMPT: Duration = Duration::from_secs(2);
/// How long a question may take in all: clients of ours ask again after 2 s, and give up after 4.
const DEADLINE: Duration = Duration::from_secs(5);
/// For how many seconds after a question without an answer a resolver is passed over.
const PASSED_OVER: u64 = 15;
/// How long "no such name" is believed, whatever its zone says.
const NEGATIVE_TTL: Duration = Duration::from_secs(30);

/// One of the resolvers.
struct Server {
    resolver: TokioResolver,
    /// How many questions it answered.
    answered: AtomicU64,
    /// Until when it is passed over: seconds since [`Upstream`] began.
    silent_until: AtomicU64,
}

impl Server {
    fn new(at: SocketAddr, limits: Limits) -> Result<Self, NetError> {
        let connections = [ConnectionConfig::udp(), ConnectionConfig::tcp()].map(|mut connection| {
            connection.port = at.port();
            connection
        });
        let server = NameServerConfig::new(at.ip(), true, connections.into());
        let config = ResolverConfig::from_name_servers(vec![server]);
        let mut builder = TokioResolver::builder_with_config(config, TokioRuntimeProvider::default());
        let options = builder.options_mut();
        options.timeout = ATTEMPT;
        options.attempts = 1;
        options.cache_size = limits.cache;
        options.negative_max_ttl = Some(NEGATIVE_TTL);
        options.try_tcp_on_error = true;
        // The host's own file is the host's: a pod gets its own.
        options.use_hosts_file = ResolveHosts::Never;
        Ok(Self { resolver: builder.build()?, answered: AtomicU64::new(0), silent_until: AtomicU64::new(0) })
    }

    /// Asks it, at this second.
    async fn look_up(&self, name: &Name, kind: RecordType, patience: Duration, now: u64) -> Result<Lookup, NetError> {
        let answered = self.answered.load(Ordering::Relaxed);
        let mut asked = pin!(self.resolver.lookup(name.clone(), kind));
        // What is there at once comes from the cache, and does not tell whether the resolver still answers.
        if let Poll::Ready(cached) = poll_fn(|context| Poll::Ready(asked.as_mut().poll(context))).await {
            return cached;
        }
        let result = timeout(patience, asked).await.unwrap_or(Err(NetError::Timeout));
        match &result {
            Ok(_) | Err(NetError::Dns(_)) => {
                self.answered.fetch_add(1, Ordering::Relaxed);
            }
            Err(NetError::Busy) => {}
            // Whoever answered others meanwhile is not dead: only this name takes long.
            Err(_) if self.answered.load(Ordering::Relaxed) == answered => {
                self.silent_until.store(now + PASSED_OVER, Ordering::Relaxed);
            }
            Err(_) => {}
        }
        result
    }
}

/// The resolvers to ask.
pub(crate) struct Upstream {
    /// In the host's order.
    servers: Vec<Server>,
    under_way: Places,
    /// Of warnings that there are too many.
    throttle: Throttle,
    /// What the throttle's time is counted from.
    began: time::Instant,
}

impl Upstream {
    /// Sets up asking these resolvers; `None` if there are none.
    pub(crate) fn new(resolvers: &[SocketAddr], limits: Limits) -> Result<Option<Self>, NetError> {
        if resolvers.is_empty() {
            return Ok(None);
        }
        let servers = resolvers.iter().map(|at| Server::new(*at, limits)).collect::<Result<_, _>>()?;
        let under_way = Places::new(limits.forwards).each(limits.forwards_each);
        let (throttle, began) = (Throttle::default(), time::Instant::now());
        Ok(Some(Self { servers, under_way, throttle, began }))
    }

    /// Asks for records of one type under a name, for whoever is at `source`.
    pub(crate) async fn ask(&self, name: &Name, kind: RecordType, source: IpAddr) -> Answer {
        let Some(_place) = self.under_way.take(source) else {
            if self.throttle.allows(Instant(self.began.elapsed())) {
                tracing::warn!(%name, from = %source, "too many names outside the cluster are being resolved at once");
            }
            return Answer::empty(ResponseCode::ServFail);
        };
        let mut name = name.clone();
        name.set_fqdn(true);
        match timeout(DEADLINE, self.look_up(&name, kind)).await {
            Ok(Ok(found)) => Answer { answers: found.answers().to_vec(), ..Answer::default() },
            Ok(Err(NetError::Dns(DnsError::NoRecordsFound(nothing)))) => Answer {
                code: nothing.response_code,
                authorities: nothing.soa.into_iter().map(|soa| Record::into_record_of_rdata(*soa)).collect(),
                ..Answer::default()
            },
            Ok(Err(error)) => {
                tracing::debug!(%name, %kind, %error, "a name outside the cluster was not resolved");
                Answer::empty(ResponseCode::ServFail)
            }
            Err(_) => {
                tracing::debug!(%name, %kind, "a name outside the cluster was not resolved in {DEADLINE:?}");
                Answer::empty(ResponseCode::ServFail)
            }
        }
    }

    /// What the first resolver says that neither is silent nor fails.
    async fn look_up(&self, name: &Name, kind: RecordType) -> Result<Lookup, NetError> {
        let now = self.began.elapsed().as_secs();
        let (mut servers, silent): (Vec<&Server>, Vec<&Server>) =
            self.servers.iter().partition(|server| server.silent_until.load(Ordering::Relaxed) <= now);
        if servers.is_empty() {
            servers = silent;
        }
        let patience = if servers.len() == 1 { DEADLINE } else { ATTEMPT };
        let mut result = Err(NetError::NoConnections);
        for server in servers {
            result = server.look_up(name, kind, patience, now).await;
            if matches!(result, Ok(_) | Err(NetError::Dns(DnsError::NoRecordsFound(_)))) {
                break;
            }
        }
        result
    }
}
