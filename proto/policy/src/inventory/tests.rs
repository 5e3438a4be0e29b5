//! Tests of the inventory and its enforcement.

use quorate_objects::{
    kinds::{CONFIGMAPS, CRONJOBS, NAMESPACES, NODES, PODS, REPLICASETS, SECRETS, STATEFULSETS},
    object::Object,
};
use serde_json::{Value, json};

use super::*;
use crate::workload::rollout;

fn object(kind: &Kind, patch: &Value) -> Object {
    let empty = json!({"apiVersion": kind.api_version(), "kind": kind.kind, "metadata": {"name": "x"}, "spec": {}});
    let mut object = Object::from_value(empty).unwrap();
    object.merge(patch);
    object
}

/// Returns an object that has an entry's key with `value`.
fn with_key(kind: &Kind, entry: &Entry, value: &str) -> Object {
    let key = entry.key;
    let mut result = object(kind, &json!({"status": {}}));
    match entry.location {
        Location::Label => result.set(&["metadata", "labels", key], value),
        Location::Annotation => result.set(&["metadata", "annotations", key], value),
        Location::Finalizer => result.add_finalizer(key),
        Location::Taint => result.set(&["spec", "taints"], json!([{"key": key, "value": value}])),
        Location::Condition => result.set(&["status", "conditions"], json!([{"type": key, "status": value}])),
        Location::Field => result.set(&key.split('.').collect::<Vec<_>>(), value),
        Location::Object | Location::Value => panic!("`{key}` cannot be enforced as cluster-only"),
    }
    result
}

fn permissions(kind: &Kind, stored: Option<&Object>, planned: &Object, is_deletion: bool) -> Vec<&'static str> {
    let required = required_permissions(kind, stored, planned, is_deletion);
    required.iter().map(|required| required.permission.resource).collect()
}

#[test]
fn cluster_only_entries_cannot_be_added_changed_or_removed() {
    for entry in entries().filter(|entry| entry.writer == Writer::Cluster) {
        assert!(!entry.kinds.is_empty(), "{}", entry.key);
        for kind in entry.kinds {
            let absent = object(kind, &json!({"status": {}}));
            let (genuine, forged) = (with_key(kind, entry, "genuine"), with_key(kind, entry, "forged"));
            for (stored, sent) in [(&absent, &forged), (&genuine, &forged), (&genuine, &absent), (&genuine, &genuine)] {
                let mut next = sent.clone();
                let warnings = enforce(kind, Some(stored), &mut next);
                assert_eq!(&next, stored, "{}", entry.key);
                assert_eq!(warnings.len(), usize::from(sent != stored), "{}", entry.key);
                assert!(warnings.iter().all(|warning| warning.contains(entry.key)), "{warnings:?}");
            }
            let mut created = forged;
            assert_eq!(enforce(kind, None, &mut created).len(), 1, "{}", entry.key);
            assert_eq!(created, absent, "{}", entry.key);
        }
    }
}

#[test]
fn no_entry_hides_another() {
    for (index, entry) in entries().enumerate() {
        for earlier in entries().take(index).filter(|earlier| earlier.location == entry.location) {
            let shares_kind = entry.kinds.iter().any(|kind| earlier.applies_to(kind));
            assert!(!(shares_kind && earlier.matches(entry.key)), "{}", entry.key);
        }
    }
}

#[test]
fn unknown_own_keys_are_protected_only_on_nodes() {
    let labels = json!({"quorate.dev/new": "a", "x.quorate.dev/new": "a", "notquorate.dev/new": "a"});
    let sent = json!({"metadata": {"labels": labels, "annotations": {"quorate.dev/metered": "true"}}});
    let mut node = object(&NODES, &sent);
    assert_eq!(
        enforce(&NODES, Some(&object(&NODES, &json!({}))), &mut node),
        [
            "only the cluster writes the labels `quorate.dev/new`, `x.quorate.dev/new`, so the change was ignored",
            "only the cluster writes the annotation `quorate.dev/metered`, so the change was ignored",
        ]
    );
    assert_eq!(node, object(&NODES, &json!({"metadata": {"labels": {"notquorate.dev/new": "a"}}})));
    assert!(enforce(&PODS, None, &mut object(&PODS, &sent)).is_empty());
}

#[test]
fn stored_unknown_key_is_removed_only_with_a_permission() {
    let stored = object(&NODES, &json!({"metadata": {"labels": {"quorate.dev/rack": "a"}}}));
    let mut next = object(&NODES, &json!({}));
    assert!(enforce(&NODES, Some(&stored), &mut next).is_empty());
    assert_eq!(permissions(&NODES, Some(&stored), &next, false), ["noderoles"]);
}

#[test]
fn second_item_with_a_protected_key_is_discarded() {
    let conditions = |conditions: Value| object(&NODES, &json!({"status": {"conditions": conditions}}));
    let (ready, lost) = (json!({"type": "Ready", "status": "True"}), json!({"type": "Ready", "status": "Unknown"}));
    let deadlock = json!({"type": "KernelDeadlock", "status": "True"});
    let mut next = conditions(json!([lost, ready, deadlock]));
    assert_eq!(enforce(&NODES, Some(&conditions(json!([ready]))), &mut next).len(), 1);
    assert_eq!(next, conditions(json!([ready, deadlock])));
}

