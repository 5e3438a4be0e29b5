//! Whether the requests for each host of an Ingress are served.
//!
//! A request is served if its backend responds with a status below 500 before the client has left. Anyone can make a
//! healthy application fail some request, so a failure only makes the host suspect. The proxy then asks each pod itself,
//! without the client's query, headers and body.
//!
//! Invariant: only the proxy's own requests make a host failing, and only they end that.

use std::{
    collections::BTreeMap,
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
    mem,
    sync::{
        Arc, Weak,
        atomic::{AtomicU32, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::future::join_all;
use hyper::{
    Method, Request, Response, StatusCode, Uri,
    header::{AUTHORIZATION, COOKIE, HOST, HeaderMap, HeaderValue, RETRY_AFTER, USER_AGENT},
};
use parking_lot::Mutex;
use quorate_proto::clock::{Clock, Instant, Timestamp};
use tokio::time::timeout;

use crate::{
    body::RequestBody,
    upstream::{Backend, Dialer, UpstreamError, convert_to_http2},
};

/// Requests are judged in periods of at least this length.
const PERIOD: Duration = Duration::from_secs(20);

/// A host is failing after this many failed probes in a row. A restart of its pods is shorter.
const FAILED_PROBES: u32 = 3;

/// A page other than the start page is probed only if at least one request in this many fails.
const BAD_SHARE: u64 = 4;

/// A client that leaves sooner has changed its mind.
const MIN_PATIENCE: Duration = Duration::from_millis(1500);

/// Time in which the backend must respond to a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(15);

/// Maximum number of pods that one probe asks.
const MAX_PROBED_PODS: usize = 16;

/// Maximum number of probes in progress for the hosts of one namespace.
const MAX_PROBES_PER_NAMESPACE: usize = 8;

/// The number of URLs that a host remembers. A new one replaces the one in its slot, so the popular ones stay.
const KNOWN_URLS: usize = 128;

/// The recent requests for one host of one Ingress. It outlasts routing tables and daemons.
pub(crate) struct HostOutcomes {
    served: AtomicU64,
    failed: AtomicU64,
    /// The fingerprints of the URLs that have worked.
    known_urls: [AtomicU32; KNOWN_URLS],
    history: Mutex<History>,
}

#[derive(Default)]
struct History {
    period_start: Option<Instant>,
    failed_probes: u32,
    /// The time of the failure that has made the host suspect.
    since: Option<Timestamp>,
    /// The next probe, while the host is suspect.
    probe: Option<Probe>,
    is_probing: bool,
}

/// A request of the proxy's own.
#[derive(Clone)]
pub(crate) struct Probe {
    backend: Weak<Backend>,
    host: HeaderValue,
    uri: Uri,
}

/// A request on its way to the backend. Dropping it means that its client has left, or that it has timed out.
pub(crate) struct Attempt<'a> {
    outcomes: &'a HostOutcomes,
    backend: &'a Arc<Backend>,
    clock: &'a dyn Clock,
    started: Instant,
    host: &'a HeaderValue,
    /// `None` if the request may change something, so that the proxy must not repeat it.
    uri: Option<Uri>,
    is_anonymous: bool,
    has_ended: bool,
}

impl Default for HostOutcomes {
    fn default() -> Self {
        Self {
            served: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            known_urls: [const { AtomicU32::new(0) }; KNOWN_URLS],
            history: Mutex::default(),
        }
    }
}

impl HostOutcomes {
    /// Begins to follow a request for `uri` of the backend.
    pub(crate) fn attempt<'a>(
        &'a self,
        method: &Method,
        headers: &HeaderMap,
        host: &'a HeaderValue,
        uri: &Uri,
        backend: &'a Arc<Backend>,
        clock: &'a dyn Clock,
    ) -> Attempt<'a> {
        // A query may hold a token, or ask for an action.
        let is_repeatable = matches!(*method, Method::GET | Method::HEAD) && uri.query().is_none();
        // A page that has worked only after a login may fail for the probe.
        let is_anonymous = !headers.contains_key(COOKIE) && !headers.contains_key(AUTHORIZATION);
        let uri = is_repeatable.then(|| uri.clone());
        Attempt { outcomes: self, backend, clock, started: clock.now(), host, uri, is_anonymous, has_ended: false }
    }

    /// Returns the slot of a URL, and its fingerprint.
    fn slot(&self, uri: &Uri) -> (&AtomicU32, u32) {
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(uri.path());
        let [index, a, b, c, d, ..] = hash.to_le_bytes();
        (&self.known_urls[usize::from(index) % KNOWN_URLS], u32::from_le_bytes([a, b, c, d]))
    }

    fn has_worked(&self, uri: &Uri) -> bool {
        let (slot, fingerprint) = self.slot(uri);
        slot.load(Relaxed) == fingerprint
    }

    /// Ends the period if it is due. Returns a probe to send if the host is suspect.
    fn advance(&self, now: Instant) -> Option<Probe> {
        let mut history = self.history.lock();
        if history.is_probing || now.since(*history.period_start.get_or_insert(now)) < PERIOD {
            return None;
        }
        history.period_start = Some(now);
        let (served, failed) = (self.served.swap(0, Relaxed), self.failed.swap(0, Relaxed));
        let next = history.probe.as_mut()?;
        // One broken page matters only while visitors keep asking for it.
        let page = mem::take(&mut next.uri);
        let is_widespread = failed * BAD_SHARE >= served + failed;
        let probe = Probe { uri: if is_widespread { page } else { Uri::default() }, ..next.clone() };
        history.is_probing = true;
        Some(probe)
    }

    /// Returns when the requests began to fail, if that has lasted long enough to be a problem.
    pub(crate) fn failing_since(&self) -> Option<Timestamp> {
        let history = self.history.lock();
        history.since.filter(|_| history.failed_probes >= FAILED_PROBES)
    }

    /// Sends a probe, and records its result.
    pub(crate) async fn probe(&self, probe: Probe, dialer: &Dialer) {
        self.record_probe(probe.fails(dialer).await);
    }

    fn record_probe(&self, has_failed: bool) {
        let mut history = self.history.lock();
        if has_failed {
            history.failed_probes = history.failed_probes.saturating_add(1);
            history.is_probing = false;
        } else {
            *history = History { period_start: history.period_start, ..History::default() };
        }
    }
}

