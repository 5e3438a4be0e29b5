//! The shop as a real site: behind forward authentication and with a wildcard certificate from ACME,
//! while each daemon is restarted under load, and then while a node is lost.

use std::{
    fs::{self, File},
    path::PathBuf,
    process::Command,
    time::Duration,
};

use quorate_tests::{
    acme::AcmeServers,
    e2e::{
        cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
        netns::Netns,
        output::CommandOutput,
        pods, process,
        wait::{ensure, wait_for},
    },
    stores::process::Process,
};
use serde_json::json;

const SITE: &str = "https://www.shop.test";
/// The arguments with which curl is signed in.
const SESSION: &str = "--cookie session=ada";
/// Timeout for the steps that start many containers or issue a certificate.
const START_TIMEOUT: Duration = Duration::from_secs(180);
/// The number of requests that each client completes before and after each restart.
const REQUESTS_PER_STEP: usize = 3;

/// Returns a curl that connects to one host, and trusts only Pebble's root.
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn curl(cluster: &DevCluster, host: &str, arguments: &str) -> Command {
    let address = Netns::host(host).address;
    let mut curl = Command::new("curl");
    curl.args(["-sS", "--noproxy", "*", "--cacert", "root.crt", "--connect-to"]).arg(format!("::{address}:"));
    curl.args(arguments.split_whitespace()).current_dir(cluster.directory());
    curl
}

fn wait_for_response(cluster: &DevCluster, host: &str, arguments: &str, expected: &[&str]) {
    wait_for(&format!("{expected:?} from {host} for {arguments}"), WAIT_TIMEOUT, || {
        let output = CommandOutput::capture(curl(cluster, host, arguments).args(["-i", "-m", "20"]), b"");
        ensure(expected.iter().all(|text| output.stdout.contains(text)), output.to_string())
    });
}

/// A curl that runs in the background, and is killed on drop.
struct Client {
    name: String,
    process: Process,
    stdout: PathBuf,
    stderr: PathBuf,
}

impl Client {
    fn start(cluster: &DevCluster, name: String, curl: &mut Command) -> Self {
        let stdout = cluster.directory().join(format!("{name}.out"));
        let stderr = cluster.directory().join(format!("{name}.err"));
        curl.stdout(File::create(&stdout).unwrap()).stderr(File::create(&stderr).unwrap());
        Self { name, process: Process::start(curl).unwrap(), stdout, stderr }
    }

    fn bodies(&self) -> String {
        fs::read_to_string(&self.stdout).unwrap()
    }

    fn log(&self) -> String {
        fs::read_to_string(&self.stderr).unwrap()
    }

    fn has_exited(&mut self) -> bool {
        self.process.try_wait().unwrap().is_some()
    }

    /// Waits until curl has succeeded, and returns what it has received.
    fn finish(mut self) -> String {
        // The proxy's own timeout of a minute comes first, and gives the clearer failure.
        let status = wait_for(&format!("{} to finish", self.name), 2 * WAIT_TIMEOUT, || {
            self.process.try_wait().unwrap().ok_or_else(|| "it still runs".to_owned())
        });
        assert!(status.success(), "{} failed: {}", self.name, self.log());
        self.bodies()
    }
}

/// A client that requests the front page again and again, and never retries.
struct Visitor {
    client: Client,
    keeps_connection: bool,
}

impl Visitor {
    /// Starts the three kinds of visitors of one host.
    fn start_all(cluster: &DevCluster, host: &str) -> [Self; 3] {
        let start = |kind: &str, protocol: &str, keeps_connection: bool| {
            let mut curl = curl(cluster, host, &format!("{SESSION} {protocol} --rate 2/s {SITE}/?visit=[1-100000]"));
            // Unlike stdout, stderr is not buffered.
            curl.args(["--write-out", "%{stderr}status=%{http_code} error=%{exitcode} connects=%{num_connects}\n"]);
            Self { client: Client::start(cluster, format!("{kind}-{host}"), &mut curl), keeps_connection }
        };
        [
            start("http1", "--http1.1", true),
            start("http2", "--http2", true),
            start("fresh", "--http1.1 --header Connection:close", false),
        ]
    }

