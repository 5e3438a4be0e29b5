//! Workers with real containers: the data plane, streaming, tokens, role changes and CA rotation.

use std::fs;

use quorate_tests::e2e::{
    cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
    pods,
    wait::{ensure, wait_for},
};

const CREDENTIALS: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

const WORKERS: [&str; 2] = ["n2", "n3"];

/// Permits the `default` service account to list pods.
const POD_READER: &str = "
apiVersion: rbac.authorization.k8s.io/v1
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

/// Returns a pod named `client-HOST` on a host, which logs `started`.
fn client(host: &str) -> String {
    format!(
        "
apiVersion: v1
kind: Pod
metadata: {{name: client-{host}, labels: {{app: client}}}}
spec:
  nodeSelector: {{kubernetes.io/hostname: {host}}}
  terminationGracePeriodSeconds: 1
  containers: [{{name: hello, image: 'shop/hello:1', command: [sh, -c, 'echo started; sleep 86400']}}]
"
    )
}

pub(crate) fn demote(cluster: &DevCluster, host: &str) {
    let _ = cluster.run_ok(&format!("--endpoint 10.99.0.1:7443 node demote {host} --timeout 3m"));
    wait_for(&format!("{host} to remove its store"), WAIT_TIMEOUT, || {
        ensure(!cluster.data_dir(host).join("store").exists(), "the store exists")
    });
}

/// Fetches the Service by name from a pod on every host, and reads that pod's log.
fn assert_pods_are_reachable(cluster: &DevCluster) {
    for host in HOSTS {
        wait_for(&format!("the Service to respond on {host}"), WAIT_TIMEOUT, || {
            let output = cluster.run(&format!("exec client-{host} -- fetch web.default.svc.cluster.local"));
            ensure(output.stdout.starts_with("hello from web-"), output.to_string())
        });
        assert_eq!(cluster.run_ok(&format!("logs client-{host}")), "started\n");
    }
}

/// Reads a file of the service account volume in the client on n2.
fn read_credential(cluster: &DevCluster, file: &str) -> Result<String, String> {
    let output = cluster.run(&format!("exec client-n2 -- cat {CREDENTIALS}/{file}"));
    ensure(output.code == Some(0), output.to_string()).map(|()| output.stdout)
}

/// Lists pods through the `kubernetes` Service from the network namespace of the client on n2, and
/// returns the HTTP status code. The image has no TLS client, so this runs the host's curl.
fn call_api(cluster: &DevCluster, token: &str) -> Result<String, String> {
    let authority = cluster.directory().join("ca.crt");
    fs::write(&authority, read_credential(cluster, "ca.crt")?).unwrap();
    let container = pods::container(cluster, "n2", "client-n2")?;
    let service = cluster.json("get service kubernetes")?;
    let url = format!("https://{}/api/v1/namespaces/default/pods", service["spec"]["clusterIP"].as_str().unwrap());
    let curl = "curl --silent --show-error --noproxy * --max-time 10 --output /dev/null --write-out %{http_code}";
    let credentials = format!("--cacert {} --oauth2-bearer {token}", authority.display());
    let output =
        pods::nsenter(pods::container_process("n2", &container)?, &format!("--net {curl} {credentials} {url}"));
    ensure(output.code == Some(0), output.to_string()).map(|()| output.stdout)
}

/// Waits until the client on n2 has a token other than `previous` that the API accepts.
fn wait_for_working_token(cluster: &DevCluster, previous: &str) -> String {
    wait_for("a new token that works", WAIT_TIMEOUT, || {
        let token = read_credential(cluster, "token")?;
        ensure(token != previous, "the token is unchanged")?;
        let code = call_api(cluster, &token)?;
        ensure(code == "200", code).map(|()| token)
    })
}

#[test]
fn worker_pods_keep_serving_through_role_changes_and_rotation() {
    let cluster = DevCluster::up();
    cluster.load_images();
    WORKERS.into_iter().for_each(|host| demote(&cluster, host));
    let on_workers = "      nodeSelector: {quorate.dev/role: worker}\n";
    cluster.apply(&[pods::deployment("web", 2) + on_workers, pods::service("web"), POD_READER.to_owned()].join("---"));
    cluster.apply(&HOSTS.map(client).join("---"));
    wait_for("the replicas on the workers", WAIT_TIMEOUT, || pods::ready(&cluster, "web", 2, &WORKERS));
    wait_for("a client on every host", WAIT_TIMEOUT, || pods::ready(&cluster, "client", 3, &HOSTS));
    assert_pods_are_reachable(&cluster);
    assert_eq!(cluster.run_ok("--endpoint 10.99.0.3:7443 exec client-n2 -- hostname"), "client-n2\n");
    wait_for_working_token(&cluster, "");
    let containers = pods::containers(&cluster);

    let _ = cluster.run_ok("--endpoint 10.99.0.1:7443 node promote n2 --timeout 3m");
    assert_pods_are_reachable(&cluster);
    demote(&cluster, "n2");
    assert_pods_are_reachable(&cluster);
    assert_eq!(pods::containers(&cluster), containers, "a role change restarted a container");

    let old_token = wait_for_working_token(&cluster, "");
    let _ = cluster.run_ok("--endpoint 10.99.0.1:7443 ca rotate --grace 0s --timeout 3m");
    wait_for_working_token(&cluster, &old_token);
    wait_for("the old token to be refused", WAIT_TIMEOUT, || {
        let code = call_api(&cluster, &old_token)?;
        ensure(code == "401", code)
    });
    assert_pods_are_reachable(&cluster);
    assert_eq!(pods::containers(&cluster), containers, "the rotation restarted a container");
}

#[test]
fn witness_votes_without_a_docker_engine() {
    let mut machines = quorate_tests::loopback::LoopbackCluster::new();
    machines.start("n1", None);
    machines.start("n2", Some(&machines.token("n1")));
    machines.start_without_engine("witness", &["join", &machines.token("n1"), "--witness"]);
    machines.wait_until_ready("n1", "witness");
    machines.wait_for_output("n1", "status", |status| status.contains("voter,witness"));
}
