//! Tests of the routes and certificates of hosts that several namespaces request.

use quorate_routing::{
    claim_admission::record_claims,
    ingress::{Issuer, TLS_ISSUER, hosts::SHARED_WITH},
};

use super::*;
use crate::{certificates::requests, table::Destination};

const ALLOW_LIST: (&str, &str) = ("allowlist-source-range", "192.0.2.0/24");
const CLIENT_CA: (&str, &str) = ("auth-tls-secret", "shop/ca");

impl Fixture {
    /// Like [`Self::put`], but records the claims as the API server does. Nothing is refused.
    fn claim(&mut self, value: Value) {
        let object = Object::from_value(value).unwrap();
        let kind = Kind::from_type_meta(object.api_version(), object.kind()).unwrap();
        let key = kind.key(object.namespace(), object.name()).unwrap();
        let txn = record_claims(Txn::new().put(key.clone(), object.to_document()), &self.snapshot, &key, &object);
        self.snapshot.commit(&txn.unwrap()).unwrap();
        self.router.update(&self.snapshot, "n1", &Plaintext);
        self.server.proxy.table.store(Arc::clone(&self.router.table));
    }

    /// Returns the Ingress whose route serves a request, or `404`.
    fn served_by(&self, host: &str, path: &str) -> &str {
        match self.router.table.route(host, path) {
            Ok(Some(route)) => &route.ingress,
            Ok(None) => "404",
            Err(_) => "400",
        }
    }
}

fn site(name: &str, annotations: &[(&str, &str)], host: &str, path: &str) -> Value {
    ingress(name, annotations, &[[host, "Prefix", path, "web"]])
}

fn with_default(mut ingress: Value) -> Value {
    ingress["spec"]["defaultBackend"] = backend("web");
    ingress
}

#[tokio::test]
async fn stored_foreign_claim_gets_neither_traffic_nor_a_certificate() {
    let automatic = [(TLS_ISSUER, "cluster-ca")];
    for host in ["shop.test", "*.test", ""] {
        let mut fixture = Fixture::start().await;
        fixture.put(site("lab/web", &[], "blog.example", "/"));
        fixture.claim(site("shop/web", &automatic, "shop.test", "/cart"));
        fixture.claim(with_default(site("lab/web", &automatic, host, "/cart/pay")));
        assert_eq!(fixture.served_by("shop.test", "/cart/pay"), "shop/web", "{host}");
        assert_eq!(fixture.served_by("shop.test", "/unmatched"), "404", "{host}");
        let (requests, _) = requests(&fixture.snapshot, Issuer::ClusterCa);
        let namespaces: Vec<_> = requests.iter().map(|request| request.namespace.as_str()).collect();
        assert_eq!(namespaces, ["shop"], "{host}");
    }
}

#[tokio::test]
async fn exact_host_takes_nothing_from_an_earlier_wildcard() {
    let mut fixture = Fixture::start().await;
    fixture.claim(site("shop/web", &[], "*.shop.test", "/"));
    fixture.claim(site("lab/web", &[(TLS_ISSUER, "cluster-ca")], "www.shop.test", "/"));
    assert_eq!(fixture.served_by("www.shop.test", "/"), "shop/web");
    fixture.claim(site("shop/web", &[(SHARED_WITH, "lab")], "*.shop.test", "/"));
    assert_eq!(fixture.served_by("www.shop.test", "/"), "lab/web");
    assert!(requests(&fixture.snapshot, Issuer::ClusterCa).0.is_empty());
}

#[tokio::test]
async fn guest_shadows_neither_access_control_nor_domain_validation() {
    let mut fixture = Fixture::start().await;
    fixture.claim(site("lab/web", &[], "blog.example", "/"));
    fixture.claim(site("shop/web", &[(SHARED_WITH, "lab")], "shop.test", "/"));
    fixture.claim(site("shop/admin", &[ALLOW_LIST], "shop.test", "/admin"));
    fixture.claim(site("shop/help", &[], "shop.test", "/admin/help"));
    let paths = ["/", "/lab", "/admin/login", "/admin/help/lab", "/.well-known"];
    fixture.claim(ingress("lab/web", &[], &paths.map(|path| ["shop.test", "Prefix", path, "web"])));
    for (path, expected) in [
        ("/", "shop/web"),
        ("/lab", "lab/web"),
        ("/admin/login", "shop/admin"),
        ("/admin/help/lab", "lab/web"),
        ("/.well-known/webfinger", "lab/web"),
        ("/.well-known/acme-challenge/token", "shop/web"),
    ] {
        assert_eq!(fixture.served_by("shop.test", path), expected, "{path}");
    }
    fixture.claim(site("shop/web", &[], "shop.test", "/"));
    assert_eq!(fixture.served_by("shop.test", "/lab"), "shop/web");
}

#[tokio::test]
async fn first_default_backend_keeps_the_unclaimed_hosts() {
    let mut fixture = Fixture::start().await;
    fixture.claim(site("lab/web", &[], "lab.test", "/x"));
    fixture.claim(with_default(site("shop/web", &[], "shop.test", "/x")));
    fixture.claim(with_default(site("lab/web", &[], "lab.test", "/x")));
    assert_eq!(["other.test", "lab.test"].map(|host| fixture.served_by(host, "/")), ["shop/web", "lab/web"]);
}