    /// Returns the number of completed requests, and asserts that all have succeeded.
    fn successes(&self) -> usize {
        let log = self.client.log();
        let lines: Vec<&str> = log.split_inclusive('\n').filter(|line| line.ends_with('\n')).collect();
        for (index, line) in lines.iter().enumerate() {
            // curl silently repeats a request whose kept connection has died. Only this count shows it.
            let connects = usize::from(index == 0 || !self.keeps_connection);
            let expected = format!("status=200 error=0 connects={connects}");
            assert_eq!(line.trim_end(), expected, "request {index} of {}", self.client.name);
        }
        lines.len()
    }
}

/// Waits until each visitor has completed its current request and some more.
fn wait_for_visits(visitors: &[Visitor]) {
    let targets: Vec<usize> = visitors.iter().map(|visitor| visitor.successes() + REQUESTS_PER_STEP).collect();
    for (visitor, target) in visitors.iter().zip(targets) {
        wait_for(&format!("{target} responses to {}", visitor.client.name), WAIT_TIMEOUT, || {
            let successes = visitor.successes();
            ensure(successes >= target, format!("{successes} responses"))
        });
    }
}

/// Returns a pod that runs the ConfigMap `programs` as CGI programs.
fn programs_pod(host: &str) -> String {
    let script = "busybox cp -L /programs/* /www/cgi-bin && busybox chmod +x /www/cgi-bin/* && \
        exec httpd -f -p 8080 -h /www";
    let container = json!({
        "name": "programs", "image": "shop/hello:1", "command": ["sh", "-c", script],
        "readinessProbe": {"httpGet": {"path": "/healthz", "port": 8080}, "periodSeconds": 1, "timeoutSeconds": 20},
        "volumeMounts": [{"name": "programs", "mountPath": "/programs"}],
    });
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": format!("programs-{host}"), "labels": {"app": "programs", "host": host}},
        "spec": {
            "nodeSelector": {"kubernetes.io/hostname": host}, "containers": [container],
            "volumes": [{"name": "programs", "configMap": {"name": "programs"}}],
        },
    });
    pod.to_string()
}

fn deploy_shop(cluster: &DevCluster) {
    // This builds all three images.
    cluster.load_images();
    let _ = cluster.run_ok("dev load images/auth.tar images/frontend.tar");
    let frontend = include_str!("../../../examples/shop/frontend.yaml");
    let auth = include_str!("../../../examples/shop/auth.yaml");
    let hello = include_str!("../../../examples/shop/hello.yaml");
    for manifest in [frontend, auth, hello] {
        // A busy machine must not fail the readiness probes.
        cluster.apply(&manifest.replace("periodSeconds: 1", "periodSeconds: 1\n            timeoutSeconds: 20"));
    }
    cluster.apply(include_str!("ingress_site.yaml"));
    for host in ["n2", "n3"] {
        cluster.apply(&programs_pod(host));
    }
}

/// Waits until all pods are ready, and every host uses both replicas of the programs.
fn wait_for_replicas(cluster: &DevCluster) {
    for (app, replicas) in [("frontend", 1), ("auth", 1), ("hello", 3), ("programs", 2)] {
        wait_for(&format!("the pods of {app}"), START_TIMEOUT, || pods::ready(cluster, app, replicas, &HOSTS));
    }
    let arguments = format!("{SESSION} --header Remote-User:mallory {SITE}/cgi-bin/replica");
    for host in HOSTS {
        for expected in ["programs-n2 for ada\n", "programs-n3 for ada\n"] {
            wait_for_response(cluster, host, &arguments, &[expected]);
        }
    }
}

