//! Tests of the proxy with real sockets on loopback, and their fixture.

mod authentication;
mod backends;
mod canary;
mod edge;
mod features;
mod isolation;
mod ownership;
mod protocols;
mod routing;
mod uploads;

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use async_trait::async_trait;
use bytes::Bytes;
use data_encoding::BASE64;
use http_body_util::{BodyExt as _, Full};
use hyper::{HeaderMap, Request, Response, body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto::Builder,
};
use quorate_objects::{kinds::Kind, object::Object, snapshot::Snapshot};
use quorate_proto::{
    clock::Timestamp,
    kv::txn::Txn,
    testing::{FakeClock, SeededRandom},
};
use quorate_routing::ingress::builtin_class;
use serde_json::{Map, Value, json};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    time::timeout,
};
use tokio_util::task::TaskTracker;

use crate::{
    Certificate, ClientVerifier, Io, SelectCertificate, Tls, TlsSession,
    listener::Server,
    proxy::Proxy,
    router::{Port, Router},
    spool::Spool,
    upstream::Dialer,
};

const DEADLINE: Duration = Duration::from_secs(20);

/// Passes streams through, and represents a certificate or a verifier by its text.
struct Plaintext;

#[async_trait]
impl Tls for Plaintext {
    fn load(&self, chain: &[u8], _: &[u8]) -> io::Result<Certificate> {
        Ok(Arc::new(String::from_utf8_lossy(chain).into_owned()))
    }

    fn load_client_verifier(&self, authorities: &[u8], _: Option<&[u8]>) -> io::Result<ClientVerifier> {
        Ok(Arc::new(String::from_utf8_lossy(authorities).into_owned()))
    }

    async fn accept(&self, stream: TcpStream, _: SelectCertificate<'_>) -> io::Result<(Box<dyn Io>, TlsSession)> {
        let stream: Box<dyn Io> = Box::new(stream);
        Ok((stream, TlsSession::default()))
    }

    /// Every server has a certificate for `sso.test`.
    async fn connect_verified(&self, stream: TcpStream, server_name: &str) -> io::Result<Box<dyn Io>> {
        if server_name == "sso.test" { Ok(Box::new(stream)) } else { Err(io::ErrorKind::InvalidData.into()) }
    }

    async fn connect(&self, stream: TcpStream, _: &str, _: bool) -> io::Result<Box<dyn Io>> {
        Ok(Box::new(stream))
    }
}

/// A proxy on loopback, with the objects that it serves.
struct Fixture {
    snapshot: Snapshot,
    router: Router,
    server: Arc<Server>,
    address: SocketAddr,
    tasks: TaskTracker,
}

impl Fixture {
    async fn start() -> Self {
        Self::with_limits(64, DEADLINE * 2).await
    }

    async fn with_limits(max_connections: usize, idle_timeout: Duration) -> Self {
        let (tasks, clock) = (TaskTracker::new(), Arc::new(FakeClock::new(Timestamp::UNIX_EPOCH)));
        let dialer = Dialer {
            tls: Arc::new(Plaintext),
            clock,
            tasks: tasks.clone(),
            snapshot: ArcSwap::default(),
            keep_alive_seconds: quorate_routing::network_settings::MAX_KEEP_ALIVE_SECONDS.into(),
        };
        let proxy = Proxy::new(dialer, 64, Spool::new(std::env::temp_dir()), &SeededRandom::new(1));
        let server = Arc::new(Server::new(proxy, max_connections, idle_timeout));
        let (listener, address) = listen().await;
        tasks.spawn(Arc::clone(&server).accept(listener, Port { number: 80, is_tls: false }));
        let mut fixture = Self { snapshot: Snapshot::default(), router: Router::default(), server, address, tasks };
        fixture.put(builtin_class());
        fixture
    }

    /// Creates or replaces an object.
    fn put(&mut self, value: Value) {
        let object = Object::from_value(value).unwrap();
        let kind = Kind::from_type_meta(object.api_version(), object.kind()).unwrap();
        let key = kind.key(object.namespace(), object.name()).unwrap();
        self.snapshot.commit(&Txn::new().put(key, object.to_document())).unwrap();
        self.server.proxy.dialer.snapshot.store(Arc::new(self.snapshot.clone()));
        self.router.update(&self.snapshot, "n1", &Plaintext);
        self.server.proxy.table.store(Arc::clone(&self.router.table));
    }

