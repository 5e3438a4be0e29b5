use std::sync::{
    Mutex,
    atomic::{AtomicU8, Ordering},
};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http_body_util::{BodyExt as _, Full};
use hyper::{StatusCode, client::conn::http1 as client, header};
use quorate_objects::kinds::PODS;
use quorate_proto::{
    clock::{Instant, Timestamp},
    error::{Reason, Refusal},
    kv::txn::{Document, Revision},
    rpc::{
        ChangeKind, EventKind, Table, TableColumn, TableRow,
        metrics::{Counted, Reading},
    },
};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_util::task::TaskTracker;

use super::*;

/// What kubectl accepts for `kubectl get`.
const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json";

type Answers = BoxStream<'static, Answer>;

/// What a node answers to a request, by how many it had before.
type Says = dyn Fn(usize, &Request) -> Answers + Send + Sync;

/// A node that keeps what it was asked, and answers as a test says.
struct Node {
    asked: Mutex<Vec<Request>>,
    answers: Box<Says>,
}

impl Node {
    /// `answers` is told how many requests came before.
    fn new(answers: impl Fn(usize, &Request) -> Answers + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self { asked: Mutex::default(), answers: Box::new(answers) })
    }

    fn asked(&self) -> Vec<Request> {
        self.asked.lock().unwrap().clone()
    }
}

impl Backend for Node {
    fn handle(&self, user: &str, request: Request) -> Answers {
        assert_eq!(user, "ada");
        let mut asked = self.asked.lock().unwrap();
        let answers = (self.answers)(asked.len(), &request);
        asked.push(request);
        answers
    }

    fn connect(
        &self,
        _: &str,
        connect: Connect,
        _: BoxStream<'static, Result<Input, Refusal>>,
        _: mpsc::Sender<Answer>,
    ) -> BoxFuture<'static, ()> {
        panic!("{connect:?}")
    }
}

/// Numbers that never repeat.
#[derive(Default)]
struct Counter(AtomicU8);

impl Random for Counter {
    fn fill(&self, buffer: &mut [u8]) {
        buffer.fill(self.0.fetch_add(1, Ordering::Relaxed));
    }
}

/// A clock that stands still.
pub(crate) struct Noon;

impl Clock for Noon {
    fn now(&self) -> Instant {
        Instant::default()
    }

    fn wall(&self) -> Timestamp {
        "2027-01-15T12:00:00Z".parse().unwrap()
    }
}

/// A connection that is served, and what ends it.
fn connect(node: &Arc<Node>) -> (tokio::io::DuplexStream, CancellationToken) {
    let (client, server) = tokio::io::duplex(64 << 10);
    let (backend, shutdown): (Arc<dyn Backend>, _) = (Arc::clone(node) as _, CancellationToken::new());
    let (clock, random) = (Arc::new(Noon), Arc::new(Counter::default()));
    TaskTracker::new().spawn(serve(server, "ada".into(), backend, clock, random, shutdown.clone()));
    (client, shutdown)
}

/// Sends one request, and reads the whole answer: its code, its warnings, its body.
async fn ask(
    node: &Arc<Node>,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &Value,
) -> (u16, String, Value) {
    let (connection, _shutdown) = connect(node);
    let (mut sender, connection) = client::handshake(TokioIo::new(connection)).await.unwrap();
    TaskTracker::new().spawn(connection);
    let mut request = HttpRequest::builder().method(method).uri(path).header(header::HOST, "quorate");
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let answer = sender.send_request(request.body(Full::new(Bytes::from(body))).unwrap()).await.unwrap();
    let warnings: Vec<_> =
        answer.headers().get_all(header::WARNING).iter().map(|text| text.to_str().unwrap()).collect();
    let (code, warnings) = (answer.status().as_u16(), warnings.join("\n"));
    let text = answer.into_body().collect().await.unwrap().to_bytes();
    (code, warnings, serde_json::from_slice(&text).unwrap_or_default())
}

fn pod() -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web", "namespace": "shop", "resourceVersion": "7"},
        "spec": {"containers": [{"name": "a", "image": "a:1"}]},
    })
}

fn document(value: &Value) -> Document {
    Document(Bytes::from(value.to_string()))
}

fn objects() -> Answer {
    Answer::Objects { revision: Revision(42), objects: vec![document(&pod())] }
}

fn told(answers: Vec<Answer>) -> Answers {
    stream::iter(answers).boxed()
}

