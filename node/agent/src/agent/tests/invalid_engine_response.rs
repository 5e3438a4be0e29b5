//! Something answers at the engine's socket that is no engine, or is not in its right mind: it is told, and nothing is stopped, started or
//! believed for it.

use std::path::PathBuf;

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional},
    net::{UnixListener, UnixStream},
};

use super::*;
use crate::runtime::docker::{
    Config as DockerConfig,
    tests::{Plain, VERSION},
};

/// What is said instead of an answer: what it is, its bytes, and what is told of it.
const NONSENSE: [(&str, &str, &str); 7] = [
    ("no HTTP", "\u{1}\u{2} good day\r\n\r\n", ""),
    ("not a word", "", ""),
    ("an answer that breaks off", "HTTP/1.1 200 OK\r\nContent-Length: 1000\r\n\r\n[{\"Id\": \"1", ""),
    ("half a document", "HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\n[{\"Id\": \"1", "what came makes no sense: "),
    ("other types", "HTTP/1.1 200 OK\r\nContent-Length: 11\r\n\r\n[{\"Id\": 7}]", "what came makes no sense: "),
    (
        "a page about an error",
        "HTTP/1.1 500 Internal Server Error\r\nContent-Length: 22\r\n\r\n<html>no engine</html>",
        "a page came instead, with status 500",
    ),
    (
        "a page that says that nothing is there",
        "HTTP/1.1 404 Not Found\r\nContent-Length: 22\r\n\r\n<html>no engine</html>",
        "a page came instead, with status 404",
    ),
];

/// An answer that never ends.
const ENDLESS: (&str, &str, &str) =
    ("an answer without an end", "HTTP/1.1 200 OK\r\n\r\n", "what came makes no sense: ");

/// Hears a request out, and says this. Which versions it understands, if that is asked and it `knows_itself`, is said as it should be.
async fn say(mut caller: UnixStream, says: &str, knows_itself: bool) {
    let mut asked = Vec::new();
    while !String::from_utf8_lossy(&asked).contains("\r\n\r\n") {
        if !caller.read_buf(&mut asked).await.is_ok_and(|read| read > 0) {
            return;
        }
    }
    let version = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{VERSION}", VERSION.len());
    let is_asked_for_it = String::from_utf8_lossy(&asked).contains("/version ");
    let says = if knows_itself && is_asked_for_it { version.as_str() } else { says };
    let mut hears = caller.write_all(says.as_bytes()).await.is_ok();
    // Whoever has heard enough hangs up.
    while hears && says == ENDLESS.1 {
        hears = caller.write_all(&[b' '; 64 << 10]).await.is_ok();
    }
}

#[tokio::test]
async fn each_kind_of_nonsense_is_taken_for_no_answer_and_told() {
    for (what, says, told) in NONSENSE.into_iter().chain([ENDLESS]) {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("docker.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        let server = TaskTracker::new().spawn(async move {
            loop {
                say(listener.accept().await.unwrap().0, says, true).await;
            }
        });
        let config = DockerConfig {
            socket: socket.clone(),
            cluster: quorate_proto::ids::ClusterId(1),
            node: "n1".into(),
            dir: dir.path().to_owned(),
            network: "quorate".into(),
            bridge: "quorate0".into(),
            pod_range: "10.214.0.0/24".parse().unwrap(),
            devices: vec![],
            seccomp: dir.path().join("seccomp"),
        };
        let runtime = Docker::new(config, Arc::new(Plain));
        // That there are no containers, or no such image, would have them made and fetched anew.
        let refused = [runtime.list().await.map(drop), runtime.image("web:1").await.map(drop)];
        for refused in refused {
            let error = refused.expect_err(what);
            let expected = format!("the Docker Engine at {} does not answer: {told}", socket.display());
            assert!(
                matches!(error, RuntimeError::Absent { .. }) && error.to_string().starts_with(&expected),
                "{error}"
            );
        }
        server.abort();
    }
}

/// Stands between an agent and an engine: passes everything on, or answers in its place, each caller with the next kind of nonsense.
async fn stand_between(
    listener: UnixListener,
    engine: PathBuf,
    mad: watch::Receiver<bool>,
    said: Arc<watch::Sender<usize>>,
) {
    let tasks = TaskTracker::new();
    loop {
        let mut caller = listener.accept().await.unwrap().0;
        let (engine, mut mad, said) = (engine.clone(), mad.clone(), Arc::clone(&said));
        tasks.spawn(async move {
            if *mad.borrow_and_update() {
                let count = *said.borrow();
                said.send_replace(count + 1);
                return say(caller, NONSENSE[count % NONSENSE.len()].1, false).await;
            }
            let mut engine = UnixStream::connect(engine).await.unwrap();
            tokio::select! {
                _ = copy_bidirectional(&mut caller, &mut engine) => {}
                _ = mad.changed() => {}
            }
        });
    }
}

#[tokio::test]
async fn on_docker_pods_go_on_through_all_nonsense_and_the_node_says_that_it_is_unwell() {
    let engine = Engine::start().await;
    let store = Store::new();
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("docker.sock");
    let (mad, is_mad) = watch::channel(false);
    let said = Arc::new(watch::Sender::new(0));
    let listener = UnixListener::bind(&socket).unwrap();
    let between =
        TaskTracker::new().spawn(stand_between(listener, engine.config.socket.clone(), is_mad, Arc::clone(&said)));
    let runtime = Docker::new(DockerConfig { socket, ..engine.config.clone() }, Arc::new(Plain));
    let running = Running::start(Arc::new(runtime), &store, Arc::new(TestClock::new()));
    let command = ["/bin/sh", "-c", SERVE];
    let container = json!({"name": "web", "image": engine.image, "command": command});
    store.pod("web", json!({"terminationGracePeriodSeconds": 1, "containers": [container]}));
    store.until_ready("web").await;
    let before = engine.runtime.list().await.unwrap();

    let mut health = running.agent.health();
    mad.send_replace(true);
    health
        .wait_for(|health| health.as_ref().is_some_and(|trouble| trouble.why.contains("does not answer")))
        .await
        .unwrap();
    said.subscribe().wait_for(|said| *said >= NONSENSE.len()).await.unwrap();
    mad.send_replace(false);
    health.wait_for(Option::is_none).await.unwrap();
    // Another pod shows that it has looked at everything again.
    store.pod("next", json!({"terminationGracePeriodSeconds": 1, "containers": [container]}));
    store.until_ready("next").await;
    let after: Vec<_> =
        engine.runtime.list().await.unwrap().into_iter().filter(|seen| seen.pod.name == "web").collect();
    assert_eq!((after, restarts(&store, "web")), (before, 0));
    running.stop().await;
    between.abort();
}
