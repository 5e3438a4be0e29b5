//! HTTP/2, compression, concurrency and oversized input, through the real handlers.

use std::io::Read as _;

use futures_util::future::join_all;
use hyper::client::conn::http2;
use hyper_util::rt::TokioExecutor;

use super::*;
use crate::rest::protobuf;

const CONFIG_MAPS: &str = "/api/v1/namespaces/shop/configmaps";
const MERGE: [(&str, &str); 1] = [("content-type", "application/merge-patch+json")];

async fn create(node: &Arc<FakeBackend>, name: &str, value: &str) {
    let (code, _, status) =
        send(node, "POST", CONFIG_MAPS, &[], &testing::config_map(name, &json!({"a": value}))).await;
    assert_eq!(code, 201, "{status}");
}

#[tokio::test]
async fn http2_multiplexes_a_watch_with_other_requests() {
    let node = FakeBackend::real();
    let (connection, _shutdown) = connect(&node);
    let (mut sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(connection)).await.unwrap();
    TaskTracker::new().spawn(connection);
    let url = format!("https://quorate{CONFIG_MAPS}");
    let watch = HttpRequest::get(format!("{url}?watch=true")).body(Full::<Bytes>::default()).unwrap();
    let mut events = sender.send_request(watch).await.unwrap().into_body();
    let create = HttpRequest::post(url).body(Full::from(testing::config_map("c", &json!({})).to_string())).unwrap();
    assert_eq!(sender.send_request(create).await.unwrap().status(), StatusCode::CREATED);
    let event: Value = serde_json::from_slice(&events.frame().await.unwrap().unwrap().into_data().unwrap()).unwrap();
    assert_eq!((&event["type"], &event["object"]["metadata"]["name"]), (&json!("ADDED"), &json!("c")));
}

#[tokio::test]
async fn only_large_responses_are_compressed() {
    let node = FakeBackend::real();
    let list = async || exchange(&node, "GET", CONFIG_MAPS, &[("accept-encoding", "gzip")], String::new()).await;
    create(&node, "small", "x").await;
    assert_eq!(list().await.0.headers.get(header::CONTENT_ENCODING), None);
    for name in ["large", "larger"] {
        create(&node, name, &"x".repeat(400_000)).await;
    }
    let ((head, compressed), mut text) = (list().await, String::new());
    assert_eq!(head.headers[header::CONTENT_ENCODING], "gzip");
    flate2::read::GzDecoder::new(&*compressed).read_to_string(&mut text).unwrap();
    assert_eq!(serde_json::from_str::<Value>(&text).unwrap()["items"].as_array().map(Vec::len), Some(3));
}

#[tokio::test]
async fn concurrent_patches_never_conflict() {
    let (node, path) = (FakeBackend::real(), format!("{CONFIG_MAPS}/c"));
    create(&node, "c", "x").await;
    let client = async |number: u32| {
        for round in 0..5 {
            let patch = json!({"data": {format!("{number}-{round}"): "x"}});
            assert_eq!(send(&node, "PATCH", &path, &MERGE, &patch).await.0, 200);
        }
    };
    join_all((0..16).map(client)).await;
    assert_eq!(send(&node, "GET", &path, &[], &Value::Null).await.2["data"].as_object().unwrap().len(), 81);
}

#[tokio::test]
async fn deep_nesting_is_a_bad_request() {
    let (node, body) = (FakeBackend::real(), format!("{}{}", "[".repeat(30_000), "]".repeat(30_000)));
    for content_type in ["application/json", "application/yaml"] {
        let (head, text) = exchange(&node, "POST", CONFIG_MAPS, &[("content-type", content_type)], body.clone()).await;
        let status: Value = serde_json::from_slice(&text).unwrap();
        assert_eq!((head.status.as_u16(), &status["reason"]), (400, &json!("BadRequest")), "{content_type}");
    }
}

