//! The ACME client against a scripted server, for what Pebble lacks: ARI, `Retry-After` and acme-dns.
//!
//! `tests/suites/process/acme.rs` has the tests with Pebble and Knot.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use data_encoding::BASE64URL_NOPAD;
use http_body_util::{BodyExt as _, Full};
use hyper::{Request, Response, body::Incoming, http::request::Parts, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use parking_lot::{Mutex, MutexGuard};
use quorate_proto::{error::chain, testing::FakeClock};
use ring::digest::{SHA256, digest};
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::task::TaskTracker;

use super::{Account, AcmeError, Client, Connector, DnsDomain, OrderRequest, ProxySettings};
use crate::tls::Io;

/// The renewal window of the certificate `known.1`.
pub(crate) const WINDOW: [&str; 2] = ["2026-02-01T00:00:00Z", "2026-02-03T00:00:00Z"];

struct WithoutTls;

#[async_trait]
impl Connector for WithoutTls {
    async fn secure(&self, stream: TcpStream, _: &str, _: &str) -> io::Result<Box<dyn Io>> {
        Ok(Box::new(stream))
    }
}

#[derive(Default)]
pub(crate) struct State {
    /// The path and the payload of each request.
    pub log: Vec<String>,
    base: String,
    thumbprint: String,
    /// The type of the problem with which new orders are refused.
    order_problem: Option<&'static str>,
    has_lost_account: bool,
    /// How many of the next requests for a resource are refused for their nonce.
    rejected_nonces: BTreeMap<&'static str, usize>,
    is_down: bool,
    hosts: Vec<String>,
    /// The status of each authorization whose challenge has been tried, by index.
    outcomes: BTreeMap<usize, &'static str>,
    /// The authorizations whose outcome is that of HTTP-01.
    tried_over_http: BTreeSet<usize>,
    /// Whether the hosts have the address of the cluster.
    reaches_cluster: bool,
    /// Whether all authorizations are valid without a challenge.
    is_preauthorized: bool,
    txt_records: Vec<String>,
    is_finalized: bool,
}

impl State {
    fn respond(&mut self, head: &Parts, body: &[u8]) -> Response<Full<Bytes>> {
        let body: Value = serde_json::from_slice(body).unwrap_or_default();
        let payload = BASE64URL_NOPAD.decode(body["payload"].as_str().unwrap_or_default().as_bytes()).unwrap();
        let payload: Value = serde_json::from_slice(&payload).unwrap_or_default();
        let path = head.uri.path();
        self.log.push(format!("{path} {payload}"));
        let base = self.base.clone();
        let mut response = Response::builder().header("replay-nonce", "n").header("location", format!("{base}/order"));
        if self.is_down {
            return response.status(503).header("retry-after", "900").body(Full::from("<html>")).unwrap();
        }
        let problem = |name: &str| json!({"type": format!("urn:ietf:params:acme:error:{name}")});
        let (resource, argument) = path[1..].split_once('/').unwrap_or((&path[1..], ""));
        if let Some(remaining @ 1..) = self.rejected_nonces.get_mut(resource) {
            *remaining -= 1;
            return response.status(400).body(Full::from(problem("badNonce").to_string())).unwrap();
        }
        let (status, document): (u16, Value) = match resource {
            "dir" => {
                let directory = json!({
                    "newNonce": format!("{base}/nonce"), "newAccount": format!("{base}/account"),
                    "newOrder": format!("{base}/new-order"), "renewalInfo": format!("{base}/ari"),
                });
                (200, directory)
            }
            "account" if self.has_lost_account => (400, problem("accountDoesNotExist")),
            "nonce" | "account" => (200, json!({})),
            "new-order" => match self.order_problem {
                Some("rateLimited") => {
                    response = response.header("retry-after", "Thu, 01 Jan 2026 05:00:00 GMT");
                    (429, problem("rateLimited"))
                }
                Some(name) => (400, problem(name)),
                None if payload.get("replaces").is_some() => (409, problem("alreadyReplaced")),
                None => {
                    let identifiers = payload["identifiers"].as_array().unwrap();
                    self.hosts = identifiers.iter().map(|it| it["value"].as_str().unwrap().to_owned()).collect();
                    (201, self.order())
                }
            },
            "order" | "finalize" => {
                self.is_finalized |= resource == "finalize";
                (200, self.order())
            }
            "authorization" if payload["status"] == "deactivated" => {
                let index: usize = argument.parse().unwrap();
                let mut authorization = self.authorization(index);
                authorization["status"] = json!("deactivated");
                self.outcomes.remove(&index);
                self.tried_over_http.remove(&index);
                (200, authorization)
            }
            "http-challenge" => {
                let index: usize = argument.parse().unwrap();
                self.outcomes.insert(index, if self.reaches_cluster { "valid" } else { "invalid" });
                self.tried_over_http.insert(index);
                (200, self.authorization(index)["challenges"][1].clone())
            }
            "authorization" => (200, self.authorization(argument.parse().unwrap())),
            "challenge" => {
                let index: usize = argument.parse().unwrap();
                let hash = digest(&SHA256, format!("token{index}.{}", self.thumbprint).as_bytes());
                let expected = BASE64URL_NOPAD.encode(hash.as_ref());
                // acme-dns serves the last two values.
                let is_served = self.txt_records.iter().rev().take(2).any(|value| *value == expected);
                self.outcomes.insert(index, if is_served { "valid" } else { "invalid" });
                (200, self.authorization(index)["challenges"][0].clone())
            }
            "certificate" => (200, json!("chain")),
            "update" if head.headers["x-api-user"] == "ada" && head.headers["x-api-key"] == "right" => {
                assert_eq!(body["subdomain"], "d420");
                self.txt_records.push(body["txt"].as_str().unwrap().to_owned());
                (200, json!({}))
            }
            "update" => (401, json!({"error": "forbidden"})),
            "ari" if argument == "known.1" => {
                response = response.header("retry-after", "600");
                (200, json!({"suggestedWindow": {"start": WINDOW[0], "end": WINDOW[1]}}))
            }
            _ => (404, problem("malformed")),
        };
        response.status(status).body(Full::from(document.to_string())).unwrap()
    }

    fn order(&self) -> Value {
        let base = &self.base;
        let authorizations: Vec<_> =
            (0..self.hosts.len()).map(|index| format!("{base}/authorization/{index}")).collect();
        let status = if self.is_finalized { "valid" } else { "ready" };
        json!({
            "status": status, "authorizations": authorizations,
            "finalize": format!("{base}/finalize"), "certificate": format!("{base}/certificate"),
        })
    }

    /// Like Let's Encrypt, the mock reuses the authorizations of earlier orders.
    fn authorization(&self, index: usize) -> Value {
        let host = &self.hosts[index];
        let status = self.outcomes.get(&index).copied().unwrap_or("pending");
        let challenge = |name: &str, path: &str, is_tried: bool| {
            let url = format!("{}/{path}/{index}", self.base);
            let status = if is_tried { status } else { "pending" };
            json!({"type": name, "url": url, "token": format!("token{index}"), "status": status})
        };
        let is_http = self.tried_over_http.contains(&index);
        json!({
            "identifier": {"type": "dns", "value": host.trim_start_matches("*.")},
            "wildcard": host.starts_with('*'), "status": if self.is_preauthorized { "valid" } else { status },
            "challenges": [challenge("dns-01", "challenge", !is_http), challenge("http-01", "http-challenge", is_http)],
        })
    }
}

/// An ACME server and an acme-dns server on one port. It runs until the test's runtime ends.
pub(crate) struct MockAuthority {
    address: SocketAddr,
    state: Arc<Mutex<State>>,
}

impl MockAuthority {
    pub(crate) async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let state = Arc::new(Mutex::new(State { base: format!("https://{address}"), ..State::default() }));
        let shared = Arc::clone(&state);
        TaskTracker::new().spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let state = Arc::clone(&shared);
                let service = service_fn(move |request| serve(Arc::clone(&state), request));
                if let Err(error) = http1::Builder::new().serve_connection(TokioIo::new(stream), service).await {
                    println!("a connection to the mock failed: {error}");
                }
            }
        });
        Self { address, state }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(crate) fn directory(&self) -> String {
        format!("https://{}/dir", self.address)
    }

    pub(crate) fn client(&self) -> Client {
        plain_client()
    }

    async fn register(&self) -> Account {
        let account = Account::register(&self.client(), &self.directory(), None, None).await.unwrap();
        self.state().thumbprint = account.thumbprint().to_owned();
        account
    }

    /// Renews a certificate for three hosts that share one acme-dns account.
    async fn renew(&self, account: &Account, password: &str) -> Result<String, AcmeError> {
        let entry = format!(
            "provider: acme-dns\nurl: http://{}/\nusername: ada\npassword: {password}\nsubdomain: d420\n\
             namespaces: *\npropagation-seconds: 0",
            self.address
        );
        let domain = DnsDomain::parse("shop.test", entry.as_bytes()).unwrap();
        let hosts = BTreeSet::from(["shop.test", "*.shop.test", "www.eu.shop.test"].map(str::to_owned));
        let dns_domains: BTreeMap<_, _> = hosts.iter().map(|host| (host.clone(), domain.clone())).collect();
        let request = OrderRequest {
            hosts: &hosts,
            dns_domains: &dns_domains,
            signing_request: b"csr",
            replaces: Some("known.1"),
        };
        account.order(request).await
    }
}

