//! One value of every request variant and write operation, for the golden tests.

use quorate_proto::rpc::{
    cluster::{ClusterRequest, Passphrase},
    upgrade::{PackageFormat, PackageInfo, SignedChecksums, StartUpgrade, UpgradeRequest},
    user::{NewUser, UserRequest},
};

use super::*;

pub(super) fn requests() -> Vec<(&'static str, Request)> {
    let (request, object, dry_run) = (REQUEST, document("{}"), true);
    vec![
        ("get", Request::Get { object: reference(), read: ReadConsistency::Linearizable }),
        ("list", Request::List(selection(ReadConsistency::AtLeast(Revision(42)), OutputFormat::Table))),
        ("watch", Request::Watch(selection(ReadConsistency::Stale, OutputFormat::Objects))),
        ("apply", Request::Apply { request, object: object.clone(), dry_run }),
        ("create", Request::Create { request, object: object.clone(), dry_run }),
        ("replace", Request::Replace { request, object: object.clone(), dry_run }),
        ("patch", Request::Patch { request, object: reference(), patch: object, dry_run }),
        (
            "delete",
            Request::Delete {
                request,
                object: reference(),
                grace_seconds: Some(0),
                propagation: Propagation::Background,
            },
        ),
        ("scale", Request::Scale { request, object: reference(), replicas: 300 }),
        ("logs", Request::Logs(logs())),
        ("status", Request::Status),
        ("create-token", Request::CreateToken { request, lifetime_seconds: 3600, uses: 1 }),
        ("list-tokens", Request::ListTokens),
        ("revoke-token", Request::RevokeToken { request, id: "aebagbaf".into() }),
        ("heartbeat", Request::Heartbeat { incarnation: 7 }),
        ("report", Request::Report { request, updates: status_updates().map(|(_, fact)| fact)[..4].to_vec() }),
        (
            "watch-from",
            Request::WatchFrom {
                selection: selection(ReadConsistency::Linearizable, OutputFormat::Table),
                after: Some(Revision(42)),
            },
        ),
        ("endpoints", Request::Endpoints),
        ("node-summary", Request::NodeSummary),
        ("node-loss", Request::NodeLoss { node: Some("n2".into()) }),
        ("self-test", Request::SelfTest),
        (
            "delegate",
            Request::Delegate(quorate_proto::rpc::Delegation {
                namespace: "shop".into(),
                source: "web".into(),
                uid: "a".into(),
                generation: 2,
            }),
        ),
        ("overview", Request::Overview { forwarded: true }),
        ("leave", Request::Leave { request, node: "n2".into() }),
        ("backup", Request::Backup { read: ReadConsistency::Linearizable }),
        ("store", Request::Store(KvRequest::KeepAlive(lease()))),
        ("evict", Request::Evict { request, object: reference(), grace_seconds: Some(5), dry_run }),
        (
            "connect",
            Request::Connect(Connect {
                namespace: "shop".into(),
                pod: "web-1".into(),
                container: Some("web".into()),
                purpose: StreamKind::Port(8080),
                requested_by: Some("ada".into()),
            }),
        ),
        ("usage", Request::Usage { forwarded: true }),
        ("summary", Request::Summary),
        (
            "project",
            Request::Project(quorate_proto::rpc::project::ProjectRequest {
                namespace: "shop".into(),
                project: "web".into(),
                action: quorate_proto::rpc::project::ProjectAction::Cancel { operation: "a".into() },
            }),
        ),
        ("usage-in", Request::UsageIn { namespace: "shop".to_owned() }),
        ("reasons", Request::Reasons { object: key("web"), forwarded: true }),
        ("problems", Request::Problems { namespace: Some("shop".into()) }),
        ("volume", Request::Volume(quorate_proto::rpc::volume::VolumeRequest::Target)),
        ("image", Request::Image(ImageRequest::List)),
        ("certify", Request::Certify { signing_request: Bytes::from_static(b"request") }),
        ("logs-since", Request::LogsSince { logs: logs(), since: 1_800_000_000 }),
        (
            "write",
            Request::Write(WriteRequest {
                request,
                operation: WriteOperation::Leave("n2".into()),
                field_manager: Some("helm".into()),
                subresource: Some("status".into()),
                field_validation: Some(quorate_proto::rpc::write::FieldValidation::Warn),
                dry_run,
            }),
        ),
        (
            "user-add",
            Request::User(UserRequest::Add(NewUser {
                request,
                name: "ada".into(),
                groups: vec!["dev".into()],
                role: Some("view".into()),
                namespace: Some("shop".into()),
                signing_request: Bytes::from_static(b"request"),
            })),
        ),
        ("user-list", Request::User(UserRequest::List)),
        ("user-revoke", Request::User(UserRequest::Revoke { request, name: "ada".into() })),
        (
            "list-page",
            Request::ListPage {
                selection: selection(ReadConsistency::Stale, OutputFormat::Objects),
                page: quorate_proto::rpc::ListPage {
                    limit: 500,
                    revision: Some(Revision(42)),
                    after: Some(key("web")),
                },
            },
        ),
        ("cluster", Request::Cluster(ClusterRequest::RotateDataKey)),
    ]
}

