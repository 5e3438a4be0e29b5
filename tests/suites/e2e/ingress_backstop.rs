//! The crash backstop of the Ingress proxy, with injected faults on a real host.

use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
    time::Duration,
};

use quorate_tests::e2e::{
    cluster::{DevCluster, WAIT_TIMEOUT},
    output::CommandOutput,
    pods,
    wait::{ensure, wait_for},
};
use serde_json::{Value, json};

fn ingress(name: &str, host: &str, path: &str, labels: &Value) -> String {
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    let paths = json!([{"path": path, "pathType": "Prefix", "backend": backend}]);
    let ingress = json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": name, "labels": labels},
        "spec": {"rules": [{"host": host, "http": {"paths": paths}}]},
    });
    ingress.to_string()
}

fn wait_for_status(host: &str, status: u16) {
    wait_for_status_within(WAIT_TIMEOUT, host, status);
}

fn wait_for_status_within(timeout: Duration, host: &str, status: u16) {
    let request = || -> std::io::Result<String> {
        let mut stream = TcpStream::connect("10.99.0.1:80")?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
        write!(stream, "GET / HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n")?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        Ok(response)
    };
    wait_for(&format!("status {status} from {host}"), timeout, || {
        let response = request().map_err(|error| error.to_string())?;
        ensure(response.starts_with(&format!("HTTP/1.1 {status}")), response)
    });
}

fn wait_for_problems(cluster: &DevCluster, what: &str, predicate: impl Fn(&str) -> bool) {
    wait_for(what, WAIT_TIMEOUT, || {
        let output = cluster.run("problems -o json");
        ensure(output.code == Some(0) && predicate(&output.stdout), output.to_string())
    });
}

#[test]
fn proxy_skips_an_ingress_that_crashes_it_or_waits_in_safe_mode() {
    let cluster = DevCluster::without_hosts();
    let _ = CommandOutput::capture(cluster.command("dev up --nodes 1").env("INJECT_QUORATE_FAULTS", "1"), b"")
        .expect_success();
    cluster.load_images();
    cluster.apply(&(pods::service("web").trim_start().to_owned() + "---" + &pods::deployment("web", 1)));
    cluster.apply(&ingress("shop", "shop.test", "/", &json!({})));
    cluster.apply(&ingress("lab", "lab.test", "/", &json!({})));
    wait_for_status("lab.test", 200);
    let daemon = cluster.daemon_pid("n1");

    for (fault, cause) in [("panic", "a panic"), ("memory", "a use of more than")] {
        cluster.apply(&ingress("poison", "lab.test", "/admin", &json!({"fault.test/IngressTable": fault})));
        let notice = format!("skips Ingress poison in default, which has crashed the Ingress proxy with {cause}");
        wait_for_problems(&cluster, &notice, |problems| problems.contains(&notice));
        wait_for_status("shop.test", 200);
        // The route for `/` must not serve `/admin`, which the skipped Ingress may guard.
        wait_for_status("lab.test", 503);
    }

    // Each safe mode of a streak lasts twice as long as the one before, whatever is deleted meanwhile.
    for (fault, seconds) in [("unnamed-panic", 30), ("unnamed-allocation", 60)] {
        cluster.apply(&ingress("poison", "lab.test", "/admin", &json!({"fault.test/IngressTable": fault})));
        let notice = format!("these wait for {seconds} s");
        wait_for_problems(&cluster, &notice, |problems| problems.contains(&notice));
        let _ = cluster.run_ok("delete ingress poison");
        wait_for_status_within(Duration::from_secs(seconds) + WAIT_TIMEOUT, "lab.test", 200);
        wait_for_problems(&cluster, "the end of safe mode", |problems| !problems.contains("IngressDegraded"));
    }
    assert_eq!(cluster.daemon_pid("n1"), daemon);
}
