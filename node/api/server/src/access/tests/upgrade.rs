//! Who may send the requests of `quorate upgrade`, and write its record.

use quorate_proto::rpc::{
    cluster::ClusterRequest,
    upgrade::{PackageFormat, PackageInfo, StartUpgrade, UpgradeRequest},
};

use super::*;

fn request(request: UpgradeRequest) -> Request {
    Request::Cluster(ClusterRequest::Upgrade(request))
}

fn start(dry_run: bool) -> UpgradeRequest {
    let package = PackageInfo {
        format: PackageFormat::Deb,
        architecture: "amd64".to_owned(),
        version: "0.4.0".to_owned(),
        sha256: "abcd".to_owned(),
        size: 1,
    };
    UpgradeRequest::Start(StartUpgrade { packages: vec![package], ready_timeout_seconds: 1, batch_size: 1, dry_run })
}

#[tokio::test]
async fn only_full_control_allows_an_upgrade() {
    let fixture = Fixture::new();
    let rule = |groups: &str, resources: &str, verbs: &[&str]| json!([{"apiGroups": [groups], "resources": [resources], "verbs": verbs}]);
    fixture.put(role("ClusterRole", "own-group", &rule("quorate.dev", "*", &["*"])));
    fixture.put(role("ClusterRole", "writer", &rule("*", "*", &["create", "update", "patch"])));
    fixture.put(role("ClusterRole", "config", &rule("", "configmaps", &["*"])));
    let mut callers = vec![(testing::user(), true), (testing::caller(1), false)];
    for (name, role, namespace, is_allowed) in [
        ("full", "cluster-admin", None, true),
        ("tenant", "cluster-admin", Some("shop"), false),
        ("owner", "admin", None, false),
        ("group", "own-group", None, false),
        ("writer", "writer", None, false),
        ("config", "config", None, false),
    ] {
        callers.push((fixture.caller_with_role(name, role, namespace).await, is_allowed));
    }
    for change in [
        UpgradeRequest::Upload { sha256: "abcd".to_owned(), size: 1, offset: 0, chunk: Bytes::new() },
        start(true),
        start(false),
        UpgradeRequest::Abort,
        UpgradeRequest::Rollback,
        UpgradeRequest::Finalize,
        UpgradeRequest::Trust(Vec::new()),
    ] {
        for (caller, is_allowed) in &callers {
            let reason = fixture.send(caller, request(change.clone())).await.err().map(|error| error.reason);
            let expected = (!is_allowed).then_some(Reason::Forbidden);
            assert_eq!(reason, expected, "{change:?} as {}", caller.user().username);
        }
    }
}

#[tokio::test]
async fn no_client_can_write_the_record_as_an_object() {
    let record = json!({
        "apiVersion": "quorate.dev/v1", "kind": "Cluster", "metadata": {"name": "upgrade"},
    });
    let refusal = Fixture::new().apply(&testing::user(), &record).await.unwrap_err();
    assert_eq!(refusal.reason, Reason::BadRequest, "{refusal}");
    assert!(refusal.because.contains("does not have a resource type `Cluster`"), "{refusal}");
}

#[tokio::test]
async fn changes_and_refusals_are_audited_with_the_digests() {
    let fixture = Fixture::new();
    let viewer = fixture.caller_with_role("ada", "view", None).await;
    fixture.audit.lock().clear();
    fixture.send(&viewer, request(UpgradeRequest::Status)).await.unwrap();
    fixture.send(&viewer, request(start(false))).await.unwrap_err();
    fixture.send(&testing::user(), request(start(false))).await.unwrap();
    let summary = |event: &Value| {
        let fields = ["/user/username", "/verb", "/objectRef/resource", "/objectRef/name", "/responseStatus/code"];
        fields.map(|field| event.pointer(field).unwrap().to_string().replace('"', "")).join(" ")
    };
    let events: Vec<String> = fixture.audit.lock().iter().map(summary).collect();
    assert_eq!(events, ["ada create upgrades abcd 403", "anna create upgrades abcd 200"]);
}
