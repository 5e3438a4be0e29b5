//! A real engine for tests: its own cluster, network, image and directory, all of which go when it is dropped.

use std::{
    cell::Cell,
    future::ready,
    io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use bollard::{
    Docker as Client,
    query_parameters::{ListContainersOptionsBuilder, RemoveImageOptions},
};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use hyper::{HeaderMap, Response};
use quorate_proto::ids::ClusterId;
use serde_json::json;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream, UnixListener, UnixStream},
    sync::watch,
};

use super::{
    Config, Docker,
    container::{convert, stats},
    image::ownership_tag,
    sandbox::setup::scratch,
};
use crate::{
    image::archive,
    probe::tls::Tls,
    runtime::{Container, ContainerSpec, Credentials, Fetched, MARKS, Port, Runtime as _, State, conformance::holder},
};

mod copy;
mod labels;
mod list_calls;
mod readonly;
pub(crate) mod registry;
mod sandbox;
mod start_failure;

const SOCKET: &str = "/var/run/docker.sock";
const BUSYBOX: &str = "/usr/bin/busybox";
/// Which versions of its API an engine understands, in the words of 20.10.
pub(crate) const VERSION: &str = r#"{"ApiVersion": "1.41", "MinAPIVersion": "1.12"}"#;

/// Stands for TLS: says so, and goes on in the clear.
pub(crate) struct Plain;

#[async_trait]
impl Tls for Plain {
    async fn encrypt(&self, mut stream: TcpStream, _host: &str) -> io::Result<Port> {
        stream.write_all(b"TLS ").await?;
        Ok(Box::new(stream))
    }
}

/// Says over gRPC that the service `cart` is well, and knows no other.
pub(crate) async fn serve_cart(listener: TcpListener) {
    loop {
        // Whoever has heard enough hangs up.
        let Ok(mut connection) = h2::server::handshake(listener.accept().await.unwrap().0).await else { continue };
        while let Some(Ok((request, mut respond))) = connection.accept().await {
            assert_eq!(request.uri().path(), "/grpc.health.v1.Health/Check");
            let mut body = request.into_body();
            let question = body.data().await.unwrap().unwrap();
            let mut status = HeaderMap::new();
            let mut answer = respond.send_response(Response::new(()), false).unwrap();
            if question.ends_with(b"cart") {
                answer.send_data(Bytes::from_static(b"\0\0\0\0\x02\x08\x01"), false).unwrap();
                status.insert("grpc-status", "0".parse().unwrap());
            } else {
                status.insert("grpc-status", "5".parse().unwrap());
                status.insert("grpc-message", "unknown service".parse().unwrap());
            }
            answer.send_trailers(status).unwrap();
        }
    }
}

fn docker(config: Config) -> Docker {
    Docker::new(config, Arc::new(Plain))
}

pub(crate) struct Engine {
    pub(crate) runtime: Arc<Docker>,
    pub(crate) config: Config,
    /// An image with `sh` and `busybox`.
    pub(crate) image: String,
    _dir: tempfile::TempDir,
}

impl Engine {
    /// The engine of this machine, with busybox as an image.
    pub(crate) async fn start() -> Self {
        static NEXT: AtomicU8 = AtomicU8::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let dir = tempfile::tempdir().unwrap();
        let cluster = ClusterId(u128::from(std::process::id()) << 8 | u128::from(number));
        let config = Config {
            socket: Path::new(SOCKET).to_owned(),
            cluster,
            node: "n1".to_owned(),
            dir: dir.path().to_owned(),
            network: format!("quorate-test-{}-{number}", std::process::id()),
            bridge: format!("qt{}-{number}", std::process::id()),
            // Two test runs at a time, or one that was killed before it could clear up, seldom meet.
            pod_range: format!("10.214.{}.0/24", 200 + (std::process::id() + u32::from(number)) % 50).parse().unwrap(),
            devices: vec![dir.path().join("cdi")],
            seccomp: dir.path().join("seccomp"),
        };
        let runtime = Arc::new(docker(config.clone()));
        let busybox = std::fs::read(BUSYBOX).expect("the Debian package busybox-static is needed");
        let files = scratch(&[("/bin/busybox", &busybox), ("/bin/sh", &busybox)]).unwrap();
        let tag = format!("{}-{number}", std::process::id());
        let engine = Self { runtime, config, image: format!("quorate-test:{tag}"), _dir: dir };
        engine.runtime.import_files("quorate-test", &tag, files).await.unwrap();
        engine.runtime.prepare().await.unwrap();
        engine
    }

