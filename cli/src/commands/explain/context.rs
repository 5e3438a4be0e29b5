//! Cluster snapshot and output tree for `quorate explain why`.
//!
//! Each line is indented below the line that it explains.

use std::fmt::Write as _;

use quorate_objects::{
    accessors::Condition,
    kinds::{EVENTS, Kind, NODES, PODS, SERVICES},
    meta::age,
    object::Object,
    snapshot::Snapshot,
};
use quorate_proto::{clock::Timestamp, kv::txn::Txn};

use super::{network_policy, node, pod, service, workload};
use crate::{
    commands::events,
    output::{escape_control_chars, object_name},
    resource::targets::Target,
};

/// Maximum number of warning events shown per object, newest first.
const MAX_WARNINGS: usize = 2;

/// A snapshot of all objects that an explanation may refer to.
pub(super) struct ExplainContext {
    pub(super) objects: Snapshot,
    pub(super) now: Timestamp,
    /// The pod that `--from` names.
    pub(super) client: Option<Object>,
    /// The cause of a failure to list NetworkPolicies.
    pub(super) policy_error: Option<String>,
}

/// The output text, in which each cause is indented below its effect.
#[derive(Debug, Default)]
pub(super) struct Explanation(String);

impl Explanation {
    pub(super) fn line(&mut self, depth: usize, text: &str) {
        // Writing to a `String` cannot fail.
        let _ = writeln!(self.0, "{}{}", "  ".repeat(depth), escape_control_chars(text.trim_end()));
    }
}

impl ExplainContext {
    pub(super) fn new(now: Timestamp) -> Self {
        Self { objects: Snapshot::default(), now, client: None, policy_error: None }
    }

    /// Adds an object. One without a valid store key comes from a newer version and is skipped,
    /// because no known kind refers to it.
    pub(super) fn add(&mut self, kind: &Kind, object: &Object) {
        if let Ok(key) = kind.key(object.namespace(), object.name())
            && let Err(error) = self.objects.commit(&Txn::new().put(key, object.to_document()))
        {
            tracing::debug!(?error, "failed to add object to the explanation context");
        }
    }

    /// Renders the full explanation of an object.
    pub(super) fn explain(&self, object: &Object) -> String {
        let mut explanation = Explanation::default();
        match Kind::from_type_meta(object.api_version(), object.kind()) {
            Some(kind) if kind == &PODS => pod::explain(self, object, 0, &mut explanation),
            Some(kind) if kind == &NODES => node::explain(self, object, 0, &mut explanation),
            Some(kind) if kind == &SERVICES => service::explain(self, object, &mut explanation),
            _ => workload::explain(self, object, 0, &mut explanation),
        }
        match (&self.client, &self.policy_error) {
            (Some(_), Some(cause)) => explanation.line(1, &format!("failed to list NetworkPolicies: {cause}")),
            (client, _) => network_policy::explain(&self.objects, object, client.as_ref(), &mut explanation),
        }
        explanation.0
    }

    /// Formats the time elapsed since `time`.
    pub(super) fn ago(&self, time: Option<&str>) -> String {
        format!("{} ago", age::since(time, self.now))
    }

    /// Appends the most recent warning events of an object.
    pub(super) fn append_warnings(&self, object: &Object, depth: usize, explanation: &mut Explanation) {
        let Some(kind) = Kind::from_type_meta(object.api_version(), object.kind()) else { return };
        let target = Target { kind, name: Some(object.name().to_owned()) };
        let about = |event: &&Object| {
            event.text(&["type"]) == Some("Warning")
                && event.namespace().unwrap_or("default") == object.namespace().unwrap_or("default")
                && events::is_about(event, &target)
                && event.text(&["involvedObject", "uid"]).is_none_or(|uid| uid.is_empty() || uid == object.uid())
        };
        let mut warnings: Vec<Object> =
            self.objects.list(&EVENTS).map(|stored| &stored.object).filter(about).cloned().collect();
        events::sort_oldest_first(&mut warnings);
        for event in warnings.iter().rev().take(MAX_WARNINGS) {
            let text = |field: &str| event.text(&[field]).unwrap_or_default();
            explanation.line(
                depth,
                &format!("{}: {}: {}", events::format_age(event, self.now), text("reason"), text("message")),
            );
        }
    }
}

/// Returns a condition's message, or its reason if it has no message.
pub(super) fn condition_message(condition: Condition<'_>) -> &str {
    [condition.message(), condition.reason()]
        .into_iter()
        .flatten()
        .find(|text| !text.is_empty())
        .unwrap_or("no reason given")
}

/// Describes a terminating object and the finalizers that block its deletion.
pub(super) fn termination_summary(context: &ExplainContext, object: &Object) -> Option<String> {
    let since = age::since(Some(object.deletion_timestamp()?), context.now);
    let finalizers = object.finalizers();
    let blocked_by =
        if finalizers.is_empty() { String::new() } else { format!(", blocked by {}", finalizers.join(", ")) };
    Some(format!("{} has been terminating for {since}{blocked_by}", object_name(object)))
}
