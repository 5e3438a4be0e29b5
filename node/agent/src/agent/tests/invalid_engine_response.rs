//! Tests of invalid responses on the engine's socket.
//!
//! The agent reports the runtime as unhealthy, and neither trusts the response nor starts or stops
//! a container because of it.

use std::path::PathBuf;

use quorate_docker::{Config as DockerConfig, testing::VERSION};
use quorate_runtime::testing::probe::FakeTls;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional},
    net::{UnixListener, UnixStream},
};

use super::*;

/// Invalid responses: a description, the bytes, and the expected start of the error's cause.
const INVALID_RESPONSES: [(&str, &str, &str); 7] = [
    ("not HTTP", "\u{1}\u{2} good day\r\n\r\n", ""),
    ("empty response", "", ""),
    ("truncated body", "HTTP/1.1 200 OK\r\nContent-Length: 1000\r\n\r\n[{\"Id\": \"1", ""),
    ("truncated JSON", "HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\n[{\"Id\": \"1", "invalid response: "),
    ("wrong JSON types", "HTTP/1.1 200 OK\r\nContent-Length: 11\r\n\r\n[{\"Id\": 7}]", "invalid response: "),
    (
        "HTML error page",
        "HTTP/1.1 500 Internal Server Error\r\nContent-Length: 22\r\n\r\n<html>no engine</html>",
        "received an HTML page with status 500",
    ),
    (
        "HTML not-found page",
        "HTTP/1.1 404 Not Found\r\nContent-Length: 22\r\n\r\n<html>no engine</html>",
        "received an HTML page with status 404",
    ),
];

/// A response whose body never ends.
const ENDLESS: (&str, &str, &str) = ("endless body", "HTTP/1.1 200 OK\r\n\r\n", "invalid response: ");

/// Reads a request and sends `reply`. If `valid_version` is set, a `/version` request gets a valid
/// response instead.
async fn respond(mut caller: UnixStream, reply: &str, valid_version: bool) {
    let mut request = Vec::new();
    while !String::from_utf8_lossy(&request).contains("\r\n\r\n") {
        if !caller.read_buf(&mut request).await.is_ok_and(|read| read > 0) {
            return;
        }
    }
    let version = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{VERSION}", VERSION.len());
    let is_version_request = String::from_utf8_lossy(&request).contains("/version ");
    let reply = if valid_version && is_version_request { version.as_str() } else { reply };
    let mut connected = caller.write_all(reply.as_bytes()).await.is_ok();
    // Keep writing until the client disconnects.
    while connected && reply == ENDLESS.1 {
        connected = caller.write_all(&[b' '; 64 << 10]).await.is_ok();
    }
}

#[tokio::test]
async fn invalid_responses_count_as_engine_unavailable() {
    for (what, reply, cause) in INVALID_RESPONSES.into_iter().chain([ENDLESS]) {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("docker.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        let server = TaskTracker::new().spawn(async move {
            loop {
                respond(listener.accept().await.unwrap().0, reply, true).await;
            }
        });
        let config = DockerConfig {
            socket: socket.clone(),
            cluster: quorate_proto::ids::ClusterId(1),
            node: "n1".into(),
            dir: dir.path().to_owned(),
            network: "quorate".into(),
            bridge: "quorate0".into(),
            dual_stack: quorate_objects::dual_stack::DualStack::default(),
            mtu: 1500,
            pod_range: "10.214.0.0/24".parse().unwrap(),
            devices: vec![],
            seccomp: dir.path().join("seccomp"),
            logs: dir.path().join("log"),
            copy_program: dir.path().join("copy-files"),
        };
        let runtime = Docker::new(config, Arc::new(FakeTls));
        // Treating the response as "no containers" or "no such image" would cause them to be
        // recreated or pulled again.
        let result = [runtime.list().await.map(drop), runtime.image("web:1").await.map(drop)];
        for result in result {
            let error = result.expect_err(what);
            let expected = format!("the Docker Engine at {} is not responding: {cause}", socket.display());
            assert!(
                matches!(error, RuntimeError::Unavailable { .. }) && error.to_string().starts_with(&expected),
                "{error}"
            );
        }
        server.abort();
    }
}

/// Proxies between an agent and an engine. While `faulty` is set, it responds to each connection
/// with the next invalid response.
async fn run_faulty_proxy(
    listener: UnixListener,
    engine: PathBuf,
    faulty: watch::Receiver<bool>,
    sent: Arc<watch::Sender<usize>>,
) {
    let tasks = TaskTracker::new();
    loop {
        let mut caller = listener.accept().await.unwrap().0;
        let (engine, mut faulty, sent) = (engine.clone(), faulty.clone(), Arc::clone(&sent));
        tasks.spawn(async move {
            if *faulty.borrow_and_update() {
                let count = *sent.borrow();
                sent.send_replace(count + 1);
                return respond(caller, INVALID_RESPONSES[count % INVALID_RESPONSES.len()].1, false).await;
            }
            let mut engine = UnixStream::connect(engine).await.unwrap();
            tokio::select! {
                _ = copy_bidirectional(&mut caller, &mut engine) => {}
                _ = faulty.changed() => {}
            }
        });
    }
}

#[tokio::test]
async fn docker_pods_survive_invalid_engine_responses() {
    let engine = TestEngine::start().await;
    let store = FakeStore::new();
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("docker.sock");
    let (faulty, faulty_receiver) = watch::channel(false);
    let sent = Arc::new(watch::Sender::new(0));
    let listener = UnixListener::bind(&socket).unwrap();
    let proxy = TaskTracker::new().spawn(run_faulty_proxy(
        listener,
        engine.config.socket.clone(),
        faulty_receiver,
        Arc::clone(&sent),
    ));
    let runtime = Docker::new(DockerConfig { socket, ..engine.config.clone() }, Arc::new(FakeTls));
    let running = RunningAgent::start(Arc::new(runtime), &store, Arc::new(TestClock::new()));
    let command = ["/bin/sh", "-c", SERVE];
    let container = json!({"name": "web", "image": engine.image, "command": command});
    store.pod("web", json!({"terminationGracePeriodSeconds": 1, "containers": [container]}));
    store.until_ready("web").await;
    let before = engine.runtime.list().await.unwrap();

    let mut health = running.agent.health();
    faulty.send_replace(true);
    health
        .wait_for(|health| health.as_ref().is_some_and(|trouble| trouble.message.contains("is not responding")))
        .await
        .unwrap();
    sent.subscribe().wait_for(|sent| *sent >= INVALID_RESPONSES.len()).await.unwrap();
    faulty.send_replace(false);
    health.wait_for(Option::is_none).await.unwrap();
    // Starting another pod proves that the agent has relisted its containers.
    store.pod("next", json!({"terminationGracePeriodSeconds": 1, "containers": [container]}));
    store.until_ready("next").await;
    let after: Vec<_> =
        engine.runtime.list().await.unwrap().into_iter().filter(|seen| seen.pod.name == "web").collect();
    assert_eq!((after, restarts(&store, "web")), (before, 0));
    running.stop().await;
    proxy.abort();
}