fn changed(warnings: &[&str]) -> Answers {
    let warnings = warnings.iter().map(|&warning| warning.to_owned()).collect();
    told(vec![Answer::Changed { change: ChangeKind::Configured, object: document(&pod()), warnings }])
}

fn refused(reason: Reason) -> Answers {
    told(vec![Answer::Refused(Refusal::new(reason, "pod/web was not patched", "of a reason"))])
}

#[tokio::test]
async fn kubectl_get_pods_prints_the_table_that_the_node_made() {
    let node = Node::new(|_, _| {
        let columns = vec![TableColumn { name: "NAME".into(), wide: false }];
        let rows = vec![TableRow { namespace: "shop".into(), name: "web".into(), cells: vec!["web".into()] }];
        told(vec![Answer::Table(Table { columns, rows }), objects(), Answer::End])
    });
    let path = "/api/v1/namespaces/shop/pods?limit=500";
    let (code, _, table) = ask(&node, "GET", path, &[("accept", TABLE)], &Value::Null).await;
    assert_eq!((code, &table["kind"], &table["rows"][0]["cells"]), (200, &json!("Table"), &json!(["web"])));
    assert_eq!(table["rows"][0]["object"]["metadata"]["namespace"], "shop");
}

#[tokio::test]
async fn kubectl_get_of_a_pod_that_is_not_there_says_so() {
    let node = Node::new(|_, _| told(vec![Answer::Table(Table { columns: vec![], rows: vec![] }), Answer::End]));
    let (code, _, status) =
        ask(&node, "GET", "/api/v1/namespaces/shop/pods/web", &[("accept", TABLE)], &Value::Null).await;
    assert_eq!((code, &status["reason"], &status["details"]["name"]), (404, &json!("NotFound"), &json!("web")));
    assert_eq!(status["message"], "pod/web was not read: there is no pod `web` in namespace `shop`");
}

#[tokio::test]
async fn nothing_is_done_for_who_wants_to_act_as_somebody_else() {
    let node = Node::new(|_, request| panic!("{request:?}"));
    let bob = [("impersonate-user", "bob")];
    let (code, _, status) = ask(&node, "DELETE", "/api/v1/namespaces/shop/pods/web", &bob, &Value::Null).await;
    assert_eq!((code, &status["reason"]), (403, &json!("Forbidden")));
}

