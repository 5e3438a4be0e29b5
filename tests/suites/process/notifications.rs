//! Notifications from real daemons to a receiver on loopback, across outages of both.

use std::{
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
};

use parking_lot::Mutex;
use quorate_tests::{
    e2e::wait::{ensure, wait_for},
    loopback::{LoopbackCluster, WAIT_TIMEOUT},
};
use serde_json::{Value, json};

/// Part of every URL and token, which must appear in no output.
const SECRET: &str = "s3cret";

/// A request that the receiver has accepted.
#[derive(Debug, Clone)]
struct Received {
    /// The request line and the headers.
    head: String,
    body: String,
}

/// An HTTP server that records requests, or answers 503 while it is down.
#[derive(Clone)]
struct Receiver {
    address: SocketAddr,
    is_down: Arc<AtomicBool>,
    received: Arc<Mutex<Vec<Received>>>,
}

impl Receiver {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let receiver =
            Self { address: listener.local_addr().unwrap(), is_down: Arc::default(), received: Arc::default() };
        let server = receiver.clone();
        thread::spawn(move || {
            for stream in listener.incoming() {
                // A daemon that the test kills breaks its connection.
                let _ = stream.and_then(|stream| server.serve(&stream));
            }
        });
        receiver
    }

    fn serve(&self, mut stream: &TcpStream) -> io::Result<()> {
        let mut reader = BufReader::new(stream);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if reader.read_line(&mut head)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
        reader.read_exact(&mut body)?;
        if self.is_down.load(Ordering::SeqCst) {
            return stream.write_all(b"HTTP/1.1 503 Service Unavailable\r\ncontent-length: 0\r\n\r\n");
        }
        self.received.lock().push(Received { head, body: String::from_utf8(body).unwrap() });
        stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")
    }

    /// Adds a receiver that is named after its format, and has a path of that name.
    fn add_to(&self, cluster: &LoopbackCluster, format: &str) {
        let method = if format == "telegram" { "/sendMessage?chat_id=-1" } else { "" };
        let url = format!("http://{}/{format}/{SECRET}{method}", self.address);
        let line = format!("notify set {format} --format {format} --url {url} --token-file - --interval 5s");
        let _ = cluster.run_with_stdin("n1", &line, &format!("token-{SECRET}\r\n")).expect_success();
    }

    fn requests(&self, format: &str) -> Vec<Received> {
        let rest = match format {
            "discord" => "?wait=true",
            "telegram" => "/sendMessage?chat_id=-1",
            _ => "",
        };
        let path = format!(" /{format}/{SECRET}{rest} ");
        self.received.lock().iter().filter(|request| request.head.contains(&path)).cloned().collect()
    }

    /// Counts how often the list `new` or `resolved` had a problem of an object with this reason.
    fn count(&self, list: &str, object: &str, reason: &str) -> usize {
        let mut count = 0;
        for request in self.requests("json") {
            let message: Value = serde_json::from_str(&request.body).unwrap();
            let problems = message[list].as_array().unwrap().iter();
            count +=
                problems.filter(|problem| problem["object"]["name"] == object && problem["reason"] == reason).count();
        }
        count
    }

    fn wait_for_problem(&self, list: &str, object: &str, reason: &str) {
        wait_for(&format!("{reason} of {object} as {list}"), WAIT_TIMEOUT, || {
            ensure(self.count(list, object, reason) > 0, format!("{:#?}", self.requests("json")))
        });
    }
}

fn service_without_pods(name: &str) -> String {
    let spec = json!({"selector": {"app": name}, "ports": [{"port": 80}]});
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec}).to_string()
}

/// Waits until the store records that the receiver `json` is owed nothing.
fn wait_until_recorded(cluster: &LoopbackCluster, node: &str) {
    cluster.wait_for_output(node, "notify show", |table| {
        table.lines().any(|row| row.starts_with("json") && row.split_whitespace().nth(3) == Some("0"))
    });
}

#[test]
fn problems_are_sent_once_across_an_outage_a_leader_change_and_a_lost_quorum() {
    const NO_PODS: &str = "NoPodsSelected";
    let receiver = Receiver::start();
    let mut cluster = LoopbackCluster::new();
    cluster.bootstrap();
    receiver.is_down.store(true, Ordering::SeqCst);
    receiver.add_to(&cluster, "json");
    for name in ["kept", "fixed"] {
        cluster.apply("n1", name, &service_without_pods(name));
    }

    let failure = "receiver json: it responded with status 503";
    let status = cluster.wait_for_output("n1", "status", |status| status.contains(failure));
    assert!(!status.contains(SECRET), "{status}");
    receiver.is_down.store(false, Ordering::SeqCst);
    receiver.add_to(&cluster, "heartbeat");
    receiver.wait_for_problem("new", "kept", NO_PODS);
    receiver.wait_for_problem("new", "fixed", NO_PODS);
    wait_until_recorded(&cluster, "n1");

    let first_leader = cluster.wait_for_health("n1", |health| health.leader);
    let mut survivors: Vec<&str> = ["n1", "n2", "n3"].into_iter().filter(|name| *name != first_leader).collect();
    cluster.kill(&first_leader);
    let second_leader =
        cluster.wait_for_health(survivors[0], |health| health.leader.filter(|leader| *leader != first_leader));
    let earlier_heartbeats = receiver.requests("heartbeat").len();
    cluster.wait_for_output(&second_leader, "delete service fixed --ignore-not-found", |_| true);
    receiver.wait_for_problem("new", &first_leader, "NodeNotReady");
    receiver.wait_for_problem("resolved", "fixed", NO_PODS);
    assert_eq!(receiver.count("new", "kept", NO_PODS), 1);
    assert_eq!(receiver.count("new", "fixed", NO_PODS), 1);
    assert_eq!(receiver.count("resolved", "kept", NO_PODS), 0);
    assert!(receiver.requests("heartbeat").len() > earlier_heartbeats);

    cluster.kill(&second_leader);
    survivors.retain(|name| *name != second_leader);
    cluster.wait_for_health(survivors[0], |health| health.problem);
    let last_heartbeats = receiver.requests("heartbeat").len();
    receiver.wait_for_problem("new", survivors[0], "NoQuorum");
    assert_eq!(receiver.requests("heartbeat").len(), last_heartbeats);

    for node in ["n1", "n2", "n3"] {
        assert!(!cluster.read_log(node).contains(SECRET), "{}", cluster.read_log(node));
    }
}