async fn serve(state: Arc<Mutex<State>>, request: Request<Incoming>) -> Result<Response<Full<Bytes>>, !> {
    let (head, body) = request.into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    let response = state.lock().respond(&head, &body);
    Ok(response)
}

#[tokio::test]
async fn acme_dns_validates_more_hosts_than_an_account_has_records() {
    let authority = MockAuthority::start().await;
    let account = authority.register().await;
    assert!(authority.renew(&account, "right").await.unwrap().contains("chain"));
    let state = authority.state();
    assert_eq!(state.outcomes.values().copied().collect::<Vec<_>>(), ["valid"; 3]);
    let orders = state.log.iter().filter(|line| line.starts_with("/new-order"));
    let names_predecessor: Vec<bool> = orders.map(|line| line.contains("known.1")).collect();
    assert_eq!(names_predecessor, [true, false]);
}

#[tokio::test]
async fn refused_record_and_failed_validation_are_explained() {
    let authority = MockAuthority::start().await;
    let account = authority.register().await;
    let message = chain(&authority.renew(&account, "hunter2").await.unwrap_err());
    assert!(message.contains("401 Unauthorized") && !message.contains("hunter2"), "{message}");
    assert!(authority.state().outcomes.is_empty(), "a failed validation would count against a rate limit");

    authority.state().thumbprint.clear();
    let message = chain(&authority.renew(&account, "right").await.unwrap_err());
    assert!(message.contains("could not validate *.shop.test"), "{message}");
}

