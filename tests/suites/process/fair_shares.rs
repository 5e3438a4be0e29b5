//! One client cannot use up what all share: the audit log, the memory for request bodies, and
//! connections. With real daemons on loopback.

use std::{fs, net::SocketAddr, process::Command, sync::Arc};

use quorate_host::clock::SystemClock;
use quorate_mesh::{ANY_NODE, UserIdentity, connect_probe};
use quorate_tests::{
    e2e::{
        output::CommandOutput,
        wait::{ensure, wait_for},
    },
    loopback::{LoopbackCluster, WAIT_TIMEOUT},
};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::{TcpSocket, TcpStream},
    runtime::Runtime,
    time::timeout,
};

/// A request that every authenticated user may send.
const REVIEWS: &str = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";

/// Lets the `default` service account of `shop` read and delete Secrets.
const SECRET_ACCESS: &str = "apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: secrets, namespace: shop}
rules: [{apiGroups: [''], resources: [secrets], verbs: [get, delete]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: secrets, namespace: shop}
roleRef: {kind: Role, name: secrets}
subjects: [{kind: ServiceAccount, name: default, namespace: shop}]
";

const SMALL_AUDIT_LOG: &str = "apiVersion: v1
kind: ConfigMap
metadata: {name: quorate-security, namespace: kube-system}
data: {audit-log-maxsize: '1', audit-log-maxbackup: '2'}
";

/// Starts the member n1 with the namespace `shop`, and exports the administrator's certificate.
pub(crate) fn start() -> LoopbackCluster {
    let mut machines = LoopbackCluster::new();
    machines.start("n1", None);
    machines.wait_until_ready("n1", "n1");
    let _ = machines.run_on("n1", "create namespace shop").expect_success();
    let config = wait_for("the administrator's context", WAIT_TIMEOUT, || {
        fs::read_to_string(machines.directory().join("quorate/config.toml")).map_err(|error| error.to_string())
    });
    let config: toml::Table = config.parse().unwrap();
    let user = UserIdentity::from_pem(config["contexts"]["default"]["identity"].as_str().unwrap()).unwrap();
    for (name, pem) in ["admin.key", "admin.crt", "ca.crt"].into_iter().zip(user.to_pem_parts()) {
        fs::write(machines.directory().join(name), pem.as_bytes()).unwrap();
    }
    machines
}

/// Returns a curl command without credentials for a path on `node`.
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn curl(machines: &LoopbackCluster, node: &str, path: &str) -> Command {
    let mut command = Command::new("curl");
    command.args(["--silent", "--show-error", "--noproxy", "*", "--max-time", "180"]);
    command.args(["--connect-to", &format!("{ANY_NODE}:443:{}", machines.address(node))]);
    command.arg("--cacert").arg(machines.directory().join("ca.crt"));
    command.arg(format!("https://{ANY_NODE}{path}"));
    command
}

/// Posts an object to `node` as the administrator, and returns the response.
fn post_as_administrator(machines: &LoopbackCluster, node: &str, path: &str, object: &Value) -> Value {
    let mut command = curl(machines, node, path);
    command.arg("--key").arg(machines.directory().join("admin.key"));
    command.arg("--cert").arg(machines.directory().join("admin.crt"));
    command.args(["-H", "Content-Type: application/json", "--data-binary", "@-"]);
    let response = CommandOutput::capture(&mut command, object.to_string().as_bytes()).expect_success();
    serde_json::from_str(&response).unwrap()
}

/// Returns a new token of the `default` service account of a namespace.
pub(crate) fn token(machines: &LoopbackCluster, namespace: &str) -> String {
    machines.wait_for_output("n1", &format!("get serviceaccount default -n {namespace}"), |_| true);
    let path = format!("/api/v1/namespaces/{namespace}/serviceaccounts/default/token");
    let request = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {}});
    let response = post_as_administrator(machines, "n1", &path, &request);
    response["status"]["token"].as_str().unwrap_or_else(|| panic!("{response}")).to_owned()
}

/// Sends `count` requests for a path to n1. Their long URLs make each audit event large.
fn repeat_request(machines: &LoopbackCluster, token: &str, path: &str, count: usize) {
    let mut command = curl(machines, "n1", &format!("{path}?n=[1-{count}]&padding={}", "x".repeat(1000)));
    command.args(["--oauth2-bearer", token, "--parallel", "--parallel-max", "40"]);
    let _ = CommandOutput::capture(&mut command, b"").expect_success();
}

