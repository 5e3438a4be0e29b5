//! Pulls from registries that stall, truncate or lie, and onto a full disk.

use serde_json::json;

use super::{mock::Call, *};

/// Starts a registry with one layer of 2,048 bytes. `change` can replace the replies for that layer.
fn faulty_layer(change: impl Fn(&Call, Reply) -> Reply + Send + Sync + 'static) -> Server {
    let digest = Layer::named("a").digest();
    Server::registry(
        &Image::with_files(&["a"]),
        move |call, reply| {
            if call.path.ends_with(&digest) { change(call, reply) } else { reply }
        },
    )
}

fn faulty_manifest(answer: impl Fn() -> Reply + Send + Sync + 'static) -> Server {
    Server::start(move |call| if call.path.contains("/manifests/") { answer() } else { Reply::new(200, "{}") })
}

fn offsets(registry: &Server) -> Vec<Option<usize>> {
    registry.calls(&Layer::named("a").digest()).iter().map(Call::offset).collect()
}

#[tokio::test]
async fn interrupted_download_is_resumed_for_as_long_as_it_advances() {
    let mut node = Node::new();
    node.timeouts.stall = Duration::from_secs(3);
    let registry = faulty_layer(|call, reply| match call.repeats {
        0 => reply.ending(Ending::Stalled(100)),
        1 => Reply::new(503, "busy"),
        2 => Reply::error(429, "TOOMANYREQUESTS"),
        3..7 => reply.ending(Ending::Truncated(100)),
        _ => reply,
    });
    node.pull(&registry.image_name()).await.unwrap();
    node.assert_files(&registry.image_name(), &["a"]);
    assert_eq!(offsets(&registry)[1..], [100, 100, 100, 200, 300, 400, 500].map(Some));
    assert_eq!(node.last_progress(), Progress { bytes: 2048, layers: 1, complete: 1, required_space: 0 });
}

#[tokio::test]
async fn download_restarts_if_the_server_ignores_or_rejects_ranges() {
    let ignoring = faulty_layer(|call, reply| match call.repeats {
        0 => reply.ending(Ending::Truncated(700)),
        _ => Reply::new(200, Layer::named("a").blob),
    });
    let rejecting = faulty_layer(|call, reply| match (call.repeats, call.offset()) {
        (0, _) => reply.ending(Ending::Truncated(700)),
        (_, Some(_)) => Reply::new(400, "<Error/>"),
        (_, None) => reply,
    });
    for registry in [&ignoring, &rejecting] {
        let node = Node::new();
        node.pull(&registry.image_name()).await.unwrap();
        node.assert_files(&registry.image_name(), &["a"]);
        assert_eq!(node.last_progress().bytes, 2048);
    }
    assert_eq!(offsets(&rejecting), [None, Some(700), None]);
}

#[tokio::test]
async fn download_that_does_not_advance_fails() {
    let registry = faulty_layer(|_, reply| reply.ending(Ending::Truncated(0)));
    Node::new().fails(&registry.image_name(), Cause::Unreachable, "failed to download sha256:").await;
    assert_eq!(offsets(&registry).len(), 4);
}

#[tokio::test]
async fn stalled_manifest_times_out_once_for_all_logins() {
    let mut node = Node::new();
    node.timeouts.stall = Duration::from_secs(2);
    node.add_login("first", "secret");
    let registry = faulty_manifest(|| Reply::new(200, "{}").ending(Ending::Stalled(1)));
    node.fails(&registry.image_name(), Cause::Unreachable, "timed out").await;
    assert_eq!(registry.calls("/manifests/").len(), 1);
}

#[tokio::test]
async fn failure_of_one_layer_ends_the_other_downloads() {
    let stalled = Layer::named("base").digest();
    let missing = Layer::named("top").digest();
    let registry = Server::registry(&Image::with_files(&["base", "top"]), move |call, reply| match &call.path {
        path if path.ends_with(&stalled) => reply.ending(Ending::Stalled(1)),
        path if path.ends_with(&missing) => Reply::error(404, "BLOB_UNKNOWN"),
        _ => reply,
    });
    Node::new().fails(&registry.image_name(), Cause::Other, "not found: blob_unknown").await;
}

