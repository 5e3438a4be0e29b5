//! The threat table of `docs/reference/security.md`, with real daemons on loopback.
//!
//! The stolen backup is tested in `backup.rs`, and the leaked user credential in `users.rs`.

use std::{fs, path::Path, process::Command, sync::Arc};

use quorate_host::clock::{SystemClock, SystemRandom};
use quorate_keys::sealer::{SecretError, SecretSealer};
use quorate_mesh::{ANY_NODE, Client, ClusterKey, Identity, UserIdentity, join};
use quorate_objects::{kinds::CLUSTERS, object::Object, snapshot::Snapshot};
use quorate_proto::{
    codec::cap,
    error::Reason,
    ids::RequestId,
    join_token::Token,
    kv::{
        query::ReadConsistency,
        txn::{Document, Txn},
    },
    rpc::{Reference, Request, Response, cluster::ClusterRequest},
};
use quorate_state::cluster_config::CLUSTER;
use quorate_tests::{
    e2e::{
        output::CommandOutput,
        wait::{ensure, wait_for},
    },
    file_search::{OTHER_SECRET, SECRET, files_containing},
    launch::{self, LaunchOptions},
    loopback::{LoopbackCluster, WAIT_TIMEOUT},
};
use serde_json::{Value, json};

fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}

/// Sends a request to n1 with a node's certificate. Returns `None` if n1 rejects the connection.
fn request_as(machines: &LoopbackCluster, identity: &Identity, request: &Request) -> Option<Response> {
    block_on(async {
        let endpoints = [machines.address("n1")];
        let client = Client::connect_as_node(&endpoints, identity, Arc::new(SystemClock::start()));
        let client = client.await.ok()?;
        let mut stream = client.open().await.ok()?;
        stream.write_frame(request, cap::API).await.ok()?;
        stream.finish().ok()?;
        let response = stream.read_frame::<Response>(cap::API).await.ok()?;
        drop(stream);
        client.close().await;
        response
    })
}

/// Waits until n1 neither serves a deleted node nor renews its certificate.
fn wait_until_locked_out(machines: &LoopbackCluster, identity: &Identity) {
    wait_for("n1 to reject the deleted node", WAIT_TIMEOUT, || {
        let response = request_as(machines, identity, &Request::Status);
        ensure(matches!(response, None | Some(Response::Error(_))), format!("{response:?}"))?;
        let members = [machines.address("n1").parse().unwrap()];
        let renewal = block_on(join::renew(identity, &members, Arc::new(SystemClock::start())));
        let Err(error) = renewal else { panic!("n1 renewed the certificate of a deleted node") };
        ensure(error.reason == Reason::NotFound, error.to_string())
    });
}

#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn copy_directory(from: &Path, to: &Path) {
    let _ = CommandOutput::capture(Command::new("cp").arg("-a").args([from, to]), b"").expect_success();
}

