//! The DNS responder: holds the current zone and handles messages from any transport.
//!
//! Invariant: queries that arrive after [`Responder::publish`] returns are resolved against the new
//! zone.

use std::{
    fmt,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
};

use arc_swap::{ArcSwap, ArcSwapOption};
use bytes::Bytes;
use hickory_net::xfer::Protocol;
use hickory_proto::{
    op::{Query, ResponseCode},
    rr::{Name, RecordType},
};
use hickory_server::server::Request;
use ipnet::Ipv4Net;
use quorate_proto::random::Random;
use quorate_routing::network_settings::{NetworkSettings, parse_hosts_file};

use crate::{
    answer::{self, Resolution, ResponseSections},
    config::{Config, Limits, Settings},
    forward::Forwarder,
    hosts::HostTable,
    message::{self, DnssecFlags, HeaderCheck, Response, Transport},
    metrics,
    overrides::Overrides,
    shuffle::ShuffleRng,
    zone::Zone,
};

/// Shared address space for carrier-grade NAT (RFC 6598), treated as private.
const CGNAT_RANGE: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(100, 64, 0, 0), 10);

/// The DNS responder. Cheap to clone.
#[derive(Clone)]
pub struct Responder {
    inner: Arc<Inner>,
    /// Whether this handle serves [`Config::published`], and so resolves no external name.
    is_published: bool,
}

struct Inner {
    settings: Arc<Settings>,
    clients: Vec<Ipv4Net>,
    zone: ArcSwapOption<Zone>,
    upstream: ArcSwapOption<Forwarder>,
    overrides: ArcSwap<Overrides>,
    hosts_file: ArcSwap<HostTable>,
    limits: Limits,
    shuffle: ShuffleRng,
    listening: Vec<SocketAddr>,
    published: Option<SocketAddr>,
}

impl Responder {
    /// Creates a responder without a zone for a server that listens on `listening` and `published`.
    pub(crate) fn new(
        config: Config,
        listening: Vec<SocketAddr>,
        published: Option<SocketAddr>,
        random: &dyn Random,
    ) -> Self {
        let responder = Self {
            inner: Arc::new(Inner {
                settings: config.settings,
                clients: config.clients,
                zone: ArcSwapOption::empty(),
                upstream: ArcSwapOption::empty(),
                overrides: ArcSwap::default(),
                hosts_file: ArcSwap::default(),
                limits: config.limits,
                shuffle: ShuffleRng::new(random.number()),
                listening,
                published,
            }),
            is_published: false,
        };
        responder.set_upstreams(&config.upstreams);
        responder
    }

    /// Replaces the zone.
    pub fn publish(&self, zone: Arc<Zone>) {
        self.inner.zone.store(Some(zone));
    }

    /// Replaces the upstream servers and clears the cache. This server's own addresses are ignored.
    pub fn set_upstreams(&self, resolvers: &[SocketAddr]) {
        self.inner.upstream.store(self.new_forwarder(resolvers));
    }

    /// Returns the forwarder to the host's upstream servers, if there are any.
    pub(crate) fn upstream(&self) -> Option<Arc<Forwarder>> {
        self.inner.upstream.load_full()
    }

    /// Applies the static hosts, the stub domains and the clients of DNS over QUIC. A stub domain
    /// keeps its cache unless its name servers change.
    pub fn configure(&self, settings: &NetworkSettings) {
        let current = self.inner.overrides.load();
        if current.settings != *settings {
            self.inner.overrides.store(Arc::new(current.updated(settings, |servers| self.new_forwarder(servers))));
        }
    }

    /// Replaces the entries from the node's hosts(5) file. Loopback entries are omitted, because in
    /// a pod they would refer to the pod itself.
    pub fn set_hosts_file(&self, contents: &str) {
        let entries = parse_hosts_file(contents);
        let reachable = entries.iter().filter(|(_, address)| !address.to_canonical().is_loopback());
        let table = HostTable::new(reachable.map(|(name, address)| (name.as_str(), *address)));
        self.inner.hosts_file.store(Arc::new(table));
    }

    /// Creates a forwarder for the `resolvers` other than this server.
    fn new_forwarder(&self, resolvers: &[SocketAddr]) -> Option<Arc<Forwarder>> {
        let Inner { settings, limits, listening, .. } = &*self.inner;
        let is_local = |at: &SocketAddr| at.ip() == IpAddr::V4(settings.server) || listening.contains(at);
        let others: Vec<SocketAddr> = resolvers.iter().copied().filter(|at| !is_local(at)).collect();
        Forwarder::new(&others, *limits).map(Arc::new)
    }

    /// Returns the current zone, or `None` before the first one is published.
    #[must_use]
    pub fn zone(&self) -> Option<Arc<Zone>> {
        self.inner.zone.load_full()
    }

