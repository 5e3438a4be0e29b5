//! The built-in Ingress controller on every host, with certificates from the cluster's Ingress CA
//! and from a Pebble ACME server that the test starts.

use std::{
    fs,
    process::{Child, Command},
};

use quorate_tests::e2e::{
    cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
    output::CommandOutput,
    pods,
    wait::{ensure, wait_for},
};
use serde_json::json;

/// The addresses of [`HOSTS`].
const ADDRESSES: [&str; 3] = ["10.99.0.1", "10.99.0.2", "10.99.0.3"];
/// The address at which the hosts reach the test.
const GATEWAY: &str = "10.99.0.254";

/// A server that is killed on drop.
struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        if let Err(error) = self.0.kill().and_then(|()| self.0.wait()) {
            println!("failed to stop a test server: {error}");
        }
    }
}

fn start_web() -> DevCluster {
    let cluster = DevCluster::up();
    cluster.load_images();
    cluster.apply(&(pods::service("web").trim_start().to_owned() + "---" + &pods::deployment("web", 2)));
    wait_for("two ready pods", WAIT_TIMEOUT, || pods::ready(&cluster, "web", 2, &HOSTS));
    cluster
}

fn ingress(issuer: &str, hosts: &[&str]) -> String {
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    let paths = json!([{"path": "/", "pathType": "Prefix", "backend": backend}]);
    let rules: Vec<_> = hosts.iter().map(|host| json!({"host": host, "http": {"paths": paths}})).collect();
    let metadata = json!({"name": "web", "annotations": {"quorate.dev/tls": issuer}});
    json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": metadata, "spec": {"rules": rules}})
        .to_string()
}

/// Runs a shell script in the cluster's directory.
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn shell(cluster: &DevCluster, script: &str) -> CommandOutput {
    CommandOutput::capture(Command::new("sh").args(["-c", script]).current_dir(cluster.directory()), b"")
}

/// Runs curl with all connections directed to one host. It trusts only `ca.crt`.
fn curl(cluster: &DevCluster, address: &str, arguments: &str) -> CommandOutput {
    shell(cluster, &format!("curl -sSi -m 10 --noproxy '*' --cacert ca.crt --connect-to ::{address}: {arguments}"))
}

fn wait_for_response(cluster: &DevCluster, arguments: &str, expected: &[&str]) {
    for address in ADDRESSES {
        wait_for(&format!("{expected:?} from {address} for {arguments}"), WAIT_TIMEOUT, || {
            let output = curl(cluster, address, arguments);
            ensure(expected.iter().all(|text| output.stdout.contains(text)), output.to_string())
        });
    }
}

fn wait_for_closed_ports(cluster: &DevCluster) {
    const CONNECT_FAILED: i32 = 7;
    for address in ADDRESSES {
        wait_for("port 80 to be closed", WAIT_TIMEOUT, || {
            let output = curl(cluster, address, "http://shop.test/");
            ensure(output.code == Some(CONNECT_FAILED), output.to_string())
        });
    }
}

#[test]
fn every_host_serves_https_with_the_cluster_ca() {
    let cluster = start_web();
    wait_for_closed_ports(&cluster);
    cluster.apply(&ingress("cluster-ca", &["shop.test"]));
    let secret = wait_for("the certificate", WAIT_TIMEOUT, || cluster.json("get secret web-tls"));
    assert_eq!(secret["type"], "kubernetes.io/tls");
    let authority = secret["data"]["ca.crt"].as_str().unwrap();
    let _ = shell(&cluster, &format!("echo {authority} | base64 -d > ca.crt")).expect_success();

    wait_for_response(&cluster, "https://shop.test/", &["HTTP/2 200", "hello from web-"]);
    wait_for_response(&cluster, "--http1.1 --tls-max 1.2 https://shop.test/", &["HTTP/1.1 200", "hello from web-"]);
    wait_for_response(&cluster, "http://shop.test/cart", &["308", "Location: https://shop.test/cart"]);
    wait_for_response(&cluster, "--insecure https://other.test/", &["HTTP/2 404"]);

    cluster.apply(&ingress("cluster-ca", &["shop.test", "other.test"]));
    wait_for_response(&cluster, "https://other.test/", &["hello from web-"]);

    // A user's RSA certificate replaces the issued one.
    let generate = "openssl req -x509 -newkey rsa:2048 -nodes -keyout own.key -out ca.crt -subj /CN=shop.test \
        -addext subjectAltName=DNS:shop.test";
    let _ = shell(&cluster, generate).expect_success();
    let read = |name: &str| fs::read_to_string(cluster.directory().join(name)).unwrap();
    let own = json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": {"name": "own"}, "type": "kubernetes.io/tls",
        "stringData": {"tls.crt": read("ca.crt"), "tls.key": read("own.key")},
    });
    cluster.apply(&own.to_string());
    let mut object: serde_json::Value = serde_json::from_str(&ingress("cluster-ca", &["shop.test"])).unwrap();
    object["spec"]["tls"] = json!([{"secretName": "own"}]);
    cluster.apply(&object.to_string());
    wait_for_response(&cluster, "https://shop.test/", &["hello from web-"]);
    assert!(cluster.json("get secret own").unwrap()["data"]["ca.crt"].is_null(), "the user's Secret must be kept");

    let _ = cluster.run_ok("delete ingress web");
    wait_for_closed_ports(&cluster);
}