/// The number of probes in progress, by namespace.
pub(crate) struct ProbeSlots<'a>(BTreeMap<&'a str, usize>);

impl<'a> ProbeSlots<'a> {
    /// Counts the probes of all hosts. Each key has the Ingress as `NAMESPACE/NAME`, and the host.
    pub(crate) fn new(hosts: &'a BTreeMap<(Arc<str>, String), Arc<HostOutcomes>>) -> Self {
        let mut slots = Self(BTreeMap::new());
        for ((ingress, _), outcomes) in hosts {
            *slots.of(ingress) += usize::from(outcomes.history.lock().is_probing);
        }
        slots
    }

    /// Like [`HostOutcomes::advance`], but the period lasts until the namespace has a free slot.
    pub(crate) fn advance(&mut self, ingress: &'a str, outcomes: &HostOutcomes, now: Instant) -> Option<Probe> {
        let used = Some(self.of(ingress)).filter(|used| **used < MAX_PROBES_PER_NAMESPACE)?;
        outcomes.advance(now).inspect(|_| *used += 1)
    }

    fn of(&mut self, ingress: &'a str) -> &mut usize {
        self.0.entry(ingress.split('/').next().unwrap_or_default()).or_default()
    }
}

impl Probe {
    /// A backend that is gone or has no endpoint does not fail. It was stopped, or its workload has a problem.
    async fn fails(&self, dialer: &Dialer) -> bool {
        let Some(backend) = self.backend.upgrade() else { return false };
        let pods = backend.affinity_keys();
        // The start page is always tried, because only its delay counts.
        let start_page = Uri::default();
        let pages = [&start_page].into_iter().chain(Some(&self.uri).filter(|page| page.path() != "/"));
        let targets = pages.flat_map(|page| pods.iter().take(MAX_PROBED_PODS).map(move |pod| (page, pod)));
        let requests: Vec<_> = targets.map(|(page, pod)| self.fails_at(&backend, pod, page, dialer)).collect();
        join_all(requests).await.contains(&true)
    }