pub(super) fn cluster_requests() -> [(&'static str, ClusterRequest); 9] {
    [
        (
            "create-worker-token",
            ClusterRequest::CreateWorkerToken { request: REQUEST, lifetime_seconds: 3600, uses: 1 },
        ),
        ("promote", ClusterRequest::Promote("n2".into())),
        ("demote", ClusterRequest::Demote("n2".into())),
        ("rotate-authority", ClusterRequest::RotateAuthority { grace_seconds: 90 }),
        ("rotate-data-key", ClusterRequest::RotateDataKey),
        ("unlock", ClusterRequest::Unlock(Passphrase("open".into()))),
        ("decrypt-secrets", ClusterRequest::DecryptSecrets),
        ("encrypt-secrets", ClusterRequest::EncryptSecrets),
        ("upgrade", ClusterRequest::Upgrade(UpgradeRequest::Status)),
    ]
}

pub(super) fn upgrade_requests() -> [(&'static str, UpgradeRequest); 8] {
    let package = |format| PackageInfo {
        format,
        architecture: "arm64".into(),
        version: "0.4.0+ab".into(),
        sha256: "cd".into(),
        size: 300,
    };
    let packages = vec![package(PackageFormat::Deb), package(PackageFormat::Tarball)];
    let start = StartUpgrade { packages, ready_timeout_seconds: 300, batch_size: 10, dry_run: true };
    [
        ("status", UpgradeRequest::Status),
        ("upload", UpgradeRequest::Upload { sha256: "cd".into(), size: 300, offset: 7, chunk: vec![1, 2].into() }),
        ("start", UpgradeRequest::Start(start.clone())),
        ("abort", UpgradeRequest::Abort),
        ("rollback", UpgradeRequest::Rollback),
        ("finalize", UpgradeRequest::Finalize),
        (
            "start-signed",
            UpgradeRequest::StartSigned(start, SignedChecksums { checksums: "c".into(), signature: "s".into() }),
        ),
        ("trust", UpgradeRequest::Trust(vec!["k".into()])),
    ]
}

pub(super) fn write_operations() -> [(&'static str, WriteOperation); 8] {
    let patch = Patch { patch_type: PatchType::Strategic, body: document("{}"), api_version: Some("apps/v1".into()) };
    let preconditions = Preconditions { uid: Some("u-1".into()), resource_version: Some(Revision(42)) };
    let options = DeleteOptions { grace_seconds: Some(5), propagation: Propagation::Orphan, preconditions };
    [
        ("create", WriteOperation::Create(document("{}"))),
        ("replace", WriteOperation::Replace(document("{}"))),
        ("apply", WriteOperation::Apply(document("{}"))),
        ("patch", WriteOperation::Patch(reference(), patch)),
        ("delete", WriteOperation::Delete(reference(), options)),
        ("evict", WriteOperation::Evict(reference(), DeleteOptions::default())),
        ("scale", WriteOperation::Scale(reference(), 300)),
        ("leave", WriteOperation::Leave("n2".into())),
    ]
}
