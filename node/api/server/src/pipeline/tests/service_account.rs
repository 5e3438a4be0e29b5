//! Admission tests for service accounts and the pods that use them.

use quorate_proto::rpc::ChangeKind;
use serde_json::json;

use crate::testing::{TestCluster, pod};

#[test]
fn pod_needs_existing_account_and_inherits_pull_secrets() {
    let mut world = TestCluster::new();
    let mut manifest = pod("web");
    manifest["spec"]["serviceAccount"] = json!("shop");
    assert_eq!(
        world.create(&manifest).unwrap_err().to_string(),
        "error: failed to create pod/web\n  because: error looking up service account: serviceaccount \"shop\" not found in the pod's namespace\n  \
         hint: create the service account first"
    );
    let account = json!({
        "apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "shop"}, "imagePullSecrets": [{"name": "registry"}],
    });
    world.apply(&account).unwrap();
    let created = world.create(&manifest).unwrap().object;
    assert_eq!(created.text(&["spec", "serviceAccountName"]), Some("shop"), "the deprecated field is copied");
    assert_eq!(created.items(&["spec", "imagePullSecrets"]), [json!({"name": "registry"})]);
    assert_eq!(world.replace(&manifest).unwrap().change, ChangeKind::Unchanged);
}

#[test]
fn patching_missing_default_account_suggests_apply() {
    let mut world = TestCluster::new();
    let patch = json!({"imagePullSecrets": [{"name": "registry"}]});
    let error = world.patch("serviceaccount", "default", &patch).unwrap_err();
    assert_eq!(
        error.hint.as_deref(),
        Some("pods use this account even though it is not stored; apply it to add `imagePullSecrets`")
    );
    world
        .apply(&json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}, "imagePullSecrets": [{"name": "registry"}]}))
        .unwrap();
    assert_eq!(world.create(&pod("web")).unwrap().object.items(&["spec", "imagePullSecrets"]).len(), 1);
}