    /// Adds a ready pod with `port` to a Service, whose own port is 80.
    fn add_endpoint(&mut self, service: &str, port: u16) {
        self.put(json!({
            "apiVersion": "v1", "kind": "Service", "metadata": {"name": service, "namespace": "default"},
            "spec": {"selector": {"app": service}, "ports": [{"port": 80, "targetPort": "http"}]},
        }));
        self.put(json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": format!("{service}-{port}"), "namespace": "default", "labels": {"app": service}},
            "spec": {"nodeName": "n1", "containers": [{"ports": [{"name": "http", "containerPort": port}]}]},
            "status": {"phase": "Running", "podIP": "127.0.0.1", "conditions": [{"type": "Ready", "status": "True"}]},
        }));
    }

    /// Starts an [`echo`] server as an endpoint of a Service.
    async fn add_backend(&mut self, service: &'static str) {
        let ((listener, address), tasks) = (listen().await, self.tasks.clone());
        self.tasks.spawn(async move {
            while let Ok((stream, peer)) = listener.accept().await {
                tasks.spawn(async move {
                    let handler = service_fn(move |request| echo(service, peer, request));
                    Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), handler).await
                });
            }
        });
        self.add_endpoint(service, address.port());
    }

    async fn connect(&self) -> TcpStream {
        TcpStream::connect(self.address).await.unwrap()
    }

    /// Sends a raw request and reads until the proxy closes the connection.
    async fn send(&self, request: &str) -> String {
        let mut stream = self.connect().await;
        stream.write_all(request.as_bytes()).await.unwrap();
        read_to_close(&mut stream).await
    }

    async fn get_with(&self, host: &str, path: &str, headers: &str) -> String {
        self.send(&format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n{headers}\r\n")).await
    }

    /// Returns the Service and the request target that it received, or else the status code.
    async fn get(&self, host: &str, path: &str) -> String {
        let response = self.get_with(host, path, "").await;
        header(&response, "x-served").unwrap_or_else(|| status(&response)).to_owned()
    }
}

async fn listen() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

/// Responds with the request's headers and body, and with a gRPC trailer.
async fn echo(
    service: &str,
    peer: SocketAddr,
    request: Request<Incoming>,
) -> hyper::Result<Response<impl hyper::body::Body<Data = Bytes, Error = !> + use<>>> {
    let (head, body) = request.into_parts();
    let text = format!("{:?}\n{:?}", head.headers, body.collect().await?.to_bytes());
    let trailers = HeaderMap::from_iter([("grpc-status".parse().unwrap(), 0.into())]);
    let body = Full::from(text).with_trailers(std::future::ready(Some(Ok(trailers))));
    let response = Response::builder().header("x-served", format!("{service} {}", head.uri));
    Ok(response.header("x-peer", peer.port()).body(body).unwrap())
}

/// Reads until the peer closes or resets the connection.
async fn read_to_close(stream: &mut TcpStream) -> String {
    let mut received = Vec::new();
    let result = timeout(DEADLINE, stream.read_to_end(&mut received)).await.unwrap();
    assert!(result.err().is_none_or(|error| error.kind() == io::ErrorKind::ConnectionReset));
    String::from_utf8(received).unwrap()
}

fn status(response: &str) -> &str {
    response.split(' ').nth(1).unwrap_or("no response")
}

/// Returns the first value of a header, whose name may have any case.
fn header<'a>(response: &'a str, name: &str) -> Option<&'a str> {
    let mut fields = response.lines().filter_map(|line| line.split_once(": "));
    fields.find(|(found, _)| found.eq_ignore_ascii_case(name)).map(|(_, value)| value)
}

/// Returns an Ingress. Each rule is a host, a path type, a path and a Service.
fn ingress(name: &str, annotations: &[(&str, &str)], rules: &[[&str; 4]]) -> Value {
    let annotation = |(key, value): &(&str, &str)| {
        let prefix = if key.contains('/') { "" } else { "nginx.ingress.kubernetes.io/" };
        (format!("{prefix}{key}"), json!(value))
    };
    let rule = |[host, path_type, path, service]: &[&str; 4]| {
        let entry = json!({"path": path, "pathType": path_type, "backend": backend(service)});
        json!({"host": host, "http": {"paths": [entry]}})
    };
    let annotations: Map<_, _> = annotations.iter().map(annotation).collect();
    let (namespace, name) = name.split_once('/').unwrap_or(("default", name));
    json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
        "metadata": {"name": name, "namespace": namespace, "annotations": annotations},
        "spec": {"rules": rules.iter().map(rule).collect::<Vec<_>>()},
    })
}

fn backend(service: &str) -> Value {
    json!({"service": {"name": service, "port": {"number": 80}}})
}

fn secret(namespace: &str, name: &str, key: &str, value: &str) -> Value {
    let data = json!({key: BASE64.encode(value.as_bytes())});
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name, "namespace": namespace}, "data": data})
}