    /// An OOM score as this machine can have it.
    pub(crate) fn oom_score(&self, wanted: i64) -> i64 {
        wanted.max(self.runtime.oom_floor)
    }

    /// The engine, to ask what no runtime tells.
    pub(crate) async fn client(&self) -> Client {
        self.runtime.client().await.unwrap()
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        let (config, image) = (self.config.clone(), self.image.clone());
        // Also when the test failed: on a thread of its own, since a test's runtime may be the one that is unwinding.
        let cleared = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                let docker = docker(config.clone());
                for container in docker.list().await.unwrap() {
                    docker.remove(&container.id).await.unwrap();
                }
                for uid in docker.mounted().await.unwrap() {
                    docker.unmount(&uid).await.unwrap();
                }
                docker.release().await.unwrap();
                let client = docker.client().await.unwrap();
                // Both, even if the test never came to make the one.
                let network = client.remove_network(&config.network).await;
                client.remove_image(&image, None::<RemoveImageOptions>, None).await.unwrap();
                network.unwrap();
            });
        });
        let cleared = cleared.join();
        assert!(cleared.is_ok() || std::thread::panicking(), "what the test made was not removed");
    }
}

/// An engine in a directory, which is not there yet.
fn missing(dir: &Path) -> Config {
    Config {
        socket: dir.join("docker.sock"),
        cluster: ClusterId(1),
        node: "n1".into(),
        dir: dir.to_owned(),
        network: "quorate".into(),
        bridge: "quorate0".into(),
        pod_range: "10.214.0.0/24".parse().unwrap(),
        devices: vec![],
        seccomp: dir.join("seccomp"),
    }
}

/// Where an engine listens that a test plays, and who asks it.
fn played(dir: &Path) -> (UnixListener, Docker) {
    let config = missing(dir);
    (UnixListener::bind(&config.socket).unwrap(), docker(config))
}

/// What an engine is asked for next, and where to answer.
async fn hear(listener: &UnixListener) -> (String, UnixStream) {
    let (mut stream, mut asked) = (listener.accept().await.unwrap().0, Vec::new());
    while !asked.ends_with(b"\r\n\r\n") {
        asked.push(stream.read_u8().await.unwrap());
    }
    (String::from_utf8(asked).unwrap().split(' ').nth(1).unwrap().to_owned(), stream)
}

/// All that an engine is sent with a request, as it is sent.
async fn hear_body(stream: &mut UnixStream) -> Vec<u8> {
    let mut body = Vec::new();
    while !body.ends_with(b"\r\n0\r\n\r\n") {
        body.push(stream.read_u8().await.unwrap());
    }
    body
}

async fn say(stream: &mut UnixStream, status: &str, body: &str) {
    let answer = format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all(answer.as_bytes()).await.unwrap();
}