#[tokio::test]
async fn content_that_differs_from_its_digest_is_refused() {
    let node = Node::new();
    let changed = faulty_layer(|_, _| Reply::new(200, Layer::named("b").blob));
    node.fails(&changed.image_name(), Cause::Other, "expected content with digest").await;
    let longer = faulty_layer(|_, _| Reply::new(200, vec![0; 5000]));
    node.fails(&longer.image_name(), Cause::Other, "not the 2048 bytes that the manifest implies").await;
    let endless = faulty_layer(|_, reply| reply.ending(Ending::Endless));
    node.fails(&endless.image_name(), Cause::Other, "not of its declared size of 2048 bytes").await;

    let image = Image::with_files(&["a"]);
    let config = image.id.to_string();
    let other_config = Server::registry(&image, move |call, mut reply| {
        if call.path.ends_with(&config) {
            reply.body[2] = b'A';
        }
        reply
    });
    node.fails(&other_config.image_name(), Cause::Other, "expected content with digest").await;

    let other_manifest = Server::registry(&image, |_, reply| reply);
    let pinned = format!("{}@{}", other_manifest.image_name(), digest_of(&Image::with_files(&["b"]).manifest));
    node.fails(&pinned, Cause::Other, "a manifest that does not have the digest sha256:").await;
}

#[tokio::test]
async fn oversized_responses_name_the_limit() {
    let node = Node::new();
    let large = faulty_manifest(|| Reply::new(200, vec![b' '; 5 << 20]));
    let endless_manifest = faulty_manifest(|| Reply::new(200, "").ending(Ending::Endless));
    let endless_error = faulty_manifest(|| Reply::new(500, "").ending(Ending::Endless));
    let endless_blob_error = faulty_layer(|_, _| Reply::new(404, "").ending(Ending::Endless));
    for registry in [large, endless_manifest, endless_error, endless_blob_error] {
        node.fails(&registry.image_name(), Cause::Other, "a token or an error is 4194304 bytes").await;
    }

    let mut image = Image::with_files(&["a"]);
    image.manifest["layers"][0]["size"] = json!(1_u64 << 40);
    let huge_layer = Server::registry(&image, |_, reply| reply);
    node.fails(&huge_layer.image_name(), Cause::Other, "the limit is 137438953472").await;
}