#[tokio::test]
async fn kubectl_apply_patches_what_is_there_and_tries_again_if_others_were_quicker() {
    let node = Node::new(|before, request| match request {
        Request::Get { .. } => told(vec![objects()]),
        _ if before < 2 => refused(Reason::Conflict),
        _ => changed(&["`spec.x` does nothing \"yet\""]),
    });
    let patch = json!({"spec": {"containers": [{"name": "a", "image": "a:2"}], "$setElementOrder/containers": [{"name": "a"}]}});
    let strategic = [("content-type", "application/strategic-merge-patch+json")];
    let (code, warnings, object) =
        ask(&node, "PATCH", "/api/v1/namespaces/shop/pods/web?fieldManager=kubectl", &strategic, &patch).await;
    assert_eq!((code, &object["kind"]), (200, &json!("Pod")));
    assert_eq!(warnings, r#"299 - "`spec.x` does nothing \"yet\"""#);
    let asked = node.asked();
    let [_, Request::Patch { request: first, .. }, _, Request::Patch { request: second, patch, dry_run: false, .. }] =
        &asked[..]
    else {
        panic!("{asked:?}")
    };
    assert_ne!(first, second, "another decision, another id");
    let expected =
        json!({"metadata": {"resourceVersion": "7"}, "spec": {"containers": [{"name": "a", "image": "a:2"}]}});
    assert_eq!(serde_json::from_slice::<Value>(&patch.0).unwrap(), expected);
}

#[tokio::test]
async fn what_is_applied_server_side_is_created_or_changed() {
    let apply = [("content-type", "application/apply-patch+yaml")];
    let path = "/api/v1/namespaces/shop/pods/web?fieldManager=helm&force=false";
    let manifest = json!({"spec": {"containers": [{"name": "a", "image": "a:2"}]}});
    let node = Node::new(|before, _| if before == 0 { refused(Reason::NotFound) } else { changed(&[]) });
    assert_eq!(ask(&node, "PATCH", path, &apply, &manifest).await.0, 201);
    let [_, Request::Create { object, .. }] = &node.asked()[..] else { panic!("nothing was made") };
    let created: Value = serde_json::from_slice(&object.0).unwrap();
    assert_eq!((&created["kind"], &created["metadata"]["name"]), (&json!("Pod"), &json!("web")));
    assert_eq!(created["metadata"]["managedFields"][0]["manager"], "helm");

    let node = Node::new(|before, _| if before == 0 { told(vec![objects()]) } else { changed(&[]) });
    assert_eq!(ask(&node, "PATCH", path, &apply, &manifest).await.0, 200);
    let [_, Request::Patch { patch, .. }] = &node.asked()[..] else { panic!("nothing was patched") };
    let patch: Value = serde_json::from_slice(&patch.0).unwrap();
    assert_eq!((&patch["metadata"]["resourceVersion"], &patch["spec"]), (&json!("7"), &manifest["spec"]));
}

#[tokio::test(start_paused = true)]
async fn an_election_is_waited_for_and_nothing_is_made_twice() {
    let node = Node::new(|before, _| if before < 3 { refused(Reason::Unavailable) } else { changed(&[]) });
    let (code, ..) =
        ask(&node, "POST", "/api/v1/namespaces/shop/pods", &[], &json!({"metadata": {"name": "web"}})).await;
    assert_eq!(code, 201);
    let asked = node.asked();
    assert_eq!(asked.len(), 4);
    assert!(asked.iter().all(|request| Some(request) == asked.first()), "the same id each time");
}

#[tokio::test]
async fn kubectl_create_sends_protobuf_and_gets_json() {
    let node = Node::new(|_, _| changed(&[]));
    let (connection, _shutdown) = connect(&node);
    let (mut sender, connection) = client::handshake(TokioIo::new(connection)).await.unwrap();
    TaskTracker::new().spawn(connection);
    // kubectl create namespace shop
    let body = b"k8s\0\n\x0f\n\x02v1\x12\tNamespace\x12\x1c\n\x14\n\x04shop\x12\0\x1a\0\"\0*\x002\x008\0B\0\x12\0\
        \x1a\x02\n\0\x1a\0\"\0";
    let request = HttpRequest::post("/api/v1/namespaces?fieldManager=kubectl-create&fieldValidation=Strict")
        .header(header::CONTENT_TYPE, "application/vnd.kubernetes.protobuf")
        .body(Full::new(Bytes::from_static(body)));
    let answer = sender.send_request(request.unwrap()).await.unwrap();
    assert_eq!(answer.status(), StatusCode::CREATED);
    assert_eq!(answer.headers()[header::CONTENT_TYPE], "application/json");
    let [Request::Create { object, .. }] = &node.asked()[..] else { panic!("nothing was made") };
    let expected = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}});
    assert_eq!(serde_json::from_slice::<Value>(&object.0).unwrap(), expected);
}

#[tokio::test(start_paused = true)]
async fn kubectl_top_shows_what_a_pod_used_between_two_readings() {
    let node = Node::new(|before, request| {
        if matches!(request, Request::List(_)) {
            let pod = json!({"metadata": {"name": "web", "namespace": "shop", "uid": "u1", "annotations": {"a": "b"}}});
            return told(vec![Answer::Objects { revision: Revision(42), objects: vec![document(&pod)] }, Answer::End]);
        }
        let (id, pod, container) = ("c1".to_owned(), "u1".to_owned(), "app".to_owned());
        let counted =
            Counted { id, pod, container, at: before as u64 * 1_000_000, cpu: before as u64 * 250_000, memory: 7 };
        let reading = Reading { node: "n1".to_owned(), containers: vec![counted], ..Reading::default() };
        told(vec![Answer::Usage(document(&json!(reading)))])
    });
    let path = "/apis/metrics.k8s.io/v1beta1/namespaces/shop/pods";
    let (code, _, list) = ask(&node, "GET", path, &[], &Value::Null).await;
    assert_eq!((code, &list["kind"]), (200, &json!("PodMetricsList")));
    let pod = &list["items"][0];
    assert_eq!(pod["metadata"], json!({"name": "web", "namespace": "shop", "uid": "u1"}));
    assert_eq!(pod["containers"], json!([{"name": "app", "usage": {"cpu": "250m", "memory": "7"}}]));
    assert_eq!(pod["timestamp"], "2027-01-15T12:00:00Z");
    let (code, _, pod) = ask(&node, "GET", &format!("{path}/web"), &[], &Value::Null).await;
    assert_eq!((code, &pod["kind"]), (200, &json!("PodMetrics")));
}