/// Unseals the CA key in an unencrypted backup with the newest cluster key of a data directory.
fn unseal_authority(backup: &Path, data_dir: &Path) -> Result<(), SecretError> {
    let bytes = fs::read(backup).unwrap();
    let text = String::from_utf8_lossy(&bytes);
    let (_, rest) = text.split_once(r#""authority":"#).unwrap();
    let authority = serde_json::Deserializer::from_str(rest).into_iter::<Value>().next().unwrap().unwrap();
    let cluster = json!({"apiVersion": "quorate.dev/v1", "kind": "Cluster", "metadata": {"name": CLUSTER},
        "spec": {"authority": authority}});
    let (document, mut snapshot) = (Object::from_value(cluster).unwrap().to_document(), Snapshot::default());
    snapshot.commit(&Txn::new().create(CLUSTERS.key(None, CLUSTER).unwrap(), document)).unwrap();
    let key = ClusterKey::from_bytes(fs::read(data_dir.join("cluster.key")).unwrap()[..32].try_into().unwrap());
    SecretSealer::new(key, Arc::new(SystemRandom)).authority(&snapshot).map(drop)
}

#[test]
fn stolen_worker_reads_no_other_secret_and_is_locked_out() {
    let mut machines = LoopbackCluster::new();
    machines.start("n1", None);
    machines.join_worker("n1", "w1");
    machines.join_witness("n1", "witness");
    for (secret, node) in [(SECRET, "w1"), (OTHER_SECRET, "n1")] {
        machines.apply("n1", secret.name, &secret.manifest());
        machines.run_pod("n1", secret.name, node, &secret);
    }
    // A later object shows that the replicas have the Secrets, and that the search finds clear text.
    let marker = "Gy7Bt2Mx5Dn8Sc1Zh4Fp9Aw6";
    let _ = machines.run_on("n1", &format!("create configmap marker --from-literal marker={marker}")).expect_success();
    for node in ["n1", "witness"] {
        wait_for(&format!("{node} to store the marker"), WAIT_TIMEOUT, || {
            ensure(!files_containing(&machines.data_dir(node).join("store"), &[marker]).is_empty(), "not found")
        });
    }
    assert!(machines.data_dir("w1").join("view").exists());
    for secret in [SECRET, OTHER_SECRET] {
        for node in ["n1", "w1", "witness"] {
            let files = secret.files_in(&machines.data_dir(node));
            assert!(files.is_empty(), "the value of {} is in {files:?}", secret.name);
        }
    }

    let secret = Reference { kind: "secrets".into(), namespace: None, name: OTHER_SECRET.name.into() };
    let config_map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "forged"}});
    let forbidden = [
        Request::Get { object: secret, read: ReadConsistency::Linearizable },
        Request::Apply { request: RequestId(1), object: Document(config_map.to_string().into()), dry_run: false },
        Request::CreateToken { request: RequestId(2), lifetime_seconds: 60, uses: 1 },
        Request::Cluster(ClusterRequest::Promote("w1".into())),
        Request::Backup { read: ReadConsistency::Linearizable },
    ];
    let stolen = machines.identity("w1");
    for identity in [&stolen, &machines.identity("witness")] {
        assert!(matches!(request_as(&machines, identity, &Request::Status), Some(Response::Status(_))));
        for request in &forbidden {
            let response = request_as(&machines, identity, request);
            let is_forbidden = matches!(&response, Some(Response::Error(error)) if error.reason == Reason::Forbidden);
            assert!(is_forbidden, "{request:?} from a {}: {response:?}", identity.role);
        }
    }

    machines.wait_until_ready("n1", "w1");
    let _ = machines.run_on("n1", "delete node w1 --force --timeout 3m").expect_success();
    wait_until_locked_out(&machines, &stolen);
}

#[test]
fn stolen_member_opens_nothing_after_rotation() {
    let mut machines = LoopbackCluster::new();
    machines.bootstrap();
    machines.apply("n1", "secret", &SECRET.manifest());
    machines.wait_for_secret("n3", &SECRET);
    let old_token = machines.token("n1");
    let old_home = machines.directory().join("old-home");
    fs::create_dir(&old_home).unwrap();
    copy_directory(&machines.directory().join("quorate"), &old_home.join("quorate"));
    let with_old_context = |endpoint: &str| {
        let mut command = launch::command(&old_home, &LaunchOptions::default()).unwrap();
        CommandOutput::capture(command.args(["--endpoint", endpoint, "get", "secrets", "--request-timeout", "5s"]), b"")
    };
    let _ = with_old_context(&machines.address("n1")).expect_success();
    machines.kill("n3");
    let stolen = machines.data_dir("n3-copy");
    copy_directory(&machines.data_dir("n3"), &stolen);

    machines.wait_for_output("n1", "delete node n3 --force --ignore-not-found --timeout 3m", |_| true);
    machines.wait_for_output("n1", "ca rotate --grace 0s --timeout 3m", |output| output.contains("Rotated the CA"));
    machines.apply("n1", "other", &OTHER_SECRET.manifest());

    for endpoint in ["n1", "n2"].map(|node| machines.address(node)) {
        wait_for("the old context to be refused", WAIT_TIMEOUT, || {
            let output = with_old_context(&endpoint);
            ensure(output.code != Some(0) && output.stderr.contains("certificate"), output.to_string())
        });
        let _ = machines.run(&["--endpoint", &endpoint, "get", "secrets"]).expect_success();
    }
    machines.start("thief", Some(&old_token));
    let log = machines.wait_for_failure("thief");
    assert!(log.contains("join the cluster"), "{log}");

    wait_until_locked_out(&machines, &machines.identity("n3-copy"));
    machines.start_with("n3-copy", &["up", "--log", "info,quorate_node::daemon=debug"]);
    machines.wait_for_log("n3-copy", &["the cluster has no node with ID"]);
    let read = machines.run_on("n3-copy", &format!("get secret {} --stale --request-timeout 5s", OTHER_SECRET.name));
    assert_ne!(read.code, Some(0), "{read}");
    assert_eq!(machines.run_on("n1", "get nodes -o name").expect_success(), "node/n1\nnode/n2\n");

    let backup = machines.directory().join("after.backup");
    let _ = machines.run_on("n1", &format!("backup save {}", backup.display())).expect_success();
    unseal_authority(&backup, &machines.data_dir("n1")).unwrap();
    assert!(matches!(unseal_authority(&backup, &stolen), Err(SecretError::Sealed { .. })));
}

