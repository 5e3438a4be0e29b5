//! Tests of whole proxies, each on its own thread, with the test in the role of their daemons.

use std::{
    hash::{BuildHasher as _, RandomState},
    net::{SocketAddr, TcpListener as StdTcpListener},
    sync::atomic::{AtomicBool, Ordering::SeqCst},
    thread,
};

use async_trait::async_trait;
use quorate_objects::{kinds::Kind, object::Object};
use quorate_proto::{
    clock::Timestamp,
    kv::txn::{Revision, Versioned},
    testing::{FakeClock, SeededRandom},
};
use quorate_routing::ingress::builtin_class;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::Semaphore,
};

use super::*;
use crate::{
    Certificate, ClientVerifier, Io, SelectCertificate, TlsSession,
    process::{Connection, Feed, Instance},
};

const DEADLINE: Duration = Duration::from_secs(30);

/// These tests use only the HTTP port.
struct NoTls;

#[async_trait]
impl Tls for NoTls {
    fn load(&self, _: &[u8], _: &[u8]) -> io::Result<Certificate> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn load_client_verifier(&self, _: &[u8], _: Option<&[u8]>) -> io::Result<ClientVerifier> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn accept(&self, _: TcpStream, _: SelectCertificate<'_>) -> io::Result<(Box<dyn Io>, TlsSession)> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn connect_verified(&self, _: TcpStream, _: &str) -> io::Result<Box<dyn Io>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn connect(&self, _: TcpStream, _: &str, _: bool) -> io::Result<Box<dyn Io>> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// A data directory, a backend, and the objects that lead to it.
struct Site {
    _data: TempDir,
    directory: Directory,
    clock: Arc<FakeClock>,
    address: SocketAddr,
    objects: Vec<ObjectChange>,
    /// Each permit lets the backend finish one response to `/download`.
    downloads: Arc<Semaphore>,
}

/// Binds a port below the ephemeral range, which no client's socket takes once it is released.
fn reserve_port() -> StdTcpListener {
    let first = 10_000 + (RandomState::new().hash_one(()) % 19_000) as u16;
    (first..30_000).find_map(|port| StdTcpListener::bind(("127.0.0.1", port)).ok()).unwrap()
}

type ProxyThread = thread::JoinHandle<io::Result<()>>;

impl Site {
    async fn new() -> Self {
        let data = tempfile::tempdir().unwrap();
        // Longer than a socket address can be.
        let directory = Directory::open(&data.path().join("d".repeat(120))).unwrap();
        let reserved = [reserve_port(), reserve_port()];
        let [address, https] = reserved.each_ref().map(|listener| listener.local_addr().unwrap());
        let downloads = Arc::new(Semaphore::new(0));
        let backend = start_backend(Arc::clone(&downloads)).await;
        let metadata = json!({"name": "web", "namespace": "default", "labels": {"app": "web"}});
        let objects = [
            builtin_class(),
            json!({
                "apiVersion": "v1", "kind": "ConfigMap",
                "metadata": {"name": "quorate-network", "namespace": "kube-system"},
                "data": {"ingress-http-port": address.port().to_string(), "ingress-https-port": https.port().to_string()},
            }),
            json!({
                "apiVersion": "v1", "kind": "Service", "metadata": metadata,
                "spec": {"selector": {"app": "web"}, "ports": [{"port": 80, "targetPort": backend}]},
            }),
            json!({
                "apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {"nodeName": "n1", "containers": []},
                "status": {"phase": "Running", "podIP": "127.0.0.1", "conditions": [{"type": "Ready", "status": "True"}]},
            }),
            json!({
                "apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": metadata,
                "spec": {"defaultBackend": {"service": {"name": "web", "port": {"number": 80}}}},
            }),
        ];
        let clock = Arc::new(FakeClock::new(Timestamp::UNIX_EPOCH));
        Self { _data: data, directory, clock, address, objects: objects.map(written).into(), downloads }
    }

    /// Starts a proxy that has no routes yet.
    async fn spawn(&self) -> (ProxyThread, Feed) {
        let (own, other) = net::UnixStream::pair().unwrap();
        let config = Config {
            directory: self.directory.path().to_owned(),
            workers: 1,
            max_connections: 256,
            tls: Arc::new(NoTls),
            clock: Arc::new(DaemonClock::new(Arc::clone(&self.clock) as _)),
            random: Arc::new(SeededRandom::new(1)),
        };
        let proxy = thread::spawn(move || serve(config, other));
        own.set_nonblocking(true).unwrap();
        let connection = Connection::open(UnixStream::from_std(own).unwrap()).await.unwrap();
        (proxy, connection.into_feed(instance()).await.unwrap())
    }

    async fn start(&self) -> (ProxyThread, Feed) {
        let (proxy, mut feed) = self.spawn().await;
        assert_eq!(
            feed.commit(self.objects.clone(), Revision(7), Timestamp::UNIX_EPOCH).await.unwrap().blocked_ports,
            []
        );
        (proxy, feed)
    }

    async fn reconnect(&self) -> Connection {
        Connection::open(self.directory.connect().await.unwrap().unwrap()).await.unwrap()
    }

    async fn request(&self, path: &str) -> TcpStream {
        let mut stream = TcpStream::connect(self.address).await.unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nHost: shop.test\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        stream
    }

    async fn assert_serves(&self) {
        let response = read_all(self.request("/").await).await;
        assert!(response.starts_with("HTTP/1.1 200") && response.ends_with("beginend"), "{response}");
    }

    /// Returns a connection whose response has begun.
    async fn begin_download(&self) -> TcpStream {
        let mut stream = self.request("/download").await;
        timeout(DEADLINE, stream.read_u8()).await.unwrap().unwrap();
        stream
    }

    async fn assert_download_ends(&self, download: TcpStream) {
        self.downloads.add_permits(1);
        assert!(read_all(download).await.ends_with("beginend"));
    }

    async fn stop(&self, proxy: ProxyThread) {
        self.directory.stop_proxies().unwrap();
        wait_for_exit(proxy).await.unwrap();
        assert!(TcpStream::connect(self.address).await.is_err());
    }
}

fn instance() -> Instance {
    Instance { node: "n1".to_owned(), ..Instance::default() }
}

fn written(value: Value) -> ObjectChange {
    let object = Object::from_value(value).unwrap();
    let kind = Kind::from_type_meta(object.api_version(), object.kind()).unwrap();
    let value = Versioned { document: object.to_document(), created: Revision(1), modified: Revision(1) };
    ObjectChange { key: kind.key(object.namespace(), object.name()).unwrap(), value: Some(value) }
}

async fn start_backend(downloads: Arc<Semaphore>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let tasks = TaskTracker::new();
    let connections = tasks.clone();
    tasks.spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            connections.spawn(respond(stream, Arc::clone(&downloads)));
        }
    });
    port
}