#[tokio::test]
async fn kubectl_autoscale_speaks_of_an_older_version_and_the_newest_is_kept() {
    let node = Node::new(|_, request| {
        let Request::Create { object, .. } = request else { panic!("{request:?}") };
        told(vec![Answer::Changed { change: ChangeKind::Created, object: object.clone(), warnings: vec![] }])
    });
    let spec = json!({"maxReplicas": 3, "targetCPUUtilizationPercentage": 50});
    let sent = json!({"metadata": {"name": "web"}, "spec": spec});
    let path = "/apis/autoscaling/v1/namespaces/shop/horizontalpodautoscalers";
    let (code, _, answer) = ask(&node, "POST", path, &[], &sent).await;
    assert_eq!((code, &answer["apiVersion"], &answer["spec"]), (201, &json!("autoscaling/v1"), &spec));
    let [Request::Create { object, .. }] = &node.asked()[..] else { panic!("nothing was made") };
    let kept: Value = serde_json::from_slice(&object.0).unwrap();
    assert_eq!(kept["apiVersion"], "autoscaling/v2");
    assert_eq!(kept["spec"]["metrics"][0]["resource"]["target"]["averageUtilization"], 50);
}

#[tokio::test]
async fn helm_applies_an_older_version_and_the_newest_is_kept() {
    let node = Node::new(|_, request| match request {
        Request::Create { object, .. } => {
            told(vec![Answer::Changed { change: ChangeKind::Created, object: object.clone(), warnings: vec![] }])
        }
        _ => refused(Reason::NotFound),
    });
    let spec = json!({"maxReplicas": 3, "targetCPUUtilizationPercentage": 50});
    let path = "/apis/autoscaling/v1/namespaces/shop/horizontalpodautoscalers/web?fieldManager=helm";
    let apply = [("content-type", "application/apply-patch+yaml")];
    let (code, _, answer) = ask(&node, "PATCH", path, &apply, &json!({"spec": spec})).await;
    assert_eq!((code, &answer["apiVersion"], &answer["spec"]), (201, &json!("autoscaling/v1"), &spec));
    let [_, Request::Create { object, .. }] = &node.asked()[..] else { panic!("nothing was made") };
    let kept: Value = serde_json::from_slice(&object.0).unwrap();
    assert_eq!(kept["apiVersion"], "autoscaling/v2");
    assert_eq!(kept["spec"]["metrics"][0]["resource"]["target"]["averageUtilization"], 50);
    assert_eq!(kept["metadata"]["managedFields"][0]["apiVersion"], "autoscaling/v2");
}

#[tokio::test]
async fn a_body_beyond_the_limit_is_refused_before_it_comes() {
    let node = Node::new(|_, _| told(vec![]));
    let (mut client, _shutdown) = connect(&node);
    client.write_all(b"POST /api/v1/nodes HTTP/1.1\r\nhost: q\r\ncontent-length: 2000000\r\n\r\n").await.unwrap();
    let mut answer = String::new();
    while !answer.contains("the limit of 1572864 bytes") {
        let mut bytes = [0; 4096];
        let read = client.read(&mut bytes).await.unwrap();
        assert_ne!(read, 0, "{answer}");
        answer.push_str(str::from_utf8(&bytes[..read]).unwrap());
    }
    assert!(answer.starts_with("HTTP/1.1 413"), "{answer}");
}

#[tokio::test]
async fn a_log_ends_with_the_last_byte_that_was_asked_for_although_the_pod_goes_on() {
    let node = Node::new(|_, _| {
        let wrote = ["one\n", "two\n"].map(|line| Answer::Data(Bytes::from_static(line.as_bytes())));
        stream::iter(wrote).chain(stream::pending()).boxed()
    });
    let (connection, _shutdown) = connect(&node);
    let (mut sender, connection) = client::handshake(TokioIo::new(connection)).await.unwrap();
    TaskTracker::new().spawn(connection);
    let path = "/api/v1/namespaces/shop/pods/web/log?follow=true&limitBytes=5";
    let request = HttpRequest::get(path).body(Full::<Bytes>::default()).unwrap();
    let body = sender.send_request(request).await.unwrap().into_body();
    assert_eq!(body.collect().await.unwrap().to_bytes(), "one\nt");
}

