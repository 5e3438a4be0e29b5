//! Backends: their endpoints, load balancing, cookie affinity and retries.
//!
//! An endpoint drain does not wait for the routing table, so a pod may stop while it is still
//! listed. A request is retried if no byte of it was sent, or if it is idempotent and its body is
//! empty or spooled.

mod connection;
mod dialer;
mod endpoint;
mod keep_alive;
mod presence;
mod stream;

use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use arc_swap::{ArcSwap, ArcSwapOption};
use hyper::{Request, Response, Uri, Version, body::Incoming, header::HOST};
use parking_lot::Mutex;
use quorate_proto::clock::{Clock, Instant};
use quorate_routing::ingress::BackendProtocol;
use thiserror::Error;
use tokio::time::sleep;

use self::{
    connection::SendError,
    endpoint::Endpoint,
    keep_alive::Reuse,
    presence::{Presence, Status},
};
pub(crate) use self::{
    dialer::{Address, Dialer, configure_socket},
    endpoint::Lease,
};
use crate::body::RequestBody;

/// Maximum number of failed attempts of a request, apart from connects to unreachable pods.
const MAX_ATTEMPTS: usize = 3;
/// Time for which a request keeps trying unreachable pods. The tunnel between two nodes pauses
/// while the daemon of either restarts.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(20);
/// Time between two attempts while no pod is reachable.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Time for which a Compose service that restarts has its requests held.
const HOLD_TIMEOUT: Duration = Duration::from_secs(10);

/// Time between two attempts of a held request.
const HOLD_DELAY: Duration = Duration::from_millis(50);