async fn respond(mut stream: TcpStream, downloads: Arc<Semaphore>) -> io::Result<()> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await?);
    }
    stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 8\r\nConnection: close\r\n\r\nbegin").await?;
    if head.starts_with(b"GET /download") {
        downloads.acquire().await.unwrap().forget();
    }
    stream.write_all(b"end").await
}

async fn read_all(mut stream: TcpStream) -> String {
    let mut response = String::new();
    timeout(DEADLINE, stream.read_to_string(&mut response)).await.unwrap().unwrap();
    response
}

async fn wait_until(mut condition: impl AsyncFnMut() -> bool) {
    let polled = async {
        while !condition().await {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(DEADLINE, polled).await.unwrap();
}

async fn wait_for_exit(proxy: ProxyThread) -> io::Result<()> {
    wait_until(async || proxy.is_finished()).await;
    proxy.join().unwrap()
}

#[tokio::test]
async fn proxy_serves_between_daemons_and_ignores_an_incomplete_state() {
    let site = Site::new().await;
    let (proxy, feed) = site.start().await;
    let download = site.begin_download().await;
    drop(feed);
    site.assert_serves().await;

    // A daemon dies after it has sent only a part of the objects.
    let mut channel = Channel::new(site.directory.connect().await.unwrap().unwrap());
    channel.response().await.unwrap();
    channel.send(to_json(&Request::Feed(instance())).unwrap()).await.unwrap();
    channel.send(encode(&FeedMessage::Change(site.objects[0].clone())).unwrap()).await.unwrap();
    site.assert_serves().await;
    drop(channel);

    let connection = site.reconnect().await;
    assert_eq!(connection.greeting, Greeting { instance: instance(), revision: Revision(7) });
    site.assert_serves().await;
    let mut feed = connection.into_feed(instance()).await.unwrap();
    feed.commit(site.objects.clone(), Revision(9), Timestamp::UNIX_EPOCH).await.unwrap();
    site.assert_serves().await;
    site.assert_download_ends(download).await;
    site.stop(proxy).await;
}

#[tokio::test]
async fn replacement_under_load_fails_no_request_and_cuts_no_download() {
    let site = Site::new().await;
    let (first, _feed) = site.start().await;
    let download = site.begin_download().await;
    let is_done = AtomicBool::new(false);
    let load = async {
        while !is_done.load(SeqCst) {
            site.assert_serves().await;
        }
    };
    let replacements = async {
        let (second, _feed) = site.start().await;
        let (third, _feed) = site.start().await;
        wait_for_exit(second).await.unwrap();
        is_done.store(true, SeqCst);
        third
    };
    let ((), last) = tokio::join!(load, replacements);
    assert!(!first.is_finished(), "it still has the download");
    site.assert_download_ends(download).await;
    wait_for_exit(first).await.unwrap();
    site.assert_serves().await;
    site.stop(last).await;
}

#[tokio::test]
async fn successor_without_routes_takes_nothing_away() {
    let site = Site::new().await;
    let (proxy, _feed) = site.start().await;
    let (unfed, feed) = site.spawn().await;
    drop(feed);
    wait_for_exit(unfed).await.expect("a daemon that hangs up is no failure of the proxy");

    let predecessor = handover::request(&site.directory).await.unwrap().unwrap();
    assert_eq!(predecessor.listeners.len(), 2);
    drop(predecessor);
    assert_eq!(site.reconnect().await.greeting.revision, Revision(7));
    site.assert_serves().await;
    site.stop(proxy).await;
}

#[tokio::test]
async fn proxy_without_a_daemon_stops_listening_and_finishes_its_requests() {
    let site = Site::new().await;
    let (proxy, feed) = site.start().await;
    let download = site.begin_download().await;
    drop(feed);
    site.clock.advance(DAEMON_TIMEOUT);
    wait_until(async || TcpStream::connect(site.address).await.is_err()).await;
    site.assert_download_ends(download).await;
    wait_for_exit(proxy).await.unwrap();
    assert!(site.directory.connect().await.unwrap().is_none());
}

#[tokio::test]
async fn removing_the_directory_stops_a_proxy_that_is_in_use() {
    let site = Site::new().await;
    let (proxy, _feed) = site.start().await;
    let _download = site.begin_download().await;
    std::fs::remove_dir_all(site.directory.path()).unwrap();
    wait_for_exit(proxy).await.unwrap();
}

#[tokio::test]
async fn blocked_port_is_reported_until_it_is_free() {
    let site = Site::new().await;
    let other_program = StdTcpListener::bind(site.address).unwrap();
    let (proxy, mut feed) = site.spawn().await;
    let status = feed.commit(site.objects.clone(), Revision(7), Timestamp::UNIX_EPOCH).await.unwrap();
    assert_eq!(status.blocked_ports.iter().map(|port| port.number).collect::<Vec<_>>(), [site.address.port()]);
    drop(other_program);
    wait_until(async || {
        feed.commit(Vec::new(), Revision(7), Timestamp::UNIX_EPOCH).await.unwrap().blocked_ports.is_empty()
    })
    .await;
    site.assert_serves().await;
    site.stop(proxy).await;
}
