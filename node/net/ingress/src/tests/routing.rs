//! Tests of routing, access control and certificate selection.

use std::collections::BTreeSet;

use quorate_objects::kinds::PODS;
use quorate_routing::ingress::{Issuer, TLS_ISSUER};

use super::*;
use crate::{acme, certificates::requests};

const REGEX: (&str, &str) = ("use-regex", "true");
const PRIVATE: (&str, &str) = ("allowlist-source-range", "192.0.2.0/24");

async fn with_backends() -> Fixture {
    let mut fixture = Fixture::start().await;
    for service in ["a", "b", "c"] {
        fixture.add_backend(service).await;
    }
    fixture
}

#[tokio::test]
async fn requests_are_routed_by_host_and_path() {
    let mut fixture = with_backends().await;
    let rules = [
        ["shop.test", "Prefix", "/api/", "a"],
        ["shop.test", "Exact", "/api", "b"],
        ["shop.test", "ImplementationSpecific", "/img", "c"],
        ["shop.test", "Prefix", "/gone", "missing"],
        ["*.wild.test", "Prefix", "/", "b"],
    ];
    fixture.put(ingress("old", &[], &rules));
    fixture.put(ingress("new", &[], &[["shop.test", "Prefix", "/api", "c"]]));
    for (host, path, expected) in [
        ("SHOP.test.:80", "/api/v1?q=%2e", "a /api/v1?q=%2e"),
        ("shop.test", "/api", "b /api"),
        ("shop.test", "/x/../api/%2F", "a /api/%2F"),
        ("shop.test", "/apiary", "404"),
        ("shop.test", "/imgs", "c /imgs"),
        ("shop.test", "/gone", "503"),
        ("x.wild.test", "/", "b /"),
        ("x.y.wild.test", "/", "404"),
        ("wild.test", "/", "404"),
        ("user@shop.test", "/api", "400"),
    ] {
        assert_eq!(fixture.get(host, path).await, expected, "{host}{path}");
    }
    let mut fallback = ingress("fallback", &[], &[]);
    fallback["spec"]["defaultBackend"] = backend("c");
    fixture.put(fallback);
    assert_eq!(fixture.get("other.test", "/x").await, "c /x");
}

#[tokio::test]
async fn rewrite_target_expands_groups() {
    let mut fixture = with_backends().await;
    let rules = [["shop.test", "ImplementationSpecific", "/app(/|$)(.*)", "a"]];
    fixture.put(ingress("app", &[("rewrite-target", "/$2")], &rules));
    fixture.put(ingress("files", &[("rewrite-target", "/static/$1?v=1")], &[["shop.test", "Prefix", "/f(.*)", "b"]]));
    for (path, expected) in
        [("/app", "a /"), ("/APP/x/y?q", "a /x/y?q"), ("/fa?q", "b /static/a?v=1&q"), ("/f../private", "400")]
    {
        assert_eq!(fixture.get("shop.test", path).await, expected, "{path}");
    }
}

#[tokio::test]
async fn basic_auth_covers_every_spelling_of_a_path() {
    let mut fixture = with_backends().await;
    fixture.put(ingress("open", &[], &[["shop.test", "Prefix", "/", "a"]]));
    let annotations = [("auth-type", "basic"), ("auth-secret", "users"), ("auth-realm", "Staff")];
    fixture.put(ingress("admin", &annotations, &[["shop.test", "Prefix", "/admin", "a"]]));
    assert_eq!(fixture.get("shop.test", "/admin").await, "503", "the Secret is missing");

    fixture.put(secret("default", "users", "auth", "# staff\r\nada:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=\r\n"));
    for path in ["/admin", "/x/../admin", "/%61dmin/", "/x/%2e%2e/admin"] {
        assert_eq!(fixture.get("shop.test", path).await, "401", "{path}");
    }
    for path in ["//admin", "/admin%2Fx", "/admin;x", "/x%2F..%2Fadmin", "/x/..;/admin"] {
        assert_eq!(fixture.get("shop.test", path).await, "400", "{path}");
    }
    for (credentials, expected) in [("ada:secret", "200"), ("ada:secret", "200"), ("ada:x", "401"), ("x:secret", "401")]
    {
        let authorization = format!("Authorization: Basic {}\r\n", BASE64.encode(credentials.as_bytes()));
        let response = fixture.get_with("shop.test", "/admin", &authorization).await;
        assert_eq!(status(&response), expected, "{credentials}");
        assert_eq!(header(&response, "www-authenticate"), (expected == "401").then_some("Basic realm=\"Staff\""));
        assert!(!response.contains("authorization"), "{response}");
    }
}