    async fn fails_at(&self, backend: &Backend, affinity_key: &str, page: &Uri, dialer: &Dialer) -> bool {
        let mut request = Request::new(RequestBody::default());
        *request.uri_mut() = page.clone();
        request.headers_mut().insert(HOST, self.host.clone());
        request.headers_mut().insert(USER_AGENT, HeaderValue::from_static("quorate-probe"));
        if backend.protocol.http2 && convert_to_http2(&mut request, backend.protocol.tls).is_none() {
            return false;
        }
        match timeout(PROBE_TIMEOUT, backend.send(request, Some(affinity_key), dialer)).await {
            Ok(Ok((response, _))) => is_failure(&response),
            Ok(Err(UpstreamError::NoEndpoints)) => false,
            Ok(Err(_)) => true,
            // Any other page may be a long poll.
            Err(_) => page.path() == "/",
        }
    }
}

/// An application that says when to come back is under maintenance.
fn is_failure<Body>(response: &Response<Body>) -> bool {
    let is_announced =
        response.status() == StatusCode::SERVICE_UNAVAILABLE && response.headers().contains_key(RETRY_AFTER);
    response.status().is_server_error() && !is_announced
}

impl Attempt<'_> {
    /// Counts the backend's response.
    pub(crate) fn respond<Body>(mut self, response: &Response<Body>) {
        self.has_ended = true;
        if is_failure(response) {
            let page = self.uri.take().filter(|uri| self.outcomes.has_worked(uri));
            return self.count_failure(page.unwrap_or_default());
        }
        self.outcomes.served.fetch_add(1, Relaxed);
        if let Some(uri) = self.uri.as_ref().filter(|_| self.is_anonymous && response.status().as_u16() < 400) {
            let (slot, fingerprint) = self.outcomes.slot(uri);
            // Reading first keeps the cache lines shared between the threads.
            if slot.load(Relaxed) != fingerprint {
                slot.store(fingerprint, Relaxed);
            }
        }
    }

    /// Counts a request that has got no response from the backend.
    pub(crate) fn end(mut self, error: &UpstreamError) {
        self.has_ended = true;
        if !matches!(error, UpstreamError::NoEndpoints) {
            self.count_failure(Uri::default());
        }
    }

    /// Makes the host suspect. The first failure of a period chooses the `page` of its probe.
    fn count_failure(&self, page: Uri) {
        let is_first = self.outcomes.failed.fetch_add(1, Relaxed) == 0;
        let mut history = self.outcomes.history.lock();
        if is_first || history.probe.is_none() {
            history.probe = Some(Probe { backend: Arc::downgrade(self.backend), host: self.host.clone(), uri: page });
            history.since.get_or_insert_with(|| self.clock.wall());
        }
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        if !self.has_ended && self.clock.now().since(self.started) >= MIN_PATIENCE && self.backend.has_endpoints() {
            self.count_failure(Uri::default());
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::testing::FakeClock;
    use quorate_routing::ingress::BackendProtocol;

    use super::*;
    use crate::upstream::{Address, Addresses};

    /// The status of a request whose client gives up after ten seconds.
    const HANGS: u16 = 0;

    /// Makes one request in each second for which `request_at` has a path and a status. `probe_fails` takes the second
    /// and the path of a probe. Returns the first and the last second at which the host is failing.
    fn run(
        request_at: impl Fn(u64) -> Option<(&'static str, u16)>,
        probe_fails: impl Fn(u64, &str) -> bool,
    ) -> Option<(u64, u64)> {
        let (outcomes, host) = (HostOutcomes::default(), HeaderValue::from_static("shop.test"));
        let backend = Arc::new(Backend::new(BackendProtocol::default(), None));
        let active = vec![Address::Pod("127.0.0.1:1".parse().unwrap())];
        backend.set_addresses(Addresses { active, ..Addresses::default() });
        let mut failing = Vec::new();
        for second in 0..400 {
            if let Some((path, status)) = request_at(second) {
                let clock = FakeClock::new(Timestamp::UNIX_EPOCH);
                let attempt =
                    outcomes.attempt(&Method::GET, &HeaderMap::new(), &host, &Uri::from_static(path), &backend, &clock);
                match status {
                    HANGS => clock.advance(Duration::from_secs(10)),
                    _ => attempt.respond(&Response::builder().status(status).body(()).unwrap()),
                }
            }
            if let Some(probe) = outcomes.advance(Instant(Duration::from_secs(second))) {
                outcomes.record_probe(probe_fails(second, &probe.uri.to_string()));
            }
            failing.extend(outcomes.failing_since().map(|_| second));
        }
        failing.first().copied().zip(failing.last().copied())
    }

    #[test]
    fn host_fails_while_its_start_page_does_whatever_the_clients_ask_for() {
        let is_down = |second| (21..=120).contains(&second);
        for failure in [("/", 500), ("/orders/7", 502), ("/?t=1", 503), ("/cart", HANGS)] {
            let outage = |second| Some(if is_down(second) { failure } else { ("/", 200) });
            assert_eq!(run(outage, |second, _| is_down(second)), Some((80, 139)), "{failure:?}");
        }
    }

    #[test]
    fn host_stays_failing_without_visitors_or_with_few_failures() {
        assert_eq!(run(|second| (second == 0).then_some(("/", 500)), |_, _| true), Some((60, 399)));
        let one_pod_of_ten = |second| Some(("/", if second % 10 == 0 { 500 } else { 200 }));
        assert_eq!(run(one_pod_of_ten, |_, _| true), Some((60, 399)));
    }

    #[test]
    fn page_that_has_worked_counts_only_while_visitors_want_it() {
        let visits = |second| (second <= 120).then_some(("/cart", if second > 20 { 500 } else { 200 }));
        assert_eq!(run(visits, |_, path| path == "/cart"), Some((80, 139)));
    }

    #[test]
    fn page_behind_a_login_is_never_probed() {
        let (outcomes, host) = (HostOutcomes::default(), HeaderValue::from_static("shop.test"));
        let (backend, clock) =
            (Arc::new(Backend::new(BackendProtocol::default(), None)), FakeClock::new(Timestamp::UNIX_EPOCH));
        let (page, login) = (Uri::from_static("/account"), HeaderMap::from_iter([(COOKIE, host.clone())]));
        for (headers, has_worked) in [(login, false), (HeaderMap::new(), true)] {
            outcomes.attempt(&Method::GET, &headers, &host, &page, &backend, &clock).respond(&Response::new(()));
            assert_eq!(outcomes.has_worked(&page), has_worked);
        }
    }

    #[test]
    fn namespace_has_a_limited_number_of_probes() {
        let suspect = |ingress: String| {
            let probe = Probe { backend: Weak::new(), host: HeaderValue::from_static("a"), uri: Uri::default() };
            let history = History { period_start: Some(Instant::default()), probe: Some(probe), ..History::default() };
            (
                (ingress.into(), String::new()),
                Arc::new(HostOutcomes { history: history.into(), ..HostOutcomes::default() }),
            )
        };
        let hosts = (0..20).map(|number| format!("a/{number}")).chain(["b/web".to_owned()]).map(suspect).collect();
        let start_probes = || {
            let mut slots = ProbeSlots::new(&hosts);
            hosts
                .iter()
                .filter_map(|((ingress, _), outcomes)| slots.advance(ingress, outcomes, Instant(PERIOD)))
                .count()
        };
        assert_eq!([start_probes(), start_probes()], [MAX_PROBES_PER_NAMESPACE + 1, 0]);
    }

    #[test]
    fn restart_and_scanner_do_not_count() {
        assert_eq!(run(|second| Some(("/", if second < 50 { 502 } else { 200 })), |second, _| second < 50), None);
        for attack in [("/", 500), ("/", HANGS), ("/crash", 500), ("/?id='", 500), ("/slow", HANGS)] {
            let requests = |second| Some(if second == 0 { ("/slow", 200) } else { attack });
            assert_eq!(run(requests, |_, path| path != "/"), None, "{attack:?}");
        }
    }
}
