//! Tests of the restore of a namespace's objects.

use quorate_objects::kinds::{CONFIGMAPS, NAMESPACES, ROLEBINDINGS, SECRETS, SERVICEACCOUNTS, STATEFULSETS};
use quorate_proto::rpc::volume::RestoredObjects;

use super::*;
use crate::testing::site_backup::{self, RESTORED, widget_definition};

async fn with_definition() -> Fixture {
    let fixture = with_target().await;
    fixture.put(widget_definition());
    fixture
}

async fn restore_lab(fixture: &Fixture, caller: &Caller, dry_run: bool) -> Result<RestoredObjects, ApiError> {
    let response = send(fixture, caller, restore_objects(fixture, "lab", dry_run)).await?;
    Ok(serde_json::from_value(response).unwrap())
}

/// Merges a patch into a stored object, as a controller would.
fn change(fixture: &Fixture, kind: &Kind, name: &str, patch: &Value) {
    let mut object = fixture.store.current().find(kind, Some("lab"), name).unwrap().object.clone();
    object.merge(patch);
    fixture.put(object.into_value());
}

fn delete(fixture: &Fixture, kind: &Kind, name: &str) {
    fixture.store.commit(&Txn::new().delete(kind.key(Some("lab"), name).unwrap()));
}

#[tokio::test]
async fn dry_run_reports_what_the_restore_then_creates() {
    let fixture = with_definition().await;
    let before = revision(&fixture);
    let preview = restore_lab(&fixture, &user(), true).await.unwrap();
    assert_eq!(revision(&fixture), before);
    assert!(preview.refused.is_empty(), "{:?}", preview.refused);
    assert_eq!(preview.created, RESTORED);
    assert_eq!((preview.snapshot.as_str(), preview.claims["data-db-0"].as_str()), ("cc01", "v1"));
    assert_eq!(restore_lab(&fixture, &user(), false).await.unwrap(), preview);

    let snapshot = fixture.store.current();
    for claim in snapshot.list_in(&PERSISTENTVOLUMECLAIMS, "lab").map(|stored| &stored.object) {
        assert_eq!(Hold::awaits_data(claim), preview.claims.contains_key(claim.name()), "{claim}");
    }
    let account = snapshot.find(&SERVICEACCOUNTS, Some("lab"), "default").unwrap();
    let namespace = snapshot.find(&NAMESPACES, None, "lab").unwrap();
    assert_eq!(account.created, namespace.created, "a controller could create the account in between");
    assert_eq!(account.object.items(&["imagePullSecrets"]).len(), 1);
}

#[tokio::test]
async fn repeated_restore_creates_only_what_is_missing() {
    let fixture = with_definition().await;
    restore_lab(&fixture, &user(), false).await.unwrap();
    change(&fixture, &CONFIGMAPS, "settings", &json!({"data": {"mode": "safe"}}));
    delete(&fixture, &SECRETS, "password");
    let before = revision(&fixture);
    let report = restore_lab(&fixture, &user(), false).await.unwrap();
    assert_eq!(report.created, ["secret/password"]);
    assert_eq!((report.existing, report.claims.len()), (RESTORED.len() - 1, 4));
    let snapshot = fixture.store.current();
    assert!(snapshot.find(&CONFIGMAPS, Some("lab"), "settings").unwrap().modified <= before);
}

#[tokio::test]
async fn terminating_object_does_not_count_as_existing() {
    let fixture = with_definition().await;
    restore_lab(&fixture, &user(), false).await.unwrap();
    let deletion = json!({"metadata": {"deletionTimestamp": "2027-01-15T08:00:00Z"}});
    change(&fixture, &PERSISTENTVOLUMECLAIMS, "data-db-0", &deletion);
    delete(&fixture, &STATEFULSETS, "db");
    let report = restore_lab(&fixture, &user(), false).await.unwrap();
    assert_eq!(
        report.refused.into_keys().collect::<Vec<_>>(),
        ["persistentvolumeclaim/data-db-0", "statefulset.apps/db"]
    );

    change(&fixture, &NAMESPACES, "lab", &deletion);
    let error = restore_lab(&fixture, &user(), false).await.unwrap_err();
    assert!(error.because.starts_with("namespace/lab is being deleted"), "{error}");
}