#[tokio::test]
async fn source_ranges_apply_and_invalid_ones_fail_closed() {
    let mut fixture = with_backends().await;
    fixture.put(ingress("open", &[], &[["shop.test", "Prefix", "/", "b"]]));
    for (annotation, expected) in [
        (("whitelist-source-range", "127.0.0.0/8"), "a /x"),
        (("whitelist-source-range", "192.0.2.0/24"), "403"),
        (("denylist-source-range", "127.0.0.1"), "403"),
        (("whitelist-source-range", "office"), "503"),
    ] {
        fixture.put(ingress("limited", &[annotation], &[["shop.test", "Prefix", "/x", "a"]]));
        assert_eq!(fixture.get("shop.test", "/x").await, expected, "{annotation:?}");
    }
}

#[tokio::test]
async fn http_redirects_except_for_acme_challenges() {
    let mut fixture = with_backends().await;
    fixture.put(secret("kube-system", acme::ACCOUNT_SECRET, acme::THUMBPRINT, "print"));
    fixture.put(ingress("secure", &[(TLS_ISSUER, "acme")], &[["shop.test", "Prefix", "/", "a"]]));
    fixture.put(ingress("plain", &[], &[["plain.test", "Prefix", "/", "a"]]));
    let response = fixture.get_with("shop.test:80", "/x?y", "").await;
    assert_eq!((status(&response), header(&response, "location")), ("308", Some("https://shop.test/x?y")));
    let path = "/.well-known/acme-challenge/to-ken_1";
    assert!(fixture.get_with("shop.test", path, "").await.ends_with("\r\n\r\nto-ken_1.print"));
    assert_eq!(fixture.get("shop.test", &format!("{path}%3C")).await, "308");
    assert_eq!(fixture.get("plain.test", path).await, format!("a {path}"));
}

#[tokio::test]
async fn only_the_owning_namespace_certifies_a_host() {
    let mut fixture = Fixture::start().await;
    let automatic = [(TLS_ISSUER, "cluster-ca")];
    fixture.put(ingress("first/web", &automatic, &[["shop.test", "Prefix", "/", "a"]]));
    let hosts = ["shop.test", "*.test", "blog.example", "*.example"];
    fixture.put(ingress("second/web", &automatic, &hosts.map(|host| [host, "Prefix", "/", "a"])));
    fixture.put(ingress("third/web", &[], &[["wiki.example", "Prefix", "/", "a"]]));
    fixture.put(tls_secret("second"));
    let served = |fixture: &Fixture, host| served_certificate(fixture, Some(host));
    assert_eq!(served(&fixture, "shop.test"), None);
    for host in ["blog.example", "wiki.example", "any.example"] {
        assert_eq!(served(&fixture, host).as_deref(), Some("second"), "{host}");
    }
    fixture.put(secret("first", "web-tls", "tls.crt", "first"));
    assert_eq!(served(&fixture, "shop.test"), None, "the Secret has no private key");
    assert!(fixture.router.table.problems.iter().any(|problem| problem.because.contains("`tls.key` is missing")));
    fixture.put(tls_secret("first"));
    assert_eq!(served(&fixture, "shop.test").as_deref(), Some("first"));

    let (requests, refused) = requests(&fixture.snapshot, Issuer::ClusterCa);
    let hosts: Vec<_> = requests.iter().map(|request| format!("{} {:?}", request.namespace, request.hosts)).collect();
    assert_eq!(hosts, [r#"first {"shop.test"}"#, r#"second {"*.example", "blog.example"}"#]);
    assert_eq!(refused.len(), 1);
}

#[tokio::test]
async fn external_name_reaches_services_but_not_loopback() {
    let mut fixture = with_backends().await;
    let (listener, own) = listen().await;
    for (name, port, expected) in [("a.default.svc.cluster.local", 80, "a /"), ("127.0.0.1", own.port(), "502")] {
        let (metadata, spec) =
            (json!({"name": "alias", "namespace": "default"}), json!({"type": "ExternalName", "externalName": name}));
        fixture.put(json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec}));
        let mut object = ingress("alias", &[], &[]);
        object["spec"]["defaultBackend"] = json!({"service": {"name": "alias", "port": {"number": port}}});
        fixture.put(object);
        assert_eq!(fixture.get("shop.test", "/").await, expected);
    }
    drop(listener);
}

