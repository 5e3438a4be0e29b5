use bytes::Bytes;
use quorate_proto::{
    ids::{NodeId, RequestId},
    kv::{
        conditional_txn::{ConditionalTxn, Operation},
        key::Key,
        lease::LeaseId,
        query::{Query, ReadConsistency},
        range::KeyRange,
        txn::{Command, Document, Revision, Txn},
        watch::{WatchFrom, WatchSpec},
    },
    rpc::{
        Logs, OutputFormat, Propagation, Reference, Selection,
        kv::{KvRequest, MAX_LEASE},
        streaming::{Connect, StreamKind},
        user::UserRequest,
        write::{WriteOperation, WriteRequest},
    },
};
use serde_json::json;

use super::*;
use crate::testing::{CLUSTER, TestCluster, caller, document, node, pod, user};

/// Returns one request of each variant. A new variant fails to compile until it is added here.
pub(crate) fn requests() -> Vec<Request> {
    let named = |request: &Request| match request {
        Request::Get { .. }
        | Request::List(_)
        | Request::ListPage { .. }
        | Request::Watch(_)
        | Request::WatchFrom { .. }
        | Request::Endpoints
        | Request::NodeSummary
        | Request::SelfTest
        | Request::Apply { .. }
        | Request::Create { .. }
        | Request::Replace { .. }
        | Request::Patch { .. }
        | Request::Delete { .. }
        | Request::Evict { .. }
        | Request::Write(_)
        | Request::Scale { .. }
        | Request::Logs(_)
        | Request::LogsSince { .. }
        | Request::Status
        | Request::CreateToken { .. }
        | Request::ListTokens
        | Request::RevokeToken { .. }
        | Request::Heartbeat { .. }
        | Request::Report { .. }
        | Request::Overview { .. }
        | Request::Leave { .. }
        | Request::Backup { .. }
        | Request::Store(_)
        | Request::Connect(_)
        | Request::Usage { .. }
        | Request::UsageIn { .. }
        | Request::Reasons { .. }
        | Request::Problems { .. }
        | Request::NodeLoss { .. }
        | Request::Volume(_)
        | Request::Image(_)
        | Request::User(_)
        | Request::Cluster(_)
        | Request::Delegate(_)
        | Request::Summary
        | Request::Project(_)
        | Request::Certify { .. } => (),
    };
    let request = RequestId(1);
    let reference = Reference { kind: "pods".into(), namespace: None, name: "p".into() };
    let text = Document(Bytes::from_static(b"{}"));
    let selection = Selection {
        kind: "pods".into(),
        namespace: None,
        labels: String::new(),
        fields: String::new(),
        format: OutputFormat::Table,
        read: ReadConsistency::Stale,
    };
    let logs = Logs {
        namespace: "default".into(),
        pod: "p".into(),
        container: None,
        follow: false,
        previous: false,
        tail: None,
        since_seconds: None,
        timestamps: false,
        forwarded: false,
    };
    let all = vec![
        Request::Get { object: reference.clone(), read: ReadConsistency::Stale },
        Request::List(selection.clone()),
        Request::Watch(selection.clone()),
        Request::WatchFrom { selection, after: None },
        Request::Endpoints,
        Request::NodeSummary,
        Request::SelfTest,
        Request::Apply { request, object: text.clone(), dry_run: false },
        Request::Create { request, object: text.clone(), dry_run: false },
        Request::Replace { request, object: text.clone(), dry_run: false },
        Request::Patch { request, object: reference.clone(), patch: text, dry_run: false },
        Request::Delete {
            request,
            object: reference.clone(),
            grace_seconds: None,
            propagation: Propagation::Background,
        },
        Request::Evict { request, object: reference.clone(), grace_seconds: None, dry_run: false },
        Request::Scale { request, object: reference, replicas: 1 },
        Request::Logs(logs.clone()),
        Request::LogsSince { logs, since: 0 },
        Request::Status,
        Request::CreateToken { request, lifetime_seconds: 60, uses: 1 },
        Request::ListTokens,
        Request::RevokeToken { request, id: "t".into() },
        Request::Heartbeat { incarnation: 1 },
        Request::Report { request, updates: Vec::new() },
        Request::Overview { forwarded: false },
        Request::Leave { request, node: "n1".into() },
        Request::Backup { read: ReadConsistency::Linearizable },
        Request::Store(KvRequest::Watch(WatchSpec::new(user_key_range(), WatchFrom::Now))),
        connect(None),
        Request::Usage { forwarded: false },
        Request::UsageIn { namespace: "default".to_owned() },
        Request::Reasons { object: Key::new("", "pods", Some("default"), "p").unwrap(), forwarded: false },
        Request::Image(ImageRequest::List),
        Request::Certify { signing_request: Bytes::new() },
        Request::Write(WriteRequest::new(request, WriteOperation::Leave("n1".into()), false)),
        Request::User(UserRequest::List),
        Request::Cluster(quorate_proto::rpc::cluster::ClusterRequest::RotateDataKey),
        Request::Problems { namespace: None },
        Request::Volume(quorate_proto::rpc::volume::VolumeRequest::List { namespace: None }),
        Request::NodeLoss { node: None },
        Request::Delegate(quorate_proto::rpc::Delegation {
            namespace: "default".into(),
            source: "shop".into(),
            uid: "a".into(),
            generation: 1,
        }),
        Request::Summary,
        Request::Project(quorate_proto::rpc::project::ProjectRequest {
            namespace: "default".into(),
            project: "shop".into(),
            action: quorate_proto::rpc::project::ProjectAction::Cancel { operation: "a".into() },
        }),
    ];
    all.iter().for_each(named);
    all
}