#[tokio::test]
async fn responses_have_the_causes_that_they_have_with_docker() {
    let node = Node::new();
    type Answer = fn() -> Reply;
    let cases: [(Answer, Cause, &str); 8] = [
        (|| Reply::error(404, "MANIFEST_UNKNOWN"), Cause::NotFound, "not found: manifest_unknown"),
        (|| Reply::new(404, "<html>\n\x1b[1mNo"), Cause::NotFound, "not found: status 404"),
        (|| Reply::error(401, "UNAUTHORIZED"), Cause::LoginMissing, "authentication is required"),
        (|| Reply::error(403, "DENIED"), Cause::AccessDenied, "access is denied"),
        (|| Reply::error(429, "TOOMANYREQUESTS"), Cause::Other, "the rate limit is exceeded"),
        (|| Reply::new(502, "bad ".repeat(100_000)), Cause::Other, "the server failed: status 502"),
        (|| Reply::new(200, "<html>"), Cause::Other, "failed to parse the manifest"),
        (|| Reply::new(200, r#"{"schemaVersion": 1}"#), Cause::Other, "schema version 1"),
    ];
    for (answer, cause, text) in cases {
        node.fails(&faulty_manifest(answer).image_name(), cause, text).await;
    }
    node.fails("127.0.0.1:1/web:1", Cause::Unreachable, "registry 127.0.0.1:1: failed to connect").await;
    node.fails("127.0.0.1:1/Web:1", Cause::Other, "must be lowercase").await;
}

#[tokio::test]
async fn urls_of_a_layer_are_not_followed() {
    let elsewhere = Server::start(|_| Reply::new(200, Layer::named("a").blob));
    let mut image = Image::with_files(&["a"]);
    image.manifest["layers"][0]["urls"] = json!([format!("http://{}/layer", elsewhere.address)]);
    image.blobs.remove(&Layer::named("a").digest());
    Node::new().fails(&Server::registry(&image, |_, reply| reply).image_name(), Cause::Other, "not found").await;
    assert!(elsewhere.calls("").is_empty());
}

#[tokio::test]
async fn root_image_stops_before_the_disk_is_full() {
    let content = vec![0; 5 << 20];
    let large = Layer::plain("zeros", &content);
    let bomb = large.clone().gzip();
    let node = Node::new();
    // The mount ends with the process. The store's format is then written again.
    let mount = format!("mount -t tmpfs -o size=4m tmpfs {} && exec \"$@\"", node.store.root().display());
    node.set_prefix(&format!("unshare --mount sh -c '{mount}' sh"));
    for layer in [large, bomb] {
        let registry = Server::registry(&Image::new(&[layer]), |_, reply| reply);
        node.fails(&registry.image_name(), Cause::DiskFull, "must leave 209715 bytes of the disk free").await;
    }
}

#[tokio::test]
async fn failed_pull_keeps_what_has_arrived() {
    let node = Node::new();
    let top = Layer::named("top").digest();
    let registry = Server::registry(&Image::with_files(&["base", "top"]), move |call, reply| match call.repeats {
        0 if call.path.ends_with(&top) => reply.ending(Ending::Truncated(700)),
        1..=3 if call.path.ends_with(&top) => reply.ending(Ending::Truncated(0)),
        _ => reply,
    });
    node.fails(&registry.image_name(), Cause::Unreachable, "failed to download").await;
    node.store.collect(BTreeSet::new).unwrap();
    node.pull(&registry.image_name()).await.unwrap();
    node.assert_files(&registry.image_name(), &["base", "top"]);
    assert_eq!(registry.calls(&Layer::named("top").digest())[4].offset(), Some(700));
    assert_eq!(node.count("downloads"), 0);
}

#[tokio::test]
async fn damaged_download_is_replaced_and_an_old_one_expires() {
    let node = Node::new();
    let registry = faulty_layer(|call, reply| match call.repeats {
        0 => reply.ending(Ending::Truncated(700)),
        1..=3 => reply.ending(Ending::Truncated(0)),
        _ => reply,
    });
    node.fails(&registry.image_name(), Cause::Unreachable, "failed to download").await;
    let kept = fs::read_dir(node.store.root().join("downloads")).unwrap().next().unwrap().unwrap().path();
    fs::write(&kept, [1; 700]).unwrap();
    node.pull(&registry.image_name()).await.unwrap();
    node.assert_files(&registry.image_name(), &["a"]);
    assert_eq!(offsets(&registry)[4..], [Some(700), None]);

    fs::write(&kept, [1; 700]).unwrap();
    node.store.prune_downloads(0).unwrap();
    assert_eq!(node.count("downloads"), 1);
    node.store.prune_downloads(i64::MAX).unwrap();
    assert_eq!(node.count("downloads"), 0);
}

#[tokio::test]
async fn slow_download_is_shared_for_as_long_as_it_runs() {
    let mut node = Node::new();
    node.timeouts.shared_layers = Duration::ZERO;
    node.timeouts.stall = Duration::from_secs(3);
    let registry = stalling_registry(&["a"], "a");
    let name = registry.image_name();
    let second = async {
        wait_until(|| node.last_progress().bytes > 0).await;
        node.pull(&name).await
    };
    let (first, second) = tokio::join!(node.pull(&name), second);
    first.and(second).unwrap();
    assert_eq!(offsets(&registry), [None, Some(700)]);
}

#[tokio::test]
async fn temporary_failure_of_a_manifest_is_retried() {
    let node = Node::new();
    let busy = Server::registry(&Image::with_files(&["a"]), |call, reply| match call.repeats {
        0 if call.path.contains("/manifests/") => Reply::new(503, ""),
        1 if call.path.contains("/manifests/") => Reply::new(429, "").header("Retry-After", "0"),
        _ => reply,
    });
    node.pull(&busy.image_name()).await.unwrap();

    let limited = Server::registry(&Image::with_files(&["b"]), |call, reply| match call.repeats {
        0..5 if call.path.contains("/manifests/") => Reply::error(429, "TOOMANYREQUESTS"),
        _ => reply,
    });
    node.pull(&limited.image_name()).await.unwrap();

    let paced = Server::registry(&Image::with_files(&["c"]), |call, reply| match call.repeats {
        0..5 if call.path.contains("/manifests/") => Reply::error(429, "TOOMANYREQUESTS").header("Retry-After", "0"),
        _ => reply,
    });
    node.pull(&paced.image_name()).await.unwrap();

    let closed = faulty_manifest(|| Reply::new(503, "").header("Retry-After", "3600"));
    node.fails(&closed.image_name(), Cause::Other, "it asks for a pause of 3600 s").await;
    assert_eq!(closed.calls("/manifests/").len(), 1);
}
