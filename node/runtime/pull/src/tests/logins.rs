//! Tokens, and where logins are sent.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use data_encoding::BASE64;
use serde_json::json;

use super::*;
use crate::token::jwt;

/// Returns a token in the format of real token servers.
fn token(user: &str, generation: usize) -> String {
    let grant = json!({"type": "repository", "name": "shop/web", "actions": ["pull"]});
    jwt(&json!({"sub": user, "jti": generation, "access": [grant]}))
}

fn basic(username: &str, password: &str) -> String {
    format!("Basic {}", BASE64.encode(format!("{username}:{password}").as_bytes()))
}

/// A registry with a token server, which gives `owner` and `guest` a token if the password is `secret`.
struct TokenRegistry {
    registry: Server,
    tokens: Server,
}

impl TokenRegistry {
    /// The tokens of `reader` give access. All tokens expire when the config has been served.
    fn start(reader: &'static str) -> Self {
        let generation = Arc::new(AtomicUsize::new(0));
        let issued = Arc::clone(&generation);
        let tokens = Server::start(move |call| {
            let user = match call.header("authorization") {
                None => Some("anonymous"),
                Some(given) => ["owner", "guest"].into_iter().find(|user| basic(user, "secret") == given),
            };
            let Some(user) = user else { return Reply::new(401, "wrong password") };
            Reply::new(200, json!({"access_token": token(user, issued.load(Ordering::SeqCst))}).to_string())
        });
        let challenge = format!("Bearer realm=\"http://{}/token\",service=\"test\"", tokens.address);
        let image = Image::with_files(&["a"]);
        let config = image.id.to_string();
        let registry = Server::registry(&image, move |call, reply| {
            let valid = format!("Bearer {}", token(reader, generation.load(Ordering::SeqCst)));
            if call.header("authorization") != Some(&valid) {
                return Reply::error(401, "UNAUTHORIZED").header("WWW-Authenticate", &challenge);
            }
            generation.fetch_add(usize::from(call.path.ends_with(&config)), Ordering::SeqCst);
            reply
        });
        Self { registry, tokens }
    }
}

#[tokio::test]
async fn logins_are_tried_in_order_and_an_expired_token_is_renewed() {
    let private = TokenRegistry::start("owner");
    let name = private.registry.image_name();
    let mut node = Node::new();
    node.fails(&name, Cause::AccessDenied, "access is denied").await;
    node.add_login("owner", "wrong");
    node.add_login("guest", "secret");
    node.fails(&name, Cause::LoginRejected, "the token server refused: status 401").await;

    let earlier = private.tokens.calls("").len();
    node.add_login("owner", "secret");
    node.pull(&name).await.unwrap();
    node.assert_files(&name, &["a"]);
    let calls = private.tokens.calls("");
    let sent: Vec<_> = calls[earlier..].iter().map(|call| call.header("authorization").unwrap()).collect();
    let owner = basic("owner", "secret");
    // The first token of `guest` could have expired, so the manifest's challenge is answered too.
    let guest = basic("guest", "secret");
    assert_eq!(sent, [&basic("owner", "wrong"), &guest, &guest, &owner, &owner]);
    assert_eq!(calls[0].path, "/token?scope=repository%3Ashop%2Fweb%3Apull&service=test");

    node.logins.clear();
    node.fails(&name, Cause::AccessDenied, "access is denied").await;
}

#[tokio::test]
async fn public_image_is_pulled_despite_a_wrong_login() {
    let public = TokenRegistry::start("anonymous");
    let mut node = Node::new();
    node.add_login("owner", "wrong");
    node.pull(&public.registry.image_name()).await.unwrap();
    node.assert_files(&public.registry.image_name(), &["a"]);
}