#[tokio::test]
async fn ports_follow_ingresses_and_yield_to_services() {
    let mut fixture = Fixture::start().await;
    let ports = |fixture: &Fixture| fixture.router.ports.iter().map(|port| port.number).collect::<Vec<_>>();
    let mut object = ingress("web", &[], &[["shop.test", "Prefix", "/", "a"]]);
    object["spec"]["ingressClassName"] = json!("traefik");
    fixture.put(object.clone());
    assert!(ports(&fixture).is_empty());
    object["spec"]["ingressClassName"] = json!("quorate");
    fixture.put(object);
    assert_eq!(ports(&fixture), [80, 443]);

    let table = Arc::clone(&fixture.router.table);
    fixture.add_backend("a").await;
    fixture.put(json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": "edge", "namespace": "default"},
        "spec": {"type": "LoadBalancer", "ports": [{"port": 80}]},
    }));
    assert_eq!(ports(&fixture), [443]);
    assert!(Arc::ptr_eq(&table, &fixture.router.table), "pods and Services must not rebuild the table");
}

#[tokio::test]
async fn default_certificate_serves_every_name_without_its_own() {
    let mut fixture = Fixture::start().await;
    fixture.put(tls_secret("kube-system"));
    fixture.put(tls_secret("default"));
    let mut site = ingress("web", &[], &[["shop.test", "Prefix", "/", "a"]]);
    site["spec"]["tls"] = json!([{"hosts": ["shop.test"], "secretName": "web-tls"}, {"hosts": ["blog.test"]}]);
    fixture.put(site);
    assert_eq!(served_certificate(&fixture, None), None);

    fixture.put(json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "quorate-network", "namespace": "kube-system"},
        "data": {"ingress-default-certificate": "kube-system/web-tls"},
    }));
    assert_eq!(served_certificate(&fixture, Some("shop.test")).as_deref(), Some("default"));
    for name in [None, Some("unknown.test"), Some("blog.test")] {
        assert_eq!(served_certificate(&fixture, name).as_deref(), Some("kube-system"), "{name:?}");
    }
    assert!(!fixture.router.table.has_certificate("blog.test"));
}

#[tokio::test]
async fn owner_of_the_catch_all_host_supplies_the_certificate_of_unclaimed_names() {
    let mut fixture = Fixture::start().await;
    let by_address = |name: &str| {
        let mut object = ingress(name, &[], &[["", "Prefix", "/", "a"]]);
        object["spec"]["tls"] = json!([{"secretName": "web-tls"}]);
        object
    };
    fixture.put(by_address("first"));
    fixture.put(tls_secret("blog"));
    fixture.put(by_address("blog/later"));
    assert_eq!(served_certificate(&fixture, None), None, "that namespace does not own the host");

    fixture.put(tls_secret("default"));
    fixture.put(ingress("blog/site", &[], &[["blog.test", "Prefix", "/", "a"]]));
    for name in [None, Some("unknown.test")] {
        assert_eq!(served_certificate(&fixture, name).as_deref(), Some("default"), "{name:?}");
    }
    assert_eq!(served_certificate(&fixture, Some("blog.test")), None);
}

