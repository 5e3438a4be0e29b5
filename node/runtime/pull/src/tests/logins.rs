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
    assert_eq!(sent, [&basic("owner", "wrong"), &basic("guest", "secret"), &owner, &owner]);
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
