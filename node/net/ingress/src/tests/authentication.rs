//! Tests of basic and forward authentication, and of `satisfy`.

use hyper::http::request::Parts;
use parking_lot::Mutex;
use quorate_routing::{
    addresses::{ALLOW_BACKENDS_FROM, check_backend_address},
    ingress::hosts::SHARED_WITH,
};

use super::*;

const AUTH_URL: (&str, &str) = ("auth-url", "http://sso/verify");
const IDENTITY: (&str, &str) = ("auth-response-headers", "Remote-User, Remote-Groups");
const SESSION: &str = "Cookie: session=valid\r\n";

/// The requests that an authentication service has received.
#[derive(Clone, Default)]
struct Questions(Arc<Mutex<Vec<Parts>>>);

impl Questions {
    fn record(&self, head: Parts) {
        self.0.lock().push(head);
    }

    fn take_last(&self) -> Option<Parts> {
        self.0.lock().pop()
    }
}

/// Admits the cookie `session=valid`, and answers others with the status in `X-Answer`, or 401.
async fn decide(questions: Questions, request: Request<Incoming>) -> hyper::Result<Response<Full<Bytes>>> {
    let (head, body) = request.into_parts();
    assert!(body.collect().await?.to_bytes().is_empty());
    let has_session = head.headers.get("cookie").is_some_and(|cookie| cookie == "session=valid");
    let answer = head.headers.get("x-answer").map_or("401", |status| status.to_str().unwrap()).to_owned();
    questions.record(head);
    let response = Response::builder().header("set-cookie", "first=1").header("set-cookie", "second=2");
    let response = if has_session {
        response.status(202).header("remote-user", "ada").header("x-internal", "unlisted")
    } else {
        response.status(answer.as_str()).header("location", "https://sso.test/").header("www-authenticate", "Bearer")
    };
    Ok(response.body(Full::from("from the service")).unwrap())
}

impl Fixture {
    /// Starts a proxy with the backend `a` and the authentication service `sso`.
    async fn with_authentication_service() -> (Self, Questions) {
        let mut fixture = Self::start().await;
        fixture.add_backend("a").await;
        let (listener, address) = listen().await;
        let questions = Questions::default();
        let recorded = questions.clone();
        let tasks = fixture.tasks.clone();
        fixture.tasks.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let recorded = recorded.clone();
                tasks.spawn(async move {
                    let handler = service_fn(move |request| decide(recorded.clone(), request));
                    Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), handler).await
                });
            }
        });
        fixture.add_endpoint("sso", address.port());
        (fixture, questions)
    }

    fn protect_shop(&mut self, annotations: &[(&str, &str)]) {
        self.put(ingress("shop", annotations, &[["shop.test", "Prefix", "/", "a"]]));
    }

    /// Sets the namespaces that may use a Service of `default`.
    fn offer_service(&mut self, name: &str, users: &str) {
        self.put(json!({
            "apiVersion": "v1", "kind": "Service",
            "metadata": {"name": name, "namespace": "default", "annotations": {ALLOW_BACKENDS_FROM: users}},
            "spec": {"selector": {"app": name}, "ports": [{"port": 80, "targetPort": "http"}]},
        }));
    }

    /// Protects the backend `a` on a host, with an Ingress of the namespace `lab`.
    fn protect_from_lab(&mut self, host: &str, path: &str, url: &str) {
        self.offer_service("a", "lab");
        self.put(json!({
            "apiVersion": "v1", "kind": "Service", "metadata": {"name": "alias", "namespace": "lab"},
            "spec": {"type": "ExternalName", "externalName": "a.default.svc.cluster.local"},
        }));
        self.put(ingress("lab/site", &[("auth-url", url)], &[[host, "Prefix", path, "alias"]]));
    }

    async fn shop_status(&self, headers: &str) -> String {
        status(&self.get_with("shop.test", "/", headers).await).to_owned()
    }
}

fn authorization(credentials: &str) -> String {
    format!("Authorization: Basic {}\r\n", BASE64.encode(credentials.as_bytes()))
}

