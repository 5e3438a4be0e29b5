//! Audit events, in the `audit.k8s.io/v1` format at the `Metadata` level.
//!
//! The policy is fixed. It records every refusal, every change, and every read that exposes
//! secrets. It omits other reads and routine high-volume writes, which would rotate the rest away.
//!
//! Invariant: an event never contains a request body, a response body or a token. Only an
//! administrator's request is executed without room for its event in the queue.

use std::sync::Arc;

use quorate_proto::{
    clock::{Clock, Timestamp},
    error::ApiError,
    random::Random,
};
use serde_json::{Value, json};

use crate::{
    backend::{Attributes, User, UserInfo},
    budgets::{BudgetExceeded, BudgetPermit, Budgets, Resource, Tenant, TenantBudgets},
    errors::{http_status, truncate},
    metrics::RequestTimer,
};

/// Maximum number of characters of a request URI or an impersonated name in an event.
const MAX_URI_CHARS: usize = 1024;

/// Maximum number of characters of a name in an event, which is that of a valid object name.
const MAX_NAME_CHARS: usize = 253;

/// The API groups and resources whose requests are recorded only if they are refused.
const ROUTINE: [(&str, &str); 4] =
    [("", "events"), ("events.k8s.io", "events"), ("coordination.k8s.io", "leases"), ("quorate.dev", "keys")];

/// The destination of audit events.
pub trait AuditSink: Send + Sync + 'static {
    /// Accepts one event, a JSON object without line breaks, and keeps `permit` until the event is
    /// written. Must not block.
    fn record(&self, event: String, permit: BudgetPermit);

    /// Counts an event that its tenant had no room for in the queue. Must not block.
    fn count_omitted(&self, tenant: &Tenant);
}

/// The audit event and the metrics of a request in progress. It emits the event when it is dropped,
/// so that a request is recorded even if its client disconnects before the outcome is known.
#[derive(Default)]
pub(crate) struct RequestRecord {
    event: Option<Box<Pending>>,
    timer: Option<RequestTimer>,
}

struct Pending {
    sink: Arc<dyn AuditSink>,
    budgets: TenantBudgets,
    /// The event's place in the queue, if the tenant had one left.
    permit: Option<BudgetPermit>,
    clock: Arc<dyn Clock>,
    random: Arc<dyn Random>,
    user: Arc<User>,
    attributes: Attributes,
    uri: Option<String>,
    received: Timestamp,
    code: Option<u16>,
}

impl RequestRecord {
    pub(super) fn new(
        sink: Option<&Arc<dyn AuditSink>>,
        budgets: &Budgets,
        user: &Arc<User>,
        attributes: &Attributes,
        uri: Option<&str>,
        clock: &Arc<dyn Clock>,
        random: &Arc<dyn Random>,
    ) -> Self {
        let is_routine = user.authorized.is_some() && is_routine(attributes);
        let event = sink.filter(|_| !is_routine).map(|sink| {
            let budgets = budgets.for_tenant(Tenant::from_user(user));
            let permit = budgets.grant(Resource::AuditEvents, 1);
            Box::new(Pending {
                sink: Arc::clone(sink),
                budgets,
                permit,
                clock: Arc::clone(clock),
                random: Arc::clone(random),
                user: Arc::clone(user),
                attributes: attributes.clone(),
                uri: uri.map(|uri| uri.chars().take(MAX_URI_CHARS).collect()),
                received: clock.wall(),
                code: None,
            })
        });
        Self { event, timer: Some(RequestTimer::start(attributes, clock)) }
    }

    /// Returns the record if its request may be executed. A tenant that has filled its share of the
    /// queue is refused, because it could otherwise act without a trace. An administrator is not,
    /// so that a stalled disk does not prevent the repair.
    pub(crate) fn require_room(self) -> Result<Self, BudgetExceeded> {
        let exceeded = match &self.event {
            Some(pending) if pending.permit.is_none() && !pending.budgets.tenant().is_privileged() => {
                pending.budgets.refuse(Resource::AuditEvents)
            }
            _ => return Ok(self),
        };
        self.finish(429);
        Err(exceeded)
    }

    /// Records the outcome as an HTTP status code.
    pub(crate) fn finish(mut self, code: u16) {
        if let Some(pending) = &mut self.event {
            pending.code = Some(code);
        }
        if let Some(timer) = self.timer {
            timer.finish(code);
        }
    }

    /// Records the outcome as an error, or as success if there is none.
    pub(crate) fn complete(self, error: Option<&ApiError>) {
        self.finish(error.map_or(200, |error| http_status(error.reason).0.as_u16()));
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        match self.permit.take() {
            Some(permit) => self.sink.record(self.event().to_string(), permit),
            None => self.sink.count_omitted(self.budgets.tenant()),
        }
    }
}

impl Pending {
    fn event(&self) -> Value {
        let User { info, impersonator, source, authorized, created, .. } = &*self.user;
        let Attributes { verb, group, resource, subresource, namespace, name, path } = &self.attributes;
        let decision = if authorized.is_some() { "allow" } else { "forbid" };
        let mut event = json!({
            "kind": "Event", "apiVersion": "audit.k8s.io/v1", "level": "Metadata", "auditID": self.random.uid(),
            "stage": if self.code.is_some() { "ResponseComplete" } else { "RequestReceived" },
            "verb": truncate(verb), "user": **impersonator.as_ref().unwrap_or(info),
            "requestReceivedTimestamp": format!("{:.6}", self.received),
            "stageTimestamp": format!("{:.6}", self.clock.wall()),
            "annotations": {"authorization.k8s.io/decision": decision},
        });
        let name = created.get().filter(|_| name.is_empty()).unwrap_or(name);
        let fields = [
            ("apiGroup", group),
            ("resource", resource),
            ("subresource", subresource),
            ("namespace", namespace),
            ("name", name),
        ];
        let fields = fields.into_iter().filter(|(_, value)| !value.is_empty());
        let object: Value =
            fields.map(|(field, value)| (field, value.chars().take(MAX_NAME_CHARS).collect::<String>())).collect();
        let optional = [
            ("requestURI", self.uri.as_deref().map(Value::from)),
            ("impersonatedUser", impersonator.as_ref().map(|_| impersonated_user(info))),
            ("sourceIPs", source.map(|address| json!([address]))),
            ("objectRef", (path.is_none() && !resource.is_empty()).then_some(object)),
            ("responseStatus", self.code.map(|code| json!({"code": code}))),
        ];
        for (field, value) in optional {
            if let Some(value) = value {
                event[field] = value;
            }
        }
        event
    }
}

/// Describes an impersonated identity, whose name the client has chosen.
fn impersonated_user(info: &UserInfo) -> Value {
    let mut user = json!(info);
    user["username"] = info.username.chars().take(MAX_URI_CHARS).collect::<String>().into();
    user
}

/// Returns whether an allowed request is left out of the log.
fn is_routine(Attributes { verb, group, resource, subresource, path, .. }: &Attributes) -> bool {
    let is_read = matches!(verb.as_str(), "get" | "list" | "watch");
    let is_sensitive = group.is_empty() && (resource == "secrets" || subresource == "proxy");
    let is_review = matches!(group.as_str(), "authentication.k8s.io" | "authorization.k8s.io");
    // The request that imports an uploaded image is recorded, but not each chunk.
    let is_upload = group == "quorate.dev" && subresource == "upload";
    path.is_some() || is_read && !is_sensitive || is_review || is_upload || ROUTINE.contains(&(group, resource))
}
