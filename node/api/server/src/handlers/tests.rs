use std::collections::BTreeSet;

use futures_util::future::join_all;
use quorate_objects::{
    kinds::{ADDRESSES, CONFIGMAPS, PODS, SERVICES},
    object::Object,
};
use quorate_proto::{
    codec,
    ids::{NodeId, RequestId},
    kv::txn::Txn,
    rpc::{ChangeKind, OutputFormat, Propagation, Selection, streaming::StreamKind, write::Preconditions},
};
use serde_json::{Value, json};

use super::*;
use crate::testing::{MemoryStore, TestCluster, api, caller, config_map, document, pod, reference, service, user};

fn memory() -> Arc<MemoryStore> {
    MemoryStore::new(TestCluster::new().snapshot)
}

async fn call(api: &Api, caller: Caller, request: Request) -> Vec<Response> {
    api.handle(caller, request).collect().await
}

fn apply(request: u128, object: &Value) -> Request {
    Request::Apply { request: RequestId(request), object: document(object), dry_run: false }
}

fn selection(kind: &str, format: OutputFormat) -> Selection {
    let (labels, fields) = (String::new(), String::new());
    Selection { kind: kind.to_owned(), namespace: None, labels, fields, format, read: ReadConsistency::Linearizable }
}

fn change(responses: &[Response]) -> (ChangeKind, Object) {
    match responses {
        [Response::Changed { change, object, .. }] => (*change, Object::from_document(object).unwrap()),
        other => panic!("{other:?}"),
    }
}

fn last_error(responses: &[Response]) -> &ApiError {
    match responses {
        [.., Response::Error(error)] => error,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn applied_object_is_readable_at_returned_revision() {
    let memory = memory();
    let api = api(&memory);
    let (kind, object) = change(&call(&api, user(), apply(1, &config_map("c", &json!({"a": "1"})))).await);
    assert_eq!(kind, ChangeKind::Created);
    let get = Request::Get { object: reference("cm", "c"), read: ReadConsistency::Linearizable };
    let responses = call(&api, user(), get).await;
    let [Response::Objects { revision, objects }] = &responses[..] else { panic!("{responses:?}") };
    assert_eq!(object.text(&["metadata", "resourceVersion"]), Some(revision.to_string().as_str()));
    assert_eq!(objects, &[object.to_document()]);
}

#[tokio::test]
async fn conflicting_write_is_replanned() {
    let memory = memory();
    let api = api(&memory);
    call(&api, user(), apply(10, &config_map("c", &json!({"mine": "1"})))).await;
    let now = memory.current();
    let stored = now.find(&CONFIGMAPS, None, "c").unwrap();
    let mut theirs = stored.object.clone();
    theirs.set(&["data", "theirs"], "2");
    memory.inject_race(Txn::new().update(stored.key.clone(), stored.modified, theirs.to_document()));
    let (kind, object) = change(&call(&api, user(), apply(20, &config_map("c", &json!({"mine": "3"})))).await);
    assert_eq!(kind, ChangeKind::Configured);
    assert_eq!(object.at(&["data"]), Some(&json!({"mine": "3", "theirs": "2"})));
}

#[tokio::test]
async fn retry_with_same_id_gets_first_response() {
    let memory = memory();
    let api = api(&memory);
    let create = Request::Create { request: RequestId(1 << 64), object: document(&service("web")), dry_run: false };
    let first = change(&call(&api, user(), create.clone()).await);
    let revision = memory.current().revision();
    assert_eq!(change(&call(&api, user(), create).await), first);
    assert_eq!(memory.current().revision(), revision);
    let other = Request::Create { request: RequestId(2 << 64), object: document(&service("web")), dry_run: false };
    assert_eq!(last_error(&call(&api, user(), other).await).reason, Reason::AlreadyExists);
}

fn create(request: u128, object: &Value) -> Request {
    Request::Create { request: RequestId(request), object: document(object), dry_run: false }
}

#[tokio::test]
async fn repeated_id_is_a_new_request_for_another_object_or_user() {
    let memory = memory();
    let api = api(&memory);
    let (_, first) = change(&call(&api, user(), create(1, &config_map("a", &json!({})))).await);
    let (_, second) = change(&call(&api, user(), create(1, &config_map("b", &json!({})))).await);
    assert_ne!(first.uid(), second.uid());
    assert_eq!(memory.current().find(&CONFIGMAPS, None, "b").unwrap().object.uid(), second.uid());
    let foreign = call(&api, Caller::local("eve"), create(1, &config_map("a", &json!({})))).await;
    assert_eq!(last_error(&foreign).reason, Reason::AlreadyExists);
}

#[tokio::test]
async fn retried_create_gets_the_object_as_it_was_created() {
    let memory = memory();
    let api = api(&memory);
    let manifest = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"generateName": "c-"}});
    let first = change(&call(&api, user(), create(1, &manifest)).await);
    let key = CONFIGMAPS.key(None, first.1.name()).unwrap();
    let mut changed = memory.current().get(&key).unwrap().object.clone();
    changed.set(&["data", "password"], "hunter2");
    for txn in [Txn::new().put(key.clone(), changed.to_document()), Txn::new().delete(key)] {
        memory.commit(&txn);
        let revision = memory.current().revision();
        assert_eq!(change(&call(&api, user(), create(1, &manifest)).await), first);
        assert_eq!(memory.current().revision(), revision);
    }
}