#[tokio::test]
async fn service_learns_the_request_and_backend_learns_only_its_verdict() {
    let (mut fixture, questions) = Fixture::with_authentication_service().await;
    fixture.protect_shop(&[AUTH_URL, IDENTITY]);
    let own_claims = "Remote-User: root\r\nRemote_User: root\r\nRemote-Groups: root\r\nX-Original-URL: /public\r\n\
        X_Original_URL: /public\r\nX-Forwarded-Uri: /public\r\nX-Forwarded-For: 192.0.2.1\r\n";
    let request = format!(
        "POST /cart/%7e?id=1 HTTP/1.1\r\nHost: Shop.Test.:8080\r\nConnection: close\r\nContent-Length: 4\r\n\
         {SESSION}{own_claims}\r\nitem"
    );
    let response = fixture.send(&request).await;
    assert_eq!(status(&response), "200");
    assert!(response.contains(r#""remote-user": "ada""#) && response.contains("b\"item\""), "{response}");
    assert!(!response.contains("root") && !response.contains("unlisted"), "{response}");
    assert!(response.contains(": first=1\r\n") && response.contains(": second=2\r\n"), "{response}");

    let question = questions.take_last().unwrap();
    assert_eq!(question.method, "GET");
    assert_eq!(question.uri, "/verify");
    for (name, expected) in [
        ("host", "sso.default.svc.cluster.local"),
        ("x-original-url", "http://shop.test:8080/cart/%7e?id=1"),
        ("x-original-method", "POST"),
        ("x-auth-request-redirect", "/cart/%7e?id=1"),
        ("x-forwarded-method", "POST"),
        ("x-forwarded-proto", "http"),
        ("x-forwarded-host", "shop.test:8080"),
        ("x-forwarded-uri", "/cart/%7e?id=1"),
        ("x-forwarded-for", "127.0.0.1"),
    ] {
        assert_eq!(question.headers.get_all(name).iter().collect::<Vec<_>>(), [expected], "{name}");
    }
    assert!(!question.headers.contains_key("x_original_url"));

    fixture.get_with("shop.test", "/public/%2e./admin?a=/../b", "").await;
    assert_eq!(questions.take_last().unwrap().headers["x-forwarded-uri"], "/admin?a=/../b");
}

#[tokio::test]
async fn refusals_and_redirects_reach_the_client() {
    let (mut fixture, _) = Fixture::with_authentication_service().await;
    fixture.protect_shop(&[AUTH_URL]);
    for answer in ["401", "403", "302"] {
        let response = fixture.get_with("shop.test", "/", &format!("X-Answer: {answer}\r\n")).await;
        assert_eq!(status(&response), answer);
        assert_eq!(header(&response, "location"), Some("https://sso.test/"));
        assert_eq!(header(&response, "www-authenticate"), Some("Bearer"));
        assert!(response.contains(": second=2\r\n") && response.ends_with("from the service"), "{response}");
    }
}

#[tokio::test]
async fn client_without_a_session_is_sent_to_sign_in() {
    let (mut fixture, _) = Fixture::with_authentication_service().await;
    for (signin, expected) in [
        ("https://sso.test/", "https://sso.test/?rd=http%3A%2F%2Fshop.test%2Fcart%3Fa%3D1%26b%3D2"),
        (
            "https://sso.test/?rm=$request_method",
            "https://sso.test/?rm=GET&rd=http%3A%2F%2Fshop.test%2Fcart%3Fa%3D1%26b%3D2",
        ),
        ("https://$host/oauth2/start?rd=$uri", "https://shop.test/oauth2/start?rd=/cart"),
    ] {
        fixture.protect_shop(&[AUTH_URL, ("auth-signin", signin)]);
        let response = fixture.get_with("shop.test", "/cart?a=1&b=2", "").await;
        assert_eq!(status(&response), "302");
        assert_eq!(header(&response, "location"), Some(expected));
        assert_eq!(header(&response, "set-cookie"), Some("first=1"));
    }
    assert_eq!(fixture.shop_status("X-Answer: 403\r\n").await, "403", "signing in again would not help");
}

#[tokio::test]
async fn request_without_a_verdict_is_refused() {
    let (mut fixture, _) = Fixture::with_authentication_service().await;
    fixture.protect_shop(&[AUTH_URL]);
    for answer in ["304", "404", "503"] {
        assert_eq!(fixture.shop_status(&format!("X-Answer: {answer}\r\n")).await, "500", "{answer}");
    }

    fixture.protect_shop(&[("auth-url", "http://absent/verify")]);
    assert!(matches!(fixture.shop_status(SESSION).await.as_str(), "500" | "503"));

    // The kernel accepts the connection, and nothing answers.
    let (_silent, address) = listen().await;
    fixture.add_endpoint("silent", address.port());
    fixture.protect_shop(&[("auth-url", "http://silent/verify"), ("proxy-read-timeout", "1")]);
    assert_eq!(fixture.shop_status(SESSION).await, "500");
}

#[tokio::test]
async fn service_with_another_certificate_admits_no_request() {
    let (mut fixture, _) = Fixture::with_authentication_service().await;
    let url = ("auth-url", "https://sso:80/verify");
    // This leaves an unverified connection in the pool.
    fixture.protect_shop(&[url]);
    assert_eq!(fixture.shop_status(SESSION).await, "200");
    for (name, expected) in [("other.test", "500"), ("sso.test", "200"), ("", "500")] {
        fixture.protect_shop(&[url, (quorate_routing::ingress::AUTH_SERVER_NAME, name)]);
        assert_eq!(fixture.shop_status(SESSION).await, expected, "{name}");
    }
}

#[tokio::test]
async fn url_on_the_own_host_needs_an_open_route() {
    let (mut fixture, questions) = Fixture::with_authentication_service().await;
    fixture.protect_shop(&[("auth-url", "https://$host/oauth2/auth")]);
    assert_eq!(fixture.shop_status("").await, "500", "the backend's 200 for /oauth2/auth is no verdict");

    fixture.put(ingress("sso", &[], &[["shop.test", "Prefix", "/oauth2", "sso"]]));
    assert_eq!(fixture.shop_status("").await, "401");
    assert_eq!(fixture.shop_status(SESSION).await, "200");
    let question = questions.take_last().unwrap();
    assert_eq!(question.uri, "/oauth2/auth");
    assert_eq!(question.headers["host"], "shop.test");

    let office = [("allowlist-source-range", "192.0.2.0/24")];
    fixture.put(ingress("sso", &office, &[["shop.test", "Prefix", "/oauth2", "sso"]]));
    assert_eq!(fixture.shop_status(SESSION).await, "500");
}

#[tokio::test]
async fn host_of_another_namespace_is_asked_if_it_is_a_node_and_its_service_agrees() {
    // An address stands for a name, because it resolves without DNS. Neither may be dialled.
    const NODE: &str = "192.0.2.1";
    const NO_NODE: &str = "127.0.0.1";
    let (mut fixture, questions) = Fixture::with_authentication_service().await;
    let addresses = json!({"addresses": [{"type": "InternalIP", "address": NODE}]});
    fixture.put(json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}, "status": addresses}));
    for address in [NODE, NO_NODE] {
        let target = SocketAddr::new(address.parse().unwrap(), 443);
        assert!(check_backend_address("lab", target, false, &fixture.snapshot).is_err(), "{address}");
    }
    fixture.put(ingress("sso", &[], &[[NODE, "Prefix", "/", "sso"], [NO_NODE, "Prefix", "/", "sso"]]));
    fixture.protect_from_lab("shop.test", "/", &format!("https://{NODE}/verify"));
    assert_eq!(fixture.shop_status(SESSION).await, "500");
    assert!(questions.take_last().is_none());

    fixture.offer_service("sso", "lab");
    assert_eq!(fixture.shop_status("").await, "401");
    assert_eq!(fixture.shop_status(SESSION).await, "200");
    assert_eq!(questions.take_last().unwrap().headers["host"], NODE);

    fixture.protect_from_lab("shop.test", "/", &format!("https://{NO_NODE}/verify"));
    assert_eq!(fixture.shop_status(SESSION).await, "500", "a claim alone does not take over a name");
}

