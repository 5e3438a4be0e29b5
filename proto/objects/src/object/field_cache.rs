//! What is asked of every object whenever anything changes, read once.
//!
//! Controllers, agents, names and routes look at all pods after each change, and what is stored stays as it is. To find the same fields by
//! their names each time would be most of what such a look takes.
//!
//! Invariant: a gist says what its document says, since whoever changes that forgets it; objects are equal if their documents are, whatever
//! was asked of either.

use std::{
    net::Ipv4Addr,
    sync::{Arc, OnceLock},
};

use quorate_proto::clock::Timestamp;
use serde_json::Value;

use super::Object;
use crate::{kinds::EVENTS, pod::LOST};

/// What is asked of an object again and again.
#[derive(Debug)]
pub(crate) struct Gist {
    /// Someone asked for its deletion.
    pub(crate) terminating: bool,
    /// It names owners.
    pub(crate) owned: bool,
    /// The uid of the owner that manages it.
    pub(crate) controller: Option<Box<str>>,
    /// The node a pod is bound to.
    pub(crate) node: Option<Box<str>>,
    /// A pod's own address.
    pub(crate) address: Option<Ipv4Addr>,
    /// Whether a pod has ended, is ready, or is lost with its node: see [`crate::pod`].
    pub(crate) finished: bool,
    pub(crate) ready: bool,
    pub(crate) lost: bool,
    /// When an event happened last.
    pub(crate) happened: Option<Timestamp>,
}

impl Gist {
    fn of(object: &Object) -> Self {
        let terminating = object.deletion_timestamp().is_some();
        let grace = object.at(&["metadata", "deletionGracePeriodSeconds"]).and_then(Value::as_i64);
        let ended = matches!(object.text(&["status", "phase"]), Some("Succeeded" | "Failed"));
        let manages = |owner: &&Value| owner.get("controller").and_then(Value::as_bool) == Some(true);
        let owners = object.items(&["metadata", "ownerReferences"]);
        let controller = owners.iter().find(manages);
        Self {
            terminating,
            owned: !owners.is_empty(),
            controller: said(controller.and_then(|owner| owner.get("uid")?.as_str())),
            node: said(object.text(&["spec", "nodeName"])),
            address: object.text(&["status", "podIP"]).and_then(|address| address.parse().ok()),
            finished: ended || terminating && grace == Some(0),
            ready: object.is_true("Ready"),
            lost: object.text(&["status", "reason"]) == Some(LOST),
            happened: if object.kind() == EVENTS.kind { happened(object) } else { None },
        }
    }
}

/// When an event happened last, in whichever of its fields says so.
fn happened(event: &Object) -> Option<Timestamp> {
    let fields: [&[&str]; 5] = [
        &["series", "lastObservedTime"],
        &["lastTimestamp"],
        &["eventTime"],
        &["firstTimestamp"],
        &["metadata", "creationTimestamp"],
    ];
    fields.iter().find_map(|path| event.text(path)?.parse().ok())
}

/// A text that is there and not empty.
fn said(text: Option<&str>) -> Option<Box<str>> {
    text.filter(|text| !text.is_empty()).map(Box::from)
}

/// Where an object keeps its gist, once somebody has asked for it.
#[derive(Debug, Clone, Default)]
pub(super) struct Memo(OnceLock<Arc<Gist>>);

impl Memo {
    pub(super) fn of(&self, object: &Object) -> &Gist {
        self.0.get_or_init(|| Arc::new(Gist::of(object)))
    }
}

impl PartialEq for Memo {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Memo {}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::pod::{address, is_finished, is_lost, is_ready, node_name};

    fn pod() -> Object {
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web"}, "spec": {"nodeName": ""}});
        Object::from_value(pod).unwrap()
    }

    #[test]
    fn an_object_that_was_changed_says_what_it_says_by_then() {
        let mut pod = pod();
        assert_eq!((node_name(&pod), address(&pod), pod.controller_uid()), (None, None, None));
        assert!(!pod.is_terminating() && !is_finished(&pod) && !is_ready(&pod) && !is_lost(&pod));

        pod.set(&["spec", "nodeName"], "n1");
        assert_eq!(node_name(&pod), Some("n1"));
        let owners = json!([{"uid": "other"}, {"uid": "set", "controller": true}]);
        pod.merge(&json!({
            "metadata": {"ownerReferences": owners, "deletionTimestamp": "2027-01-15T08:00:00Z"},
            "status": {"podIP": "10.214.1.5", "reason": LOST, "conditions": [{"type": "Ready", "status": "True"}]},
        }));
        assert_eq!((address(&pod), pod.controller_uid()), (Some(Ipv4Addr::new(10, 214, 1, 5)), Some("set")));
        assert!(pod.is_terminating() && !is_finished(&pod) && is_ready(&pod) && is_lost(&pod));

        let mut ended = pod.clone();
        ended.set(&["metadata", "deletionGracePeriodSeconds"], 0);
        assert!(is_finished(&ended) && !is_finished(&pod));
        ended.unset(&["metadata", "deletionTimestamp"]);
        assert!(!is_finished(&ended) && !ended.is_terminating());
    }

    #[test]
    fn objects_are_equal_whatever_was_asked_of_either() {
        let asked = pod();
        assert!(!is_ready(&asked));
        assert_eq!(asked, pod());
    }
}