#[tokio::test]
async fn request_that_the_store_has_forgotten_gets_a_new_uid() {
    let request = create(1, &config_map("c", &json!({})));
    let first = api(&memory());
    // The same server, with an empty store and an empty deduplication table.
    let second = Api { shared: Arc::new(Shared { objects: memory(), ..Shared::clone(&first.shared) }) };
    let (_, deleted) = change(&call(&first, user(), request.clone()).await);
    let (_, created) = change(&call(&second, user(), request).await);
    assert_ne!(deleted.uid(), created.uid());
}

#[tokio::test]
async fn concurrent_attempts_of_a_create_get_the_stored_uid() {
    let memory = memory();
    let api = api(&memory);
    let attempts = join_all([1, 1].map(|id| call(&api, user(), create(id, &config_map("c", &json!({})))))).await;
    let now = memory.current();
    let stored = now.find(&CONFIGMAPS, None, "c").unwrap();
    for responses in attempts {
        let (kind, object) = change(&responses);
        assert_eq!((kind, object.uid()), (ChangeKind::Created, stored.object.uid()));
    }
}

#[tokio::test]
async fn retried_delete_gets_first_response() {
    let memory = memory();
    let api = api(&memory);
    call(&api, user(), apply(1, &config_map("c", &json!({"a": "1"})))).await;
    let now = memory.current();
    let stored = now.find(&CONFIGMAPS, None, "c").unwrap();
    let mut theirs = stored.object.clone();
    theirs.set(&["data", "a"], "2");
    memory.inject_race(Txn::new().update(stored.key.clone(), stored.modified, theirs.to_document()));
    let delete = |request| {
        let (object, propagation) = (reference("cm", "c"), Propagation::Background);
        Request::Delete { request: RequestId(request), object, grace_seconds: None, propagation }
    };
    let first = call(&api, user(), delete(1 << 64)).await;
    let (kind, last) = change(&first);
    assert_eq!((kind, last.text(&["data", "a"])), (ChangeKind::Deleted, Some("2")));
    let revision = memory.current().revision();
    assert_eq!(call(&api, user(), delete(1 << 64)).await, first);
    let others = call(&api, user(), delete(2 << 64)).await;
    assert_eq!((last_error(&others).reason, memory.current().revision()), (Reason::NotFound, revision));
}

fn patch_request(request: u128, patch_type: PatchType, body: &Value) -> Request {
    let operation = WriteOperation::Patch(reference("cm", "c"), Patch::new(patch_type, document(body)));
    Request::Write(WriteRequest::new(RequestId(request << 64), operation, false))
}

#[tokio::test]
async fn concurrent_patches_without_resource_version_all_succeed() {
    const CLIENTS: u128 = 40;
    let memory = memory();
    let api = api(&memory);
    call(&api, user(), apply(1, &config_map("c", &json!({"a": "1"})))).await;
    let patches = (1..=CLIENTS).map(|client| {
        let patch = json!({"data": {(format!("k{client}")): "1"}});
        call(&api, user(), patch_request(client, PatchType::Strategic, &patch))
    });
    for responses in join_all(patches).await {
        assert_eq!(change(&responses).0, ChangeKind::Configured);
    }
    let keys = memory.current().find(&CONFIGMAPS, None, "c").unwrap().object.strings(&["data"]).len();
    assert_eq!(keys as u128, CLIENTS + 1);
}

