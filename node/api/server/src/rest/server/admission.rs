//! Counts a connection and its requests towards the budgets of their user.
//!
//! Invariant: an authenticated request holds one permit, as a request, a watch or a stream, from
//! before it is authorized until its response has been produced.

use http_body_util::BodyExt as _;
use hyper::body::Body as _;

use crate::{
    backend::{Attributes, User},
    budgets::{BudgetExceeded, BudgetPermit, Resource, Tenant, TenantBudgets},
    rest::{handler::RestHandler, response::Reply},
};

impl RestHandler {
    /// Returns the budgets of the user whom this request is authorized for.
    pub(crate) fn budgets(&self) -> TenantBudgets {
        self.backend.api().access().budgets().for_tenant(Tenant::from_caller(&self.user))
    }

    /// Counts a request of `user`, and the connection if this is its first.
    pub(crate) fn count_request(&self, user: &User, resource: Resource) -> Result<BudgetPermit, BudgetExceeded> {
        let budgets = self.backend.api().access().budgets().for_tenant(Tenant::from_user(user));
        self.backend.count_connection(&budgets)?;
        budgets.try_acquire(resource, 1)
    }
}

/// Returns the resource that a request counts as.
pub(crate) fn resource_for(attributes: &Attributes) -> Resource {
    match (attributes.verb.as_str(), attributes.subresource.as_str()) {
        ("watch", _) => Resource::Watches,
        (_, "log" | "exec" | "attach" | "portforward" | "proxy") => Resource::Streams,
        _ => Resource::Requests,
    }
}

/// Keeps `permit` until the body of a streamed response is dropped.
pub(crate) fn hold_until_sent(reply: Reply, permit: Option<BudgetPermit>) -> Reply {
    let is_complete = reply.body().size_hint().exact().is_some();
    let Some(permit) = permit.filter(|_| !is_complete) else { return reply };
    // The body owns this closure, and the closure owns the permit.
    let pass_error = move |error: std::io::Error| {
        let _held = &permit;
        error
    };
    reply.map(|body| body.map_err(pass_error).boxed_unsync())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_running_requests_do_not_count_as_requests_in_flight() {
        for (verb, resource, expected) in [
            ("watch", "pods", Resource::Watches),
            ("get", "pods/log", Resource::Streams),
            ("create", "pods/exec", Resource::Streams),
            ("get", "services/proxy", Resource::Streams),
            ("list", "pods", Resource::Requests),
            ("patch", "pods/status", Resource::Requests),
        ] {
            assert_eq!(resource_for(&Attributes::new(verb, "", resource)), expected, "{verb} {resource}");
        }
    }
}