#[tokio::test]
async fn each_object_needs_the_right_to_create_it() {
    let fixture = with_definition().await;
    let rules = |resources: &[&str]| json!([{"apiGroups": ["*"], "resources": resources, "verbs": ["create"]}]);
    fixture.put(role("ClusterRole", "backups", &rules(&["backups"])));
    fixture.put(role("ClusterRole", "partial", &rules(&["backups", "namespaces", "configmaps", "statefulsets"])));
    let operator = fixture.caller_with_role("operator", "backups", None).await;
    let deployer = fixture.caller_with_role("deployer", "partial", None).await;
    let before = revision(&fixture);
    assert_eq!(restore_lab(&fixture, &operator, false).await.unwrap_err().reason, Reason::Forbidden);
    assert_eq!(revision(&fixture), before);

    let report = restore_lab(&fixture, &deployer, false).await.unwrap();
    assert_eq!(report.created, ["namespace/lab", "configmap/settings"]);
    assert_eq!(report.refused.len(), RESTORED.len() - 2);
    assert!(report.refused["statefulset.apps/db"].contains("in place of persistentvolumeclaim/data-db-0"));
    assert_eq!(fixture.store.current().list(&STATEFULSETS).count(), 0);
    assert!(fixture.audit.lock().iter().any(|event| event["objectRef"]["resource"] == "configmaps"));
}

#[tokio::test]
async fn admission_refuses_single_objects() {
    let fixture = with_definition().await;
    fixture.put(site_backup::objects().find(&NAMESPACES, None, "lab").unwrap().object.clone().into_value());
    fixture.put(json!({
        "apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"namespace": "lab", "name": "services"},
        "spec": {"hard": {"services": "1"}},
    }));
    for dry_run in [true, false] {
        let report = restore_lab(&fixture, &user(), dry_run).await.unwrap();
        assert_eq!((report.created.len(), report.existing, report.refused.len()), (RESTORED.len() - 2, 1, 1));
        assert!(report.refused["service/web"].contains("quota"), "{:?}", report.refused);
    }
}

#[tokio::test]
async fn objects_of_an_earlier_namespace_need_its_adoption() {
    let fixture = with_definition().await;
    let mut present = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "lab", "uid": "second"}});
    fixture.put(present.clone());
    let before = revision(&fixture);
    let error = restore_lab(&fixture, &user(), false).await.unwrap_err();
    assert_eq!((error.reason, revision(&fixture)), (Reason::Conflict, before));

    let backup = site_backup::objects();
    let identity = backup.find(&NAMESPACES, None, "lab").unwrap().object.uid();
    assert!(error.hint.unwrap().contains(identity));
    present["metadata"]["annotations"] = json!({namespace_identity::NAMESPACE_IDENTITY: identity});
    fixture.put(present);
    assert_eq!(restore_lab(&fixture, &user(), false).await.unwrap().created.len(), RESTORED.len() - 1);
}

#[tokio::test]
async fn restore_of_a_project_creates_only_its_objects() {
    let fixture = with_definition().await;
    let whole = restore_lab(&fixture, &user(), true).await.unwrap();
    assert_eq!(whole.access_warnings, ["rolebinding/reader gives the role reader to serviceaccount default"]);

    let (request, namespace, project) = (fixture.random.request_id(), "lab".to_owned(), "lab".to_owned());
    let request = VolumeRequest::RestoreProject { request, namespace, project, snapshot: None, dry_run: false };
    let report = send(&fixture, &user(), request).await.unwrap();
    assert_eq!(report["created"], json!(["namespace/lab", "persistentvolumeclaim/compose-node"]));
}

#[tokio::test]
async fn repeated_revocation_removes_a_binding_that_has_returned() {
    let fixture = with_target().await;
    fixture.add_user("contractor", "admin", Some("shop")).await;
    let binding = || fixture.store.current().find(&ROLEBINDINGS, Some("shop"), "quorate:user:contractor").cloned();
    let granted = binding().unwrap();
    fixture.revoke("contractor").await.unwrap();
    fixture.put(granted.object.clone().into_value());
    fixture.revoke("contractor").await.unwrap();
    assert!(binding().is_none());
}