#[tokio::test]
async fn retried_json_patch_gets_first_response() {
    let memory = memory();
    let api = api(&memory);
    let mut object = config_map("c", &json!({"a": "1"}));
    object["metadata"]["finalizers"] = json!(["example.com/a"]);
    call(&api, user(), apply(1, &object)).await;
    // The first patch fails when it is repeated, and the second has a different result.
    let remove = json!([{"op": "remove", "path": "/data/a"}]);
    let append = json!([{"op": "add", "path": "/metadata/finalizers/-", "value": "example.com/b"}]);
    for request in [patch_request(1, PatchType::Json, &remove), patch_request(2, PatchType::Json, &append)] {
        let first = change(&call(&api, user(), request.clone()).await);
        assert_eq!(change(&call(&api, user(), request).await), first);
    }
}

#[tokio::test]
async fn retried_delete_with_precondition_gets_first_response() {
    let memory = memory();
    let api = api(&memory);
    let mut object = config_map("c", &json!({}));
    object["metadata"]["finalizers"] = json!(["example.com/a"]);
    call(&api, user(), apply(1, &object)).await;
    let preconditions = Preconditions { uid: None, resource_version: Some(memory.current().revision()) };
    let delete = |request: u128| {
        let options = DeleteOptions { preconditions: preconditions.clone(), ..DeleteOptions::default() };
        let operation = WriteOperation::Delete(reference("cm", "c"), options);
        Request::Write(WriteRequest::new(RequestId(request << 64), operation, false))
    };
    let first = change(&call(&api, user(), delete(1)).await);
    assert_eq!(change(&call(&api, user(), delete(1)).await), first);
    assert_eq!(last_error(&call(&api, user(), delete(2)).await).reason, Reason::Conflict);
}

#[tokio::test]
async fn dry_run_returns_result_without_writing() {
    let memory = memory();
    let api = api(&memory);
    let before = memory.current().revision();
    let request = Request::Apply { request: RequestId(1), object: document(&service("web")), dry_run: true };
    let (kind, object) = change(&call(&api, user(), request).await);
    assert_eq!((kind, memory.current().revision()), (ChangeKind::Created, before));
    assert!(object.text(&["spec", "clusterIP"]).is_some());
}

#[tokio::test]
async fn concurrent_services_get_distinct_addresses() {
    let memory = memory();
    let api = api(&memory);
    let requests = (0..10_u128).map(async |number| {
        // The IDs differ only in bits that do not affect allocation, so all requests try the same
        // address first.
        let operation = WriteOperation::Apply(document(&service(&format!("s{number}"))));
        api.write(&user(), &WriteRequest::new(RequestId((number + 1) << 8), operation, false)).await
    });
    for result in join_all(requests).await {
        assert_eq!(result.unwrap().change, ChangeKind::Created);
    }
    let now = memory.current();
    let addresses: BTreeSet<_> =
        now.list(&SERVICES).filter_map(|stored| stored.object.text(&["spec", "clusterIP"])).collect();
    assert_eq!((addresses.len(), now.list(&ADDRESSES).count()), (10, 10));
}

#[tokio::test]
async fn long_list_is_split_into_frames() {
    let memory = memory();
    let api = api(&memory);
    let large = json!({"a": "x".repeat(400 << 10)});
    for number in 0..5_u128 {
        let object = document(&config_map(&format!("c{number}"), &large));
        let create = Request::Create { request: RequestId((number + 1) << 64), object, dry_run: false };
        change(&call(&api, user(), create).await);
    }
    let responses = call(&api, user(), Request::List(selection("cm", OutputFormat::Objects))).await;
    let mut names = Vec::new();
    for response in &responses {
        codec::frame(response, codec::cap::API).unwrap();
        if let Response::Objects { objects, .. } = response {
            names.extend(objects.iter().map(|object| Object::from_document(object).unwrap().name().to_owned()));
        }
    }
    assert_eq!(names, ["c0", "c1", "c2", "c3", "c4"]);
    assert!(responses.len() > 3 && responses.last() == Some(&Response::End));

    let both = call(&api, user(), Request::List(selection("cm", OutputFormat::Both))).await;
    let pairs = both.as_chunks::<2>().0.iter().map(|pair| match pair {
        [Response::Table(table), Response::Objects { objects, .. }] => {
            assert_eq!(table.rows.len(), objects.len(), "each frame of objects follows its rows");
            objects.len()
        }
        other => panic!("{other:?}"),
    });
    assert_eq!(pairs.sum::<usize>(), 5);

    let empty = call(&api, user(), Request::List(selection("svc", OutputFormat::Table))).await;
    assert!(
        matches!(&empty[..], [Response::Table(table), Response::End] if !table.columns.is_empty() && table.rows.is_empty())
    );
}