/// A request that produced no response.
#[derive(Debug, Error)]
pub(crate) enum UpstreamError {
    #[error("the Service does not exist, is not allowed as a backend, lacks the port or has no ready endpoint")]
    NoEndpoints,
    #[error("failed to connect to {0}")]
    Connect(String, #[source] io::Error),
    #[error("the request to {0} failed")]
    Request(String, #[source] hyper::Error),
    #[error("the endpoint {0} was removed before it responded")]
    Removed(String),
}

/// The endpoints of a backend. One that is in neither list counts as removed.
#[derive(Debug, Default)]
pub(crate) struct Addresses {
    /// The endpoints that get new requests.
    pub active: Vec<Address>,
    /// The other pods that still exist on a live node. They finish the requests that they have.
    pub draining: Vec<Address>,
    /// Whether requests wait for an endpoint that accepts them. Most Compose services have one pod, and a gap between two.
    pub holds_requests: bool,
}

/// A port of a Service.
pub(crate) struct Backend {
    pub protocol: BackendProtocol,
    /// The name for which each endpoint must have a trusted certificate.
    verified_name: Option<String>,
    /// The active endpoints, sorted by address.
    endpoints: ArcSwap<Vec<Arc<Endpoint>>>,
    /// Has an entry for each active endpoint, and for each former one that still has a connection.
    presences: Mutex<BTreeMap<Address, Weak<Presence>>>,
    next: AtomicUsize,
    holds_requests: AtomicBool,
    /// The end of the hold, from the first request that has found no endpoint until the next response or new endpoint.
    /// A service that stays down thus fails its requests at once.
    hold_deadline: ArcSwapOption<Instant>,
}

impl Backend {
    pub(crate) fn new(protocol: BackendProtocol, verified_name: Option<String>) -> Self {
        Self {
            protocol,
            verified_name,
            endpoints: ArcSwap::default(),
            presences: Mutex::default(),
            next: AtomicUsize::new(0),
            holds_requests: AtomicBool::new(false),
            hold_deadline: ArcSwapOption::empty(),
        }
    }

    /// Replaces the endpoints. Those that remain active keep their idle connections.
    pub(crate) fn set_addresses(&self, addresses: Addresses) {
        let Addresses { mut active, mut draining, holds_requests } = addresses;
        self.holds_requests.store(holds_requests, Relaxed);
        active.sort();
        active.dedup();
        draining.sort();
        let mut presences = self.presences.lock();
        let previous = self.endpoints.load_full();
        let mut endpoints = Vec::with_capacity(active.len());
        for address in &active {
            if let Ok(index) = previous.binary_search_by(|endpoint| endpoint.address.cmp(address)) {
                endpoints.push(Arc::clone(&previous[index]));
                continue;
            }
            self.hold_deadline.store(None);
            // An endpoint that returns must reach the connections that have outlived its absence.
            let presence: Arc<Presence> = presences.get(address).and_then(Weak::upgrade).unwrap_or_default();
            presences.insert(address.clone(), Arc::downgrade(&presence));
            endpoints.push(Arc::new(Endpoint::new(
                address.clone(),
                self.protocol,
                self.verified_name.clone(),
                presence,
            )));
        }
        // The requests that a new status wakes must already find the new endpoints.
        self.endpoints.store(Arc::new(endpoints));
        for endpoint in previous.iter().filter(|endpoint| active.binary_search(&endpoint.address).is_err()) {
            endpoint.retire();
        }
        let absent = if active.is_empty() { Status::Removed } else { Status::Replaced };
        presences.retain(|address, presence| {
            let Some(presence) = presence.upgrade() else { return false };
            let is_listed = active.binary_search(address).is_ok() || draining.binary_search(address).is_ok();
            presence.set(if is_listed { Status::Present } else { absent });
            true
        });
    }

    /// Closes the connections that have been idle since the previous call.
    pub(crate) fn close_idle(&self) {
        for endpoint in self.endpoints.load().iter() {
            endpoint.close_idle();
        }
    }

    /// Returns whether any endpoint gets new requests.
    pub(crate) fn has_endpoints(&self) -> bool {
        !self.endpoints.load().is_empty()
    }

    /// Returns the affinity key of each active endpoint, with which a request reaches just that one.
    pub(crate) fn affinity_keys(&self) -> Vec<String> {
        self.endpoints.load().iter().map(|endpoint| endpoint.affinity_key.clone()).collect()
    }

    /// Returns whether the value of an affinity cookie names an active endpoint.
    pub(crate) fn has_affinity_key(&self, key: &str) -> bool {
        self.endpoints.load().iter().any(|endpoint| endpoint.affinity_key == key)
    }

    /// Sends a request to the endpoint with the key of the client's cookie, or else to the next one.
    /// The lease must live as long as the response body.
    pub(crate) async fn send(
        &self,
        mut request: Request<RequestBody>,
        mut affinity_key: Option<&str>,
        dialer: &Dialer,
    ) -> Result<(Response<Incoming>, Lease), UpstreamError> {
        let clock = &*dialer.clock;
        let mut position = None;
        let mut failure = UpstreamError::NoEndpoints;
        let mut failed_attempts = 0;
        // Set when the first pod turns out to be unreachable.
        let mut deadline: Option<Instant> = None;
        let mut held_until: Option<Instant> = None;
        while failed_attempts < MAX_ATTEMPTS {
            let is_retry = !matches!(failure, UpstreamError::NoEndpoints);
            let pinned = affinity_key.and_then(|key| self.pinned_endpoint(key, clock));
            let Some(endpoint) = pinned.or_else(|| self.next_endpoint(&mut position, clock)) else {
                if Box::pin(self.hold(&mut held_until, clock)).await {
                    continue;
                }
                // The node of an unreachable pod may be NotReady for a moment only.
                if deadline.is_none_or(|deadline| clock.now() >= deadline) {
                    break;
                }
                Box::pin(sleep(RETRY_DELAY)).await;
                continue;
            };
            if is_retry {
                tracing::debug!(error = %failure, "retrying an Ingress request");
            }

            // After one stale connection, the rest of the pool is probably stale too.
            let copy = copy_for_retry(&request);
            let pooled = if is_retry { None } else { endpoint.checkout(copy.is_some(), clock.now()) };
            let is_reused = pooled.is_some();
            let connected = match pooled {
                Some(connection) => Ok(connection),
                None => Box::pin(endpoint.connect(dialer)).await,
            };
            let mut connection = match connected {
                Ok(connection) => connection,
                Err(error) => {
                    let is_unreachable_pod = matches!(endpoint.address, Address::Pod(_)) && is_unreachable(&error);
                    failure = UpstreamError::Connect(endpoint.address.to_string(), error);
                    if !is_unreachable_pod {
                        failed_attempts += usize::from(!Box::pin(self.hold(&mut held_until, clock)).await);
                        continue;
                    }
                    let now = clock.now();
                    if now >= *deadline.get_or_insert(now + UNREACHABLE_TIMEOUT) {
                        break;
                    }
                    if self.are_all_ejected(clock) {
                        Box::pin(sleep(RETRY_DELAY)).await;
                    }
                    continue;
                }
            };

            let upload = request.body().upload();
            let again = match connection.send(request, copy.is_some()).await {
                Ok(response) => {
                    if self.hold_deadline.load().is_some() {
                        self.hold_deadline.store(None);
                    }
                    let limit = Duration::from_secs(dialer.keep_alive_seconds.load(Relaxed).into());
                    let reuse = Reuse::after(response.headers(), limit, clock.now());
                    return Ok((response, Lease::new(connection, reuse, endpoint, upload)));
                }
                Err(SendError::Replaced) => {
                    failure = UpstreamError::Removed(endpoint.address.to_string());
                    copy
                }
                Err(SendError::Failed { error, unsent }) => {
                    failure = UpstreamError::Request(endpoint.address.to_string(), error);
                    unsent.map(|request| *request).or(copy)
                }
            };
            let Some(again) = again else { break };
            request = again;
            failed_attempts += 1;
            // A server may close an idle connection at any time, which must not move a session.
            if !is_reused {
                affinity_key = None;
            }
        }
        Err(failure)
    }

    /// Delays a request that no endpoint accepts, and returns whether it may try again. `own_deadline` is the request's.
    async fn hold(&self, own_deadline: &mut Option<Instant>, clock: &dyn Clock) -> bool {
        if !self.holds_requests.load(Relaxed) {
            return false;
        }
        let now = clock.now();
        let shared = self.hold_deadline.load_full().unwrap_or_else(|| {
            let deadline = Arc::new(now + HOLD_TIMEOUT);
            self.hold_deadline.store(Some(Arc::clone(&deadline)));
            deadline
        });
        if now >= (*own_deadline.get_or_insert(now + HOLD_TIMEOUT)).min(*shared) {
            return false;
        }
        sleep(HOLD_DELAY).await;
        true
    }

    /// Returns the endpoint with an affinity key, unless it is ejected.
    fn pinned_endpoint(&self, key: &str, clock: &dyn Clock) -> Option<Arc<Endpoint>> {
        let endpoints = self.endpoints.load();
        let endpoint = endpoints.iter().find(|endpoint| endpoint.affinity_key == key)?;
        (!endpoint.is_ejected(clock)).then(|| Arc::clone(endpoint))
    }

    /// Returns the next endpoint that is not ejected, or else any. `position` is the request's own
    /// place in the round robin, so that its retries visit each endpoint whatever others do.
    fn next_endpoint(&self, position: &mut Option<usize>, clock: &dyn Clock) -> Option<Arc<Endpoint>> {
        let current = match *position {
            Some(previous) => previous.wrapping_add(1),
            None => self.next.fetch_add(1, Relaxed),
        };
        *position = Some(current);
        let endpoints = self.endpoints.load();
        let (before, after) = endpoints.split_at(current.checked_rem(endpoints.len())?);
        after.iter().chain(before).find(|endpoint| !endpoint.is_ejected(clock)).or(after.first()).cloned()
    }

    fn are_all_ejected(&self, clock: &dyn Clock) -> bool {
        self.endpoints.load().iter().all(|endpoint| endpoint.is_ejected(clock))
    }
}

/// Returns whether a connect failed on its way, and not because the endpoint refused it.
fn is_unreachable(error: &io::Error) -> bool {
    use io::ErrorKind::{HostUnreachable, NetworkDown, NetworkUnreachable, TimedOut};
    matches!(error.kind(), TimedOut | HostUnreachable | NetworkUnreachable | NetworkDown)
}

/// Moves the `Host` header into the URI, where HTTP/2 expects it.
pub(crate) fn convert_to_http2(request: &mut Request<RequestBody>, tls: bool) -> Option<()> {
    let host = request.headers_mut().remove(HOST)?;
    let uri = Uri::builder().scheme(if tls { "https" } else { "http" }).authority(host.as_bytes());
    let uri = uri.path_and_query(request.uri().path_and_query()?.clone()).build().ok()?;
    *request.uri_mut() = uri;
    *request.version_mut() = Version::HTTP_2;
    Some(())
}

/// Returns a copy of a request that may be sent twice.
fn copy_for_retry(request: &Request<RequestBody>) -> Option<Request<RequestBody>> {
    if !request.method().is_idempotent() {
        return None;
    }
    let mut copy = Request::new(request.body().try_clone()?);
    *copy.method_mut() = request.method().clone();
    *copy.uri_mut() = request.uri().clone();
    *copy.version_mut() = request.version();
    *copy.headers_mut() = request.headers().clone();
    // An extension holds the original case of the header names.
    *copy.extensions_mut() = request.extensions().clone();
    Some(copy)
}