#[tokio::test]
async fn backend_receives_the_path_as_the_client_spelled_it() {
    let mut fixture = with_backends().await;
    fixture.put(ingress("files", &[], &[["shop.test", "Prefix", "/files", "a"]]));
    for target in ["/files/a%7eb%2fc%41?sig=a%2Bb%3d", "/%66iles/x", "/files/caf%c3%a9//x", "/files/.a?q=100%&r=%zz"] {
        assert_eq!(fixture.get("shop.test", target).await, format!("a {target}"));
    }
    assert_eq!(fixture.get("shop.test", "/x/%2E./files/%7e?q=%7e").await, "a /files/~?q=%7e");
    assert_eq!(fixture.get("shop.test", "/files/100%").await, "400");

    fixture.put(ingress("private", &[PRIVATE], &[["shop.test", "Prefix", "/", "a"]]));
    assert_eq!(fixture.get("shop.test", "/files/a%7eb").await, "a /files/a%7eb");
    assert_eq!(fixture.get("shop.test", "/%66iles/x").await, "a /files/x", "the backend must see the open path");
}

#[tokio::test]
async fn rewrite_keeps_escapes_and_can_drop_the_query() {
    let mut fixture = with_backends().await;
    fixture.put(ingress("app", &[("rewrite-target", "/$2")], &[["shop.test", "Prefix", "/app(/|$)(.*)", "a"]]));
    fixture.put(ingress("bare", &[("rewrite-target", "/$1?")], &[["shop.test", "Prefix", "/bare/(.*)", "b"]]));
    assert_eq!(fixture.get("shop.test", "/app/a%20b/c%2Fd/%C3%A9?q=a%26b").await, "a /a%20b/c%2Fd/%C3%A9?q=a%26b");
    assert_eq!(fixture.get("shop.test", "/bare/x?q").await, "b /x");
}

#[tokio::test]
async fn lookahead_leaves_the_excluded_paths_to_other_rules() {
    let mut fixture = with_backends().await;
    fixture.put(ingress("api", &[], &[["shop.test", "Prefix", "/api", "a"]]));
    fixture.put(ingress("pages", &[REGEX], &[["shop.test", "ImplementationSpecific", "/((?!api).*)", "b"]]));
    assert_eq!(fixture.get("shop.test", "/page").await, "b /page");
    assert_eq!(fixture.get("shop.test", "/api/x").await, "a /api/x");
}

#[tokio::test]
async fn exceeded_step_limit_fails_only_its_request() {
    let mut fixture = with_backends().await;
    fixture.put(ingress("open", &[], &[["shop.test", "Prefix", "/", "a"]]));
    fixture.put(ingress("slow", &[REGEX], &[["shop.test", "ImplementationSpecific", "/(?:x(?!y)|x(?!z))*!", "b"]]));
    assert_eq!(fixture.get("shop.test", &format!("/{}", "x".repeat(64))).await, "500");
    assert_eq!(fixture.get("shop.test", "/xx!").await, "b /xx!");
    assert_eq!(fixture.get("shop.test", "/xx").await, "a /xx");
}

#[tokio::test]
async fn invalid_expression_affects_only_its_own_rule() {
    let mut fixture = with_backends().await;
    let rules = [["shop.test", "ImplementationSpecific", "/((?!api).*", "b"], ["shop.test", "Prefix", "/own", "b"]];
    fixture.put(ingress("pages", &[REGEX], &rules));
    fixture.put(ingress("api", &[], &[["shop.test", "Prefix", "/api", "a"]]));
    for (path, expected) in [("/api/x", "a /api/x"), ("/own", "b /own"), ("/page", "503")] {
        assert_eq!(fixture.get("shop.test", path).await, expected, "{path}");
    }
    fixture.put(ingress("root", &[], &[["shop.test", "Prefix", "/", "b"]]));
    assert_eq!(fixture.get("shop.test", "/page").await, "b /page");

    fixture.put(ingress("pages", &[REGEX, PRIVATE], &rules));
    assert_eq!(fixture.get("shop.test", "/page").await, "503", "the rule was meant to protect the path");
    assert_eq!(fixture.get("shop.test", "/api/x").await, "a /api/x");
}

