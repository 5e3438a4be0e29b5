//! The identity of a piece of work, by which a later run recognises it (pure).

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use quorate_objects::{
    backstop::{Component, Work},
    kinds::PODS,
    object::Owner,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::kv::key::Key;
use serde::{Deserialize, Serialize};

/// The label that tells the templates of a DaemonSet or a StatefulSet apart.
const REVISION_LABEL: &str = "controller-revision-hash";

/// The place of a crash.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Site {
    pub component: Component,
    /// `None` for a pass over many objects.
    pub object: Option<ObjectVersion>,
}

/// What the author of an object has written.
///
/// The pods of one template count as one object. Each replica would otherwise cost its own crashes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ObjectVersion {
    namespace: Option<String>,
    subject: Subject,
    /// Comparable only within one version of the program.
    fingerprint: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum Subject {
    Object { key: String },
    PodsOf { controller_uid: String },
}

impl Site {
    pub(super) fn of(work: &Work) -> Self {
        Self { component: work.component, object: work.object.as_deref().map(ObjectVersion::of) }
    }

    /// Returns whether this is the site of a component's work on an object.
    pub(super) fn covers(&self, component: Component, stored: &Stored) -> bool {
        self.component == component && self.object.as_ref().is_some_and(|version| version.matches(stored))
    }
}

impl ObjectVersion {
    fn of(stored: &Stored) -> Self {
        let namespace = stored.key.namespace().map(str::to_owned);
        Self { namespace, subject: Subject::of(stored), fingerprint: fingerprint(stored) }
    }

    /// Compares the cheapest part first, because every object of the component is tested.
    fn matches(&self, stored: &Stored) -> bool {
        self.namespace.as_deref() == stored.key.namespace()
            && self.subject == Subject::of(stored)
            && self.fingerprint == fingerprint(stored)
    }

    /// Names the object, unless it has since been changed or deleted.
    pub(super) fn describe_if_present(&self, snapshot: &Snapshot) -> Option<String> {
        let namespace = self.namespace.as_deref();
        let name = match &self.subject {
            Subject::Object { key } => {
                let stored = snapshot.get(&Key::parse(key).ok()?).filter(|stored| self.matches(stored))?;
                format!("{} {}", stored.object.unparsed().kind(), stored.key.name())
            }
            Subject::PodsOf { .. } => {
                let pod = snapshot.list_in(&PODS, namespace?).find(|pod| self.matches(pod))?;
                let Owner { kind, name, .. } = pod_controller(pod)?;
                format!("the pods of {kind} {name}")
            }
        };
        Some(match namespace {
            Some(namespace) => format!("{name} in {namespace}"),
            None => name,
        })
    }
}

impl Subject {
    fn of(stored: &Stored) -> Self {
        match pod_controller(stored) {
            Some(controller) => Self::PodsOf { controller_uid: controller.uid },
            None => Self::Object { key: stored.key.to_string() },
        }
    }
}

fn pod_controller(stored: &Stored) -> Option<Owner> {
    stored.object.controller().filter(|_| PODS.matches_key(&stored.key))
}

/// Hashes what a user can change. The status is left out, because other components keep writing it.
/// A deletion counts as a change, so that the component tries to clean up.
fn fingerprint(stored: &Stored) -> u64 {
    let mut hasher = DefaultHasher::new();
    let mut object = stored.object.unparsed();
    if pod_controller(stored).is_some() {
        object.label(REVISION_LABEL).hash(&mut hasher);
        object.is_terminating().hash(&mut hasher);
    } else {
        object.unset(&["status"]);
        object.unset(&["metadata", "managedFields"]);
        object.to_document().0.hash(&mut hasher);
    }
    hasher.finish()
}

#[cfg(test)]
pub(super) mod tests {
    use std::sync::Arc;

    use quorate_objects::object::Object;
    use quorate_proto::kv::txn::Revision;
    use serde_json::{Value, json};

    use super::*;

    fn pod(name: &str, patch: &Value) -> Stored {
        let metadata = json!({"name": name, "namespace": "lab", "uid": name});
        let mut pod = Object::from_value(json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata})).unwrap();
        pod.merge(patch);
        Stored::from_object(PODS.key(Some("lab"), name).unwrap(), pod, Revision(1), Revision(1))
    }

    fn site_of(stored: Stored) -> Site {
        Site::of(&Work { component: Component::Agent, object: Some(Arc::new(stored)) })
    }

    pub(crate) fn agent_on(name: &str) -> Site {
        site_of(pod(name, &json!({})))
    }

    #[test]
    fn only_an_edit_or_a_deletion_changes_an_object() {
        let site = agent_on("web");
        for (patch, is_covered) in [
            (json!({"status": {"phase": "Pending"}}), true),
            (json!({"metadata": {"managedFields": [{"manager": "agent"}]}}), true),
            (json!({"metadata": {"annotations": {"retry": "1"}}}), false),
            (json!({"metadata": {"deletionTimestamp": "2027-01-01T00:00:00Z"}}), false),
            (json!({"metadata": {"uid": "created again"}}), false),
            (json!({"spec": {"hostname": "other"}}), false),
        ] {
            assert_eq!(site.covers(Component::Agent, &pod("web", &patch)), is_covered, "{patch}");
        }
        assert!(!site.covers(Component::Scheduler, &pod("web", &json!({}))));
    }

    #[test]
    fn pods_of_one_template_are_one_object() {
        let replica = |name: &str, owner: &str, revision: &str| {
            let owner =
                json!({"apiVersion": "apps/v1", "kind": "DaemonSet", "name": owner, "uid": owner, "controller": true});
            pod(name, &json!({"metadata": {"ownerReferences": [owner], "labels": {REVISION_LABEL: revision}}}))
        };
        let site = site_of(replica("a", "web", "1"));
        assert!(site.covers(Component::Agent, &replica("b", "web", "1")));
        assert!(!site.covers(Component::Agent, &replica("b", "web", "2")));
        assert!(!site.covers(Component::Agent, &replica("b", "db", "1")));

        let (version, mut snapshot) = (site.object.unwrap(), Snapshot::default());
        assert_eq!(version.describe_if_present(&snapshot), None);
        let sibling = replica("b", "web", "1");
        snapshot.replace(&sibling.key.clone(), Some(sibling));
        assert_eq!(version.describe_if_present(&snapshot).unwrap(), "the pods of DaemonSet web in lab");
    }
}