#[tokio::test]
async fn rejected_nonces_cost_neither_the_attempt_nor_a_second_certificate() {
    for resource in ["account", "new-order", "authorization", "challenge", "order", "finalize", "certificate"] {
        let authority = MockAuthority::start().await;
        authority.state().rejected_nonces.insert(resource, 7);
        let account = authority.register().await;
        let result = authority.renew(&account, "right").await;
        assert!(result.is_ok(), "{resource}: {result:?}");
        let state = authority.state();
        assert_eq!(state.rejected_nonces[resource], 0);
        let finalizations = state.log.iter().filter(|line| line.starts_with("/finalize")).count();
        assert_eq!(finalizations, if resource == "finalize" { 7 + 1 } else { 1 }, "{resource}");
    }
}

#[tokio::test]
async fn server_that_rejects_every_nonce_fails_the_attempt() {
    let authority = MockAuthority::start().await;
    let account = authority.register().await;
    authority.state().order_problem = Some("badNonce");
    let message = chain(&authority.renew(&account, "right").await.unwrap_err());
    assert!(message.contains("badNonce"), "{message}");
}

#[tokio::test]
async fn retry_after_is_kept_from_problems_and_error_pages() {
    let authority = MockAuthority::start().await;
    let account = authority.register().await;
    authority.state().order_problem = Some("rateLimited");
    assert!(authority.renew(&account, "right").await.unwrap_err().is_rate_limit());
    assert_eq!(account.client.retry_after(), Some(Duration::from_secs(5 * 3600)));
    assert_eq!(authority.state().log.iter().filter(|line| line.starts_with("/new-order")).count(), 1);

    authority.state().is_down = true;
    let message = chain(&authority.renew(&account, "right").await.unwrap_err());
    assert!(message.contains("503 Service Unavailable"), "{message}");
    assert_eq!(account.client.retry_after(), Some(Duration::from_secs(900)));
}