fn restart_each_daemon_under_load(cluster: &DevCluster) {
    let visitors: Vec<Visitor> = HOSTS.into_iter().flat_map(|host| Visitor::start_all(cluster, host)).collect();
    let mut downloads = HOSTS.map(|host| {
        let arguments = format!("{SESSION} --fail --no-buffer {SITE}/cgi-bin/download");
        Client::start(cluster, format!("download-{host}"), &mut curl(cluster, host, &arguments))
    });
    for download in &downloads {
        wait_for("a download to start", WAIT_TIMEOUT, || ensure(!download.bodies().is_empty(), download.log()));
    }
    wait_for_visits(&visitors);

    for host in HOSTS {
        println!("restarting the daemon of {host}");
        let daemon = cluster.daemon_pid(host);
        // The daemon of the downloads' only replica crashes. The others are asked to stop.
        if host == "n2" {
            process::kill_and_wait(daemon);
        } else {
            process::terminate_and_wait(daemon);
        }
        let _ = cluster.run_ok("dev up");
        assert_ne!(cluster.daemon_pid(host), daemon);
        cluster.wait_for_voters();
        wait_for_replicas(cluster);
        wait_for_visits(&visitors);
        for download in &mut downloads {
            assert!(!download.has_exited(), "{} was cut: {}", download.name, download.log());
        }
    }

    let _ = cluster.run_ok("exec programs-n2 -- busybox touch /tmp/finish");
    for download in downloads {
        let name = download.name.clone();
        let body = download.finish();
        let lines = body.strip_suffix("end\n").unwrap_or_else(|| panic!("{name} is truncated"));
        for (number, line) in lines.lines().enumerate() {
            assert!(line == format!("{number:016000}"), "line {number} of {name} is damaged");
        }
    }
    let requests: usize = visitors.iter().map(Visitor::successes).sum();
    // The front page still has the status 200 if its own calls fail. They need the daemon's DNS and tunnel.
    let failed_calls: usize =
        visitors.iter().map(|visitor| visitor.client.bodies().matches("no response").count()).sum();
    println!("all {requests} requests succeeded; {failed_calls} calls between the shop's pods failed");
}

/// Sends GETs through `host` until the replica on n3 holds one, and returns its client.
fn start_held_request(cluster: &DevCluster, host: &str) -> Client {
    let mut attempt = 0;
    wait_for("a request that the replica on n3 holds", WAIT_TIMEOUT, || {
        attempt += 1;
        let name = format!("get-{attempt}-{host}");
        let arguments = format!("{SESSION} --fail {SITE}/cgi-bin/replica?{name}");
        let mut client = Client::start(cluster, name, &mut curl(cluster, host, &arguments));
        let is_held = wait_for("the request to reach a replica", WAIT_TIMEOUT, || {
            if client.has_exited() {
                return Ok(false);
            }
            let log = cluster.run("logs programs-n3");
            ensure(log.to_string().contains(&format!("holding {}", client.name)), log.to_string()).map(|()| true)
        });
        if is_held { Ok(client) } else { Err(client.finish()) }
    })
}

#[test]
fn shop_behind_forward_authentication_survives_daemon_restarts_and_a_lost_node() {
    let cluster = DevCluster::up();
    let acme = AcmeServers::start(Netns::outside().address, "shop.test");
    fs::write(cluster.directory().join("root.crt"), acme.root_certificate()).unwrap();
    // The settings precede the Ingress, so the default ACME server is never contacted.
    cluster.apply(&acme.dns_secret().to_string());
    cluster.apply(&acme.config_map().to_string());
    deploy_shop(&cluster);
    let certificate = wait_for("the wildcard certificate", START_TIMEOUT, || {
        cluster.json("get secret shop-tls").map_err(|error| format!("{error}\n{}", acme.pebble_log()))
    });
    wait_for_replicas(&cluster);
    for host in HOSTS {
        let front_page = ["HTTP/2 200", "Welcome to the shop.", "welcome, guest", "hello from hello-"];
        wait_for_response(&cluster, host, &format!("{SESSION} {SITE}/"), &front_page);
        let sign_in = ["HTTP/2 302", "location: https://login.example/start?rd=https%3A%2F%2Fother.shop.test%2F"];
        wait_for_response(&cluster, host, "--cookie session=expired https://other.shop.test/", &sign_in);
    }

    restart_each_daemon_under_load(&cluster);
    assert_eq!(cluster.json("get secret shop-tls").unwrap()["data"], certificate["data"], "it must not be reissued");

    // A power cut closes no connection, so the proxies learn of it only from the cluster.
    let held = ["n1", "n2"].map(|host| start_held_request(&cluster, host));
    let _ = cluster.run_ok("dev kill --power n3");
    for client in held {
        assert_eq!(client.finish(), "programs-n2 for ada\n");
    }
}