#[tokio::test]
async fn invalid_selectors_are_rejected_before_reading() {
    let api = api(&memory());
    for (labels, fields) in [("a in (", ""), ("", "spec.replicas=1")] {
        let selection =
            Selection { labels: labels.into(), fields: fields.into(), ..selection("cm", OutputFormat::Objects) };
        for request in [Request::List(selection.clone()), Request::Watch(selection)] {
            let responses = call(&api, user(), request).await;
            assert_eq!((last_error(&responses).reason, responses.len()), (Reason::BadRequest, 1));
        }
    }
}

#[tokio::test]
async fn logs_use_pod_node_and_ignore_user_forwarded_flag() {
    let memory = memory();
    let api = api(&memory);
    let mut bound = pod("p");
    bound["spec"]["nodeName"] = json!("n1");
    call(&api, user(), apply(1, &bound)).await;
    call(&api, user(), apply(1 << 64, &pod("waiting"))).await;
    let log_request = |pod: &str, container: Option<&str>, follow| Logs {
        namespace: "default".into(),
        pod: pod.into(),
        container: container.map(str::to_owned),
        follow,
        previous: false,
        tail: None,
        since_seconds: None,
        timestamps: false,
        forwarded: true,
    };
    let logs = |pod: &str, container: Option<&str>, follow| Request::Logs(log_request(pod, container, follow));
    let since = |since| Request::LogsSince { logs: log_request("p", None, false), since };
    let responses = call(&api, user(), since(1_800_000_000)).await;
    assert_eq!(responses[0], Response::Data("n1 web false since 2027-01-15T08:00:00Z\n".into()));
    assert_eq!(last_error(&call(&api, user(), since(i64::MAX)).await).reason, Reason::BadRequest);
    let responses = call(&api, user(), logs("p", None, false)).await;
    assert_eq!(responses[0], Response::Data("n1 web false\n".into()));
    assert!(
        matches!(&responses[1..], [Response::Data(one), Response::Data(two), Response::End] if one.len() + two.len() == 100_000)
    );
    let responses = call(&api, caller(2), logs("p", None, true)).await;
    assert_eq!(responses[0], Response::Data("n1 web true\n".into()));
    assert_eq!(last_error(&responses).because, "the node went away", "the error is the last response");
    assert_eq!(
        last_error(&call(&api, user(), logs("p", Some("db"), false)).await).hint.as_deref(),
        Some("choose one of: web")
    );
    assert_eq!(last_error(&call(&api, user(), logs("waiting", None, false)).await).reason, Reason::Conflict);
    assert_eq!(last_error(&call(&api, user(), logs("nope", None, false)).await).reason, Reason::NotFound);
}

#[tokio::test]
async fn forwarded_flag_is_honoured_only_for_nodes() {
    let api = api(&memory());
    let usage = Request::Usage { forwarded: true };
    let counts = [call(&api, user(), usage.clone()).await.len(), call(&api, caller(1), usage).await.len()];
    assert_eq!(counts, [2, 1], "a user gets all nodes, a forwarding node gets only one");
    let object = PODS.key(None, "p").unwrap();
    let reasons = Request::Reasons { object, forwarded: true };
    assert_eq!(
        call(&api, user(), reasons.clone()).await,
        [Response::Reasons(vec!["/core/pods/default/p false".into()])]
    );
    assert_eq!(call(&api, caller(1), reasons).await, [Response::Reasons(vec!["/core/pods/default/p true".into()])]);
}

#[tokio::test]
async fn connect_resolves_node_and_records_user() {
    let memory = memory();
    let api = api(&memory);
    let mut bound = pod("p");
    bound["spec"]["nodeName"] = json!("n1");
    call(&api, user(), apply(1, &bound)).await;
    let connect = |pod: &str, purpose| Connect {
        namespace: "default".into(),
        pod: pod.into(),
        container: None,
        purpose,
        requested_by: Some("somebody".into()),
    };
    let (node, found) = api.connect(&user(), connect("p", StreamKind::Attach { stdin: false })).await.unwrap();
    assert_eq!((node.as_str(), found.container.as_deref()), ("n1", Some("web")));
    assert_eq!(found.requested_by.as_deref(), Some("anna"), "a user cannot impersonate another");
    let (_, found) = api.connect(&caller(2), connect("p", StreamKind::Port(80))).await.unwrap();
    assert_eq!((found.container, found.requested_by.as_deref()), (None, Some("somebody")));

    let missing = api.connect(&user(), connect("nope", StreamKind::Port(80))).await.unwrap_err();
    assert_eq!((missing.reason, missing.what.as_str()), (Reason::NotFound, "failed to connect to port 80 of pod/nope"));
    let one_way = call(&api, user(), Request::Connect(connect("p", StreamKind::Port(80)))).await;
    assert_eq!(last_error(&one_way).reason, Reason::BadRequest);
}

