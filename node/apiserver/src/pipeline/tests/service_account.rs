//! Service accounts, and pods that run as them.

use quorate_proto::rpc::ChangeKind;
use serde_json::json;

use crate::testing::{World, pod};

#[test]
fn a_pod_names_an_account_that_is_there_and_keeps_what_it_has_from_it() {
    let mut world = World::new();
    let mut manifest = pod("web");
    manifest["spec"]["serviceAccount"] = json!("shop");
    assert_eq!(
        world.create(&manifest).unwrap_err().to_string(),
        "error: pod/web was not created\n  because: there is no service account `shop` in its namespace\n  \
         hint: create the service account first"
    );
    let account = json!({
        "apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "shop"}, "imagePullSecrets": [{"name": "registry"}],
    });
    world.apply(&account).unwrap();
    let made = world.create(&manifest).unwrap().object;
    assert_eq!(made.text(&["spec", "serviceAccountName"]), Some("shop"), "that is its name now");
    assert_eq!(made.items(&["spec", "imagePullSecrets"]), [json!({"name": "registry"})]);
    assert_eq!(world.replace(&manifest).unwrap().change, ChangeKind::Unchanged);
}

#[test]
fn who_gives_the_account_of_all_pods_a_secret_by_a_patch_as_in_kubernetes_is_told_to_apply_it() {
    let mut world = World::new();
    let patch = json!({"imagePullSecrets": [{"name": "registry"}]});
    let refusal = world.patch("serviceaccount", "default", &patch).unwrap_err();
    assert_eq!(refusal.hint.as_deref(), Some("pods run as it all the same; apply it to give it `imagePullSecrets`"));
    world
        .apply(&json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}, "imagePullSecrets": [{"name": "registry"}]}))
        .unwrap();
    assert_eq!(world.create(&pod("web")).unwrap().object.items(&["spec", "imagePullSecrets"]).len(), 1);
}
