//! Pod events and their rate limit (pure).
//!
//! Events use the Kubernetes reasons. A pod that fails continuously emits an initial burst and then
//! one event per minute.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use quorate_proto::{clock::Instant, kv::txn::Document, rpc::StatusUpdate};
use quorate_runtime::PodRef;
use serde_json::{Value, json};

/// Maximum size of a reported message. It can quote the pod's spec, and an event that the API server refuses
/// as too large would hold up the updates of all pods.
const MAX_MESSAGE_BYTES: usize = 16 << 10;

/// Maximum burst of events per pod, as in the kubelet.
const BURST: u32 = 25;
/// Interval at which the token bucket gains one event.
const REFILL_INTERVAL: Duration = Duration::from_secs(60);
/// An identical event is suppressed for this long.
const DEDUP_WINDOW: Duration = Duration::from_secs(300);

/// A Kubernetes event about a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Event {
    pub(crate) warning: bool,
    pub(crate) reason: &'static str,
    pub(crate) message: String,
    /// The `fieldPath`, such as `spec.containers{web}`. Empty for the pod as a whole.
    pub(crate) field: String,
}

impl Event {
    pub(crate) fn normal(reason: &'static str, message: impl Into<String>) -> Self {
        Self { warning: false, reason, message: message.into(), field: String::new() }
    }

    pub(crate) fn warning(reason: &'static str, message: impl Into<String>) -> Self {
        Self { warning: true, reason, message: message.into(), field: String::new() }
    }

    pub(crate) fn with_field_path(mut self, field: &str) -> Self {
        field.clone_into(&mut self.field);
        self
    }

    /// Converts the event to a `StatusUpdate` for a pod on `node`.
    pub(crate) fn to_update(&self, pod: &PodRef, node: &str) -> StatusUpdate {
        let PodRef { namespace, name, uid } = pod;
        let mut object = json!({"apiVersion": "v1", "kind": "Pod", "namespace": namespace, "name": name, "uid": uid});
        if !self.field.is_empty() {
            object["fieldPath"] = json!(self.field);
        }
        let event: Value = json!({
            "apiVersion": "v1",
            "kind": "Event",
            "metadata": {"namespace": namespace},
            "involvedObject": object,
            "type": if self.warning { "Warning" } else { "Normal" },
            "reason": self.reason,
            "message": &self.message[..self.message.floor_char_boundary(MAX_MESSAGE_BYTES)],
            // Tools select the events of nodes by this source.
            "source": {"component": "kubelet", "host": node},
            "reportingComponent": "quorate-agent",
            "reportingInstance": node,
        });
        StatusUpdate::Event { event: Document(Bytes::from(event.to_string())) }
    }
}

/// Per-pod token bucket that also suppresses duplicate events.
#[derive(Debug, Clone)]
pub(crate) struct EventRateLimiter {
    tokens: u32,
    refilled: Instant,
    last_emitted: BTreeMap<(&'static str, String), Instant>,
}

impl EventRateLimiter {
    pub(crate) const fn new(now: Instant) -> Self {
        Self { tokens: BURST, refilled: now, last_emitted: BTreeMap::new() }
    }

    /// Returns whether the event may be emitted, and consumes a token if so.
    pub(crate) fn allows(&mut self, event: &Event, now: Instant) -> bool {
        let refills = u32::try_from(now.since(self.refilled).as_secs() / REFILL_INTERVAL.as_secs()).unwrap_or(BURST);
        if refills > 0 {
            self.tokens = self.tokens.saturating_add(refills).min(BURST);
            self.refilled = now;
        }
        self.last_emitted.retain(|_, at| now.since(*at) < DEDUP_WINDOW);
        let key = (event.reason, format!("{}{}", event.field, event.message));
        if self.tokens == 0 || self.last_emitted.contains_key(&key) {
            return false;
        }
        self.tokens -= 1;
        self.last_emitted.insert(key, now);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant(Duration::from_secs(seconds))
    }

    #[test]
    fn duplicate_event_is_suppressed_for_five_minutes() {
        let mut limiter = EventRateLimiter::new(at(0));
        let event = Event::warning("BackOff", "Back-off restarting failed container");
        assert!(limiter.allows(&event, at(0)));
        assert!(!limiter.allows(&event, at(299)));
        assert!(limiter.allows(&event, at(300)));
    }

    #[test]
    fn events_are_limited_to_one_per_minute_after_burst() {
        let mut limiter = EventRateLimiter::new(at(0));
        let count_allowed = |limiter: &mut EventRateLimiter, now| {
            (0..100).filter(|n| limiter.allows(&Event::warning("Unhealthy", format!("{n} at {now:?}")), now)).count()
        };
        assert_eq!(count_allowed(&mut limiter, at(0)), 25);
        assert_eq!(count_allowed(&mut limiter, at(59)), 0);
        assert_eq!(count_allowed(&mut limiter, at(60)), 1);
    }
}