#[test]
fn receivers_are_set_tested_and_removed() {
    let receiver = Receiver::start();
    let mut cluster = LoopbackCluster::new();
    cluster.start("n1", None);
    cluster.wait_until_ready("n1", "n1");
    assert_eq!(cluster.run_on("n1", "notify show").expect_success(), "Notifications are off\n");
    cluster.run_on("n1", "notify test").assert_error(1, &["there is no such receiver"]);
    cluster.run_on("n1", "notify set a --format json --url ftp://a").assert_error(2, &["must start with https://"]);
    let metadata = json!({"name": "quorate-notifications", "namespace": "kube-system"});
    let invalid = json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": {"a": SECRET}});
    let rejected = cluster.run_with_stdin("n1", "apply -f -", &invalid.to_string());
    rejected.assert_error_hint_optional(1, &["a receiver must be a JSON object"]);
    assert!(!rejected.stderr.contains(SECRET), "{rejected}");

    let formats = ["json", "slack", "ntfy", "teams", "discord", "telegram", "heartbeat"];
    for format in formats {
        receiver.add_to(&cluster, format);
    }
    let tested = cluster.run_on("n1", "notify test").expect_success();
    for format in formats {
        assert!(tested.contains(&format!("Receiver {format} accepted the test")), "{tested}");
        let head = receiver.requests(format).remove(0).head;
        assert!(head.contains(&format!("authorization: Bearer token-{SECRET}\r\n")), "{head}");
        assert_eq!(head.starts_with("GET "), format == "heartbeat", "{head}");
    }
    for format in ["slack", "teams", "discord", "telegram"] {
        assert!(receiver.requests(format)[0].body.contains("test notification"));
    }
    assert!(receiver.requests("ntfy")[0].head.contains("title: Cluster "));
    let table = cluster.run_on("n1", "notify show").expect_success();
    assert!(table.lines().count() == 1 + formats.len() && !table.contains(SECRET), "{table}");

    // Each heartbeat is a pass of the leader, and none may write the state.
    let version = "get secret quorate-notification-state -n kube-system -o jsonpath={.metadata.resourceVersion}";
    let before = cluster.run_on("n1", version).expect_success();
    let heartbeats = receiver.requests("heartbeat").len();
    wait_for("two more heartbeats", WAIT_TIMEOUT, || {
        ensure(receiver.requests("heartbeat").len() >= heartbeats + 2, cluster.read_log("n1"))
    });
    assert_eq!(cluster.run_on("n1", version).expect_success(), before);

    receiver.is_down.store(true, Ordering::SeqCst);
    cluster.run_on("n1", "notify test slack").assert_error(1, &["receiver slack", "status 503"]);
    for format in formats {
        let removed = cluster.run_on("n1", &format!("notify remove {format}")).expect_success();
        assert_eq!(removed, format!("Receiver {format} is removed\n"));
    }
    cluster.wait_for_output("n1", "get secrets -n kube-system", |list| !list.contains("quorate-notification-state"));
}

#[test]
fn only_outside_receivers_are_notified_through_the_proxy() {
    let (proxy, local) = (Receiver::start(), Receiver::start());
    let url = format!("http://ada:{SECRET}@{}", proxy.address);
    let variables = [("HTTPS_PROXY", url.as_str()), ("HTTP_PROXY", url.as_str()), ("NO_PROXY", "corp.test")];
    let mut cluster = LoopbackCluster::new();
    cluster.set_environment(variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into());
    cluster.start("n1", None);
    cluster.wait_until_ready("n1", "n1");
    local.add_to(&cluster, "json");
    let _ = cluster.run_on("n1", "notify set plain --format heartbeat --url http://ping.test/a?b").expect_success();
    let _ = cluster.run_on("n1", "notify test").expect_success();
    assert!(!local.requests("json").is_empty());
    let head = proxy.received.lock()[0].head.clone();
    assert!(head.starts_with("GET http://ping.test/a?b ") && head.contains("proxy-authorization: Basic "), "{head}");

    let _ = cluster.run_on("n1", &format!("notify set tls --format json --url https://{SECRET}.test")).expect_success();
    // This proxy closes each tunnel at once.
    cluster.run_on("n1", "notify test tls").assert_error(1, &["failed to connect"]);
    let connect = format!("CONNECT {SECRET}.test:443 ");
    assert!(proxy.received.lock().iter().any(|request| request.head.starts_with(&connect)));
    proxy.is_down.store(true, Ordering::SeqCst);
    let refused = cluster.run_on("n1", "notify test tls");
    refused.assert_error(1, &["refused a tunnel with status 503", "NO_PROXY"]);
    assert!(!refused.stderr.contains(SECRET), "{refused}");
}