/// Starts Pebble with a DNS server that resolves every name to `validated`.
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn start_pebble(cluster: &DevCluster, validated: &str) -> [Server; 2] {
    let generate = format!(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout pebble.key -out pebble.crt \
         -subj /CN=pebble -addext subjectAltName=IP:{GATEWAY}"
    );
    let _ = shell(cluster, &generate).expect_success();
    let config = json!({"pebble": {
        "listenAddress": format!("{GATEWAY}:14000"), "managementListenAddress": format!("{GATEWAY}:15000"),
        "certificate": "pebble.crt", "privateKey": "pebble.key", "httpPort": 80, "tlsPort": 443,
    }});
    fs::write(cluster.directory().join("pebble.json"), config.to_string()).unwrap();
    let dns = format!("{GATEWAY}:8053");
    let mut resolver = Command::new("pebble-challtestsrv");
    resolver.args(["-defaultIPv4", validated, "-dns01", &dns, "-management", &format!("{GATEWAY}:8055")]);
    resolver.args(["-defaultIPv6=", "-http01=", "-https01=", "-tlsalpn01="]);
    let mut pebble = Command::new("pebble");
    pebble.args(["-config", "pebble.json", "-dnsserver", &dns]).current_dir(cluster.directory());
    pebble.env("PEBBLE_VA_NOSLEEP", "1");
    let servers = [resolver, pebble].map(|mut command| Server(command.spawn().unwrap()));
    wait_for("Pebble's root certificate", WAIT_TIMEOUT, || {
        let fetch = format!("curl -fsS --noproxy '*' --cacert pebble.crt -o ca.crt https://{GATEWAY}:15000/roots/0");
        let output = shell(cluster, &fetch);
        ensure(output.code == Some(0), output.to_string())
    });
    servers
}

#[test]
fn acme_certificate_is_validated_through_a_follower() {
    let cluster = start_web();
    let leader = cluster.leader().unwrap();
    let _servers = start_pebble(&cluster, ADDRESSES[HOSTS.iter().position(|host| *host != leader).unwrap()]);
    // The directory is set before any Ingress exists, so the default one is never contacted.
    let settings = json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "quorate-network", "namespace": "kube-system"},
        "data": {
            "acme-directory": format!("https://{GATEWAY}:14000/dir"), "acme-email": "admin@shop.test",
            "acme-ca": fs::read_to_string(cluster.directory().join("pebble.crt")).unwrap(),
        },
    });
    cluster.apply(&settings.to_string());
    cluster.apply(&ingress("acme", &["shop.test"]));
    wait_for_response(&cluster, "https://shop.test/", &["hello from web-"]);
    wait_for_response(&cluster, "http://shop.test/.well-known/acme-challenge/token", &["200 OK", "token."]);

    let account = || cluster.json("get secret quorate-acme-account -n kube-system").unwrap()["data"].clone();
    let first = account();
    cluster.apply(&ingress("acme", &["shop.test", "www.shop.test"]));
    wait_for_response(&cluster, "https://www.shop.test/", &["hello from web-"]);
    assert_eq!(account(), first, "the account must be reused");
}