#[tokio::test]
async fn report_succeeds_despite_concurrent_pod_write() {
    let memory = memory();
    let api = api(&memory);
    let mut bound = pod("p");
    bound["spec"]["nodeName"] = json!("n1");
    let (_, object) = change(&call(&api, user(), apply(1, &bound)).await);
    let now = memory.current();
    let stored = now.find(&PODS, None, "p").unwrap();
    let mut theirs = stored.object.clone();
    theirs.set(&["metadata", "labels", "theirs"], "1");
    memory.inject_race(Txn::new().update(stored.key.clone(), stored.modified, theirs.to_document()));
    let status = document(&json!({"phase": "Running"}));
    let fact =
        StatusUpdate::Pod { namespace: "default".into(), name: "p".into(), uid: object.uid().to_owned(), status };
    let report = Request::Report { request: RequestId(5), updates: vec![fact] };
    assert_eq!(call(&api, caller(1), report.clone()).await, [Response::Done]);
    let after = memory.current();
    let after = &after.find(&PODS, None, "p").unwrap().object;
    assert_eq!((after.label("theirs"), after.text(&["status", "phase"])), (Some("1"), Some("Running")));
    assert_eq!(last_error(&call(&api, user(), report).await).reason, Reason::Forbidden);
}

#[tokio::test(start_paused = true)]
async fn only_node_status_bypasses_the_report_limit() {
    let api = api(&memory());
    let report = async |update| {
        let request = Request::Report { request: RequestId(1), updates: vec![update] };
        tokio::time::timeout(std::time::Duration::from_secs(1), call(&api, caller(1), request)).await.ok()
    };
    let pod = || StatusUpdate::PodTerminated { namespace: "default".into(), name: "p".into(), uid: "u".into() };
    let busy = api.shared.report_permits.acquire_many(super::MAX_CONCURRENT_REPORTS as u32).await.unwrap();
    assert_eq!(report(StatusUpdate::Node { status: document(&json!({})) }).await, Some(vec![Response::Done]));
    assert_eq!(report(pod()).await, None);
    drop(busy);
    assert_eq!(report(pod()).await, Some(vec![Response::Done]));
}

#[tokio::test]
async fn nodes_can_heartbeat_but_not_write_objects() {
    let memory = memory();
    let api = api(&memory);
    let responses = call(&api, caller(1), apply(1, &service("web"))).await;
    assert_eq!(last_error(&responses).reason, Reason::Forbidden);
    assert_eq!(call(&api, caller(1), Request::Heartbeat { incarnation: 1 }).await, [Response::Done]);
    assert_eq!(last_error(&call(&api, user(), Request::Heartbeat { incarnation: 1 }).await).reason, Reason::Forbidden);
    let unnamed = Caller::Node { id: NodeId(77), name: None };
    let report =
        Request::Report { request: RequestId(1), updates: vec![StatusUpdate::Node { status: document(&json!({})) }] };
    assert_eq!(
        call(&api, unnamed, report).await,
        [Response::Done],
        "a report from an unregistered node is accepted as a no-op"
    );
}

#[tokio::test]
async fn pods_of_a_worker_follow_its_address() {
    let mut cluster = TestCluster::new();
    let listing = |address: &str| json!([{"type": "InternalIP", "address": address}]);
    let mut worker = crate::testing::node("w", NodeId(2), "True");
    worker["metadata"]["labels"] = json!({quorate_objects::node_role::ROLE_LABEL: "worker"});
    worker["status"]["addresses"] = listing("192.0.2.2");
    cluster.put(worker);
    let mut bound = pod("p");
    bound["metadata"] = json!({"name": "p", "namespace": "default", "uid": "u"});
    bound["spec"] = json!({"nodeName": "w", "hostNetwork": true});
    bound["status"] = json!({"phase": "Running", "hostIP": "192.0.2.2", "podIP": "192.0.2.2"});
    cluster.put(bound);
    let memory = MemoryStore::new(cluster.snapshot);
    let moved = StatusUpdate::Node { status: document(&json!({"addresses": listing("192.0.2.3")})) };
    let report = Request::Report { request: RequestId(1), updates: vec![moved] };
    assert_eq!(call(&api(&memory), caller(2), report).await, [Response::Done]);
    let now = memory.current();
    let pod = &now.find(&PODS, None, "p").unwrap().object;
    assert_eq!(["hostIP", "podIP"].map(|field| pod.text(&["status", field])), [Some("192.0.2.3"); 2]);
}
