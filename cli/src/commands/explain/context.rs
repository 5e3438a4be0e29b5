//! What there is around an object, and the story as it grows.
//!
//! Invariant: a line stands under the one that it explains.

use std::fmt::Write as _;

use quorate_objects::{
    kinds::{EVENTS, Kind, NODES, PODS, SERVICES},
    meta::age,
    object::Object,
    snapshot::Snapshot,
};
use quorate_proto::{clock::Timestamp, kv::txn::Txn};
use serde_json::Value;

use super::{node, pod, service, workload};
use crate::{
    commands::events,
    output::{harmless, object_name},
    resource::targets::Target,
};

/// So many warnings are told of one object: the newest.
const WARNINGS: usize = 2;

/// Everything that a story may lead to, at one moment.
pub(super) struct Scene {
    pub(super) objects: Snapshot,
    pub(super) now: Timestamp,
}

/// Lines, each some steps below what it explains.
#[derive(Debug, Default)]
pub(super) struct Story(String);

impl Story {
    pub(super) fn tell(&mut self, depth: usize, text: &str) {
        // Writing to memory does not fail.
        let _ = writeln!(self.0, "{}{}", "  ".repeat(depth), harmless(text.trim_end()));
    }
}

impl Scene {
    pub(super) fn new(now: Timestamp) -> Self {
        Self { objects: Snapshot::default(), now }
    }

    /// Adds an object. One that has no place in the store is from a newer version, and nothing that is known here leads to it.
    pub(super) fn add(&mut self, kind: &Kind, object: &Object) {
        if let Ok(key) = kind.key(object.namespace(), object.name())
            && let Err(error) = self.objects.commit(&Txn::new().put(key, object.to_document()))
        {
            tracing::debug!(?error, "an object is left out of the story");
        }
    }

    /// The whole story of an object.
    pub(super) fn story(&self, object: &Object) -> String {
        let mut story = Story::default();
        match Kind::of(object.api_version(), object.kind()) {
            Some(&PODS) => pod::tell(self, object, 0, &mut story),
            Some(&NODES) => node::tell(self, object, 0, &mut story),
            Some(&SERVICES) => service::tell(self, object, &mut story),
            _ => workload::tell(self, object, 0, &mut story),
        }
        story.0
    }

    /// How long ago something was.
    pub(super) fn ago(&self, time: Option<&str>) -> String {
        format!("{} ago", age::since(time, self.now))
    }

    /// The newest warnings about an object.
    pub(super) fn warnings(&self, object: &Object, depth: usize, story: &mut Story) {
        let Some(kind) = Kind::of(object.api_version(), object.kind()) else { return };
        let target = Target { kind, name: Some(object.name().to_owned()) };
        let about = |event: &&Object| {
            event.text(&["type"]) == Some("Warning")
                && event.namespace().unwrap_or("default") == object.namespace().unwrap_or("default")
                && events::is_about(event, &target)
                && event.text(&["involvedObject", "uid"]).is_none_or(|uid| uid.is_empty() || uid == object.uid())
        };
        let mut warnings: Vec<Object> =
            self.objects.list(&EVENTS).map(|stored| &stored.object).filter(about).cloned().collect();
        events::oldest_first(&mut warnings);
        for event in warnings.iter().rev().take(WARNINGS) {
            let text = |field: &str| event.text(&[field]).unwrap_or_default();
            story.tell(depth, &format!("{}: {}: {}", events::seen(event, self.now), text("reason"), text("message")));
        }
    }
}

/// Says of a condition why it is as it is: its message, or else its reason.
pub(super) fn because(condition: &Value) -> &str {
    let text = |field: &str| condition.get(field).and_then(Value::as_str).filter(|text| !text.is_empty());
    text("message").or_else(|| text("reason")).unwrap_or("it does not say why")
}

/// That an object is on its way out, and what holds it.
pub(super) fn leaving(scene: &Scene, object: &Object) -> Option<String> {
    let since = age::since(Some(object.deletion_timestamp()?), scene.now);
    let finalizers = object.finalizers();
    let held = if finalizers.is_empty() { String::new() } else { format!(", and held by {}", finalizers.join(", ")) };
    Some(format!("{} has been ending for {since}{held}", object_name(object)))
}
