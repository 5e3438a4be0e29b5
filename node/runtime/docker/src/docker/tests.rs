//! Tests of the Docker runtime, with fixtures for a mock engine.

use std::{cell::Cell, future::ready, path::Path, time::Duration};

use bollard::query_parameters::ListContainersOptionsBuilder;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use quorate_proto::ids::ClusterId;
use quorate_runtime::{
    Container, ContainerSpec, Credentials, OWNERSHIP_TAG_REPOSITORY, PullProgress, RunState, Runtime as _, archive,
    host::stats, testing::conformance::sandbox_spec,
};
use serde_json::json;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{UnixListener, UnixStream},
    sync::watch,
};

use super::{
    Config, Docker,
    container::convert,
    image::ownership_tag,
    testing::{TestEngine, VERSION, docker},
};

mod conformance;
mod copy;
mod kept_files;
mod labels;
mod list_calls;
mod readonly;
mod sandbox;
mod start_failure;

/// Returns a configuration whose socket in `dir` does not exist yet.
fn mock_config(dir: &Path) -> Config {
    Config {
        socket: dir.join("docker.sock"),
        cluster: ClusterId(1),
        node: "n1".into(),
        dir: dir.to_owned(),
        network: "quorate".into(),
        bridge: "quorate0".into(),
        dual_stack: quorate_objects::dual_stack::DualStack::default(),
        mtu: 1410,
        pod_range: "10.214.0.0/24".parse().unwrap(),
        devices: vec![],
        seccomp: dir.join("seccomp"),
        logs: dir.join("log"),
        copy_program: dir.join("copy-files"),
    }
}

/// Returns a mock engine's listener and a runtime connected to it.
fn mock_engine(dir: &Path) -> (UnixListener, Docker) {
    let config = mock_config(dir);
    (UnixListener::bind(&config.socket).unwrap(), docker(config))
}

/// Accepts the next request and returns its path and connection.
async fn accept_request(listener: &UnixListener) -> (String, UnixStream) {
    let (mut stream, mut received) = (listener.accept().await.unwrap().0, Vec::new());
    while !received.ends_with(b"\r\n\r\n") {
        received.push(stream.read_u8().await.unwrap());
    }
    (String::from_utf8(received).unwrap().split(' ').nth(1).unwrap().to_owned(), stream)
}

/// Reads a chunked request body without decoding it.
async fn read_chunked_body(stream: &mut UnixStream) -> Vec<u8> {
    let mut body = Vec::new();
    while !body.ends_with(b"\r\n0\r\n\r\n") {
        body.push(stream.read_u8().await.unwrap());
    }
    body
}

async fn respond(stream: &mut UnixStream, status: &str, body: &str) {
    let response = format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all(response.as_bytes()).await.unwrap();
}