#[tokio::test]
async fn ambiguous_refusal_means_a_lost_account_only_if_the_key_is_unknown() {
    let authority = MockAuthority::start().await;
    let account = authority.register().await;
    authority.state().order_problem = Some("malformed");
    assert!(matches!(authority.renew(&account, "right").await, Err(AcmeError::Request(_))));
    authority.state().has_lost_account = true;
    assert!(matches!(authority.renew(&account, "right").await, Err(AcmeError::AccountLost(_))));
}

/// Orders a certificate for a namespace that no DNS-01 domain lists.
async fn order_without_dns(account: &Account) -> Result<String, AcmeError> {
    let hosts = BTreeSet::from(["shop.test".to_owned()]);
    let dns_domains = BTreeMap::new();
    let request = OrderRequest { hosts: &hosts, dns_domains: &dns_domains, signing_request: b"csr", replaces: None };
    account.order(request).await
}

#[tokio::test]
async fn host_without_dns_settings_passes_http_in_each_order() {
    let authority = MockAuthority::start().await;
    let account = authority.register().await;
    authority.state().outcomes.insert(0, "valid");
    let after_dns = order_without_dns(&account).await;
    assert!(matches!(after_dns, Err(AcmeError::Validation { .. })), "{after_dns:?}");
    assert!(!authority.state().is_finalized);

    // The host was validated over HTTP, and has since moved away from the cluster.
    authority.state().outcomes.insert(0, "valid");
    let after_http = order_without_dns(&account).await;
    assert!(matches!(after_http, Err(AcmeError::Validation { .. })), "{after_http:?}");

    authority.state().outcomes.insert(0, "valid");
    authority.state().reaches_cluster = true;
    assert!(order_without_dns(&account).await.unwrap().contains("chain"));
}

#[tokio::test]
async fn standing_authorization_is_kept_and_serves_only_listed_namespaces() {
    let authority = MockAuthority::start().await;
    let account = authority.register().await;
    authority.state().is_preauthorized = true;
    assert!(matches!(order_without_dns(&account).await, Err(AcmeError::Unproven(host)) if host == "shop.test"));
    assert!(!authority.state().log.iter().any(|line| line.contains("deactivated")));
    assert!(authority.renew(&account, "right").await.unwrap().contains("chain"));
}

/// Returns a client that reaches every URL without TLS.
pub(crate) fn plain_client() -> Client {
    let clock = Arc::new(FakeClock::new("2026-01-01T00:00:00Z".parse().unwrap()));
    Client::new(Arc::new(WithoutTls), String::new(), ProxySettings::default(), clock)
}
