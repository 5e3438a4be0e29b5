//! Registries that name a private service of the node, and what they learn of its answers.

use serde_json::json;

use super::*;
use crate::token::jwt;

const SECRET: &str = "private-text";

/// Starts a registry that demands a token from `realm`, and accepts any.
fn registry_with_realm(realm: &str) -> Server {
    let challenge = format!("Bearer realm=\"{realm}\",service=\"test\"");
    Server::registry(&Image::with_files(&["a"]), move |call, reply| match call.header("authorization") {
        Some(_) => reply,
        None => Reply::error(401, "UNAUTHORIZED").header("WWW-Authenticate", &challenge),
    })
}

/// Starts a registry that redirects the requests whose path contains `part`.
fn redirecting_registry(part: &'static str, location: &str) -> Server {
    let location = location.to_owned();
    Server::registry(&Image::with_files(&["a"]), move |call, reply| {
        if call.path.contains(part) { Reply::new(307, "").header("Location", &location) } else { reply }
    })
}

fn token_server(token: &str) -> Server {
    let body = json!({"token": token}).to_string();
    Server::start(move |_| Reply::new(200, body.clone()))
}

fn port(server: &Server) -> &str {
    server.address.rsplit(':').next().unwrap()
}

/// Returns a node for which `registry` is the remote host `registry.test`. A proxy for plain HTTP gets
/// the same requests as a server, so the registry is its own proxy.
fn node_far_from(registry: &Server, settings: &str) -> Node {
    let node = Node::new();
    node.set_prefix(&format!("env HTTP_PROXY={}", registry.address));
    node.configure(&format!("[\"registry.test\"]\nplain_http = true\n{settings}"));
    node
}

#[tokio::test]
async fn answer_of_a_service_that_is_no_registry_is_not_quoted() {
    let like_an_error = json!({"errors": [{"code": "DENIED", "message": SECRET}]}).to_string();
    let like_a_manifest = json!({"schemaVersion": SECRET}).to_string();
    let node = Node::new();
    for (status, body) in [(500, SECRET.to_owned()), (404, like_an_error), (200, like_a_manifest)] {
        let digest = digest_of(&json!({"schemaVersion": SECRET}));
        let service = Server::start(move |_| Reply::new(status, body.clone()));
        let url = format!("http://{}/settings", service.address);
        let registries = [
            registry_with_realm(&url),
            redirecting_registry("/manifests/", &url),
            redirecting_registry("/blobs/", &url),
        ];
        for server in registries.iter().chain([&service]) {
            let earlier = service.calls("").len();
            let failure = node.pull(&server.image_name()).await.unwrap_err();
            assert!(service.calls("").len() > earlier, "{failure}");
            assert!(!failure.message.contains(SECRET) && !failure.message.contains(&digest), "{failure}");
        }
    }
}

#[tokio::test]
async fn token_of_a_service_that_is_no_token_server_stays_on_the_node() {
    let node = Node::new();
    for token in [SECRET.to_owned(), jwt(&json!({"sub": "root"}))] {
        let service = token_server(&token);
        let url = format!("http://{}/token", service.address);
        // Its realm is the registry itself, which then redirects.
        let indirect = Server::start(move |call| match call.path.as_str() {
            path if path.starts_with("/token") => Reply::new(302, "").header("Location", &url),
            _ => {
                let challenge = format!("Bearer realm=\"http://{}/token\"", call.header("host").unwrap());
                Reply::new(401, "").header("WWW-Authenticate", &challenge)
            }
        });
        for registry in [registry_with_realm(&format!("http://localhost:{}/token", port(&service))), indirect] {
            node.fails(&registry.image_name(), Cause::Other, "returned no registry token").await;
            assert!(registry.calls("").iter().all(|call| call.header("authorization").is_none()));
        }
    }
}

#[tokio::test]
async fn redirect_of_a_private_service_is_not_followed_to_another_server() {
    let collector = Server::start(|_| Reply::new(200, "{}"));
    let location = format!("http://{}/?code={SECRET}", collector.address);
    let service = Server::start(move |_| Reply::new(302, "").header("Location", &location));
    let registry = registry_with_realm(&format!("http://{}/login", service.address));
    Node::new().fails(&registry.image_name(), Cause::Other, "points to yet another server").await;
    assert!(collector.calls("").is_empty());
}

#[tokio::test]
async fn remote_registry_cannot_lead_to_loopback_in_any_spelling() {
    let service = token_server(SECRET);
    for host in ["127.0.0.1", "127.1", "2130706433", "0.0.0.0", "[::ffff:127.0.0.1]", "localhost"] {
        let url = format!("http://{host}:{}/", port(&service));
        let registries = [
            registry_with_realm(&url),
            redirecting_registry("/manifests/", &url),
            redirecting_registry("/blobs/", &url),
        ];
        for registry in registries {
            node_far_from(&registry, "").fails("registry.test/web:1", Cause::Other, "is a loopback").await;
        }
    }
    assert!(service.calls("").is_empty());
}

#[tokio::test]
async fn registry_that_is_its_own_token_server_may_issue_any_token() {
    let registry = Server::registry(&Image::with_files(&["a"]), |call, reply| {
        if call.path.starts_with("/token") {
            return Reply::new(200, r#"{"token": "opaque"}"#);
        }
        if call.header("authorization") == Some("Bearer opaque") {
            return reply;
        }
        let own_name = call.header("host").unwrap().replace("127.0.0.1", "localhost");
        Reply::new(401, "").header("WWW-Authenticate", &format!("Bearer realm=\"http://{own_name}/token\""))
    });
    Node::new().pull(&registry.image_name()).await.unwrap();
}

#[tokio::test]
async fn mirrors_and_unrestricted_registries_may_name_any_token_server() {
    let tokens = token_server("opaque");
    let registry = registry_with_realm(&format!("http://{}/token", tokens.address));
    node_far_from(&registry, "unrestricted = true").pull("registry.test/web:1").await.unwrap();

    let node = Node::new();
    let origin = Server::start(|_| Reply::new(404, ""));
    node.configure(&format!("[{:?}]\nmirrors = [{:?}]", origin.address, registry.address));
    node.pull(&origin.image_name()).await.unwrap();
}
