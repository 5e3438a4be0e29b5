//! Fair shares of the resources that a node's API clients have in common, over HTTPS and QUIC.
//!
//! Each [`Resource`] has a budget, which is shared between [tenants](Tenant). A tenant that is alone
//! gets half of it. Each further tenant gets half of the rest, but at least a guaranteed amount, and
//! administrators and nodes also have a reserve.
//!
//! Invariant: whatever some tenants hold, only their own requests wait for it or are refused.

mod resource;
mod tenant;

use std::sync::Arc;

use quorate_proto::{
    clock::Clock,
    error::{ApiError, Reason},
    limits::{
        budget::Budget,
        fair_share::{Permit, Usage},
        log_throttle::Throttle,
    },
};
use thiserror::Error;
use tokio::sync::Notify;

pub use self::{
    resource::{LARGE_MESSAGE_SIZE, Resource},
    tenant::Tenant,
};
use crate::metrics::BudgetMetrics;

/// The budgets of one node. Clones share them.
#[derive(Clone)]
pub struct Budgets {
    /// Indexed by resource.
    accounts: Arc<[Account; Resource::ALL.len()]>,
}

struct Account {
    budget: Budget<Tenant>,
    released: Notify,
    metrics: BudgetMetrics,
    warnings: Throttle,
    clock: Arc<dyn Clock>,
}

/// One tenant's access to the budgets. Cheap to clone.
#[derive(Clone)]
pub struct TenantBudgets {
    budgets: Budgets,
    tenant: Tenant,
}

/// An amount of a resource, released on drop.
pub struct BudgetPermit {
    budgets: Budgets,
    resource: Resource,
    amount: usize,
    /// `None` only during the drop.
    permit: Option<Permit<Tenant>>,
}

/// A tenant has used its share of a budget.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{tenant} has used its share of this node's budget of {}", .resource.describe())]
pub struct BudgetExceeded {
    tenant: Tenant,
    resource: Resource,
}

impl Budgets {
    /// Creates unused budgets.
    #[must_use]
    pub fn new(clock: &Arc<dyn Clock>) -> Self {
        let accounts = Resource::ALL.map(|resource| Account {
            budget: Budget::new(resource.size()),
            released: Notify::new(),
            metrics: BudgetMetrics::new(resource.label()),
            warnings: Throttle::default(),
            clock: Arc::clone(clock),
        });
        Self { accounts: Arc::new(accounts) }
    }

    /// Returns the budgets as one tenant uses them.
    #[must_use]
    pub fn for_tenant(&self, tenant: Tenant) -> TenantBudgets {
        TenantBudgets { budgets: self.clone(), tenant }
    }

    fn account(&self, resource: Resource) -> &Account {
        &self.accounts[resource as usize]
    }
}

impl TenantBudgets {
    /// Returns the tenant.
    #[must_use]
    pub const fn tenant(&self) -> &Tenant {
        &self.tenant
    }

    /// Acquires `amount` of a resource.
    ///
    /// # Errors
    /// Fails if that exceeds the tenant's share.
    pub fn try_acquire(&self, resource: Resource, amount: usize) -> Result<BudgetPermit, BudgetExceeded> {
        self.grant(resource, amount).ok_or_else(|| self.refuse(resource))
    }

    /// Waits until `amount` of a resource fits in the tenant's share. Cancel-safe.
    pub(crate) async fn acquire(&self, resource: Resource, amount: usize) -> BudgetPermit {
        loop {
            // Created before the attempt, so that no release is missed.
            let released = self.budgets.account(resource).released.notified();
            if let Some(permit) = self.grant(resource, amount) {
                return permit;
            }
            released.await;
        }
    }

    /// Checks that the tenant holds less than half of what it may. The other half is for work that
    /// has already started.
    pub(crate) fn check_headroom(&self, resource: Resource) -> Result<(), BudgetExceeded> {
        let Usage { held, available } =
            self.budgets.account(resource).budget.usage(&self.tenant, self.tenant.is_privileged());
        // A share shrinks by what is taken from it, so the tenant can add only half of `available`.
        if held < available / 2 { Ok(()) } else { Err(self.refuse(resource)) }
    }

    /// Like [`Self::try_acquire`], but a failure is not recorded as a refusal.
    pub(crate) fn grant(&self, resource: Resource, amount: usize) -> Option<BudgetPermit> {
        let account = self.budgets.account(resource);
        let permit = account.budget.try_acquire(&self.tenant, self.tenant.is_privileged(), amount)?;
        account.metrics.acquired(amount);
        Some(BudgetPermit { budgets: self.budgets.clone(), resource, amount, permit: Some(permit) })
    }