#[test]
fn warning_is_bounded_and_escaped() {
    let mut node = object(&NODES, &json!({}));
    for number in 0..1000 {
        node.set(&["metadata", "annotations", &format!("quorate.dev/\u{1b}{number}{}", "x".repeat(1000))], "");
    }
    let warning = enforce(&NODES, None, &mut node).concat();
    assert!(warning.len() < 2000 && warning.contains(" and 995 more") && !warning.contains('\u{1b}'), "{warning}");
}

#[test]
fn only_a_change_of_the_ingress_label_needs_its_permission() {
    let plain = object(&NODES, &json!({}));
    let labelled = object(&NODES, &json!({"metadata": {"labels": {"quorate.dev/ingress": "true"}}}));
    assert_eq!(permissions(&NODES, Some(&plain), &labelled, false), ["ingressnodes"]);
    assert_eq!(permissions(&NODES, Some(&labelled), &plain, false), ["ingressnodes"]);
    assert!(permissions(&NODES, Some(&labelled), &labelled, true).is_empty());
}

#[test]
fn guarded_settings_and_their_namespace_need_permissions() {
    let named = |kind: &Kind, namespace: &str| {
        object(kind, &json!({"metadata": {"namespace": namespace, "name": crate::security_settings::NAME}}))
    };
    let system = quorate_objects::settings::NAMESPACE;
    assert_eq!(permissions(&CONFIGMAPS, None, &named(&CONFIGMAPS, system), false), ["securitysettings"]);
    assert!(permissions(&CONFIGMAPS, None, &named(&CONFIGMAPS, "shop"), false).is_empty());
    assert!(permissions(&SECRETS, None, &named(&SECRETS, system), false).is_empty());
    let namespace = object(&NAMESPACES, &json!({"metadata": {"name": system}}));
    assert_eq!(
        permissions(&NAMESPACES, Some(&namespace), &namespace, true),
        ["securitysettings", "backups", "notifications", "notifications"]
    );
    assert!(permissions(&NAMESPACES, Some(&namespace), &namespace, false).is_empty());
}

#[test]
fn node_gains_no_owner_but_can_lose_one() {
    let owned = json!({"metadata": {"ownerReferences": [{"kind": "Namespace", "name": "gone", "uid": "1"}]}});
    let free = object(&NODES, &json!({}));
    let mut next = object(&NODES, &owned);
    assert_eq!(
        enforce(&NODES, Some(&free), &mut next),
        ["this node is never garbage collected, so its new owner references were ignored"]
    );
    assert_eq!(next, free);
    assert!(enforce(&NODES, Some(&object(&NODES, &owned)), &mut next).is_empty());
    assert!(enforce(&CONFIGMAPS, None, &mut object(&CONFIGMAPS, &owned)).is_empty());
}

#[test]
fn template_keeps_a_protected_key_with_a_warning() {
    let pod = json!({"metadata": {"annotations": {"quorate.dev/forced": "true"}}});
    let sent = object(&CRONJOBS, &json!({"spec": {"jobTemplate": {"spec": {"template": pod}}}}));
    let mut next = sent.clone();
    assert_eq!(
        enforce(&CRONJOBS, None, &mut next),
        ["only the cluster writes the annotation `quorate.dev/forced`, so no pod inherits that from \
          `spec.jobTemplate.spec.template`"]
    );
    assert_eq!(next, sent);
    assert!(enforce(&CRONJOBS, Some(&sent), &mut next).is_empty(), "an unchanged template is not reported again");
}

#[test]
fn replica_set_inherits_no_protected_annotation_from_its_deployment() {
    let set = object(&REPLICASETS, &json!({}));
    for entry in entries().filter(|entry| entry.writer == Writer::Cluster && entry.applies_to(&REPLICASETS)) {
        assert!(!rollout::is_revision_annotation(entry.key, &set), "{}", entry.key);
    }
}

#[test]
fn misspelt_and_misplaced_keys_are_reported_once() {
    let annotated = |key: &str| json!({"annotations": {key: "1h", "example.com/other": "1h"}});
    let claims = json!([{"metadata": annotated("quorate.dev/backup-evry")}, {"metadata": annotated("quorate.dev/backup-every")}]);
    let spec = json!({"template": {"metadata": annotated("quorate.dev/rack")}, "volumeClaimTemplates": claims});
    let set = object(&STATEFULSETS, &json!({"metadata": annotated("quorate.dev/backup-every"), "spec": spec}));
    assert_eq!(
        ineffective_key_warnings(&STATEFULSETS, None, &set),
        [
            "the annotation `quorate.dev/backup-every` has no effect on this StatefulSet; it belongs in the \
             annotations of: PersistentVolumeClaim, Namespace, PersistentVolume",
            "the annotation `quorate.dev/rack` is unknown and has no effect",
            "the annotation `quorate.dev/backup-evry` is unknown and has no effect; did you mean \
             `quorate.dev/backup-every`?",
        ]
    );
    assert!(ineffective_key_warnings(&STATEFULSETS, Some(&set), &set).is_empty());
}

#[test]
fn warnings_about_unknown_keys_are_bounded() {
    let mut pod = object(&PODS, &json!({}));
    for number in 0..1000 {
        pod.set(&["metadata", "labels", &format!("quorate.dev/{number}")], "");
    }
    assert_eq!(ineffective_key_warnings(&PODS, None, &pod).len(), 5);
}