#[tokio::test]
async fn legacy_routes_are_kept_but_do_not_reach_new_hosts() {
    let mut fixture = Fixture::start().await;
    let guest = site("lab/web", &[], "shop.test", "/admin/lab");
    fixture.put(site("shop/web", &[ALLOW_LIST], "shop.test", "/admin"));
    fixture.put(guest.clone());
    fixture.put(with_default(ingress("errors/web", &[], &[])));
    fixture.claim(guest);
    fixture.claim(site("blog/web", &[], "blog.test", "/blog"));
    assert_eq!(fixture.served_by("shop.test", "/admin/lab"), "lab/web");
    assert_eq!(["shop.test", "blog.test"].map(|host| fixture.served_by(host, "/")), ["errors/web", "404"]);
}

#[tokio::test]
async fn controller_keeps_its_ports_until_the_setting_hands_them_over() {
    let mut fixture = Fixture::start().await;
    fixture.claim(site("shop/web", &[], "shop.test", "/"));
    fixture.claim(json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": "edge", "namespace": "default"},
        "spec": {"type": "LoadBalancer", "ports": [{"port": 80}, {"port": 443}]},
    }));
    assert_eq!(fixture.router.ports.len(), 2);
    fixture.put(json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "quorate-network", "namespace": "kube-system"},
        "data": {"ingress-ports-service": "default/edge"},
    }));
    assert!(fixture.router.ports.is_empty());
}

/// Returns whether the route of a request checks client certificates, or `None` if the request is not served.
fn checks_clients(fixture: &Fixture, host: &str, path: &str) -> Option<bool> {
    let route = fixture.router.table.route(host, path).unwrap()?;
    Some(route.target.as_ref()?.policy.client_check.is_some())
}

fn asks_for_certificate(fixture: &Fixture, host: &str) -> bool {
    fixture.router.table.server_tls(Some(host)).client_verifier.is_some()
}

#[tokio::test]
async fn client_certificates_cover_every_way_to_the_pods_of_a_host() {
    let mut fixture = Fixture::start().await;
    fixture.put(secret("shop", "ca", "ca.crt", "shop"));
    let rules = [["shop.test", "Prefix", "/open", "web"], ["blog.test", "Prefix", "/", "web"]];
    fixture.claim(ingress("shop/web", &[], &rules));
    fixture.claim(site("shop/wildcard", &[], "*.test", "/wild"));
    fixture.claim(site("shop/admin", &[CLIENT_CA], "shop.test", "/admin"));
    assert_eq!(checks_clients(&fixture, "shop.test", "/admin"), Some(true));
    assert_eq!(checks_clients(&fixture, "shop.test", "/open"), Some(true));
    assert_eq!(checks_clients(&fixture, "shop.test", "/wild"), None);
    assert_eq!(checks_clients(&fixture, "blog.test", "/"), Some(false));
    assert!(asks_for_certificate(&fixture, "shop.test") && !asks_for_certificate(&fixture, "blog.test"));

    let verifier = |fixture: &Fixture| fixture.router.table.server_tls(Some("shop.test")).client_verifier.unwrap();
    let before = verifier(&fixture);
    fixture.claim(with_default(site("shop/admin", &[CLIENT_CA], "shop.test", "/admin")));
    assert!(Arc::ptr_eq(&before, &verifier(&fixture)), "established connections must stay valid");
    assert_eq!(checks_clients(&fixture, "shop.test", "/unmatched"), Some(true));
    assert_eq!(fixture.served_by("other.example", "/"), "404");

    fixture.put(secret("shop", "other", "ca.crt", "other"));
    fixture.claim(site("shop/partners", &[("auth-tls-secret", "shop/other")], "shop.test", "/partners"));
    assert_eq!(checks_clients(&fixture, "shop.test", "/partners"), None, "the handshake uses another CA");
    assert_eq!(checks_clients(&fixture, "shop.test", "/admin"), Some(true));
}

#[tokio::test]
async fn guest_cannot_require_client_certificates() {
    let mut fixture = Fixture::start().await;
    fixture.put(secret("lab", "ca", "ca.crt", "lab"));
    fixture.claim(site("shop/web", &[(SHARED_WITH, "lab")], "shop.test", "/"));
    fixture.claim(site("lab/web", &[("auth-tls-secret", "lab/ca")], "shop.test", "/lab"));
    assert!(!asks_for_certificate(&fixture, "shop.test"));
    assert_eq!(checks_clients(&fixture, "shop.test", "/"), Some(false));
    assert_eq!(checks_clients(&fixture, "shop.test", "/lab"), None);
}

#[tokio::test]
async fn claiming_the_host_of_an_auth_service_does_not_intercept_its_checks() {
    for (claimant, is_resolved_by_dns) in [("lab/login", true), ("shop/login", false)] {
        let mut fixture = Fixture::start().await;
        fixture.claim(site("shop/web", &[("auth-url", "https://login.example/verify")], "shop.test", "/"));
        fixture.claim(site(claimant, &[], "login.example", "/"));
        let mut keys = fixture.router.table.backends.keys();
        assert_eq!(keys.any(|key| matches!(key.destination, Destination::Host { .. })), is_resolved_by_dns);
    }
}

#[tokio::test]
async fn alias_of_a_redirect_gives_another_namespace_neither_traffic_nor_a_certificate() {
    for host in ["www.shop.test", "*.shop.test"] {
        let mut fixture = Fixture::start().await;
        fixture.claim(site("shop/web", &[("from-to-www-redirect", "true")], "shop.test", "/"));
        fixture.claim(site("lab/web", &[(TLS_ISSUER, "cluster-ca")], host, "/"));
        assert_eq!(fixture.served_by("www.shop.test", "/"), "404", "{host}");
        assert_eq!(fixture.get("www.shop.test", "/").await, "308", "{host}");
        assert!(requests(&fixture.snapshot, Issuer::ClusterCa).0.is_empty(), "{host}");
    }
}