    /// Records a refusal and returns its error.
    pub(crate) fn refuse(&self, resource: Resource) -> BudgetExceeded {
        let account = self.budgets.account(resource);
        account.metrics.refused();
        // The metric has no label for the tenant, so the log tells the operator who it is.
        if account.warnings.allows(account.clock.now()) {
            tracing::warn!(tenant = %self.tenant, budget = resource.label(), "a client has used its share of a budget");
        }
        BudgetExceeded { tenant: self.tenant.clone(), resource }
    }
}

impl Drop for BudgetPermit {
    fn drop(&mut self) {
        let account = self.budgets.account(self.resource);
        // Release first, so that the woken requests find the amount free.
        drop(self.permit.take());
        account.metrics.released(self.amount);
        account.released.notify_waiters();
    }
}

impl BudgetExceeded {
    /// Converts to the error of an HTTP request, which has status 429.
    #[must_use]
    pub fn to_too_many_requests(&self) -> ApiError {
        let hint = match self.resource.is_long_lived() {
            true => "close some of them, or use another node",
            false => "try again, or use another node",
        };
        ApiError::new(Reason::TooManyRequests, "request rejected", self.to_string()).hint(hint)
    }
}

/// Converts to the error of a QUIC request.
impl From<BudgetExceeded> for ApiError {
    fn from(exceeded: BudgetExceeded) -> Self {
        let error = exceeded.to_too_many_requests();
        if exceeded.resource.is_long_lived() {
            return error;
        }
        // QUIC has no `Retry-After`. This is the reason on which clients of every release retry.
        Self { reason: Reason::Unavailable, ..error }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;
    use quorate_proto::testing::FakeClock;

    use super::*;

    /// The size of the largest request body.
    const BODY: usize = 3 << 19;

    fn budgets() -> Budgets {
        let clock: Arc<dyn Clock> = Arc::new(FakeClock::default());
        Budgets::new(&clock)
    }

    fn tenant(budgets: &Budgets, number: usize) -> TenantBudgets {
        budgets.for_tenant(Tenant::Namespace(format!("team-{number}").into()))
    }

    fn take_all(tenant: &TenantBudgets, resource: Resource, amount: usize) -> Vec<BudgetPermit> {
        std::iter::from_fn(|| tenant.grant(resource, amount)).collect()
    }

    #[test]
    fn twenty_greedy_tenants_starve_nobody() {
        for resource in Resource::ALL {
            let budgets = budgets();
            let amount = if resource.size().shared > BODY { BODY } else { 1 };
            let _held: Vec<_> = (0..20).map(|number| take_all(&tenant(&budgets, number), resource, amount)).collect();
            assert!(tenant(&budgets, 0).try_acquire(resource, amount).is_err(), "{resource:?}");
            assert!(tenant(&budgets, 20).try_acquire(resource, amount).is_ok(), "{resource:?}");
        }
    }

    #[test]
    fn administrators_and_nodes_are_served_whatever_tenants_hold() {
        let budgets = budgets();
        let _held: Vec<_> =
            (0..100).map(|number| take_all(&tenant(&budgets, number), Resource::RequestBodies, BODY)).collect();
        assert!(tenant(&budgets, 100).try_acquire(Resource::RequestBodies, BODY).is_err());
        for tenant in [Tenant::Administrator("root".into()), Tenant::Node(quorate_proto::ids::NodeId(1))] {
            assert!(budgets.for_tenant(tenant).try_acquire(Resource::RequestBodies, BODY).is_ok());
        }
    }

    #[test]
    fn refusal_names_the_tenant_and_the_limit() {
        let tenant = tenant(&budgets(), 1);
        let watches = take_all(&tenant, Resource::Watches, 1);
        assert_eq!(watches.len(), 20_200);
        let error = ApiError::from(tenant.try_acquire(Resource::Watches, 1).err().unwrap());
        assert_eq!(error.because, "namespace `team-1` has used its share of this node's budget of 40000 watches");
        assert_eq!(error.reason, Reason::TooManyRequests);
        assert_eq!(ApiError::from(tenant.refuse(Resource::Requests)).reason, Reason::Unavailable);
    }

    #[test]
    fn waiting_request_continues_after_a_release() {
        let tenant = tenant(&budgets(), 1);
        let mut held = take_all(&tenant, Resource::RequestBodies, BODY);
        let mut waiting = pin!(tenant.acquire(Resource::RequestBodies, BODY));
        assert!(waiting.as_mut().now_or_never().is_none());
        held.pop();
        assert!(waiting.as_mut().now_or_never().is_some());
    }
}