#[tokio::test]
async fn only_the_owner_of_a_chosen_host_answers_for_another_namespace() {
    const URL: &str = "https://$host/oauth2/auth";
    let service = ingress("sso", &[(SHARED_WITH, "*")], &[["shop.test", "Prefix", "/oauth2", "sso"]]);
    for (protected_host, expected) in [("shop.test", "200"), ("", "500")] {
        let (mut fixture, _) = Fixture::with_authentication_service().await;
        fixture.offer_service("sso", "*");
        fixture.put(service.clone());
        fixture.protect_from_lab(protected_host, "/", URL);
        assert_eq!(fixture.shop_status(SESSION).await, expected, "{protected_host}");
    }

    let (mut fixture, _) = Fixture::with_authentication_service().await;
    fixture.offer_service("sso", "*");
    fixture.protect_from_lab("shop.test", "/admin", URL);
    fixture.put(ingress("lab/shared", &[(SHARED_WITH, "default")], &[["shop.test", "Prefix", "/", "alias"]]));
    fixture.put(service);
    assert_eq!(fixture.get("shop.test", "/oauth2/auth").await, "401", "the guest serves the path");
    assert_eq!(status(&fixture.get_with("shop.test", "/admin", SESSION).await), "500");
}

#[tokio::test]
async fn config_map_adds_headers_but_cannot_name_another_client() {
    let (mut fixture, questions) = Fixture::with_authentication_service().await;
    let config_map = |data: Value| {
        let mut object =
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "extra", "namespace": "default"}});
        object["data"] = data;
        object
    };
    fixture.protect_shop(&[AUTH_URL, ("auth-method", "POST"), ("auth-proxy-set-headers", "extra")]);
    assert_eq!(fixture.shop_status(SESSION).await, "503", "the ConfigMap is missing");

    fixture.put(config_map(json!({"X-Tenant": "$host/staff\n"})));
    assert_eq!(fixture.shop_status(&format!("{SESSION}X-Tenant: other\r\n")).await, "200");
    let question = questions.take_last().unwrap();
    assert_eq!(question.method, "POST");
    assert_eq!(question.headers["x-tenant"], "shop.test/staff");

    fixture.put(config_map(json!({"X-Forwarded-For": "192.0.2.1"})));
    assert_eq!(fixture.shop_status(SESSION).await, "503");
}