#[test]
fn leaked_join_token_admits_no_node_once_revoked() {
    let mut machines = LoopbackCluster::new();
    machines.start("n1", None);
    let text = machines.wait_for_output("n1", "token create --worker --uses 5", |token| token.starts_with("QRT1"));
    let text = text.trim();
    // A witness would receive the whole store.
    machines.start_with("witness", &["join", text, "--witness"]);
    let log = machines.wait_for_failure("witness");
    assert!(log.contains("the token admits only workers"), "{log}");

    let token: Token = text.parse().unwrap();
    let _ = machines.run_on("n1", &format!("token revoke {}", token.id)).expect_success();
    machines.start("thief", Some(text));
    let log = machines.wait_for_failure("thief");
    assert!(log.contains("the token is not known to the cluster"), "{log}");
    assert_eq!(machines.run_on("n1", "get nodes -o name").expect_success(), "node/n1\n");
}

/// Permits the `default` service account to list pods, and nothing else.
const POD_READER: &str = "apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: reader}
rules: [{apiGroups: [''], resources: [pods], verbs: [list]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: reader}
roleRef: {kind: Role, name: reader}
subjects: [{kind: ServiceAccount, name: default}]
";

/// Requests a path in the `default` namespace from n1 with curl. Returns the status code and body.
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn https(machines: &LoopbackCluster, path: &str, options: &[&str]) -> (String, String) {
    let mut command = Command::new("curl");
    command.args(["--silent", "--show-error", "--noproxy", "*", "--max-time", "60", "--write-out", "\n%{http_code}"]);
    command.args(["--connect-to", &format!("{ANY_NODE}:443:{}", machines.address("n1"))]);
    command.arg("--cacert").arg(machines.directory().join("ca.crt")).args(options);
    command.arg(format!("https://{ANY_NODE}/api/v1/namespaces/default/{path}"));
    let output = CommandOutput::capture(&mut command, b"").expect_success();
    let (body, code) = output.rsplit_once('\n').unwrap();
    (code.to_owned(), body.to_owned())
}

/// Requests a token that is bound to a pod, like the one in its volume, as the administrator.
fn pod_token(machines: &LoopbackCluster, pod: &str) -> String {
    let config: toml::Table =
        fs::read_to_string(machines.directory().join("quorate/config.toml")).unwrap().parse().unwrap();
    let user = UserIdentity::from_pem(config["contexts"]["default"]["identity"].as_str().unwrap());
    let paths = ["admin.key", "admin.crt", "ca.crt"].map(|name| machines.directory().join(name).display().to_string());
    for (path, pem) in paths.iter().zip(user.unwrap().to_pem_parts()) {
        fs::write(path, pem.as_bytes()).unwrap();
    }
    let request = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest",
        "spec": {"boundObjectRef": {"apiVersion": "v1", "kind": "Pod", "name": pod}}})
    .to_string();
    let options = ["--key", &paths[0], "--cert", &paths[1], "-H", "Content-Type: application/json", "--data", &request];
    let (code, body) = https(machines, "serviceaccounts/default/token", &options);
    assert_eq!(code, "201", "{body}");
    serde_json::from_str::<Value>(&body).unwrap()["status"]["token"].as_str().unwrap().to_owned()
}

#[test]
fn compromised_pod_is_limited_by_rbac_and_loses_its_token() {
    let mut machines = LoopbackCluster::new();
    machines.start("n1", None);
    machines.apply("n1", "reader", POD_READER);
    machines.apply("n1", "secret", &SECRET.manifest());
    machines.run_pod("n1", "web", "n1", &SECRET);
    let token = pod_token(&machines, "web");
    let status_of = |path: &str| https(&machines, path, &["--oauth2-bearer", &token]).0;
    assert_eq!(["pods", "secrets/db", "configmaps"].map(status_of), ["200", "403", "403"]);

    let _ = machines.run_on("n1", "delete pod web").expect_success();
    // A pod of the same name has another UID, so it does not revive the token.
    machines.run_pod("n1", "web", "n1", &SECRET);
    wait_for("the token to be refused", WAIT_TIMEOUT, || {
        let code = status_of("pods");
        ensure(code == "401", code)
    });
}