#[tokio::test]
async fn invalid_access_control_rejects_only_the_paths_of_its_rules() {
    let mut fixture = with_backends().await;
    fixture.put(ingress("open", &[], &[["shop.test", "Prefix", "/", "a"]]));
    let invalid = ("allowlist-source-range", "office");
    let plain = [["shop.test", "Prefix", "/.well-known/keys", "a"], ["shop.test", "Prefix", "/api", "a"]];
    fixture.put(ingress("plain", &[invalid], &plain));
    fixture.put(ingress("regex", &[invalid, REGEX], &[["shop.test", "Prefix", "/(admin|staff)", "a"]]));
    let missing = [("auth-type", "basic"), ("auth-secret", "missing"), REGEX];
    fixture.put(ingress("users", &missing, &[["shop.test", "Prefix", "/.*/edit", "a"]]));
    for path in ["/.well-known/keys", "/api/x", "/staff", "/page/edit"] {
        assert_eq!(fixture.get("shop.test", path).await, "503", "{path}");
    }
    for path in ["/", "/.well-known/other", "/apiary", "/page"] {
        assert_eq!(fixture.get("shop.test", path).await, format!("a {path}"));
    }
}

#[tokio::test]
async fn solver_rule_takes_its_token_on_any_host() {
    let path = "/.well-known/acme-challenge/token";
    let cases = [
        vec![(TLS_ISSUER, "acme")],
        vec![("permanent-redirect", "https://new.test/")],
        vec![("auth-type", "basic"), ("auth-secret", "missing"), ("rewrite-target", "/")],
        vec![("auth-tls-secret", "default/missing")],
    ];
    for annotations in cases {
        let mut fixture = with_backends().await;
        fixture.put(secret("kube-system", acme::ACCOUNT_SECRET, acme::THUMBPRINT, "print"));
        let site = ["shop.test", "Prefix", "/", "a"];
        let solver = ["shop.test", "ImplementationSpecific", path, "b"];
        fixture.put(ingress("site", &annotations, &[site, solver]));
        assert_eq!(fixture.get("shop.test", path).await, format!("b {path}"), "in place: {annotations:?}");
        assert_ne!(fixture.get("shop.test", &format!("{path}/x")).await, format!("b {path}/x"));

        fixture.put(ingress("site", &annotations, &[site]));
        fixture.put(ingress("solver", &[("whitelist-source-range", "0.0.0.0/0,::/0")], &[solver]));
        assert_eq!(fixture.get("shop.test", path).await, format!("b {path}"), "separate: {annotations:?}");
    }
}

#[tokio::test]
async fn annotations_redirect_without_a_backend() {
    let mut fixture = Fixture::start().await;
    let cases = [
        (("permanent-redirect", "https://new.test$request_uri"), "/old/a%2fb?q", "301 https://new.test/old/a%2fb?q"),
        (("temporal-redirect", "https://new.test/"), "/old/x", "302 https://new.test/"),
        (("rewrite-target", "https://new.test/$1"), "/old/x", "302 https://new.test/x"),
        (("app-root", "/old/"), "/", "302 http://shop.test:8080/old/"),
        (("app-root", "/old/"), "/old/x", "503 "),
        (("app-root", "/"), "/", "404 "),
    ];
    for (annotation, target, expected) in cases {
        fixture.put(ingress("site", &[annotation, REGEX], &[["shop.test", "Prefix", "/old/(.*)", "missing"]]));
        assert_eq!(redirect_of(&fixture, "shop.test:8080", target).await, expected, "{annotation:?}");
    }
}

#[tokio::test]
async fn www_alias_redirects_until_it_has_rules_or_another_owner() {
    let mut fixture = with_backends().await;
    let hosts = ["shop.test", "www.blog.test", "wiki.test"];
    fixture.put(ingress("lab/taken", &[], &[["www.wiki.test", "Prefix", "/lab", "a"]]));
    fixture.put(ingress("site", &[("from-to-www-redirect", "true")], &hosts.map(|host| [host, "Prefix", "/", "a"])));
    let token = "/.well-known/acme-challenge/token";
    fixture.put(ingress("solver", &[], &[["www.shop.test", "Exact", token, "b"]]));
    assert_eq!(redirect_of(&fixture, "www.shop.test:8080", "/x?q").await, "308 http://shop.test:8080/x?q");
    assert_eq!(redirect_of(&fixture, "blog.test", "/").await, "308 http://www.blog.test/");
    assert_eq!(fixture.get("www.shop.test", token).await, format!("b {token}"));
    assert_eq!(fixture.get("www.wiki.test", "/").await, "404");

    fixture.put(ingress("own", &[], &[["www.shop.test", "Prefix", "/", "c"]]));
    assert_eq!(fixture.get("www.shop.test", "/").await, "c /");
}