#[tokio::test]
async fn redirect_target_gets_no_login_and_its_url_is_not_reported() {
    let image = Image::with_files(&["a"]);
    // The second hop stays on the storage server.
    let storage = Server::registry(&image, |call, reply| match call.path.strip_prefix("/first") {
        Some(rest) if rest.contains("broken") => Reply::new(200, "").ending(Ending::Endless).header("a b", "c"),
        Some(rest) => Reply::new(307, "").header("Location", rest),
        None => reply,
    });
    let target = storage.address.clone();
    let registry = Server::registry(&image, move |call, reply| {
        if call.header("authorization") != Some(&basic("user", "secret")) {
            return Reply::new(401, "").header("WWW-Authenticate", "Basic realm=\"test\"");
        }
        let location = format!("http://{target}/first{}?signature=private", call.path);
        if call.path.contains("/blobs/") { Reply::new(307, "").header("Location", &location) } else { reply }
    });
    let mut node = Node::new();
    node.add_login("user", "secret");
    let failure = node.pull(&format!("{}/broken:1", registry.address)).await.unwrap_err();
    assert!(failure.cause == Cause::Unreachable && !failure.message.contains("private"), "{failure:?}");

    node.pull(&registry.image_name()).await.unwrap();
    let calls = storage.calls("/shop/");
    assert_eq!(calls.len(), 4);
    assert!(calls.iter().all(|call| call.header("authorization").is_none()), "{calls:?}");
}

#[tokio::test]
async fn proxy_is_used_except_for_loopback() {
    let image = Image::with_files(&["a"]);
    // For plain HTTP, a proxy gets the whole URL as the path.
    let proxy = Server::registry(&image, |_, reply| reply);
    let local = Server::registry(&image, |_, reply| reply);
    let node = Node::new();
    node.set_prefix(&format!("env http_proxy=http://me:secret@{0} HTTPS_PROXY={0}", proxy.address));
    node.pull(&local.image_name()).await.unwrap();
    assert!(proxy.calls("").is_empty());

    node.configure("[\"registry.test\"]\nplain_http = true");
    node.pull("registry.test/web:1").await.unwrap();
    let manifest = &proxy.calls("/manifests/")[0];
    assert_eq!(manifest.path, "http://registry.test/v2/web/manifests/1");
    assert_eq!(manifest.header("proxy-authorization"), Some(basic("me", "secret").as_str()));
}

/// Starts a registry that asks for the password `secret` of `node`, but not at `/v2/`.
fn private_registry() -> Server {
    Server::registry(&Image::with_files(&["a"]), |call, reply| {
        if call.path == "/v2/" || call.header("authorization") == Some(&basic("node", "secret")) {
            return reply;
        }
        Reply::new(401, "").header("WWW-Authenticate", "Negotiate").header("WWW-Authenticate", "Basic realm=\"a\"")
    })
}

#[tokio::test]
async fn challenge_of_a_later_request_is_answered() {
    let registry = private_registry();
    let mut node = Node::new();
    node.add_login("node", "wrong");
    node.fails(&registry.image_name(), Cause::LoginRejected, "the login of \"node\" was rejected").await;
    assert_eq!(registry.calls("").iter().filter(|call| call.header("authorization").is_some()).count(), 1);
    node.add_login("node", "secret");
    node.pull(&registry.image_name()).await.unwrap();
}

#[tokio::test]
async fn token_of_a_redirect_target_goes_only_to_that_target() {
    let target = Server::registry(&Image::with_files(&["a"]), |call, reply| {
        if call.path.starts_with("/token") {
            return Reply::new(200, json!({"token": "opaque"}).to_string());
        }
        let realm = format!("http://{}/token", call.header("host").unwrap());
        let challenge = format!("Bearer realm={realm:?},scope=\"repository:other/web:pull\"");
        let is_authorized = call.header("authorization") == Some("Bearer opaque");
        if is_authorized { reply } else { Reply::new(401, "").header("WWW-Authenticate", &challenge) }
    });
    let address = target.address.clone();
    let alias = Server::start(move |call| match call.path.as_str() {
        "/v2/" => Reply::new(200, "{}"),
        path => Reply::new(307, "").header("Location", &format!("http://{address}{path}")),
    });
    let mut node = Node::new();
    node.add_login("user", "secret");
    node.pull(&alias.image_name()).await.unwrap();
    assert!(alias.calls("").iter().all(|call| call.header("authorization").is_none()));
    let asked = &target.calls("/token")[0];
    assert!(asked.path.contains("other%2Fweb") && asked.header("authorization").is_none(), "{asked:?}");
}

