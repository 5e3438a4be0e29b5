//! Whether the requests for each host of an Ingress are served.
//!
//! A request is served if its backend responds with a status below 500 before the client has left. Anyone can make a
//! healthy application fail some request, so a failure counts only if its client cannot have caused it: the backend
//! accepts no connection, or a URL fails that has worked before.

use std::{
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use hyper::{
    Method, Request, Response, StatusCode, Uri,
    header::{HOST, HeaderValue, RETRY_AFTER, USER_AGENT},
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

/// A host is failing after this many bad periods in a row. A restart of its pods is shorter.
const BAD_PERIODS: u32 = 3;

/// A period is bad if at least one request in this many fails, as with one broken pod of three.
const BAD_SHARE: u64 = 4;

/// A client that leaves sooner has changed its mind.
const MIN_PATIENCE: Duration = Duration::from_millis(1500);

/// Time in which the backend must respond to a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(30);

/// The number of URLs that a host remembers. A new one replaces the one in its slot, so the popular ones stay.
const KNOWN_URLS: usize = 128;

/// The recent requests for one host of one Ingress. It outlasts routing tables and daemons.
pub(crate) struct HostOutcomes {
    served: AtomicU64,
    failed: AtomicU64,
    has_served: AtomicBool,
    /// The fingerprints of the URLs that have worked.
    known_urls: [AtomicU32; KNOWN_URLS],
    history: Mutex<History>,
}

#[derive(Default)]
struct History {
    period_start: Option<Instant>,
    bad_periods: u32,
    /// The time of the first failure in those periods.
    since: Option<Timestamp>,
    /// Repeats the last failed request while no client tells whether the host has recovered.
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
    /// `None` if the request may change something, so that its failure may be due to its content.
    uri: Option<Uri>,
    has_ended: bool,
}

impl Default for HostOutcomes {
    fn default() -> Self {
        Self {
            served: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            has_served: AtomicBool::new(false),
            known_urls: [const { AtomicU32::new(0) }; KNOWN_URLS],
            history: Mutex::default(),
        }
    }
}

impl HostOutcomes {
    /// Begins to follow a request for `uri` of the backend.
    pub(crate) fn attempt<'a>(
        &'a self,
        (method, host, uri): (&Method, &'a HeaderValue, &Uri),
        backend: &'a Arc<Backend>,
        clock: &'a dyn Clock,
    ) -> Attempt<'a> {
        let uri = matches!(*method, Method::GET | Method::HEAD).then(|| uri.clone());
        Attempt { outcomes: self, backend, clock, started: clock.now(), host, uri, has_ended: false }
    }

    /// Returns the slot of a URL, and its fingerprint.
    fn slot(&self, uri: &Uri) -> (&AtomicU32, u32) {
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one((uri.path(), uri.query()));
        let [index, a, b, c, d, ..] = hash.to_le_bytes();
        (&self.known_urls[usize::from(index) % KNOWN_URLS], u32::from_le_bytes([a, b, c, d]))
    }

    /// Returns whether a URL should work. Every site has a start page.
    fn is_known(&self, uri: &Uri) -> bool {
        let (slot, fingerprint) = self.slot(uri);
        slot.load(Relaxed) == fingerprint || (uri.path() == "/" && uri.query().is_none())
    }

    /// Ends the period if it is due. Returns a probe to send if the host is suspect, and has had no request.
    pub(crate) fn advance(&self, now: Instant) -> Option<Probe> {
        let mut history = self.history.lock();
        if now.since(*history.period_start.get_or_insert(now)) < PERIOD {
            return None;
        }
        let (served, failed) = (self.served.swap(0, Relaxed), self.failed.swap(0, Relaxed));
        if served + failed == 0 {
            let probe = history.probe.clone().filter(|_| !history.is_probing);
            history.is_probing |= probe.is_some();
            if history.probe.is_none() {
                // The next period begins with its first request.
                history.period_start = Some(now);
            }
            return probe;
        }
        if failed * BAD_SHARE >= served + failed {
            history.bad_periods = history.bad_periods.saturating_add(1);
        } else {
            *history = History { is_probing: history.is_probing, ..History::default() };
        }
        history.period_start = Some(now);
        None
    }

    /// Returns when the requests began to fail, if that has lasted long enough to be a problem.
    pub(crate) fn failing_since(&self) -> Option<Timestamp> {
        let history = self.history.lock();
        history.since.filter(|_| history.bad_periods >= BAD_PERIODS)
    }

    /// Sends a probe, and counts it like a client's request.
    pub(crate) async fn probe(&self, probe: Probe, dialer: &Dialer) {
        let has_failed = probe.fails(dialer).await;
        if has_failed { &self.failed } else { &self.served }.fetch_add(1, Relaxed);
        self.history.lock().is_probing = false;
    }
}

impl Probe {
    /// A backend that is gone or has no endpoint does not fail. It was stopped, or its workload has a problem.
    async fn fails(self, dialer: &Dialer) -> bool {
        let Some(backend) = self.backend.upgrade() else { return false };
        let mut request = Request::new(RequestBody::default());
        *request.uri_mut() = self.uri;
        request.headers_mut().insert(HOST, self.host);
        request.headers_mut().insert(USER_AGENT, HeaderValue::from_static("quorate-probe"));
        if backend.protocol.http2 && convert_to_http2(&mut request, backend.protocol.tls).is_none() {
            return false;
        }
        match timeout(PROBE_TIMEOUT, backend.send(request, None, dialer)).await {
            Ok(Ok((response, _))) => is_failure(&response),
            Ok(Err(UpstreamError::NoEndpoints)) => false,
            Ok(Err(_)) | Err(_) => true,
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
        if is_failure(response) {
            return self.fail();
        }
        self.has_ended = true;
        self.outcomes.served.fetch_add(1, Relaxed);
        // Reading first keeps the cache lines shared between the threads.
        if !self.outcomes.has_served.load(Relaxed) {
            self.outcomes.has_served.store(true, Relaxed);
        }
        if let Some(uri) = self.uri.as_ref().filter(|_| response.status().as_u16() < 400) {
            let (slot, fingerprint) = self.outcomes.slot(uri);
            if slot.load(Relaxed) != fingerprint {
                slot.store(fingerprint, Relaxed);
            }
        }
    }

    /// Counts a request that has got no response from the backend.
    pub(crate) fn end(mut self, error: &UpstreamError) {
        match error {
            UpstreamError::NoEndpoints => self.has_ended = true,
            UpstreamError::Connect(..) => self.count_failure(),
            UpstreamError::Request(..) | UpstreamError::Removed(_) => self.fail(),
        }
    }

    /// Counts a failure that the request itself may have caused.
    fn fail(&mut self) {
        self.has_ended = true;
        let has_served = self.outcomes.has_served.load(Relaxed);
        if self.uri.as_ref().is_some_and(|uri| !has_served || self.outcomes.is_known(uri)) {
            self.count_failure();
        }
    }

    fn count_failure(&mut self) {
        self.has_ended = true;
        if self.outcomes.failed.fetch_add(1, Relaxed) > 0 {
            return;
        }
        // A query may hold a token, or ask for an action.
        let uri = self.uri.take().filter(|uri| uri.query().is_none() && self.outcomes.is_known(uri));
        let probe =
            Probe { backend: Arc::downgrade(self.backend), host: self.host.clone(), uri: uri.unwrap_or_default() };
        let mut history = self.outcomes.history.lock();
        history.probe = Some(probe);
        history.since.get_or_insert_with(|| self.clock.wall());
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        if !self.has_ended && self.clock.now().since(self.started) >= MIN_PATIENCE && self.backend.has_endpoints() {
            self.fail();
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

    /// Makes one request in each second for which `request_at` has a path and a status. Returns the first and the last
    /// second at which the host is failing, and the number of probes that were due.
    fn run(request_at: impl Fn(u64) -> Option<(&'static str, u16)>) -> (Option<(u64, u64)>, usize) {
        let (outcomes, host) = (HostOutcomes::default(), HeaderValue::from_static("shop.test"));
        let backend = Arc::new(Backend::new(BackendProtocol::default(), None));
        let active = vec![Address::Pod("127.0.0.1:1".parse().unwrap())];
        backend.set_addresses(Addresses { active, ..Addresses::default() });
        let (mut failing, mut probes) = (Vec::new(), 0);
        for second in 0..400 {
            if let Some((path, status)) = request_at(second) {
                let clock = FakeClock::new(Timestamp::UNIX_EPOCH);
                let attempt = outcomes.attempt((&Method::GET, &host, &Uri::from_static(path)), &backend, &clock);
                match status {
                    HANGS => clock.advance(Duration::from_secs(10)),
                    _ => attempt.respond(&Response::builder().status(status).body(()).unwrap()),
                }
            }
            probes += usize::from(outcomes.advance(Instant(Duration::from_secs(second))).is_some());
            failing.extend(outcomes.failing_since().map(|_| second));
        }
        (failing.first().copied().zip(failing.last().copied()), probes)
    }

    #[test]
    fn host_fails_while_a_url_that_has_worked_does_not() {
        for status in [500, 502, 503, HANGS] {
            let outage = |second| Some(("/cart", if (21..=120).contains(&second) { status } else { 200 }));
            assert_eq!(run(outage), (Some((80, 139)), 0), "{status}");
        }
        let one_pod_of_three = |second| Some(("/", if second % 3 == 0 { 500 } else { 200 }));
        assert_eq!(run(one_pod_of_three).0, Some((60, 399)));
        assert_eq!(run(|_| Some(("/app", 500))).0, Some((60, 399)), "it has never worked");
    }

    #[test]
    fn host_without_visitors_stays_failing_and_is_probed() {
        assert_eq!(run(|second| (second <= 100).then_some(("/", 500))), (Some((60, 399)), 1));
    }

    #[test]
    fn restart_and_scanner_do_not_count() {
        assert_eq!(run(|second| Some(("/", if second < 30 { 502 } else { 200 }))).0, None);
        assert_eq!(run(|second| Some(("/", if second % 10 == 0 { 504 } else { 200 }))).0, None);
        for attack in [("/crash", 500), ("/?id='", 500), ("/slow", HANGS)] {
            assert_eq!(run(|second| Some(if second == 0 { ("/", 200) } else { attack })), (None, 0), "{attack:?}");
        }
    }
}
