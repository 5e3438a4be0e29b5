//! Counts the requests on QUIC streams and on the Unix socket towards the budgets of their users.
//!
//! The requests of nodes are not counted. Their connection bounds their number, heartbeats must
//! never be refused, and what they forward has been counted where it arrived.
//!
//! Invariant: a user's request holds one permit, as a request, a watch or a stream, from before it
//! is read until its last response has been sent.

use std::net::SocketAddr;

use bytes::Bytes;
use quorate_apiserver::{BudgetExceeded, BudgetPermit, LARGE_MESSAGE_SIZE, Resource, Tenant, TenantBudgets};
use quorate_proto::{
    error::{ApiError, Reason},
    limits::fair_share::{FairShareLimiter, Permit},
    rpc::{Request, kv::KvRequest, volume::VolumeRequest},
};

/// Maximum number of watches per QUIC connection.
/// Manual: limits/api
///
/// The connection has 256 streams, and a client with a watch on every one could not send another request and would hang
/// without an error.
pub(crate) const MAX_WATCHES: usize = 200;

/// A QUIC connection. All those that one worker passes through have the same address.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Connection {
    tenant: Tenant,
    address: SocketAddr,
}

/// Counts the watches of each QUIC connection. Clones share the counts.
#[derive(Clone)]
pub(crate) struct WatchLimiter(FairShareLimiter<Connection>);

impl Default for WatchLimiter {
    fn default() -> Self {
        Self(FairShareLimiter::per_client(MAX_WATCHES))
    }
}

/// What one request holds of its tenant's budgets, released on drop.
pub(super) struct RequestPermits {
    /// `None` for the request of a node.
    budgets: Option<TenantBudgets>,
    _request: Option<BudgetPermit>,
    _watch: Option<Permit<Connection>>,
}

impl RequestPermits {
    /// Counts a request that has not been read yet.
    pub(super) fn acquire(budgets: &TenantBudgets) -> Result<Self, BudgetExceeded> {
        if matches!(budgets.tenant(), Tenant::Node(_)) {
            return Ok(Self { budgets: None, _request: None, _watch: None });
        }
        let permit = budgets.try_acquire(Resource::Requests, 1)?;
        Ok(Self { budgets: Some(budgets.clone()), _request: Some(permit), _watch: None })
    }

    /// Counts a long-running request as a watch or a stream instead. `address` is the remote address
    /// of a QUIC connection.
    pub(super) fn classify(
        self,
        request: &Request,
        address: Option<SocketAddr>,
        watches: &WatchLimiter,
    ) -> Result<Self, ApiError> {
        let resource = match request {
            Request::Watch(_) | Request::WatchFrom { .. } | Request::Store(KvRequest::Watch(_)) => Resource::Watches,
            Request::Logs(_)
            | Request::LogsSince { .. }
            | Request::Backup { .. }
            | Request::Volume(VolumeRequest::ReadBackup(_)) => Resource::Streams,
            _ => return Ok(self),
        };
        let Some(budgets) = self.budgets.clone() else { return Ok(self) };
        let mut watch = None;
        if let Some(address) = address.filter(|_| resource == Resource::Watches) {
            let connection = Connection { tenant: budgets.tenant().clone(), address };
            watch = Some(watches.0.try_acquire_many(&connection, 1).ok_or_else(too_many_watches)?);
        }
        let permit = budgets.try_acquire(resource, 1)?;
        Ok(Self { budgets: Some(budgets), _request: Some(permit), _watch: watch })
    }

    /// Counts a large frame as unread until the returned permit is dropped.
    pub(super) fn count_frame(&self, frame: &Bytes) -> Result<Option<BudgetPermit>, BudgetExceeded> {
        // A frame that several watches share takes its memory only once.
        let is_counted = frame.len() >= LARGE_MESSAGE_SIZE && frame.is_unique();
        match &self.budgets {
            Some(budgets) if is_counted => budgets.try_acquire(Resource::UnreadResponses, frame.len()).map(Some),
            _ => Ok(None),
        }
    }
}

/// Returns the error that replaces a response for which there is no memory.
pub(super) fn response_dropped(exceeded: BudgetExceeded, is_mutating: bool) -> ApiError {
    let error = ApiError::from(exceeded);
    // The write has been executed, so the client must not conclude that it had no effect.
    if is_mutating { ApiError { reason: Reason::Timeout, ..error } } else { error }
}

fn too_many_watches() -> ApiError {
    let because = format!("this client has reached the limit of {MAX_WATCHES} watches");
    ApiError::new(Reason::TooManyRequests, "failed to start the watch", because).hint("close one of the other watches")
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quorate_apiserver::Budgets;
    use quorate_proto::{clock::Clock, ids::NodeId, testing::FakeClock};

    use super::*;
    use crate::testing::watch;

    /// Returns the budgets of the users `ada` and `bob`, and of a node.
    fn tenants() -> [TenantBudgets; 3] {
        let clock: Arc<dyn Clock> = Arc::new(FakeClock::default());
        let budgets = Budgets::new(&clock);
        let tenants = [Tenant::User("ada".into()), Tenant::User("bob".into()), Tenant::Node(NodeId(1))];
        tenants.map(|tenant| budgets.for_tenant(tenant))
    }

    #[test]
    fn watch_limit_applies_per_connection_and_tenant() {
        let [ada, bob, _] = tenants();
        let watches = WatchLimiter::default();
        let [one, other] = [1, 2].map(|port| Some(SocketAddr::from(([10, 0, 0, 1], port))));
        let start = |tenant: &TenantBudgets, address: Option<SocketAddr>, request: &Request| {
            RequestPermits::acquire(tenant).unwrap().classify(request, address, &watches)
        };
        let mut open: Vec<_> = (0..MAX_WATCHES).map(|_| start(&ada, one, &watch()).unwrap()).collect();
        let error = start(&ada, one, &watch()).err().unwrap();
        assert_eq!(error.because, "this client has reached the limit of 200 watches");
        assert!(start(&ada, one, &Request::Status).is_ok(), "other requests are still allowed");
        assert!(start(&ada, other, &watch()).is_ok() && start(&ada, None, &watch()).is_ok());
        assert!(start(&bob, one, &watch()).is_ok(), "the clients of a worker have one address");
        open.pop();
        assert!(start(&ada, one, &watch()).is_ok());
    }

    #[test]
    fn requests_in_flight_are_limited_per_tenant_and_not_for_nodes() {
        let [ada, bob, node] = tenants();
        let open = |tenant: &TenantBudgets| -> Vec<RequestPermits> {
            (0..10_000).map_while(|_| RequestPermits::acquire(tenant).ok()).collect()
        };
        let held = [&ada, &bob, &node].map(open);
        assert_eq!(held.each_ref().map(Vec::len), [2048 + 64, 1024 + 64, 10_000]);
    }

    #[test]
    fn unread_frames_count_unless_they_are_shared() {
        let [ada, ..] = tenants();
        let request = RequestPermits::acquire(&ada).unwrap();
        let frame = Bytes::from(vec![0; 1 << 20]);
        let unread: Vec<_> = std::iter::from_fn(|| request.count_frame(&frame).ok().flatten()).collect();
        assert_eq!(unread.len(), 128 + 2);
        let exceeded = request.count_frame(&frame).err().unwrap();
        assert_eq!(response_dropped(exceeded.clone(), false).reason, Reason::Unavailable);
        assert_eq!(response_dropped(exceeded, true).reason, Reason::Timeout);

        let shared = [frame.clone(), frame];
        assert!(request.count_frame(&shared[0]).is_ok());
    }
}
