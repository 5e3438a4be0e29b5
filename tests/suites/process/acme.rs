//! ACME with DNS-01, with real daemons, Pebble and Knot on loopback.

use std::{
    fs,
    io::{self, BufRead as _, BufReader, Write as _},
    net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream},
    process::Command,
    sync::mpsc,
    thread,
};

use data_encoding::BASE64;
use quorate_tests::{
    acme::{AcmeServers, EXTERNAL_HMAC_KEY, EXTERNAL_KEY_ID, TSIG_SECRET},
    e2e::{
        output::CommandOutput,
        wait::{ensure, wait_for},
    },
    loopback::{LoopbackCluster, WAIT_TIMEOUT},
};
use serde_json::{Value, json};

const FAILED: &str = "CertificateIssuanceFailed";
const FAILURES: &str = "quorate.dev/tls-failures";

/// Starts one daemon that uses the servers.
fn start() -> (LoopbackCluster, AcmeServers) {
    let servers = AcmeServers::start(Ipv4Addr::LOCALHOST.into(), "shop.test");
    let mut cluster = LoopbackCluster::new();
    // The machine's own exemptions must not bypass the proxy of a test.
    let mut environment = Vec::from(["NO_PROXY", "no_proxy"].map(|name| (name.to_owned(), String::new())));
    // With this invalid proxy, a request to any server outside this machine fails before it connects.
    environment.push(("HTTPS_PROXY".to_owned(), "none://none".to_owned()));
    cluster.set_environment(environment);
    cluster.start("n1", None);
    cluster.wait_for_output("n1", "get ingressclass quorate", |_| true);
    cluster.apply("n1", "settings", &servers.manifests());
    (cluster, servers)
}

fn request_certificate(cluster: &LoopbackCluster, name: &str, hosts: &[&str]) {
    let rules: Vec<_> = hosts.iter().map(|host| json!({"host": host})).collect();
    let ingress = json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "spec": {"rules": rules},
        "metadata": {"name": name, "annotations": {"quorate.dev/tls": "acme"}},
    });
    cluster.apply("n1", name, &ingress.to_string());
}

fn get(cluster: &LoopbackCluster, object: &str) -> Value {
    serde_json::from_str(&cluster.wait_for_output("n1", &format!("get {object} -o json"), |_| true)).unwrap()
}

/// Waits for the Secret of an Ingress, and verifies its certificate for each host.
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn expect_certificate(cluster: &LoopbackCluster, servers: &AcmeServers, name: &str, hosts: &[&str]) {
    let secret = get(cluster, &format!("secret {name}-tls"));
    let chain = BASE64.decode(secret["data"]["tls.crt"].as_str().unwrap().as_bytes()).unwrap();
    fs::write(cluster.directory().join("chain.crt"), chain).unwrap();
    fs::write(cluster.directory().join("root.crt"), servers.root_certificate()).unwrap();
    for host in hosts {
        let mut verify = Command::new("openssl");
        verify.args(["verify", "-CAfile", "root.crt", "-untrusted", "chain.crt", "-verify_hostname", *host]);
        let _ = CommandOutput::capture(verify.arg("chain.crt").current_dir(cluster.directory()), b"").expect_success();
    }
}

fn wait_for_failure(cluster: &LoopbackCluster, cause: &str) -> String {
    cluster.wait_for_output("n1", "problems -o json", |problems| problems.contains(FAILED) && problems.contains(cause))
}

#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn wait_for_metric(cluster: &LoopbackCluster, expected: &str) {
    let kubeconfig = cluster.directory().join("kubeconfig");
    fs::write(&kubeconfig, cluster.wait_for_output("n1", "kubeconfig", |_| true)).unwrap();
    wait_for(expected, WAIT_TIMEOUT, || {
        let mut kubectl = Command::new("kubectl");
        kubectl.env("HOME", cluster.directory()).arg("--kubeconfig").arg(&kubeconfig);
        let output = CommandOutput::capture(kubectl.args(["get", "--raw", "/metrics"]), b"");
        ensure(output.stdout.contains(expected), output.to_string())
    });
}

/// Starts a proxy that tunnels only to `target`. It reports the head of each request.
fn start_proxy(target: SocketAddr) -> (SocketAddr, mpsc::Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let (sender, heads) = mpsc::channel();
    thread::spawn(move || {
        for client in listener.incoming().map_while(Result::ok) {
            let sender = sender.clone();
            thread::spawn(move || tunnel(&client, target, &sender));
        }
    });
    (address, heads)
}