#[tokio::test]
async fn unusable_htpasswd_line_affects_only_its_user() {
    let mut fixture = Fixture::start().await;
    fixture.add_backend("a").await;
    let file = "bob:secret\nno colon\nada:$5$abcd1234$Uz11vQeGavbUmx5JjT8FEEKGFqNe6tgqZIWaYiokbA9\n";
    fixture.put(secret("default", "users", "auth", file));
    fixture.protect_shop(&[("auth-type", "basic"), ("auth-secret", "users")]);
    for (credentials, expected) in [("ada:secret", "200"), ("ada:other", "401"), ("bob:secret", "401"), ("bob:", "401")]
    {
        assert_eq!(fixture.shop_status(&authorization(credentials)).await, expected, "{credentials}");
    }
}

#[tokio::test]
async fn satisfy_decides_whether_one_way_is_enough() {
    const BASIC: [(&str, &str); 2] = [("auth-type", "basic"), ("auth-secret", "users")];
    const INSIDE: (&str, &str) = ("allowlist-source-range", "127.0.0.0/8");
    const OUTSIDE: (&str, &str) = ("allowlist-source-range", "192.0.2.0/24");
    const ANY: (&str, &str) = ("satisfy", "any");
    let (mut fixture, _) = Fixture::with_authentication_service().await;
    fixture.put(secret("default", "users", "auth", "ada:{PLAIN}secret"));
    let password = authorization("ada:secret");
    let both = format!("{password}{SESSION}");
    // The statuses without credentials, with a password, with a session, and with both.
    for (annotations, expected) in [
        (vec![INSIDE], ["401", "401", "401", "200"]),
        (vec![OUTSIDE], ["403"; 4]),
        (vec![ANY], ["401", "200", "200", "200"]),
        (vec![ANY, OUTSIDE], ["401", "200", "200", "200"]),
        (vec![ANY, INSIDE], ["200"; 4]),
        (vec![ANY, ("denylist-source-range", "127.0.0.1")], ["403"; 4]),
    ] {
        fixture.protect_shop(&[&BASIC[..], &[AUTH_URL, IDENTITY][..], &annotations[..]].concat());
        for (credentials, expected) in ["", password.as_str(), SESSION, both.as_str()].into_iter().zip(expected) {
            let response = fixture.get_with("shop.test", "/", &format!("{credentials}Remote-User: root\r\n")).await;
            assert_eq!(status(&response), expected, "{annotations:?} {credentials}");
            assert!(!response.contains("root") && !response.contains("authorization"), "{response}");
        }
    }
    fixture.protect_shop(&[ANY, OUTSIDE]);
    assert_eq!(fixture.shop_status(&both).await, "403", "there is no other way");
}