/// Returns the name and the contents of each file of n1's audit log.
fn audit_files(machines: &LoopbackCluster) -> Result<Vec<(String, String)>, String> {
    let mut files = Vec::new();
    for entry in fs::read_dir(machines.data_dir("n1").join("audit")).map_err(|error| error.to_string())? {
        let entry = entry.unwrap();
        // The daemon may have renamed the file since.
        let contents = fs::read_to_string(entry.path()).map_err(|error| error.to_string())?;
        files.push((entry.file_name().into_string().unwrap(), contents));
    }
    Ok(files)
}

/// Waits until one line of the audit log contains all of `parts`.
fn wait_for_event(machines: &LoopbackCluster, parts: &[&str]) {
    wait_for(&format!("an audit event with {parts:?}"), WAIT_TIMEOUT, || {
        let files = audit_files(machines)?;
        let mut lines = files.iter().flat_map(|(_, contents)| contents.lines());
        ensure(lines.any(|line| parts.iter().all(|part| line.contains(*part))), "no such event")
    });
}

/// Waits until the audit log has only `names`, with at most `max_rotated_bytes` in the rotated files.
fn wait_for_audit_files(machines: &LoopbackCluster, names: &[&str], max_rotated_bytes: usize) {
    wait_for("the audit log to be within its limits", WAIT_TIMEOUT, || {
        let files = audit_files(machines)?;
        let rotated = files.iter().filter(|(name, _)| name != "audit.log");
        let rotated_bytes: usize = rotated.map(|(_, contents)| contents.len()).sum();
        let found: Vec<&str> = files.iter().map(|(name, _)| name.as_str()).collect();
        let is_within = found.iter().all(|name| names.contains(name)) && rotated_bytes <= max_rotated_bytes;
        ensure(is_within, format!("{found:?}, with {rotated_bytes} bytes in the rotated files"))
    });
}

fn create_secret(machines: &LoopbackCluster, namespace: &str, name: &str) {
    let manifest = format!("apiVersion: v1\nkind: Secret\nmetadata: {{name: {name}, namespace: {namespace}}}\n");
    machines.apply("n1", name, &manifest);
}

fn runtime() -> Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

/// Announces a review of `size` bytes to n1, without sending it. Returns the head of the first
/// response, which has status 100 once the node is ready to read the body, and the connection.
async fn begin_upload(
    address: SocketAddr,
    token: &str,
    size: usize,
) -> (String, impl AsyncRead + AsyncWrite + Unpin + use<>) {
    let stream = TcpStream::connect(address).await.unwrap();
    let mut stream = connect_probe(stream, "n1".to_owned(), Arc::new(SystemClock::start())).await.unwrap();
    let head = format!(
        "POST {REVIEWS} HTTP/1.1\r\nhost: n1\r\nauthorization: Bearer {token}\r\ncontent-type: application/json\r\n\
         expect: 100-continue\r\ncontent-length: {size}\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    stream.flush().await.unwrap();
    let head = read_head(&mut stream).await;
    (head, stream)
}

async fn read_head(stream: &mut (impl AsyncRead + Unpin)) -> String {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(timeout(WAIT_TIMEOUT, stream.read_u8()).await.unwrap().unwrap());
    }
    String::from_utf8(head).unwrap()
}