    /// Returns the listen addresses, each bound for both UDP and TCP.
    #[must_use]
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.inner.listening
    }

    /// Returns the address that was bound for [`Config::published`].
    #[must_use]
    pub fn published_address(&self) -> Option<SocketAddr> {
        self.inner.published
    }

    /// Returns the handle for the queries that arrive at [`Config::published`].
    pub(crate) fn for_published_address(&self) -> Self {
        Self { inner: Arc::clone(&self.inner), is_published: true }
    }

    /// Handles a message. Returns `None` if it must be dropped. Cluster names resolve immediately,
    /// and external names may take seconds.
    pub async fn handle_message(&self, message: &[u8], transport: Transport, source: SocketAddr) -> Option<Bytes> {
        match message::check_header(message) {
            HeaderCheck::Ignore => None,
            HeaderCheck::Error(header, code) => Some(message::header_only(&header, code)),
            // hickory has no QUIC protocol variant without its own listener. The encoding depends
            // only on `transport`.
            HeaderCheck::Query(header) => match Request::from_bytes(message.to_vec(), source, Protocol::Tcp) {
                Ok(request) => Some(self.respond(&request, transport).await.bytes()),
                Err(_) => Some(message::header_only(&header, ResponseCode::FormErr)),
            },
        }
    }

    /// Builds the response to a request that passed [`message::check_header`].
    pub(crate) async fn respond<'a>(&self, request: &'a Request, transport: Transport) -> Response<'a> {
        let response = match request.request_info() {
            Ok(_) if request.version() > 0 => ResponseSections::empty(ResponseCode::BADVERS),
            Ok(info) if !self.is_allowed(info.src.ip(), transport) => ResponseSections::empty(ResponseCode::Refused),
            Ok(info) => self.resolve(info.query.original(), DnssecFlags::from_request(request), info.src.ip()).await,
            Err(_) => ResponseSections::empty(ResponseCode::FormErr),
        };
        metrics::record(transport, response.code);
        let Inner { upstream, overrides, .. } = &*self.inner;
        let recursion = upstream.load().is_some()
            || !overrides.load().settings.dns_stub_domains.is_empty()
            || self.pod_forwarder(request.src().ip()).is_some();
        Response::new(request, response, recursion && !self.is_published, transport)
    }

    /// Resolves a query from the zone, or by forwarding it upstream.
    async fn resolve(&self, question: &Query, flags: DnssecFlags, source: IpAddr) -> ResponseSections {
        let Inner { settings, zone, shuffle, .. } = &*self.inner;
        let resolution =
            answer::resolve_query(settings, zone.load().as_deref(), question, source, || shuffle.next_u64());
        match resolution {
            Resolution::Complete(response) => response,
            Resolution::External => {
                metrics::EXTERNAL.inc();
                let response = self.resolve_external(&question.name, question.query_type, flags, source).await;
                // Without upstream servers, refuse external names instead of claiming that they do
                // not exist.
                response.unwrap_or_else(|| ResponseSections::empty(ResponseCode::Refused))
            }
            Resolution::Alias(mut ours, target) => {
                if let Some(theirs) = self.resolve_external(&target, question.query_type, flags, source).await {
                    ours.code = theirs.code;
                    ours.answers.extend(theirs.answers);
                    ours.authorities = theirs.authorities;
                    ours.additionals = theirs.additionals;
                }
                ours
            }
        }
    }

    /// Resolves a name outside the cluster's zones from the first source that has it: static hosts,
    /// node names, the hosts file, the pod's own servers, a stub domain, the upstream servers. Returns
    /// `None` if there is no server to forward to, and at the published address.
    async fn resolve_external(
        &self,
        name: &Name,
        kind: RecordType,
        flags: DnssecFlags,
        source: IpAddr,
    ) -> Option<ResponseSections> {
        if self.is_published {
            return None;
        }
        let Inner { settings, zone, upstream, overrides, hosts_file, .. } = &*self.inner;
        let overrides = overrides.load_full();
        let local = overrides
            .hosts
            .resolve(name, kind)
            .or_else(|| zone.load().as_ref()?.nodes.resolve(name, kind))
            .or_else(|| hosts_file.load().resolve(name, kind));
        if let Some(answers) = local {
            return Some(ResponseSections {
                authoritative: true,
                answers,
                ..ResponseSections::empty(ResponseCode::NoError)
            });
        }
        // Forwarding it would make a cluster name depend on the uplink: musl gives up at the first search
        // domain that fails, and glibc waits for it.
        if settings.is_search_expansion(name) {
            return Some(ResponseSections::empty(ResponseCode::NXDomain));
        }
        let forwarder = match self.pod_forwarder(source) {
            Some(own) => own,
            None => overrides.stub_domain(name).map_or_else(|| upstream.load_full(), |stub| stub.forwarder.clone())?,
        };
        Some(forwarder.forward(name, kind, flags, source).await)
    }

    /// Returns the forwarder of a pod with its own servers, which replace the upstream servers and stub domains.
    fn pod_forwarder(&self, source: IpAddr) -> Option<Arc<Forwarder>> {
        self.inner.zone.load().as_ref()?.clients.forwarder(source)
    }

    /// Applies the configured client list to DNS over QUIC, and the default rule otherwise.
    fn is_allowed(&self, source: IpAddr, transport: Transport) -> bool {
        // The published address is no open resolver, and its Service decides who reaches it.
        if self.is_published {
            return true;
        }
        if transport == Transport::Quic
            && let Some(clients) = &self.inner.overrides.load().settings.dns_over_quic_clients
        {
            return clients.iter().any(|network| network.contains(&source.to_canonical()));
        }
        self.is_allowed_client(source)
    }

    /// Allows private, CGNAT, link-local, loopback and configured networks. An open resolver could
    /// be used for amplification attacks.
    fn is_allowed_client(&self, source: IpAddr) -> bool {
        match source {
            IpAddr::V4(address) => {
                let ranges = [CGNAT_RANGE, self.inner.settings.service_range, self.inner.settings.pod_range];
                address.is_private()
                    || address.is_loopback()
                    || address.is_link_local()
                    || ranges.iter().chain(&self.inner.clients).any(|range| range.contains(&address))
            }
            IpAddr::V6(address) => match address.to_ipv4_mapped() {
                Some(mapped) => self.is_allowed_client(mapped.into()),
                None => address.is_loopback() || address.is_unique_local() || address.is_unicast_link_local(),
            },
        }
    }
}

impl fmt::Debug for Responder {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Responder").field("listening", &self.inner.listening).finish_non_exhaustive()
    }
}

#[cfg(test)]
pub(crate) mod tests;