#[tokio::test]
async fn a_watch_is_told_each_event_at_once_and_ends_when_the_node_stops() {
    let node = Node::new(|_, _| {
        let event = Answer::Event { kind: EventKind::Added, object: document(&pod()) };
        stream::iter([event, Answer::Bookmark(Revision(42))]).chain(stream::pending()).boxed()
    });
    let (connection, shutdown) = connect(&node);
    let (mut sender, connection) = client::handshake(TokioIo::new(connection)).await.unwrap();
    TaskTracker::new().spawn(connection);
    let request = HttpRequest::get("/api/v1/pods?watch=true").body(Full::<Bytes>::default()).unwrap();
    let mut body = sender.send_request(request).await.unwrap().into_body();
    let line = body.frame().await.unwrap().unwrap().into_data().unwrap();
    let event: Value = serde_json::from_slice(&line).unwrap();
    assert_eq!((&event["type"], &event["object"]["metadata"]["name"]), (&json!("ADDED"), &json!("web")));
    let [Request::WatchFrom { selection, after: None }] = &node.asked()[..] else { panic!("no watch") };
    assert_eq!(selection.kind, PODS.qualified());
    shutdown.cancel();
    assert!(body.frame().await.is_none(), "it ends in order");
}

#[tokio::test]
async fn kubectl_get_endpoints_w_is_told_what_changes_after_the_list_and_nothing_twice() {
    let service = json!({
        "metadata": {"name": "web", "namespace": "shop"}, "apiVersion": "v1", "kind": "Service",
        "spec": {"selector": {"app": "web"}, "ports": [{"port": 80, "targetPort": 8080}]},
    });
    let pod = |ready: &str| {
        document(&json!({
            "metadata": {"name": "web-1", "namespace": "shop", "labels": {"app": "web"}}, "apiVersion": "v1", "kind": "Pod",
            "spec": {"nodeName": "n1", "containers": []},
            "status": {"podIP": "10.214.1.5", "conditions": [{"type": "Ready", "status": ready}]},
        }))
    };
    let (service, ready, waiting) = (document(&service), pod("True"), pod("False"));
    let node = Node::new(move |before, request| {
        let Request::WatchFrom { selection, after: None } = request else { panic!("{request:?}") };
        let told = |kind, object: &Document, revision| {
            [Answer::Event { kind, object: object.clone() }, Answer::Bookmark(Revision(revision))]
        };
        let answers = match (selection.kind.as_str(), before) {
            ("service", _) => told(EventKind::Added, &service, 7).to_vec(),
            // The list asks for both, and then the watch.
            (_, 3) => [told(EventKind::Added, &ready, 8), told(EventKind::Modified, &waiting, 9)].concat(),
            _ => told(EventKind::Added, &ready, 8).to_vec(),
        };
        stream::iter(answers).chain(stream::pending()).boxed()
    });
    let (connection, _shutdown) = connect(&node);
    let (mut sender, connection) = client::handshake(TokioIo::new(connection)).await.unwrap();
    TaskTracker::new().spawn(connection);
    let path = "/api/v1/namespaces/shop/endpoints";
    let get = |query: &str| HttpRequest::get(format!("{path}?{query}")).body(Full::<Bytes>::default()).unwrap();

    let list = sender.send_request(get("limit=500")).await.unwrap().into_body().collect().await.unwrap().to_bytes();
    let list: Value = serde_json::from_slice(&list).unwrap();
    assert_eq!((&list["kind"], &list["metadata"]["resourceVersion"]), (&json!("EndpointsList"), &json!("8")));
    assert_eq!(list["items"][0]["subsets"][0]["addresses"][0]["ip"], "10.214.1.5");
    sender.ready().await.unwrap();
    let mut watched = sender.send_request(get("watch=true&resourceVersion=8")).await.unwrap().into_body();
    let line = watched.frame().await.unwrap().unwrap().into_data().unwrap();
    let event: Value = serde_json::from_slice(&line).unwrap();
    assert_eq!((&event["type"], &event["object"]["metadata"]["resourceVersion"]), (&json!("MODIFIED"), &json!("9")));
    assert_eq!(event["object"]["subsets"][0]["notReadyAddresses"][0]["ip"], "10.214.1.5");

    let asked = async |query: &str| ask(&node, "GET", &format!("{path}?{query}"), &[], &Value::Null).await;
    let (code, _, status) = asked("watch=true&resourceVersion=8").await;
    assert_eq!((code, &status["reason"]), (410, &json!("Expired")), "who has listed elsewhere has to list anew");
    assert_eq!(asked("fieldSelector=metadata.name%3Ddb").await.2["items"], json!([]));
}