#[tokio::test]
async fn endpoints_on_a_lost_node_are_the_last_resort() {
    let mut fixture = Fixture::start().await;
    fixture.add_backend("a").await;
    fixture.put(ingress("site", &[], &[["shop.test", "Prefix", "/", "a"]]));
    let local = fixture.snapshot.list(&PODS).next().unwrap().object.clone().into_value();
    fixture.add_backend("b").await;
    let mut remote = fixture.snapshot.list(&PODS).last().unwrap().object.clone().into_value();
    remote["metadata"]["labels"]["app"] = json!("a");
    remote["spec"]["nodeName"] = json!("n2");
    fixture.put(remote.clone());
    for (ready, expected) in [("True", vec!["a /", "b /"]), ("Unknown", vec!["a /"])] {
        let conditions = json!({"conditions": [{"type": "Ready", "status": ready}]});
        fixture.put(json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n2"}, "status": conditions}));
        let mut served = BTreeSet::new();
        for _ in 0..4 {
            served.insert(fixture.get("shop.test", "/").await);
        }
        assert_eq!(Vec::from_iter(served), expected, "{ready}");
    }
    let mut unready = local;
    unready["status"]["conditions"] = json!([]);
    fixture.put(unready);
    assert_eq!(fixture.get("shop.test", "/").await, "b /");

    remote["status"]["conditions"] = json!([{"type": "Ready", "status": "False"}]);
    fixture.put(remote.clone());
    assert_eq!(fixture.get("shop.test", "/").await, "503", "the pod itself is not ready");
    remote["status"]["reason"] = json!("NodeLost");
    fixture.put(remote);
    assert_eq!(fixture.get("shop.test", "/").await, "b /", "only the leader has marked it as not ready");
}

/// Returns the status and the location of a response.
async fn redirect_of(fixture: &Fixture, host: &str, target: &str) -> String {
    let response = fixture.get_with(host, target, "").await;
    format!("{} {}", status(&response), header(&response, "location").unwrap_or_default())
}

fn served_certificate(fixture: &Fixture, server_name: Option<&str>) -> Option<String> {
    fixture.router.table.server_tls(server_name).certificate?.downcast_ref::<String>().cloned()
}

/// Returns the Secret `web-tls`, whose certificate is the name of its namespace.
fn tls_secret(namespace: &str) -> Value {
    let mut secret = secret(namespace, "web-tls", "tls.crt", namespace);
    secret["data"]["tls.key"] = json!(BASE64.encode(b"key"));
    secret
}

#[tokio::test]
async fn ingress_over_the_limit_keeps_its_requests_from_open_paths() {
    let mut fixture = with_backends().await;
    fixture.put(ingress(
        "open",
        &[],
        &[["shop.test", "Prefix", "/api/v1", "a"], ["shop.test", "Prefix", "/shop", "a"]],
    ));
    let large: Vec<String> = (0..5).map(|index| format!("/large{index}(a{{100}}){{100}}")).collect();
    let mut rules = vec![["shop.test", "ImplementationSpecific", "/api/v[0-9]+/admin", "b"]];
    rules.extend(large.iter().map(|path| ["shop.test", "ImplementationSpecific", path, "b"]));
    fixture.put(ingress("admin", &[REGEX, PRIVATE], &rules));
    assert_eq!(fixture.get("shop.test", "/api/v1/admin").await, "503");
    assert_eq!(fixture.get("shop.test", "/shop").await, "a /shop");

    fixture.put(ingress("admin", &[REGEX, PRIVATE], &rules[..5]));
    assert_eq!(fixture.get("shop.test", "/api/v1/admin").await, "403");
    assert_eq!(fixture.get("shop.test", "/api/v1/items").await, "a /api/v1/items");
}