/// Answers as an engine: what asks for a path with one of these parts gets what stands beside it, and all else no answer, ever. A message
/// alone is a refusal.
async fn answer(listener: UnixListener, answers: &[(&str, &str)]) {
    let mut open = Vec::new();
    loop {
        let (path, mut stream) = hear(&listener).await;
        if let Some((_, body)) = answers.iter().find(|(part, _)| path.contains(part)) {
            let refused = body.starts_with(r#"{"message""#);
            say(&mut stream, if refused { "500 Internal Server Error" } else { "200 OK" }, body).await;
        }
        open.push(stream);
    }
}

/// Does something while an engine gives these answers.
async fn beside<T>(engine: &Config, answers: &[(&str, &str)], what: impl Future<Output = T>) -> T {
    let listener = UnixListener::bind(&engine.socket).unwrap();
    tokio::select! {
        done = what => done,
        () = answer(listener, answers) => panic!("the engine ended"),
    }
}

#[tokio::test]
async fn nobody_waits_for_what_an_engine_tells_of_a_container_that_it_starts() {
    let dir = tempfile::tempdir().unwrap();
    let config = missing(dir.path());
    let own = convert::Network::Own([10, 214, 0, 5].into());
    let labels = convert::holder(&holder("web"), own, &config, 0).labels;
    let listed = json!([{"Id": "1f", "ImageID": "sha256:2a", "State": "created", "Labels": labels}]).to_string();
    let answers = [("/version", VERSION), ("/containers/json", &*listed)];
    let shown = beside(&config, &answers, docker(config.clone()).list()).await.unwrap();
    let [web] = &shown[..] else { panic!("{shown:?}") };
    assert_eq!((web.pod.name.as_str(), &web.state, web.address), ("web", &State::Created, None));
    assert_eq!((web.id.as_str(), web.image_id.as_str()), ("1f", "sha256:2a"));
}

#[tokio::test]
async fn a_container_whose_files_are_damaged_is_shown_as_it_is_listed_and_the_others_as_ever() {
    let dir = tempfile::tempdir().unwrap();
    let config = missing(dir.path());
    let labels = |name: &str| {
        let container = ContainerSpec { name: name.into(), ..ContainerSpec::default() };
        convert::creation(&container, &config, 0, None, vec![]).labels
    };
    let listed = json!([
        {"Id": "1f", "State": "exited", "Status": "Exited (3) 2 hours ago", "Created": 1_780_000_000, "Labels": labels("damaged")},
        {"Id": "2a", "State": "running", "Status": "Up 2 hours", "Labels": labels("well")},
    ]);
    let well = json!({"Id": "2a", "State": {"Status": "running"}, "Config": {"Labels": labels("well")}});
    let (listed, well) = (listed.to_string(), well.to_string());
    // As after a loss of power.
    let refused = r#"{"message": "readlink /var/lib/docker/overlay2/l: invalid argument"}"#;
    let answers = [
        ("/version", VERSION),
        ("/containers/json", &*listed),
        ("/containers/1f/json", refused),
        ("/containers/2a/json", &*well),
    ];
    let shown = beside(&config, &answers, docker(config.clone()).list()).await.unwrap();
    let [damaged, well] = &shown[..] else { panic!("{shown:?}") };
    let State::Exited { code, message, .. } = &damaged.state else { panic!("{damaged:?}") };
    assert_eq!((*code, message.as_str()), (3, "readlink /var/lib/docker/overlay2/l: invalid argument"));
    assert!(matches!(well.state, State::Running { .. }), "{well:?}");
}

/// Has no containers, and understands the versions from one to another.
async fn speak(listener: &UnixListener, versions: &Cell<[&str; 2]>) {
    loop {
        let (path, mut stream) = hear(listener).await;
        let [oldest, newest] = versions.get();
        if path == "/version" {
            let told = json!({"ApiVersion": newest, "MinAPIVersion": oldest}).to_string();
            say(&mut stream, "200 OK", &told).await;
        } else if (oldest..=newest).contains(&&path[2..6]) {
            say(&mut stream, "200 OK", "[]").await;
        } else {
            say(&mut stream, "400 Bad Request", r#"{"message": "client version 1.41 is too old"}"#).await;
        }
    }
}

#[tokio::test]
async fn an_engine_that_is_upgraded_meanwhile_is_spoken_with_in_a_version_that_it_still_understands() {
    let dir = tempfile::tempdir().unwrap();
    let (listener, runtime) = played(dir.path());
    let versions = Cell::new(["1.12", "1.41"]);
    let listed = async {
        runtime.list().await.unwrap();
        versions.set(["1.50", "1.70"]);
        assert!(runtime.list().await.is_err(), "it is learnt by that");
        runtime.list().await
    };
    let listed = tokio::select! {
        listed = listed => listed,
        () = speak(&listener, &versions) => panic!("the engine ended"),
    };
    assert_eq!(listed, Ok(vec![]));
}

#[tokio::test]
async fn an_engine_that_comes_back_as_a_newer_one_is_spoken_with_as_such_though_it_still_understands_what_it_did() {
    let dir = tempfile::tempdir().unwrap();
    let (listener, runtime) = played(dir.path());
    let versions = Cell::new(["1.12", "1.41"]);
    let spoken = async {
        let before = runtime.client().await.unwrap().client_version();
        versions.set(["1.12", "1.48"]);
        // Its events ended with it, and are listened to anew.
        drop(runtime.events().await.unwrap());
        [before, runtime.client().await.unwrap().client_version()].map(|version| version.to_string())
    };
    let spoken = tokio::select! {
        spoken = spoken => spoken,
        () = speak(&listener, &versions) => panic!("the engine ended"),
    };
    assert_eq!(spoken, ["1.41", "1.44"]);
}

#[tokio::test]
async fn what_does_not_say_what_it_understands_is_no_engine_and_nothing_is_gone_for_it() {
    let dir = tempfile::tempdir().unwrap();
    let (listener, runtime) = played(dir.path());
    let engine = async {
        let (_, mut stream) = hear(&listener).await;
        say(&mut stream, "404 Not Found", r#"{"message": "page not found"}"#).await;
    };
    let ((), removed) = tokio::join!(engine, runtime.remove_container("1f"));
    assert!(removed.unwrap_err().to_string().ends_with("docker.sock does not answer: page not found"));
}

#[tokio::test]
async fn of_a_container_that_is_started_here_no_event_tells_and_of_any_other() {
    let dir = tempfile::tempdir().unwrap();
    let config = missing(dir.path());
    let event =
        |action: &str, id: &str| json!({"Type": "container", "Action": action, "Actor": {"ID": id}}).to_string();
    let events = [event("start", "1f"), event("start", "2a"), event("die", "1f")].join("\n") + "\n";
    let answers = [("/version", VERSION), ("/containers/1f/start", ""), ("/events", &*events)];
    let runtime = docker(config.clone());
    let told = async {
        let events = runtime.events().await.unwrap();
        runtime.start("1f").await.unwrap();
        events.filter(|event| ready(event.is_ok())).count().await
    };
    assert_eq!(beside(&config, &answers, told).await, 2);
}

#[tokio::test]
async fn a_container_that_somebody_else_removes_is_waited_for_until_it_is_gone() {
    let dir = tempfile::tempdir().unwrap();
    let (listener, runtime) = played(dir.path());
    let engine = async {
        let mut asked = Vec::new();
        let in_progress = r#"{"message": "removal of container 1f is already in progress"}"#;
        for (status, body) in
            [("200 OK", VERSION), ("409 Conflict", in_progress), ("200 OK", "{\"StatusCode\": 137}\n")]
        {
            let (path, mut stream) = hear(&listener).await;
            say(&mut stream, status, body).await;
            asked.push(path);
        }
        asked
    };
    let both = async { tokio::join!(engine, runtime.remove_container("1f")) };
    let (asked, removed) = tokio::time::timeout(Duration::from_secs(60), both).await.unwrap();
    assert_eq!((asked[2].as_str(), removed), ("/v1.41/containers/1f/wait?condition=removed", Ok(())));
}

#[tokio::test]
async fn an_image_is_ours_also_if_nobody_waits_any_more_when_its_engine_has_taken_it_in() {
    let dir = tempfile::tempdir().unwrap();
    let config = missing(dir.path());
    let listener = UnixListener::bind(&config.socket).unwrap();
    let engine = async {
        loop {
            let (path, mut stream) = hear(&listener).await;
            if path.contains("/images/load") {
                return String::from_utf8_lossy(&hear_body(&mut stream).await).into_owned();
            }
            say(&mut stream, "200 OK", if path.contains("/version") { VERSION } else { "[]" }).await;
        }
    };
    let runtime = docker(config.clone());
    let web = archive::pack(&[("{}", &["web:1"])], b"");
    let taken = tokio::select! {
        taken = engine => taken,
        done = runtime.import(stream::once(ready(Ok(Bytes::from(web)))).boxed()) => panic!("it was not answered: {done:?}"),
    };
    let mark = ownership_tag::tag(config.cluster, "", &archive::id(b"{}"));
    assert!(taken.contains(&format!("\"RepoTags\":[\"{MARKS}:{mark}\"]")), "{taken}");
}

#[tokio::test]
async fn an_image_is_ours_also_if_nobody_waits_any_more_when_its_engine_has_fetched_it() {
    let dir = tempfile::tempdir().unwrap();
    let config = missing(dir.path());
    let listener = UnixListener::bind(&config.socket).unwrap();
    let engine = async {
        loop {
            let (path, mut stream) = hear(&listener).await;
            if path.ends_with("/images/web:1/json") {
                return stream;
            }
            let fetched = if path.contains("/json") { "[]" } else { "{}" };
            say(&mut stream, "200 OK", if path.contains("/version") { VERSION } else { fetched }).await;
        }
    };
    let (runtime, fetched) = (docker(config), watch::Sender::new(Fetched::default()));
    let mut asked = tokio::select! {
        asked = engine => asked,
        done = runtime.pull("web:1", &[], &fetched) => panic!("it was not answered: {done:?}"),
    };
    say(&mut asked, "200 OK", r#"{"Id": "sha256:2a"}"#).await;
    let (path, _stream) = tokio::time::timeout(Duration::from_secs(60), hear(&listener)).await.unwrap();
    assert!(path.contains("/images/sha256:2a/tag?"), "{path}");
}

/// Takes in any archive as containerd's store does: under an id of its own, and the name that it has in it.
async fn store(listener: &UnixListener, id: &str, name: &str) {
    let image = json!({"Id": id, "RepoDigests": [format!("{MARKS}@{id}")]}).to_string();
    loop {
        let (path, mut stream) = hear(listener).await;
        let is_known = [id, name].iter().any(|known| path.ends_with(&format!("/images/{known}/json")));
        let (status, body) = if path.ends_with("/version") {
            ("200 OK", VERSION)
        } else if path.contains("/images/load") {
            hear_body(&mut stream).await;
            ("200 OK", "")
        } else if is_known {
            ("200 OK", image.as_str())
        } else if path.ends_with(&format!("/{id}/get")) {
            ("200 OK", "all of it")
        } else {
            ("404 Not Found", r#"{"message": "No such image"}"#)
        };
        say(&mut stream, status, body).await;
    }
}

#[tokio::test]
async fn an_image_is_known_by_its_configuration_also_where_containerds_store_has_another_id_for_it() {
    let dir = tempfile::tempdir().unwrap();
    let config = missing(dir.path());
    let listener = UnixListener::bind(&config.socket).unwrap();
    let (own, id) = ("sha256:2a", archive::id(b"{}"));
    let name = ownership_tag::alias(config.cluster, &id);
    let runtime = docker(config);
    let web = archive::pack(&[("{}", &["web:1"])], b"");
    let exchange = async {
        let packed = runtime.import(stream::once(ready(Ok(Bytes::from(web)))).boxed()).await.unwrap();
        let found = runtime.image(&id).await.unwrap().unwrap();
        let exported: Vec<_> = runtime.export(&id).await.unwrap().collect().await;
        (packed, found.id, exported)
    };
    let (packed, found, exported) = tokio::select! {
        done = exchange => done,
        () = store(&listener, own, &name) => panic!("the engine ended"),
    };
    assert_eq!((packed[0].id.as_str(), found.as_str()), (id.as_str(), own));
    assert_eq!(exported, [Ok(Bytes::from("all of it"))]);
}

/// Begins each pull, and breaks it off.
async fn break_off(listener: &UnixListener, pulls: &Cell<u32>) {
    loop {
        let (path, mut stream) = hear(listener).await;
        if path.contains("/images/create") {
            pulls.set(pulls.get() + 1);
            let layer = r#"{"status": "Pulling fs layer", "id": "1f"}"#;
            let begun = format!("HTTP/1.1 200 OK\r\nContent-Length: 1000\r\n\r\n{layer}\n");
            stream.write_all(begun.as_bytes()).await.unwrap();
        } else {
            say(&mut stream, "200 OK", if path.contains("/version") { VERSION } else { "[]" }).await;
        }
    }
}

#[tokio::test]
async fn an_image_that_breaks_off_is_not_begun_anew_with_every_secret_there_is() {
    let dir = tempfile::tempdir().unwrap();
    let config = missing(dir.path());
    let (listener, pulls) = (UnixListener::bind(&config.socket).unwrap(), Cell::new(0));
    let secrets = [Credentials { registry: "docker.io".into(), username: "ada".into(), password: "secret".into() }];
    let (runtime, fetched) = (docker(config), watch::Sender::new(Fetched::default()));
    let pulled = tokio::select! {
        pulled = runtime.pull("web:1", &secrets, &fetched) => pulled,
        () = break_off(&listener, &pulls) => panic!("the engine ended"),
    };
    assert!(pulled.is_err());
    assert_eq!(pulls.get(), 1);
}

#[tokio::test]
async fn an_engine_that_is_not_there_is_told_with_a_hint() {
    let dir = tempfile::tempdir().unwrap();
    let refusal = docker(missing(dir.path())).info().await.unwrap_err().refusal("pod web was not started");
    assert!(refusal.because.contains("docker.sock does not answer: "), "{refusal}");
    assert!(refusal.hint.unwrap().contains("systemctl start docker"));
}

#[tokio::test]
async fn a_machine_that_joins_anew_with_other_addresses_gets_its_network_once_no_pod_of_the_earlier_node_runs() {
    let engine = Engine::start().await;
    let name = &engine.config.network;
    let range = engine.config.pod_range;
    engine.runtime.start_holder(&holder("web")).await.unwrap();
    assert!(engine.runtime.settle().await);
    let anew = docker(Config { pod_range: "10.214.250.0/24".parse().unwrap(), ..engine.config.clone() });
    assert_eq!(
        anew.prepare().await.unwrap_err().to_string(),
        format!(
            "pods cannot get addresses: the Docker network `{name}` has {range}, this node's pods need 10.214.250.0/24; stop the containers that use it (`docker ps -q --filter label=quorate.io/cluster={}`), and remove it with `docker network rm {name}`",
            engine.config.cluster
        )
    );

    let web = engine.runtime.list().await.unwrap().remove(0);
    engine.runtime.stop(&web.id, Duration::from_secs(5)).await.unwrap();
    anew.prepare().await.unwrap();
    anew.start_holder(&holder("later")).await.unwrap();
    let shown = anew.list().await.unwrap();
    let later = shown.iter().find(|holder| holder.pod.name == "later").unwrap();
    assert!(anew.config.pod_range.contains(&later.address.unwrap()), "{later:?}");
}

#[tokio::test]
async fn pods_that_start_at_once_or_after_a_restart_never_get_the_address_of_another() {
    let engine = Engine::start().await;
    let holders = ["a", "b", "c"].map(holder);
    let started = holders.iter().map(|holder| engine.runtime.start_holder(holder));
    for started in futures_util::future::join_all(started).await {
        started.unwrap();
    }
    let shown = engine.runtime.list().await.unwrap();
    let mut addresses: Vec<_> = shown.iter().map(|holder| holder.address.unwrap()).collect();
    addresses.sort_unstable();
    addresses.dedup();
    assert_eq!(addresses.len(), 3);

    // A process that begins does not know what the last one gave, and asks the engine.
    let mut freed = None;
    for name in ["d", "e"] {
        let runtime = docker(engine.config.clone());
        runtime.start_holder(&holder(name)).await.unwrap();
        let shown = runtime.list().await.unwrap();
        let started = shown.iter().find(|holder| holder.pod.name == name).unwrap();
        assert!(started.address != freed && !addresses.contains(&started.address.unwrap()), "{started:?}");
        freed = started.address;
        runtime.stop(&started.id, Duration::from_secs(5)).await.unwrap();
    }
}

/// What is shown of an engine's containers if it tells nothing but the list of them.
async fn uninspected(engine: &Engine) -> Vec<Container> {
    let dir = tempfile::tempdir().unwrap();
    let config = Config { socket: dir.path().join("docker.sock"), ..engine.config.clone() };
    let options = ListContainersOptionsBuilder::new().all(true).filters(&engine.runtime.filters()).build();
    let listed = engine.client().await.list_containers(Some(options)).await.unwrap();
    let listed = serde_json::to_string(&listed).unwrap();
    let refused = r#"{"message": "input/output error"}"#;
    let answers = [("/version", VERSION), ("/containers/json", &*listed), ("/containers/", refused)];
    beside(&config, &answers, docker(config.clone()).list()).await.unwrap()
}

#[tokio::test]
async fn a_holder_of_which_only_the_list_tells_holds_its_pods_network_all_the_same() {
    let engine = Engine::start().await;
    engine.runtime.start_holder(&holder("web")).await.unwrap();
    let before = engine.runtime.list().await.unwrap();
    let shown = uninspected(&engine).await;
    assert!(matches!(shown[0].state, State::Running { .. }), "{shown:?}");
    assert_eq!(shown[0].address, before[0].address);
}

#[tokio::test]
async fn a_holder_whose_network_is_not_ready_does_not_run_for_its_pod() {
    let engine = Engine::start().await;
    let address = engine.config.pod_range.hosts().nth(8).unwrap();
    let own = convert::Network::Own(address);
    let mut body = convert::holder(&holder("web"), own, &engine.config, engine.runtime.oom_floor);
    body.image = Some(engine.image.clone());
    (body.entrypoint, body.cmd) = (Some(["/bin/busybox", "sleep", "600"].map(str::to_owned).into()), None);
    let id = engine.runtime.make(&format!("quorate-test-unready-{}", std::process::id()), body).await.unwrap();
    engine.runtime.start(&id).await.unwrap();
    for shown in [engine.runtime.list().await.unwrap(), uninspected(&engine).await] {
        assert_eq!((&shown[0].state, shown[0].address), (&State::Created, None), "it is in the node's network");
    }
}

#[tokio::test]
async fn a_holder_whose_log_was_emptied_holds_its_pods_network_all_the_same() {
    let engine = Engine::start().await;
    engine.runtime.start_holder(&holder("web")).await.unwrap();
    let before = engine.runtime.list().await.unwrap();
    assert!(matches!(before[0].state, State::Running { .. }), "{before:?}");
    let inspected = engine.client().await.inspect_container(&before[0].id, None).await.unwrap();
    std::fs::write(inspected.log_path.unwrap(), "").unwrap();
    let after_a_restart = docker(engine.config.clone());
    assert_eq!(after_a_restart.list().await.unwrap(), before);
}

#[tokio::test]
async fn what_keeps_the_pods_network_in_use_is_made_anew_where_another_cluster_left_it() {
    let engine = Engine::start().await;
    let name = format!("{}_anchor", engine.config.network);
    let earlier = Config { cluster: ClusterId(1), ..engine.config.clone() };
    let address = engine.config.pod_range.hosts().nth(8).unwrap();
    let left = engine.runtime.make(&name, convert::anchor(&earlier, address, engine.runtime.oom_floor)).await.unwrap();
    engine.runtime.start_holder(&holder("web")).await.unwrap();
    engine.runtime.anchor().await;
    let anchor = engine.client().await.inspect_container(&name, None).await.unwrap();
    assert_eq!(anchor.state.unwrap().running, Some(true));
    assert_ne!(anchor.id, Some(left));
}

#[tokio::test]
async fn what_keeps_the_pods_network_in_use_is_made_again_when_somebody_removed_it() {
    let engine = Engine::start().await;
    let name = format!("{}_anchor", engine.config.network);
    engine.runtime.start_holder(&holder("web")).await.unwrap();
    assert!(engine.runtime.settle().await);
    engine.runtime.remove_container(&name).await.unwrap();
    assert!(engine.runtime.settle().await);
    let anchor = engine.client().await.inspect_container(&name, None).await.unwrap();
    assert_eq!(anchor.state.unwrap().running, Some(true));
}

#[tokio::test]
async fn where_a_holder_cannot_make_its_network_the_engine_does() {
    let engine = Engine::start().await;
    let runtime = docker(Config { bridge: "qt-missing".into(), ..engine.config.clone() });
    let client = engine.client().await;
    for name in ["web", "other"] {
        runtime.start_holder(&holder(name)).await.unwrap();
        let shown = runtime.list().await.unwrap();
        let holder = shown.iter().find(|holder| holder.pod.name == name).unwrap();
        let inspected = client.inspect_container(&holder.id, None).await.unwrap();
        let network = inspected.network_settings.unwrap().networks.unwrap().remove(&engine.config.network).unwrap();
        assert_eq!(network.ip_address, holder.address.map(|address| address.to_string()));
    }
}

#[tokio::test]
async fn a_container_of_the_same_name_that_is_not_ours_is_left_alone() {
    let engine = Engine::start().await;
    let client = engine.client().await;
    let name = format!("quorate-test-foreign-{}", std::process::id());
    let body = || bollard::models::ContainerCreateBody {
        image: Some(engine.image.clone()),
        entrypoint: Some(vec!["/bin/sh".to_owned()]),
        ..Default::default()
    };
    let options = bollard::query_parameters::CreateContainerOptionsBuilder::new().name(&name).build();
    let foreign = client.create_container(Some(options), body()).await.unwrap().id;
    let refused = engine.runtime.make(&name, body()).await;
    let still_there = client.inspect_container(&foreign, None).await;
    engine.runtime.remove(&foreign).await.unwrap();
    assert_eq!(refused.unwrap_err().to_string(), format!("{name} exists and is not of this cluster"));
    assert!(still_there.is_ok());
    assert_eq!(convert::CLUSTER, "quorate.io/cluster", "containers of earlier versions are found by this label");
}

#[tokio::test]
async fn what_a_container_uses_is_known_where_the_engine_does_not_tell_it() {
    let engine = Engine::start().await;
    let body = bollard::models::ContainerCreateBody {
        image: Some(engine.image.clone()),
        entrypoint: Some(["/bin/sh", "-c", "while :; do :; done"].map(str::to_owned).into()),
        ..Default::default()
    };
    let id = engine.runtime.make(&format!("quorate-test-busy-{}", std::process::id()), body).await.unwrap();
    let before = stats::by_processes(&id).unwrap();
    engine.runtime.start(&id).await.unwrap();
    let works = async {
        loop {
            let used = stats::by_processes(&id).unwrap().unwrap();
            if used.cpu > Duration::from_millis(100) {
                return used;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let used = tokio::time::timeout(Duration::from_secs(60), works).await;
    engine.runtime.remove(&id).await.unwrap();
    assert!((4096..64 << 20).contains(&used.unwrap().memory), "its shell takes some memory");
    assert_eq!((before, stats::by_processes(&id).unwrap()), (None, None), "what does not run uses nothing");
}
