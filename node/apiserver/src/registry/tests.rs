//! Tests of kinds that are registered in a running API server.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, future::BoxFuture, stream::BoxStream};
use http_body_util::{BodyExt as _, Full};
use hyper::{client::conn::http1, header};
use hyper_util::rt::TokioIo;
use quorate_objects::{
    kinds::{Access, Kind, Registry},
    object::Object,
};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::query::ReadConsistency,
    rpc::{
        EventKind, OutputFormat, Request, Response, Selection,
        streaming::{Connect, Input},
        write::WriteRequest,
    },
    testing::{FakeClock, SeededRandom},
};
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    Api, Caller, Column, FieldError, ResourceRegistry, StatusError, Strategy, WriteResult,
    rest::{Backend, serve},
    testing::{MemoryStore, StubBackend, TestCluster, settings, user},
};

const WIDGETS: &str = "/apis/example.com/v1/namespaces/default/widgets";

/// A strategy that holds data, as that of a custom resource would.
struct WidgetStrategy {
    /// The allowed colours. The first is the default.
    colours: Vec<String>,
}

impl Strategy for WidgetStrategy {
    fn check_schema(&self, _: &Object) -> Result<Vec<String>, Vec<FieldError>> {
        Ok(Vec::new())
    }

    fn set_defaults(&self, object: &mut Object) {
        if object.at(&["spec", "colour"]).is_none() {
            object.set(&["spec", "colour"], self.colours[0].as_str());
        }
    }

    fn validate(&self, object: &Object, _: &Registry, errors: &mut Vec<FieldError>) {
        if !self.colours.iter().any(|colour| object.text(&["spec", "colour"]) == Some(colour.as_str())) {
            errors.push(FieldError::new("spec.colour", "is not allowed"));
        }
    }

    fn selectable_fields(&self) -> Vec<&str> {
        vec!["spec.colour"]
    }

    fn columns(&self) -> Vec<Column> {
        vec![Column::name(), Column::path("COLOUR", &["spec", "colour"], "")]
    }
}

struct ApiBackend(Api);

impl Backend for ApiBackend {
    fn registry(&self) -> Arc<ResourceRegistry> {
        self.0.registry()
    }

    fn handle(&self, user: &Caller, request: Request) -> BoxStream<'static, Response> {
        self.0.handle(user.clone(), request)
    }

    fn write<'a>(
        &'a self,
        user: &'a Caller,
        write: &'a WriteRequest,
    ) -> BoxFuture<'a, Result<WriteResult, StatusError>> {
        Box::pin(async move { self.0.write(user, write).await })
    }

    fn connect(
        &self,
        _: &Caller,
        connect: Connect,
        _: BoxStream<'static, Result<Input, ApiError>>,
        _: mpsc::Sender<Response>,
    ) -> BoxFuture<'static, ()> {
        panic!("unexpected {connect:?}")
    }
}

/// A running API server and an HTTP connection to it.
struct Server {
    api: Api,
    connection: http1::SendRequest<Full<Bytes>>,
}

impl Server {
    async fn start() -> Self {
        let (clock, random) = (Arc::new(FakeClock::default()), Arc::new(SeededRandom::default()));
        let (store, stub) = (MemoryStore::new(TestCluster::new().snapshot), Arc::new(StubBackend));
        let api = Api::new(store, stub.clone(), stub, clock.clone(), random.clone(), settings());
        let (client, server) = tokio::io::duplex(64 << 10);
        let (tasks, backend) = (TaskTracker::new(), Arc::new(ApiBackend(api.clone())));
        tasks.spawn(serve(server, crate::testing::client(), backend, clock, random, CancellationToken::new()));
        let (connection, driver) = http1::handshake(TokioIo::new(client)).await.unwrap();
        tasks.spawn(driver);
        Self { api, connection }
    }

    async fn send(&mut self, method: &str, path: &str, body: String) -> (u16, Value) {
        let request = hyper::Request::builder().method(method).uri(path).header(header::HOST, "quorate");
        self.connection.ready().await.unwrap();
        let response = self.connection.send_request(request.body(Full::from(body)).unwrap()).await.unwrap();
        let code = response.status().as_u16();
        (code, serde_json::from_slice(&response.into_body().collect().await.unwrap().to_bytes()).unwrap())
    }

    async fn get(&mut self, path: &str) -> (u16, Value) {
        self.send("GET", path, String::new()).await
    }

    async fn create(&mut self, spec: Value) -> (u16, Value) {
        let widget = json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "a"}, "spec": spec});
        self.send("POST", WIDGETS, widget.to_string()).await
    }
}

fn selection(format: OutputFormat) -> Selection {
    let (kind, labels, fields) = ("wd".to_owned(), String::new(), "spec.colour=red".to_owned());
    Selection { kind, namespace: None, labels, fields, format, read: ReadConsistency::Linearizable }
}

#[tokio::test]
async fn registered_kind_is_served_until_it_is_unregistered() {
    let mut server = Server::start().await;
    assert_eq!(server.get(WIDGETS).await.0, 404);

    let owned = |text: &str| text.to_owned().into();
    let kind = Kind {
        kind: owned("Widget"),
        group: owned("example.com"),
        version: owned("v1"),
        plural: owned("widgets"),
        singular: owned("widget"),
        short: vec![owned("wd")].into(),
        namespaced: true,
        access: Access::Full,
    };
    let strategy = Arc::new(WidgetStrategy { colours: vec!["red".to_owned(), "blue".to_owned()] });
    server.api.register(kind.clone(), strategy.clone()).unwrap();

    let (_, resources) = server.get("/apis/example.com/v1").await;
    assert_eq!(resources["resources"][0]["name"], "widgets");
    assert!(server.get("/apis").await.1.to_string().contains("example.com/v1"));
    assert!(server.get("/openapi/v3").await.1["paths"].get("apis/example.com/v1").is_some());

    assert_eq!(server.create(json!({"colour": "green"})).await.0, 422);
    let (code, created) = server.create(json!({})).await;
    assert_eq!((code, &created["spec"]["colour"]), (201, &json!("red")));
    let (_, list) = server.get(WIDGETS).await;
    assert_eq!((&list["kind"], &list["items"]), (&json!("WidgetList"), &json!([created])));
    let table = server.api.handle(user(), Request::List(selection(OutputFormat::Table))).next().await;
    assert!(matches!(&table, Some(Response::Table(table)) if table.rows[0].cells == ["a", "red"]), "{table:?}");

    let mut watch = server.api.handle(user(), Request::Watch(selection(OutputFormat::Objects)));
    assert!(matches!(watch.next().await, Some(Response::Event { kind: EventKind::Added, .. })));
    assert_eq!(server.send("DELETE", &format!("{WIDGETS}/a"), String::new()).await.0, 200);
    assert!(matches!(watch.next().await, Some(Response::Event { kind: EventKind::Deleted, .. })));
    assert_eq!(server.get(WIDGETS).await.1["items"], json!([]));

    server.api.unregister(&kind).unwrap();
    assert_eq!((server.get(WIDGETS).await.0, server.get("/apis/example.com/v1").await.0), (404, 404));
    let unknown = server.api.handle(user(), Request::List(selection(OutputFormat::Objects))).next().await;
    assert!(matches!(unknown, Some(Response::Error(error)) if error.reason == Reason::BadRequest));
    assert_eq!(Arc::strong_count(&strategy), 1, "the API server must drop the strategy");
}
