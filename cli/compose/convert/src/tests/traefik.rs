//! Tests of the conversion of Traefik's labels.

use super::*;

/// Converts labels below `traefik.http`. Returns one line for each Ingress, and the warnings.
fn ingresses(labels: &[&str]) -> (Vec<String>, Vec<String>) {
    let labels: String = labels.iter().map(|label| format!("\n- traefik.http.{label}")).collect();
    let project = project(&web(&format!("expose: [81, 82]\nlabels:{labels}")));
    let describe = |ingress: &Value| {
        let mut words = Vec::new();
        for rule in ingress["spec"]["rules"].as_array().unwrap() {
            for path in rule["http"]["paths"].as_array().unwrap() {
                let port = &path["backend"]["service"]["port"]["number"];
                words.push(format!(
                    "{}{}:{port}",
                    rule["host"].as_str().unwrap_or("*"),
                    path["path"].as_str().unwrap()
                ));
            }
        }
        for (key, value) in ingress["metadata"]["annotations"].as_object().into_iter().flatten() {
            words.push(format!("{}={}", key.rsplit('/').next().unwrap(), value.as_str().unwrap()));
        }
        words.join(" ")
    };
    let found = project.resources().map(|it| &it.object).filter(|object| object["kind"] == "Ingress");
    (found.map(describe).collect(), warnings(&project))
}

#[test]
fn rules_and_middlewares_become_ingresses() {
    const HOST: &str = "routers.r.rule=Host(`a.test`)";
    for (labels, expected) in [
        (&[HOST][..], "a.test/:81"),
        (&["routers.r.rule=Host(`A.test`, `b.test`) || PathPrefix(`/p`)"], "a.test/:81 b.test/:81 */p:81"),
        (
            &[HOST, "services.s.loadBalancer.server.port=9", "services.s.loadbalancer.server.scheme=https"],
            "a.test/:9 backend-protocol=HTTPS",
        ),
        (&[HOST, "routers.r.tls.certresolver=le"], "a.test/:81 tls=cluster-ca tls-prefers-own-acme=true"),
        (&["routers.r.rule=Host(`a.org`)", "routers.r.tls.certResolver=le"], "a.org/:81 tls=acme"),
        (
            &[
                HOST,
                "routers.r.middlewares=m",
                "middlewares.m.redirectscheme.scheme=https",
                "routers.s.rule=Host(`a.test`)",
                "routers.s.entrypoints=websecure",
            ],
            "a.test/:81 tls=cluster-ca",
        ),
        (
            &[HOST, "routers.s.rule=Host(`a.test`)", "routers.s.tls=true"],
            "a.test/:81 ssl-redirect=false tls=cluster-ca",
        ),
        (
            &[
                "routers.r.rule=PathPrefix(`/v1.0`)",
                "routers.r.middlewares=m@docker",
                "middlewares.m.stripprefix.prefixes=/v1.0",
            ],
            r"*/v1\.0/?(.*):81 rewrite-target=/$1",
        ),
        (
            &[
                HOST,
                "routers.r.middlewares=a,b",
                "middlewares.a.basicauth.users=u:p",
                "middlewares.b.ipallowlist.sourcerange=10.0.0.0/8",
            ],
            "a.test/:81 allowlist-source-range=10.0.0.0/8 auth-secret=web-r-users auth-type=basic",
        ),
        (
            &[HOST, "routers.r.middlewares=m", "middlewares.m.forwardauth.address=https://sso.example.org/check"],
            "a.test/:81 auth-url=https://sso.example.org:443/check auth-server-name=sso.example.org",
        ),
        (
            &[
                HOST,
                "routers.r.middlewares=m",
                "middlewares.m.forwardauth.address=https://sso.example.org/check",
                "middlewares.m.forwardauth.tls.insecureSkipVerify=true",
            ],
            "a.test/:81 auth-url=https://sso.example.org:443/check",
        ),
        (
            &[
                HOST,
                "routers.r.middlewares=m",
                "middlewares.m.ratelimit.average=10",
                "middlewares.m.ratelimit.period=1m",
                "middlewares.m.ratelimit.burst=30",
            ],
            "a.test/:81 limit-burst-multiplier=3 limit-rpm=10",
        ),
        (
            &[HOST, "routers.r.middlewares=m", "middlewares.m.headers.accessControlAllowOriginList=https://b.test"],
            "a.test/:81 cors-allow-credentials=false cors-allow-headers=Accept cors-allow-methods=GET,HEAD,POST \
             cors-allow-origin=https://b.test cors-max-age=0 enable-cors=true",
        ),
        (
            &[HOST, "services.s.loadbalancer.sticky.cookie=true", "services.s.loadbalancer.sticky.cookie.name=pod"],
            "a.test/:81 affinity=cookie session-cookie-name=pod session-cookie-path=/",
        ),
    ] {
        assert_eq!(ingresses(labels), (vec![expected.to_owned()], vec![]), "{labels:?}");
    }
}