fn tunnel(mut client: &TcpStream, target: SocketAddr, heads: &mpsc::Sender<String>) -> io::Result<()> {
    let mut reader = BufReader::new(client);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") && reader.read_line(&mut head)? > 0 {}
    heads.send(head).map_err(io::Error::other)?;
    let server = TcpStream::connect(target)?;
    client.write_all(b"HTTP/1.1 200 Connection established\r\n\r\n")?;
    thread::scope(|scope| {
        scope.spawn(|| io::copy(&mut &server, &mut client));
        let copied = io::copy(&mut reader, &mut &server);
        server.shutdown(Shutdown::Both).and(copied.map(drop))
    })
}

#[test]
fn wildcards_and_delegated_hosts_are_validated_through_dns() {
    let (cluster, servers) = start();
    let mut secret = servers.dns_secret();
    secret["stringData"]["delegated.shop.test"] =
        json!(servers.dns_entry() + "zone: shop.test\nalias: challenges.shop.test\n");
    secret["stringData"]["bank.eu.shop.test"] = json!(servers.dns_entry().replace('*', "bank"));
    cluster.apply("n1", "dns", &secret.to_string());

    request_certificate(&cluster, "shop", &["shop.test", "*.shop.test", "www.shop.test", "a.delegated.shop.test"]);
    expect_certificate(
        &cluster,
        &servers,
        "shop",
        &["shop.test", "www.shop.test", "delegated.shop.test", "a.delegated.shop.test"],
    );
    // Let's Encrypt refuses an order with a host that its wildcard covers. Pebble would issue both names.
    let chain = fs::read_to_string(cluster.directory().join("chain.crt")).unwrap();
    let leaf: String = chain.lines().skip(1).take_while(|line| !line.starts_with('-')).collect();
    let leaf = String::from_utf8_lossy(&BASE64.decode(leaf.as_bytes()).unwrap()).into_owned();
    assert!(leaf.contains("*.shop.test") && !leaf.contains("www.shop.test"), "{chain}");
    let zone = servers.zone_contents();
    assert!(zone.contains("SOA") && !zone.contains("TXT"), "{zone}");
    let expiry = r#"quorate_ingress_certificate_expiration_timestamp_seconds{namespace="default",secret="shop-tls"}"#;
    wait_for_metric(&cluster, expiry);

    // That domain is reserved for another namespace.
    request_certificate(&cluster, "bank", &["*.bank.eu.shop.test"]);
    cluster.wait_for_output("n1", "explain why ingress/bank", |why| why.contains("a wildcard needs DNS-01"));
    cluster.wait_for_output("n1", "get events", |events| events.contains("CertificateRefused"));
    request_certificate(&cluster, "eu", &["*.eu.shop.test"]);
    wait_for_failure(&cluster, "covers a DNS-01 domain that does not list this namespace");
}

#[test]
fn namespace_that_is_not_listed_cannot_use_earlier_validations() {
    let (cluster, servers) = start();
    // Pebble reuses half of the valid authorizations.
    let hosts = ["a.shop.test", "b.shop.test", "c.shop.test", "d.shop.test"];
    request_certificate(&cluster, "listed", &hosts);
    expect_certificate(&cluster, &servers, "listed", &hosts);

    let mut secret = servers.dns_secret();
    secret["stringData"]["shop.test"] = json!(servers.dns_entry().replace('*', "bank"));
    cluster.apply("n1", "dns", &secret.to_string());
    for host in hosts {
        request_certificate(&cluster, &host[..1], &[host]);
        // The hosts have no address, so HTTP-01 fails.
        wait_for_failure(&cluster, &format!("could not validate {host}"));
    }
}

#[test]
fn full_quota_costs_no_order_and_lets_certificates_be_renewed() {
    let (cluster, servers) = start();
    let set_quota = |secrets: &str| {
        let spec = json!({"hard": {"secrets": secrets}});
        let quota = json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "few"}, "spec": spec});
        cluster.apply("n1", "quota", &quota.to_string());
    };
    let orders = || servers.pebble_log().matches("Added order").count();
    set_quota("1");
    request_certificate(&cluster, "first", &["first.shop.test"]);
    expect_certificate(&cluster, &servers, "first", &["first.shop.test"]);
    request_certificate(&cluster, "second", &["second.shop.test"]);
    for command in ["explain why ingress/second", "problems -o json"] {
        cluster.wait_for_output("n1", command, |output| output.contains("exceeded quota: few"));
    }

    let before = get(&cluster, "secret first-tls")["data"].clone();
    request_certificate(&cluster, "first", &["first.shop.test", "more.shop.test"]);
    wait_for("the renewal", WAIT_TIMEOUT, || {
        ensure(get(&cluster, "secret first-tls")["data"] != before, servers.pebble_log())
    });
    assert_eq!(orders(), 2);

    set_quota("2");
    expect_certificate(&cluster, &servers, "second", &["second.shop.test"]);
}