#[tokio::test]
async fn outage_of_the_token_server_is_retried_and_blames_no_login() {
    let tokens = Server::start(|call| match call.repeats {
        0..5 => Reply::new(502, ""),
        _ => Reply::new(200, json!({"token": token("user", 0)}).to_string()),
    });
    let challenge = format!("Bearer realm=\"http://{}/token\"", tokens.address);
    let registry =
        Server::registry(&Image::with_files(&["a"]), move |call, reply| match call.header("authorization") {
            Some(_) => reply,
            None => Reply::new(401, "").header("WWW-Authenticate", &challenge),
        });
    let mut node = Node::new();
    node.add_login("user", "secret");
    node.fails(&registry.image_name(), Cause::Other, "the token server failed: status 502").await;
    node.pull(&registry.image_name()).await.unwrap();
}

#[tokio::test]
async fn mirror_gets_the_login_of_its_own_table() {
    let mirror = private_registry();
    let node = Node::new();
    let table = format!("[{:?}]\nusername = 'node'\npassword_file = 'password'", mirror.address);
    node.configure(&format!("[\"127.0.0.1:1\"]\nmirrors = [{:?}]\n{table}", mirror.address));
    node.fails("127.0.0.1:1/web:1", Cause::Unreachable, "failed to read the password in").await;
    fs::write(node.path("password"), "\u{feff}secret\r\n").unwrap();
    node.pull("127.0.0.1:1/web:1").await.unwrap();
}

#[tokio::test]
async fn credential_provider_supplies_the_login() {
    let registry = private_registry();
    let node = Node::new();
    let settings = "credential_provider = {program = 'provider', args = ['node'], env = {PASSWORD = 'secret'}}";
    node.configure(&format!("[{:?}]\n{settings}", registry.address));
    let install = |script: &str| {
        fs::write(node.path("provider"), format!("#!/bin/sh\ncat >\"$0.request\"\n{script}")).unwrap();
        fs::set_permissions(node.path("provider"), fs::Permissions::from_mode(0o755)).unwrap();
    };
    node.fails(&registry.image_name(), Cause::Other, "provider is not installed").await;
    install("echo secret >&2; exit 1");
    node.fails(&registry.image_name(), Cause::Other, "provider failed or timed out: run it").await;

    let other = json!({"username": "other", "password": "other"});
    let auth = json!({"other.test": other, &registry.address: {"username": "$1", "password": "$PASSWORD"}});
    install(&format!("cat <<END\n{}\nEND", json!({"kind": "CredentialProviderResponse", "auth": auth})));
    node.pull(&registry.image_name()).await.unwrap();
    assert!(registry.calls("").iter().all(|call| call.header("authorization") != Some(&basic("other", "other"))));
    let request: serde_json::Value = serde_json::from_slice(&fs::read(node.path("provider.request")).unwrap()).unwrap();
    assert_eq!(request["image"], format!("{}/shop/web", registry.address));
}

#[tokio::test]
async fn default_registry_has_its_usual_host_and_an_error_names_the_proxy() {
    let proxy = Server::start(|_| Reply::new(403, ""));
    let node = Node::new();
    node.set_prefix(&format!("env HTTPS_PROXY=http://me:secret@{}", proxy.address));
    let expected = format!("failed to connect to registry-1.docker.io:443 through the proxy {}: ", proxy.address);
    node.fails("web:1", Cause::Unreachable, &expected).await;
}