#[test]
fn unconvertible_access_control_denies_every_client() {
    const ADMIN: &str = "routers.r.rule=Host(`a.test`) && PathPrefix(`/admin`)";
    for labels in [
        &[ADMIN, "routers.r.middlewares=sso@file"][..],
        &[ADMIN, "routers.r.middlewares=m", "middlewares.m.forwardauth.address=http://sso"],
        &[ADMIN, "routers.r.middlewares=m", "middlewares.m.forwardauth.address=ftp://web"],
        &[ADMIN, "routers.r.middlewares=m,m", "middlewares.m.forwardauth.address=http://web"],
        &[
            ADMIN,
            "routers.r.middlewares=m",
            "middlewares.m.forwardauth.address=http://web",
            "middlewares.m.forwardauth.authResponseHeadersRegex=^X-",
        ],
        &[ADMIN, "routers.r.entrypoints=internal"],
        &[ADMIN, "routers.r.tls=false", "routers.r.tls.options=mtls@file"],
        &[&format!("{ADMIN} && !ClientIP(`10.0.0.1`)"), "routers.r.middlewares=m", "middlewares.m.basicauth.users=u:p"],
    ] {
        let open = format!("{} || Host(`a.test`)", ADMIN.replace(".r.", ".s."));
        let (found, warnings) = ingresses(&[labels, &[&open]].concat());
        assert_eq!(found, ["a.test/admin:81 denylist-source-range=0.0.0.0/0,::/0", "a.test/:81"], "{labels:?}");
        assert!(warnings[0].starts_with("compose.yaml:6: router `r` denies every client: "), "{warnings:?}");
    }
}

#[test]
fn forward_auth_reaches_a_service_by_any_of_its_names() {
    const FILE: &str = "
services:
  web:
    image: web
    expose: [80]
    labels:
    - traefik.http.routers.web.rule=Host(`a.test`)
    - traefik.http.routers.web.middlewares=sso@docker
  sign_in:
    image: authelia
    container_name: authelia
    labels:
    - traefik.http.middlewares.sso.forwardAuth.address=http://authelia:9091/api/verify?rd=https://sso.test/
    - traefik.http.middlewares.sso.forwardAuth.trustForwardHeader=true
    - traefik.http.middlewares.sso.forwardAuth.authResponseHeaders=Remote-User,Remote-Groups
";
    let annotation = |project: &Project, name: &str| {
        object(project, "Ingress", "web")["metadata"]["annotations"][format!("nginx.ingress.kubernetes.io/{name}")]
            .clone()
    };
    let current = project(FILE);
    assert_eq!(warnings(&current), [""; 0]);
    assert_eq!(annotation(&current, "auth-url"), "http://sign-in:9091/api/verify?rd=https://sso.test/");
    assert_eq!(annotation(&current, "auth-response-headers"), "Remote-User,Remote-Groups");
    assert_eq!(object(&current, "Service", "sign-in")["spec"]["ports"][0]["port"], 9091);
}

#[test]
fn middleware_without_an_exact_equivalent_is_ignored_with_a_warning() {
    for options in [
        ["ratelimit.average=100", "ratelimit.burst=50"],
        ["headers.accesscontrolalloworiginlist=https://b.test", "headers.framedeny=true"],
        ["headers.accesscontrolalloworiginlist=*", "headers.accesscontrolallowcredentials=true"],
    ] {
        let [first, second] = options.map(|option| format!("middlewares.m.{option}"));
        let (found, warnings) =
            ingresses(&["routers.r.rule=Host(`a.test`)", "routers.r.middlewares=m", &first, &second]);
        assert_eq!(found, ["a.test/:81"], "{options:?}");
        assert!(warnings.len() == 1 && warnings[0].contains("middleware `m` is ignored: "), "{warnings:?}");
    }
}

#[test]
fn unconvertible_rules_are_not_widened() {
    for rule in ["Host(`a.test`) && ClientIP(`10.0.0.1`)", "HostRegexp(`.+`)", "Host(``)", "Host(`a.test`", "(((("] {
        let (found, warnings) = ingresses(&[&format!("routers.r.rule={rule}")]);
        assert!(found.is_empty() && warnings[0].starts_with("compose.yaml:6: router `r` "), "{rule}: {warnings:?}");
    }
    let disabled = project(&web("labels: {traefik.enable: false, traefik.http.routers.r.rule: Host(`a.test`)}"));
    assert!(find(&disabled, "Ingress", "web-r").is_none() && disabled.warnings.is_empty());
}

#[test]
fn ignored_middleware_gets_one_warning_if_a_router_names_it() {
    let labels = [
        "routers.r.rule=Host(`a.test`)",
        "middlewares.m.headers.stsSeconds=1",
        "middlewares.m.headers.frameDeny=true",
        "routers.r.middlewares=M@docker",
    ];
    assert_eq!(ingresses(&labels).1, ["compose.yaml:7: middleware `m` is ignored: `headers` is not supported"]);
    assert_eq!(ingresses(&labels[..3]).1, [""; 0]);
    // An entry point may apply it, and then it restricts access.
    assert_eq!(ingresses(&[labels[0], "middlewares.m.forwardauth.address=http://sso"]).1.len(), 1);
}

#[test]
fn pod_waits_for_a_port_only_if_all_its_routes_share_it() {
    let probe = |admin_port: u16| {
        let router = |name: &str, port: u16| {
            format!(
                "traefik.http.routers.{name}.rule: 'Host(`{name}.test`)', traefik.http.routers.{name}.service: {name}, \
                 traefik.http.services.{name}.loadbalancer.server.port: {port}"
            )
        };
        let project = project(&web(&format!("labels: {{{}, {}}}", router("admin", admin_port), router("web", 80))));
        container(&project)["startupProbe"]["tcpSocket"]["port"].as_u64()
    };
    assert_eq!([probe(80), probe(9090)], [Some(80), None]);
}