fn connect(asked_by: Option<&str>) -> Request {
    Request::Connect(Connect {
        namespace: "default".into(),
        pod: "p".into(),
        container: None,
        purpose: StreamKind::Port(80),
        requested_by: asked_by.map(str::to_owned),
    })
}

fn name(request: &Request) -> String {
    let text = format!("{request:?}");
    text.chars().take_while(char::is_ascii_alphanumeric).collect()
}

#[test]
fn every_request_is_authorized_for_users_and_nodes() {
    let world = TestCluster::new();
    let allowed = |caller: &Caller| {
        let requests = requests();
        let allowed = requests.iter().filter(|request| authorize(caller, request, &world.snapshot, CLUSTER).is_ok());
        allowed.map(name).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(
        allowed(&user()),
        "Get List Watch WatchFrom Endpoints NodeSummary SelfTest Apply Create Replace Patch Delete Evict Scale Logs \
         LogsSince Status CreateToken ListTokens RevokeToken Overview Leave Backup Store Connect Usage UsageIn Reasons \
         Image Certify Write User Cluster Problems Volume NodeLoss Delegate Summary Project"
    );
    assert_eq!(
        allowed(&caller(1)),
        "Get List Watch WatchFrom Endpoints NodeSummary Logs LogsSince Status Heartbeat Report Overview Usage Reasons \
         Image Summary"
    );
    let forwarded = authorize(&caller(1), &connect(Some("anna")), &world.snapshot, CLUSTER);
    assert_eq!(forwarded, Ok(()), "a node may forward a user's connection");
}

#[test]
fn only_users_can_modify_the_image_catalog() {
    let (world, request) = (TestCluster::new(), RequestId(1));
    for image_request in [
        ImageRequest::Upload { upload: request, offset: 0, part: Bytes::new() },
        ImageRequest::Load { request, upload: request, size: 0 },
        ImageRequest::Remove { request, name: "web:1".into() },
    ] {
        let image_request = Request::Image(image_request);
        assert!(authorize(&user(), &image_request, &world.snapshot, CLUSTER).is_ok());
        assert!(authorize(&caller(1), &image_request, &world.snapshot, CLUSTER).is_err(), "{image_request:?}");
    }
}

#[test]
fn verbs_are_authorized_by_kind_access() {
    let verbs = [
        Verb::Read,
        Verb::Apply,
        Verb::Create,
        Verb::Replace,
        Verb::Patch,
        Verb::Delete,
        Verb::Evict,
        Verb::Scale,
        Verb::Leave,
    ];
    for kind in quorate_objects::kinds::KINDS {
        let subject = ErrorSubject::new(Verb::Read, kind, "x");
        let allowed: Vec<_> = verbs.into_iter().filter(|verb| authorize_verb(*verb, kind, &subject).is_ok()).collect();
        let expected = match kind.access {
            Access::Full => verbs.to_vec(),
            Access::Internal => vec![Verb::Read],
        };
        assert_eq!(allowed, expected, "{}", kind.plural);
    }
}

fn user_key_range() -> KeyRange {
    KeyRange::prefix("/kv/bench/_/").unwrap()
}

/// Returns one of each key-value request and command for the given key, range and lease.
fn store_requests(key: &Key, range: &KeyRange, lease: LeaseId) -> Vec<(&'static str, KvRequest)> {
    let request = RequestId(1);
    let document = || Document(Bytes::from_static(b"v"));
    let branch = |operation| {
        let branch = ConditionalTxn::new().then(Operation::Nested(ConditionalTxn::new().otherwise(operation)));
        KvRequest::Execute(Command::Conditional { request, branch })
    };
    let txn = Txn::new().create(key.clone(), document());
    let put = Operation::Put { key: key.clone(), document: document(), lease: Some(lease), previous: true };
    vec![
        ("query", KvRequest::Query { read: ReadConsistency::Stale, query: Query::new(range.clone()) }),
        ("watch", KvRequest::Watch(WatchSpec::new(range.clone(), WatchFrom::After(Revision(1))))),
        ("apply", KvRequest::Execute(Command::Apply { request, txn })),
        ("branch, put", branch(put)),
        ("branch, delete", branch(Operation::delete(range.clone()))),
        ("branch, query", branch(Operation::Query(Query::new(range.clone())))),
        ("grant", KvRequest::Execute(Command::Grant { request, lease, ttl_seconds: 9 })),
        ("revoke", KvRequest::Execute(Command::Revoke { request, lease, granted: None })),
        ("keep alive", KvRequest::KeepAlive(lease)),
        ("time to live", KvRequest::TimeToLive(lease)),
        ("compact", KvRequest::Execute(Command::Compact { request, revision: Revision(1) })),
        ("leases", KvRequest::Leases),
    ]
}

#[test]
fn kv_requests_are_limited_to_user_keys() {
    let world = TestCluster::new();
    let allowed = |caller: &Caller, key: &Key, range: &KeyRange, lease: u64| {
        let requests = store_requests(key, range, LeaseId::new(lease).unwrap());
        let allowed = requests.into_iter().filter(|(_, request)| {
            authorize(caller, &Request::Store(request.clone()), &world.snapshot, CLUSTER).is_ok()
        });
        allowed.map(|(name, _)| name).collect::<Vec<_>>().join("; ")
    };
    let (own, others) = (Key::parse("/kv/bench/_/a").unwrap(), Key::parse("/core/pods/default/p").unwrap());
    let all = "query; watch; apply; branch, put; branch, delete; branch, query; grant; revoke; keep alive; time to \
        live; compact; leases";
    assert_eq!(allowed(&user(), &own, &user_key_range(), MAX_LEASE), all);
    assert_eq!(allowed(&user(), &others, &KeyRange::all(), MAX_LEASE + 1), "compact; leases");
    assert_eq!(
        allowed(&user(), &own, &KeyRange::key(&others), MAX_LEASE),
        "apply; branch, put; grant; revoke; keep alive; time to live; compact; leases"
    );
    assert_eq!(allowed(&caller(1), &own, &user_key_range(), MAX_LEASE), "", "nodes have no access to user keys");
    let put = KvRequest::Execute(Command::Apply { request: RequestId(1), txn: Txn::new().delete(others) });
    let error = authorize(&user(), &Request::Store(put), &world.snapshot, CLUSTER).unwrap_err();
    assert_eq!(
        error.to_string(),
        "error: request from user `anna` is forbidden\n  because: key `/core/pods/default/p` is outside the user keyspace `/kv/<bucket>/<namespace or _>/<name>`\n  hint: read and modify cluster objects by kind and name"
    );
}

fn report(fact: StatusUpdate) -> Request {
    Request::Report { request: RequestId(1), updates: vec![fact] }
}

#[test]
fn node_can_report_only_on_its_own_pods() {
    let mut world = TestCluster::new();
    world.put(node("n2", NodeId(2), "True"));
    let mut bound = pod("p");
    bound["metadata"]["namespace"] = json!("default");
    bound["metadata"]["uid"] = json!("u");
    bound["spec"]["nodeName"] = json!("n1");
    world.put(bound.clone());
    let may = |id: u128, fact: StatusUpdate| authorize(&caller(id), &report(fact), &world.snapshot, CLUSTER).is_ok();
    let gone =
        |uid: &str| StatusUpdate::PodTerminated { namespace: "default".into(), name: "p".into(), uid: uid.into() };
    let status = StatusUpdate::Pod {
        namespace: "default".into(),
        name: "p".into(),
        uid: "u".into(),
        status: document(&json!({})),
    };
    assert!(may(1, gone("u")) && may(1, status.clone()));
    assert!(!may(2, gone("u")) && !may(2, status.clone()), "the pod is bound to n1");
    assert!(!may(3, gone("u")), "node 3 is not registered");
    assert!(may(2, gone("other")), "updates for a deleted pod are allowed and skipped");

    let event = |kind: &str, name: &str| StatusUpdate::Event {
        event: document(&json!({"involvedObject": {"kind": kind, "namespace": "default", "name": name, "uid": "u"}})),
    };
    assert!(may(1, event("Pod", "p")) && !may(2, event("Pod", "p")));
    assert!(may(1, event("Node", "n1")) && !may(2, event("Node", "n1")));
    assert!(!may(1, event("Deployment", "web")));
    let error = authorize(&caller(2), &report(status), &world.snapshot, CLUSTER).unwrap_err();
    assert_eq!(
        error.to_string(),
        "error: request from node `n2` is forbidden\n  because: pod default/p is not bound to this node"
    );
}

#[test]
fn node_can_report_removal_only_of_its_own_volumes() {
    let mut world = TestCluster::new();
    world.put(node("n2", NodeId(2), "True"));
    let annotations = json!({"quorate.dev/node-uid": "node-n1"});
    world.put(json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "v", "uid": "u", "annotations": annotations}}));
    let may = |id: u128, uid: &str| {
        let fact = StatusUpdate::VolumeRemoved { volume: "v".into(), uid: uid.into() };
        authorize(&caller(id), &report(fact), &world.snapshot, CLUSTER).is_ok()
    };
    assert!(may(1, "u") && !may(2, "u") && !may(3, "u"));
    assert!(may(2, "other"), "updates for a deleted volume are allowed and skipped");
}

#[test]
fn caller_node_is_matched_by_cluster_and_id() {
    let mut world = TestCluster::new();
    assert_eq!(caller_node(&caller(1), &world.snapshot, CLUSTER).map(Object::name), Some("n1"));
    assert_eq!(caller_node(&caller(1), &world.snapshot, ClusterId(8)).map(Object::name), None);
    world.put(node("n1", NodeId(9), "True"));
    assert_eq!(caller_node(&caller(1), &world.snapshot, CLUSTER).map(Object::name), None);
    assert_eq!(caller_node(&user(), &world.snapshot, CLUSTER).map(Object::name), None);
}