#[tokio::test]
async fn expired_continue_token_is_replaced() {
    let node = FakeBackend::new(|_, request| match request {
        Request::ListPage { page, .. } if page.revision.is_none() => respond(vec![objects(), Response::End]),
        _ => fail(Reason::Expired),
    });
    let token = crate::rest::verbs::pagination::token(Some(Revision(3)), &PODS.key(None, "a").unwrap());
    let page =
        async |token: &str| send(&node, "GET", &format!("/api/v1/pods?continue={token}"), &[], &Value::Null).await;
    let (code, _, status) = page(&token).await;
    assert_eq!((code, &status["reason"]), (410, &json!("Expired")));
    assert_eq!(page(status["metadata"]["continue"].as_str().unwrap()).await.0, 200);
}

#[tokio::test]
async fn node_without_quorum_is_live_but_not_ready() {
    let node = FakeBackend::new(|_, _| fail(Reason::Unavailable));
    let code = async |node: &Arc<FakeBackend>, path: &str| send(node, "GET", path, &[], &Value::Null).await.0;
    assert_eq!((code(&node, "/livez").await, code(&node, "/readyz").await), (200, 500));
    assert_eq!(code(&FakeBackend::real(), "/readyz").await, 200);
    assert_eq!((code(&node, "/livez?verbose").await, code(&node, "/healthz/etcd").await), (200, 500));
}

#[tokio::test]
async fn protobuf_is_sent_only_if_json_is_not_accepted() {
    let node = FakeBackend::real();
    create(&node, "c", "x").await;
    let get = async |path: &str, accept: &str| exchange(&node, "GET", path, &[("accept", accept)], String::new()).await;
    let (object, only) = (format!("{CONFIG_MAPS}/c"), protobuf::MEDIA_TYPE);
    assert_eq!(get(&object, &format!("{only}, */*")).await.0.headers[header::CONTENT_TYPE], "application/json");
    for (path, field, expected) in
        [(object, "/data/a", json!("x")), (format!("{CONFIG_MAPS}/gone"), "/code", json!(404))]
    {
        let (head, body) = get(&path, only).await;
        assert_eq!(head.headers[header::CONTENT_TYPE], only);
        assert_eq!(protobuf::decode(&body[protobuf::MAGIC.len()..]).unwrap().pointer(field), Some(&expected));
    }
    assert!(get(CONFIG_MAPS, only).await.1.starts_with(b"k8s\0\n\x13\n\x02v1\x12\rConfigMapList"));
    assert_eq!(get(CONFIG_MAPS, &format!("{only};as=Table;g=meta.k8s.io;v=v1")).await.0.status, 406);
}

#[tokio::test(start_paused = true)]
async fn unread_responses_cause_429_until_their_connection_is_closed() {
    let node = FakeBackend::real();
    create(&node, "large", &"x".repeat(1_000_000)).await;
    let (connection, _shutdown) = connect(&node);
    let (mut sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(connection)).await.unwrap();
    let connection = TaskTracker::new().spawn(connection);
    let (path, mut unread) = (format!("{CONFIG_MAPS}/large"), Vec::new());
    while unread.last().is_none_or(|response: &hyper::Response<Incoming>| response.status() == 200) {
        assert!(unread.len() < 100, "the unread responses exceed the budget");
        let request = HttpRequest::get(format!("https://quorate{path}")).body(Full::<Bytes>::default()).unwrap();
        unread.push(sender.send_request(request).await.unwrap());
    }
    let (code, _, status) = send(&node, "GET", &path, &[], &Value::Null).await;
    assert_eq!((code, &status["reason"]), (429, &json!("TooManyRequests")));
    assert_eq!(send(&node, "GET", "/api/v1/namespaces/shop", &[], &Value::Null).await.0, 200, "a small read");
    let _closed = connection.await.unwrap();
    tokio::task::yield_now().await;
    assert_eq!(send(&node, "GET", &path, &[], &Value::Null).await.0, 200);
}

#[tokio::test(start_paused = true)]
async fn followed_log_without_output_has_a_status_code() {
    let (connection, _shutdown) = connect(&FakeBackend::new(|_, _| stream::pending().boxed()));
    let (mut sender, connection) = client::handshake(TokioIo::new(connection)).await.unwrap();
    TaskTracker::new().spawn(connection);
    let request = HttpRequest::get("/api/v1/namespaces/shop/pods/web/log?follow=true").body(Full::<Bytes>::default());
    let response = tokio::time::timeout(Duration::from_secs(60), sender.send_request(request.unwrap())).await;
    assert_eq!(response.unwrap().unwrap().status(), 200);
}