#[test]
fn lost_account_is_registered_again_with_a_binding_and_through_a_proxy() {
    let (cluster, mut servers) = start();
    request_certificate(&cluster, "first", &["first.shop.test"]);
    expect_certificate(&cluster, &servers, "first", &["first.shop.test"]);
    servers.restart_pebble(false);
    request_certificate(&cluster, "second", &["second.shop.test"]);
    expect_certificate(&cluster, &servers, "second", &["second.shop.test"]);
    assert!(!cluster.read_log("n1").contains("failed to issue"), "the first attempt must succeed");

    servers.restart_pebble(true);
    request_certificate(&cluster, "third", &["third.shop.test"]);
    wait_for_failure(&cluster, "set `acme-eab-secret`");
    let binding = json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": {"name": "eab", "namespace": "kube-system"},
        "stringData": {"key-id": format!("{EXTERNAL_KEY_ID}\r\n"), "hmac-key": format!("{EXTERNAL_HMAC_KEY}=\n")},
    });
    let (proxy, heads) = start_proxy(servers.acme_address());
    let mut settings = servers.config_map();
    settings["data"]["acme-eab-secret"] = json!("eab");
    settings["data"]["acme-proxy"] = json!(format!("http://{proxy}"));
    cluster.apply("n1", "binding", &format!("---\n{binding}\n---\n{settings}\n"));
    expect_certificate(&cluster, &servers, "third", &["third.shop.test"]);
    let head = heads.try_recv().unwrap();
    assert!(head.starts_with(&format!("CONNECT {} HTTP/1.1", servers.acme_address())), "{head}");
}

#[test]
fn failure_is_reported_and_its_backoff_survives_the_leader() {
    let (mut cluster, servers) = start();
    let wrong_key = BASE64.encode(b"wrong key");
    let mut secret = servers.dns_secret();
    secret["stringData"]["shop.test"] = json!(servers.dns_entry().replace(TSIG_SECRET, &wrong_key));
    secret["stringData"]["other.shop.test"] = json!(servers.dns_entry() + "zone: shop.test\n");
    cluster.apply("n1", "dns", &secret.to_string());
    request_certificate(&cluster, "failing", &["shop.test"]);
    let problems = wait_for_failure(&cluster, "rejected the TSIG key");
    assert!(!problems.contains(&wrong_key), "{problems}");
    cluster.wait_for_output("n1", "get events", |events| events.contains(FAILED));
    wait_for_metric(&cluster, r#"quorate_ingress_certificates_failing{ingress="default/failing"} 1"#);

    // Without the annotation, the leader tries again at once.
    let recorded =
        |cluster: &LoopbackCluster| get(cluster, "ingress failing")["metadata"]["annotations"][FAILURES].clone();
    let first = recorded(&cluster);
    let _ = cluster.run_on("n1", &format!("annotate ingress failing {FAILURES}-")).expect_success();
    let second = wait_for("another attempt", WAIT_TIMEOUT, || {
        let record = recorded(&cluster);
        ensure(record.is_string() && record != first, record.to_string()).map(|()| record)
    });

    // A longer backoff cannot run out on a slow machine.
    let mut failures: Value = serde_json::from_str(second.as_str().unwrap()).unwrap();
    failures["failing-tls"]["retryAt"] = json!(failures["failing-tls"]["retryAt"].as_i64().unwrap() + 3600);
    let line = format!("annotate ingress failing --overwrite {FAILURES}={}", failures.to_string().replace(' ', "_"));
    let _ = cluster.run_on("n1", &line).expect_success();
    let extended = recorded(&cluster);
    assert_ne!(extended, second);

    // The next leader would try the first certificate before this one, if it were not in backoff.
    cluster.kill("n1");
    cluster.start("n1", None);
    request_certificate(&cluster, "other", &["other.shop.test"]);
    expect_certificate(&cluster, &servers, "other", &["other.shop.test"]);
    assert_eq!(recorded(&cluster), extended);

    cluster.apply("n1", "dns", &servers.dns_secret().to_string());
    expect_certificate(&cluster, &servers, "failing", &["shop.test"]);
    cluster.wait_for_output("n1", "problems -o json", |problems| !problems.contains(FAILED));
}