/// Serves canned responses, matched by path substring. Other requests hang forever. A body that
/// starts with `message` is sent as an error.
async fn serve_canned(listener: UnixListener, responses: &[(&str, &str)]) {
    let mut open = Vec::new();
    loop {
        let (path, mut stream) = accept_request(&listener).await;
        if let Some((_, body)) = responses.iter().find(|(part, _)| path.contains(part)) {
            let refused = body.starts_with(r#"{"message""#);
            respond(&mut stream, if refused { "500 Internal Server Error" } else { "200 OK" }, body).await;
        }
        open.push(stream);
    }
}

/// Runs a future while a mock engine serves these responses.
async fn with_mock_engine<T>(engine: &Config, responses: &[(&str, &str)], what: impl Future<Output = T>) -> T {
    let listener = UnixListener::bind(&engine.socket).unwrap();
    tokio::select! {
        done = what => done,
        () = serve_canned(listener, responses) => panic!("the mock engine exited"),
    }
}

#[tokio::test]
async fn list_does_not_inspect_starting_container() {
    let dir = tempfile::tempdir().unwrap();
    let config = mock_config(dir.path());
    let own = convert::SandboxNetwork::Own([10, 214, 0, 5].into());
    let labels = convert::sandbox_body(&sandbox_spec("web"), own, &config, 0).labels;
    let listed = json!([{"Id": "1f", "ImageID": "sha256:2a", "State": "created", "Labels": labels}]).to_string();
    let responses = [("/version", VERSION), ("/containers/json", &*listed)];
    let observed = with_mock_engine(&config, &responses, docker(config.clone()).list()).await.unwrap();
    let [web] = &observed[..] else { panic!("{observed:?}") };
    assert_eq!((web.pod.name.as_str(), &web.state, web.address), ("web", &RunState::Created, None));
    assert_eq!((web.id.as_str(), web.image_id.as_str()), ("1f", "sha256:2a"));
}

#[tokio::test]
async fn corrupt_container_falls_back_to_list_entry() {
    let dir = tempfile::tempdir().unwrap();
    let config = mock_config(dir.path());
    let labels = |name: &str| {
        let container = ContainerSpec { name: name.into(), ..ContainerSpec::default() };
        convert::container_body(&container, &config, 0, None, vec![]).labels
    };
    let listed = json!([
        {"Id": "1f", "State": "exited", "Status": "Exited (3) 2 hours ago", "Created": 1_780_000_000, "Labels": labels("damaged")},
        {"Id": "2a", "State": "running", "Status": "Up 2 hours", "Labels": labels("well")},
    ]);
    let well = json!({"Id": "2a", "State": {"Status": "running"}, "Config": {"Labels": labels("well")}});
    let (listed, well) = (listed.to_string(), well.to_string());
    // This error occurs after a power loss.
    let refused = r#"{"message": "readlink /var/lib/docker/overlay2/l: invalid argument"}"#;
    let responses = [
        ("/version", VERSION),
        ("/containers/json", &*listed),
        ("/containers/1f/json", refused),
        ("/containers/2a/json", &*well),
    ];
    let observed = with_mock_engine(&config, &responses, docker(config.clone()).list()).await.unwrap();
    let [damaged, well] = &observed[..] else { panic!("{observed:?}") };
    let RunState::Exited { code, message, .. } = &damaged.state else { panic!("{damaged:?}") };
    assert_eq!((*code, message.as_str()), (3, "readlink /var/lib/docker/overlay2/l: invalid argument"));
    assert!(matches!(well.state, RunState::Running { .. }), "{well:?}");
}

/// Serves an engine that has no containers and supports a range of API versions.
async fn serve_versions(listener: &UnixListener, versions: &Cell<[&str; 2]>) {
    loop {
        let (path, mut stream) = accept_request(listener).await;
        let [oldest, newest] = versions.get();
        if path == "/version" {
            let reported = json!({"ApiVersion": newest, "MinAPIVersion": oldest}).to_string();
            respond(&mut stream, "200 OK", &reported).await;
        } else if (oldest..=newest).contains(&&path[2..6]) {
            respond(&mut stream, "200 OK", "[]").await;
        } else {
            respond(&mut stream, "400 Bad Request", r#"{"message": "client version 1.41 is too old"}"#).await;
        }
    }
}

#[tokio::test]
async fn api_version_is_renegotiated_after_rejection() {
    let dir = tempfile::tempdir().unwrap();
    let (listener, runtime) = mock_engine(dir.path());
    let versions = Cell::new(["1.12", "1.41"]);
    let listed = async {
        runtime.list().await.unwrap();
        versions.set(["1.50", "1.70"]);
        assert!(runtime.list().await.is_err(), "the first call after the upgrade should fail");
        runtime.list().await
    };
    let listed = tokio::select! {
        listed = listed => listed,
        () = serve_versions(&listener, &versions) => panic!("the mock engine exited"),
    };
    assert_eq!(listed, Ok(vec![]));
}

#[tokio::test]
async fn api_version_is_renegotiated_when_events_reconnect() {
    let dir = tempfile::tempdir().unwrap();
    let (listener, runtime) = mock_engine(dir.path());
    let versions = Cell::new(["1.12", "1.41"]);
    let negotiated = async {
        let before = runtime.client().await.unwrap().client_version();
        versions.set(["1.12", "1.48"]);
        // The restart ended the event stream, so the agent subscribes again.
        drop(runtime.events().await.unwrap());
        [before, runtime.client().await.unwrap().client_version()].map(|version| version.to_string())
    };
    let negotiated = tokio::select! {
        negotiated = negotiated => negotiated,
        () = serve_versions(&listener, &versions) => panic!("the mock engine exited"),
    };
    assert_eq!(negotiated, ["1.41", "1.44"]);
}

#[tokio::test]
async fn version_404_means_unavailable_rather_than_not_found() {
    let dir = tempfile::tempdir().unwrap();
    let (listener, runtime) = mock_engine(dir.path());
    let engine = async {
        let (_, mut stream) = accept_request(&listener).await;
        respond(&mut stream, "404 Not Found", r#"{"message": "page not found"}"#).await;
    };
    let ((), removed) = tokio::join!(engine, runtime.remove_container("1f"));
    assert!(removed.unwrap_err().to_string().ends_with("docker.sock is not responding: page not found"));
}

#[tokio::test]
async fn only_own_start_events_are_suppressed() {
    let dir = tempfile::tempdir().unwrap();
    let config = mock_config(dir.path());
    let event =
        |action: &str, id: &str| json!({"Type": "container", "Action": action, "Actor": {"ID": id}}).to_string();
    let events = [event("start", "1f"), event("start", "2a"), event("die", "1f")].join("\n") + "\n";
    let responses = [("/version", VERSION), ("/containers/1f/start", ""), ("/events", &*events)];
    let runtime = docker(config.clone());
    let reported = async {
        let events = runtime.events().await.unwrap();
        runtime.start("1f").await.unwrap();
        events.filter(|event| ready(event.is_ok())).count().await
    };
    assert_eq!(with_mock_engine(&config, &responses, reported).await, 2);
}

#[tokio::test]
async fn concurrent_removal_is_awaited() {
    let dir = tempfile::tempdir().unwrap();
    let (listener, runtime) = mock_engine(dir.path());
    let engine = async {
        let mut received = Vec::new();
        let in_progress = r#"{"message": "removal of container 1f is already in progress"}"#;
        for (status, body) in
            [("200 OK", VERSION), ("409 Conflict", in_progress), ("200 OK", "{\"StatusCode\": 137}\n")]
        {
            let (path, mut stream) = accept_request(&listener).await;
            respond(&mut stream, status, body).await;
            received.push(path);
        }
        received
    };
    let both = async { tokio::join!(engine, runtime.remove_container("1f")) };
    let (received, removed) = tokio::time::timeout(Duration::from_secs(60), both).await.unwrap();
    assert_eq!((received[2].as_str(), removed), ("/v1.41/containers/1f/wait?condition=removed", Ok(())));
}

/// Returns the response of an engine without images and containers.
fn empty_engine_response(path: &str) -> &'static str {
    match path.rsplit('/').next() {
        Some("version") => VERSION,
        Some("info") => "{}",
        _ => "[]",
    }
}

#[tokio::test]
async fn imported_archive_carries_ownership_tag() {
    let dir = tempfile::tempdir().unwrap();
    let config = mock_config(dir.path());
    let listener = UnixListener::bind(&config.socket).unwrap();
    let engine = async {
        loop {
            let (path, mut stream) = accept_request(&listener).await;
            if path.contains("/images/load") {
                return String::from_utf8_lossy(&read_chunked_body(&mut stream).await).into_owned();
            }
            respond(&mut stream, "200 OK", empty_engine_response(&path)).await;
        }
    };
    let runtime = docker(config.clone());
    let web = archive::pack(&[("{}", &["web:1"])], b"");
    let taken = tokio::select! {
        taken = engine => taken,
        done = runtime.import(stream::once(ready(Ok(Bytes::from(web)))).boxed()) => panic!("import finished without an engine response: {done:?}"),
    };
    let mark = ownership_tag::tag(config.cluster, "", &archive::id(b"{}"));
    assert!(taken.contains(&format!("\"RepoTags\":[\"{OWNERSHIP_TAG_REPOSITORY}:{mark}\"]")), "{taken}");
}

#[tokio::test]
async fn pulled_image_is_tagged_even_after_cancellation() {
    let dir = tempfile::tempdir().unwrap();
    let config = mock_config(dir.path());
    let listener = UnixListener::bind(&config.socket).unwrap();
    let engine = async {
        loop {
            let (path, mut stream) = accept_request(&listener).await;
            if path.ends_with("/images/web:1/json") {
                return stream;
            }
            let fetched = if path.contains("/json") { "[]" } else { "{}" };
            respond(&mut stream, "200 OK", if path.contains("/version") { VERSION } else { fetched }).await;
        }
    };
    let (runtime, fetched) = (docker(config), watch::Sender::new(PullProgress::default()));
    let mut received = tokio::select! {
        received = engine => received,
        done = runtime.pull("web:1", &[], &fetched) => panic!("pull finished without an engine response: {done:?}"),
    };
    respond(&mut received, "200 OK", r#"{"Id": "sha256:2a"}"#).await;
    let (path, _stream) = tokio::time::timeout(Duration::from_secs(60), accept_request(&listener)).await.unwrap();
    assert!(path.contains("/images/sha256:2a/tag?"), "{path}");
}

/// Mocks the containerd image store, which imports an archive under its own ID and the archive's
/// tag.
async fn serve_containerd_store(listener: &UnixListener, id: &str, name: &str) {
    let image = json!({"Id": id, "RepoDigests": [format!("{OWNERSHIP_TAG_REPOSITORY}@{id}")]}).to_string();
    let driver = ["driver-type", "io.containerd.snapshotter.v1"];
    let info = json!({"DockerRootDir": "/proc", "DriverStatus": [driver]}).to_string();
    let listed = json!([{"Id": id, "ParentId": "", "RepoTags": [name], "RepoDigests": [], "Created": 0, "Size": 0,
        "SharedSize": 0, "Labels": {}, "Containers": 0}])
    .to_string();
    loop {
        let (path, mut stream) = accept_request(listener).await;
        let is_known = [id, name].iter().any(|known| path.ends_with(&format!("/images/{known}/json")));
        let (status, body) = if path.ends_with("/version") {
            ("200 OK", VERSION)
        } else if path.contains("/images/load") {
            read_chunked_body(&mut stream).await;
            ("200 OK", "")
        } else if path.ends_with("/info") {
            ("200 OK", info.as_str())
        } else if path.contains("/images/json") {
            ("200 OK", listed.as_str())
        } else if path.contains("/containers/json") {
            ("200 OK", "[]")
        } else if is_known {
            ("200 OK", image.as_str())
        } else if path.ends_with(&format!("/{id}/get")) {
            ("200 OK", "all of it")
        } else {
            ("404 Not Found", r#"{"message": "No such image"}"#)
        };
        respond(&mut stream, status, body).await;
    }
}

#[tokio::test]
async fn image_is_found_by_config_digest_in_containerd_store() {
    let dir = tempfile::tempdir().unwrap();
    let config = mock_config(dir.path());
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
        () = serve_containerd_store(&listener, own, &name) => panic!("the mock engine exited"),
    };
    assert_eq!((packed[0].id.as_str(), found.as_str()), (id.as_str(), own));
    assert_eq!(exported, [Ok(Bytes::from("all of it"))]);
}

/// Starts each pull and then drops the connection.
async fn serve_interrupted_pulls(listener: &UnixListener, pulls: &Cell<u32>) {
    loop {
        let (path, mut stream) = accept_request(listener).await;
        if path.contains("/images/create") {
            pulls.set(pulls.get() + 1);
            let layer = r#"{"status": "Pulling fs layer", "id": "1f"}"#;
            let begun = format!("HTTP/1.1 200 OK\r\nContent-Length: 1000\r\n\r\n{layer}\n");
            stream.write_all(begun.as_bytes()).await.unwrap();
        } else {
            respond(&mut stream, "200 OK", empty_engine_response(&path)).await;
        }
    }
}

#[tokio::test]
async fn interrupted_pull_is_not_retried_with_other_credentials() {
    let dir = tempfile::tempdir().unwrap();
    let config = mock_config(dir.path());
    let (listener, pulls) = (UnixListener::bind(&config.socket).unwrap(), Cell::new(0));
    let secrets = [Credentials { registry: "docker.io".into(), username: "ada".into(), password: "secret".into() }];
    let (runtime, fetched) = (docker(config), watch::Sender::new(PullProgress::default()));
    let pulled = tokio::select! {
        pulled = runtime.pull("web:1", &secrets, &fetched) => pulled,
        () = serve_interrupted_pulls(&listener, &pulls) => panic!("the mock engine exited"),
    };
    assert!(pulled.is_err());
    assert_eq!(pulls.get(), 1);
}

#[tokio::test]
async fn missing_engine_error_has_hint() {
    let dir = tempfile::tempdir().unwrap();
    let error = docker(mock_config(dir.path())).info().await.unwrap_err().into_api_error("failed to start pod web");
    assert!(error.because.contains("docker.sock is not responding: "), "{error}");
    assert!(error.hint.unwrap().contains("systemctl start docker"));
}

#[tokio::test]
async fn docker_network_is_recreated_for_new_cidr_once_old_pods_stop() {
    let engine = TestEngine::start().await;
    let name = &engine.config.network;
    let range = engine.config.pod_range;
    engine.runtime.start_sandbox(&sandbox_spec("web")).await.unwrap();
    assert!(engine.runtime.run_housekeeping().await);
    let rejoined = docker(Config { pod_range: "10.214.250.0/24".parse().unwrap(), ..engine.config.clone() });
    assert_eq!(
        rejoined.prepare().await.unwrap_err().to_string(),
        format!(
            "cannot allocate pod IPs: Docker network `{name}` has subnet {range}, but this node's pods need \
             10.214.250.0/24; stop the containers that use it (`docker ps -q --filter \
             label=quorate.io/cluster={}`) and remove it with `docker network rm {name}`",
            engine.config.cluster
        )
    );

    let web = engine.runtime.list().await.unwrap().remove(0);
    engine.runtime.stop(&web.id, Duration::from_secs(5)).await.unwrap();
    rejoined.prepare().await.unwrap();
    rejoined.start_sandbox(&sandbox_spec("later")).await.unwrap();
    let observed = rejoined.list().await.unwrap();
    let later = observed.iter().find(|sandbox| sandbox.pod.name == "later").unwrap();
    assert!(rejoined.config.pod_range.contains(&later.address.unwrap()), "{later:?}");
}

#[tokio::test]
async fn docker_addresses_are_unique_across_concurrency_and_restarts() {
    let engine = TestEngine::start().await;
    let sandboxes = ["a", "b", "c"].map(sandbox_spec);
    let started = sandboxes.iter().map(|sandbox| engine.runtime.start_sandbox(sandbox));
    for started in futures_util::future::join_all(started).await {
        started.unwrap();
    }
    let observed = engine.runtime.list().await.unwrap();
    let mut addresses: Vec<_> = observed.iter().map(|sandbox| sandbox.address.unwrap()).collect();
    addresses.sort_unstable();
    addresses.dedup();
    assert_eq!(addresses.len(), 3);

    // A restarted agent has no allocation state and queries the engine.
    let mut freed = None;
    for name in ["d", "e"] {
        let runtime = docker(engine.config.clone());
        runtime.start_sandbox(&sandbox_spec(name)).await.unwrap();
        let observed = runtime.list().await.unwrap();
        let started = observed.iter().find(|sandbox| sandbox.pod.name == name).unwrap();
        assert!(started.address != freed && !addresses.contains(&started.address.unwrap()), "{started:?}");
        freed = started.address;
        runtime.stop(&started.id, Duration::from_secs(5)).await.unwrap();
    }
}

/// Lists the engine's containers through a mock on which every inspection fails.
async fn list_without_inspect(engine: &TestEngine) -> Vec<Container> {
    let dir = tempfile::tempdir().unwrap();
    let config = Config { socket: dir.path().join("docker.sock"), ..engine.config.clone() };
    let options = ListContainersOptionsBuilder::new().all(true).filters(&engine.runtime.filters()).build();
    let listed = engine.client().await.list_containers(Some(options)).await.unwrap();
    let listed = serde_json::to_string(&listed).unwrap();
    let refused = r#"{"message": "input/output error"}"#;
    let responses = [("/version", VERSION), ("/containers/json", &*listed), ("/containers/", refused)];
    with_mock_engine(&config, &responses, docker(config.clone()).list()).await.unwrap()
}

#[tokio::test]
async fn docker_uninspectable_sandbox_still_counts_as_running() {
    let engine = TestEngine::start().await;
    engine.runtime.start_sandbox(&sandbox_spec("web")).await.unwrap();
    let before = engine.runtime.list().await.unwrap();
    let observed = list_without_inspect(&engine).await;
    assert!(matches!(observed[0].state, RunState::Running { .. }), "{observed:?}");
    assert_eq!(observed[0].address, before[0].address);
}

#[tokio::test]
async fn docker_sandbox_is_not_running_until_network_is_ready() {
    let engine = TestEngine::start().await;
    let address = engine.config.pod_range.hosts().nth(8).unwrap();
    let own = convert::SandboxNetwork::Own(address);
    let mut body = convert::sandbox_body(&sandbox_spec("web"), own, &engine.config, engine.runtime.oom_floor);
    body.image = Some(engine.image.clone());
    (body.entrypoint, body.cmd) = (Some(["/bin/busybox", "sleep", "600"].map(str::to_owned).into()), None);
    let id =
        engine.runtime.create_or_replace(&format!("quorate-test-unready-{}", std::process::id()), body).await.unwrap();
    engine.runtime.start(&id).await.unwrap();
    for observed in [engine.runtime.list().await.unwrap(), list_without_inspect(&engine).await] {
        assert_eq!(
            (&observed[0].state, observed[0].address),
            (&RunState::Created, None),
            "the sandbox is still in the host network"
        );
    }
}

#[tokio::test]
async fn docker_sandbox_with_truncated_log_still_counts_as_running() {
    let engine = TestEngine::start().await;
    engine.runtime.start_sandbox(&sandbox_spec("web")).await.unwrap();
    let before = engine.runtime.list().await.unwrap();
    assert!(matches!(before[0].state, RunState::Running { .. }), "{before:?}");
    let inspected = engine.client().await.inspect_container(&before[0].id, None).await.unwrap();
    std::fs::write(inspected.log_path.unwrap(), "").unwrap();
    let after_a_restart = docker(engine.config.clone());
    assert_eq!(after_a_restart.list().await.unwrap(), before);
}

#[tokio::test]
async fn docker_anchor_left_by_another_cluster_is_replaced() {
    let engine = TestEngine::start().await;
    let name = format!("{}_anchor", engine.config.network);
    let earlier = Config { cluster: ClusterId(1), ..engine.config.clone() };
    let address = engine.config.pod_range.hosts().nth(8).unwrap();
    let left = engine
        .runtime
        .create_or_replace(&name, convert::anchor_body(&earlier, address, engine.runtime.oom_floor))
        .await
        .unwrap();
    engine.runtime.start_sandbox(&sandbox_spec("web")).await.unwrap();
    engine.runtime.ensure_anchor().await;
    let anchor = engine.client().await.inspect_container(&name, None).await.unwrap();
    assert_eq!(anchor.state.unwrap().running, Some(true));
    assert_ne!(anchor.id, Some(left));
}

#[tokio::test]
async fn docker_removed_anchor_is_recreated() {
    let engine = TestEngine::start().await;
    let name = format!("{}_anchor", engine.config.network);
    engine.runtime.start_sandbox(&sandbox_spec("web")).await.unwrap();
    assert!(engine.runtime.run_housekeeping().await);
    engine.runtime.remove_container(&name).await.unwrap();
    assert!(engine.runtime.run_housekeeping().await);
    let anchor = engine.client().await.inspect_container(&name, None).await.unwrap();
    assert_eq!(anchor.state.unwrap().running, Some(true));
}

#[tokio::test]
async fn docker_engine_sets_up_network_if_sandbox_cannot() {
    let engine = TestEngine::start().await;
    let runtime = docker(Config { bridge: "qt-missing".into(), ..engine.config.clone() });
    let client = engine.client().await;
    for name in ["web", "other"] {
        runtime.start_sandbox(&sandbox_spec(name)).await.unwrap();
        let observed = runtime.list().await.unwrap();
        let sandbox = observed.iter().find(|sandbox| sandbox.pod.name == name).unwrap();
        let inspected = client.inspect_container(&sandbox.id, None).await.unwrap();
        let network = inspected.network_settings.unwrap().networks.unwrap().remove(&engine.config.network).unwrap();
        assert_eq!(network.ip_address, sandbox.address.map(|address| address.to_string()));
    }
}

#[tokio::test]
async fn docker_foreign_container_with_same_name_is_not_removed() {
    let engine = TestEngine::start().await;
    let client = engine.client().await;
    let name = format!("quorate-test-foreign-{}", std::process::id());
    let body = || bollard::models::ContainerCreateBody {
        image: Some(engine.image.clone()),
        entrypoint: Some(vec!["/bin/sh".to_owned()]),
        ..Default::default()
    };
    let options = bollard::query_parameters::CreateContainerOptionsBuilder::new().name(&name).build();
    let foreign = client.create_container(Some(options), body()).await.unwrap().id;
    let refused = engine.runtime.create_or_replace(&name, body()).await;
    let still_there = client.inspect_container(&foreign, None).await;
    engine.runtime.remove(&foreign).await.unwrap();
    assert_eq!(
        refused.unwrap_err().to_string(),
        format!("container {name} already exists and does not belong to this cluster")
    );
    assert!(still_there.is_ok());
    assert_eq!(convert::CLUSTER, "quorate.io/cluster", "containers of earlier releases are found by this label");
}

#[tokio::test]
async fn docker_stats_can_be_read_from_proc() {
    let engine = TestEngine::start().await;
    let body = bollard::models::ContainerCreateBody {
        image: Some(engine.image.clone()),
        entrypoint: Some(["/bin/sh", "-c", "while :; do :; done"].map(str::to_owned).into()),
        ..Default::default()
    };
    let id =
        engine.runtime.create_or_replace(&format!("quorate-test-busy-{}", std::process::id()), body).await.unwrap();
    let before = stats::from_processes(&id).unwrap();
    engine.runtime.start(&id).await.unwrap();
    let works = async {
        loop {
            let used = stats::from_processes(&id).unwrap().unwrap();
            if used.cpu > Duration::from_millis(100) {
                return used;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let used = tokio::time::timeout(Duration::from_secs(60), works).await;
    engine.runtime.remove(&id).await.unwrap();
    assert!((4096..64 << 20).contains(&used.unwrap().memory), "the shell should use some memory");
    assert_eq!((before, stats::from_processes(&id).unwrap()), (None, None), "a stopped container should have no stats");
}