#[test]
fn refused_requests_do_not_erase_the_audit_events_of_others() {
    let machines = start();
    let token = token(&machines, "default");
    create_secret(&machines, "default", "evidence");
    wait_for_event(&machines, &[r#""name":"evidence""#]);

    // About 70 MB of events, which is more than the log keeps by default.
    let long = "x".repeat(250);
    repeat_request(&machines, &token, &format!("/apis/{long}/v1/namespaces/{long}/{long}/{long}/{long}"), 24_000);
    create_secret(&machines, "default", "afterwards");
    wait_for_event(&machines, &[r#""name":"afterwards""#]);

    let names = ["audit.log", "audit.log.1", "audit.log.2", "audit.log.3", "audit.log.4"];
    wait_for_audit_files(&machines, &names, 50 << 20);
    wait_for_event(&machines, &[r#""name":"evidence""#]);
    wait_for_event(&machines, &[r#""verb":"summarize""#, "old events of namespace `default`", " refused"]);
}

#[test]
fn audit_settings_apply_at_once_and_allowed_reads_hide_nothing() {
    let machines = start();
    machines.apply("n1", "settings", SMALL_AUDIT_LOG);
    machines.apply("n1", "access", SECRET_ACCESS);
    for name in ["own", "victim"] {
        create_secret(&machines, "shop", name);
    }
    let token = token(&machines, "shop");

    // Each flood has about 5 MB of events.
    repeat_request(&machines, &token, "/api/v1/namespaces/shop/secrets/own", 3000);
    let mut delete = curl(&machines, "n1", "/api/v1/namespaces/shop/secrets/victim");
    delete.args(["--oauth2-bearer", &token, "--request", "DELETE", "--fail"]);
    let _ = CommandOutput::capture(&mut delete, b"").expect_success();
    repeat_request(&machines, &token, "/api/v1/namespaces/shop/secrets/own", 3000);
    create_secret(&machines, "default", "afterwards");
    wait_for_event(&machines, &[r#""name":"afterwards""#]);

    wait_for_audit_files(&machines, &["audit.log", "audit.log.1", "audit.log.2"], 3 << 20);
    wait_for_event(&machines, &[r#""verb":"summarize""#, "old events of namespace `shop`", " get secrets"]);
    wait_for_event(&machines, &[r#""name":"victim""#, r#""username":"root""#]);
    wait_for_event(&machines, &[r#""name":"victim""#, r#""verb":"delete""#, "system:serviceaccount:shop:default"]);
}

#[test]
fn idle_uploads_delay_only_their_own_namespace() {
    let machines = start();
    let address: SocketAddr = machines.address("n1").parse().unwrap();
    let shop_tokens = [token(&machines, "shop"), token(&machines, "shop")];
    let other_token = token(&machines, "default");
    let runtime = runtime();

    let mut idle = Vec::new();
    let refusal = loop {
        assert!(idle.len() < 30, "the uploads of one namespace were never refused");
        let (head, connection) = runtime.block_on(begin_upload(address, &shop_tokens[idle.len() % 2], 1_500_000));
        if !head.starts_with("HTTP/1.1 100") {
            break head;
        }
        idle.push(connection);
    };
    assert!(refusal.starts_with("HTTP/1.1 429") && refusal.contains("retry-after: 1\r\n"), "{refusal}");
    assert!(idle.len() >= 22, "a namespace that is alone gets 32 MiB, not only {} uploads", idle.len());

    let data = json!({"a": "x".repeat(100_000)});
    let config_map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "large"}, "data": data});
    let created = post_as_administrator(&machines, "n1", "/api/v1/namespaces/default/configmaps", &config_map);
    assert_eq!(created["kind"], "ConfigMap", "{created}");
    let (head, _connection) = runtime.block_on(begin_upload(address, &other_token, 1_500_000));
    assert!(head.starts_with("HTTP/1.1 100"), "{head}");

    // The node still waits for the first upload, so the others did not have to outlast it.
    let review = json!({"spec": {"resourceAttributes": {"verb": "get", "resource": "pods"}}}).to_string();
    let body = format!("{review}{}", " ".repeat(1_500_000 - review.len()));
    let head = runtime.block_on(async {
        idle[0].write_all(body.as_bytes()).await.unwrap();
        idle[0].flush().await.unwrap();
        read_head(&mut idle[0]).await
    });
    assert!(head.starts_with("HTTP/1.1 201"), "{head}");
}

#[test]
fn idle_connections_from_many_addresses_lock_nobody_out() {
    let machines = start();
    let address: SocketAddr = machines.address("n1").parse().unwrap();
    let runtime = runtime();
    // Each address stands for one pod of a tenant.
    let _idle = runtime.block_on(async {
        let mut connections = Vec::new();
        for host in 2..18_u8 {
            for _ in 0..40 {
                let socket = TcpSocket::new_v4().unwrap();
                socket.bind(SocketAddr::from(([127, 0, 0, host], 0))).unwrap();
                connections.push(socket.connect(address).await.unwrap());
            }
        }
        connections
    });
    let config_map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "small"}});
    let created = post_as_administrator(&machines, "n1", "/api/v1/namespaces/default/configmaps", &config_map);
    assert_eq!(created["kind"], "ConfigMap", "{created}");
}
