//! Tests of pods that call the API with their service account.

use std::{fs, process::Command};

use quorate_tests::e2e::{
    cluster::{DevCluster, WAIT_TIMEOUT},
    output::CommandOutput,
    wait::{ensure, wait_for},
};

const CREDENTIALS: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// A pod on n2 that may only list pods. It runs the host's `kubectl`, which may be dynamically linked.
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn manifest() -> String {
    let kubectl = CommandOutput::capture(Command::new("sh").args(["-c", "command -v kubectl"]), b"").expect_success();
    let kubectl = fs::canonicalize(kubectl.trim()).unwrap();
    let libraries = ["/lib", "/lib64"].into_iter().filter_map(|path| Some((path, fs::canonicalize(path).ok()?)));
    let (mut mounts, mut volumes) = (String::new(), String::new());
    for (index, (target, source)) in libraries.chain([("/bin/kubectl", kubectl)]).enumerate() {
        mounts += &format!("{{name: host-{index}, mountPath: {target}, readOnly: true}}, ");
        volumes += &format!("{{name: host-{index}, hostPath: {{path: {}}}}}, ", source.display());
    }
    format!(
        "
apiVersion: v1
kind: ServiceAccount
metadata: {{name: reader}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{name: reader}}
rules: [{{apiGroups: [''], resources: [pods], verbs: [list]}}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{name: reader}}
roleRef: {{kind: Role, name: reader}}
subjects: [{{kind: ServiceAccount, name: reader}}]
---
apiVersion: v1
kind: Pod
metadata: {{name: client}}
spec:
  serviceAccountName: reader
  nodeSelector: {{kubernetes.io/hostname: n2}}
  terminationGracePeriodSeconds: 1
  securityContext: {{runAsUser: 65534}}
  containers: [{{name: client, image: 'shop/hello:1', workingDir: /tmp, volumeMounts: [{mounts}]}}]
  volumes: [{volumes}]
"
    )
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn docker_pod_calls_the_api_with_a_least_privilege_role() {
    let cluster = DevCluster::up();
    cluster.load_images();
    cluster.apply(&manifest());
    let _ = cluster.run_ok("wait pod/client --for=condition=Ready --timeout=120s");
    let kubectl = |words: &str| cluster.run(&format!("exec client -- kubectl {words}"));
    assert_eq!(kubectl("get pods -o name").expect_success(), "pod/client\n");
    let refused = kubectl("get secrets");
    let because = r#"User "system:serviceaccount:default:reader" cannot list resource "secrets""#;
    assert!(refused.code == Some(1) && refused.stderr.contains(because), "{refused}");

    let token = cluster.run_ok(&format!("exec client -- cat {CREDENTIALS}/token"));
    let by_name =
        format!("-s https://kubernetes.default.svc --certificate-authority {CREDENTIALS}/ca.crt --token {token}");
    assert_eq!(kubectl(&format!("{by_name} get pods -o name")).expect_success(), "pod/client\n");
    let listeners = cluster.exec_on("n2", "ss -Hltn sport = :443").expect_success();
    assert_eq!(listeners, "", "port 443 must stay free for web servers on the node");
    wait_for("the refusal in the audit log of the pod's node", WAIT_TIMEOUT, || {
        let log = fs::read_to_string(cluster.data_dir("n2").join("audit/audit.log")).unwrap_or_default();
        ensure(log.contains("system:serviceaccount:default:reader"), log)
    });

    // Another node verifies the token, and has its address in its serving certificate.
    let authority = cluster.directory().join("ca.crt");
    fs::write(&authority, cluster.run_ok(&format!("exec client -- cat {CREDENTIALS}/ca.crt"))).unwrap();
    let on_n3 = || {
        let mut command = Command::new("kubectl");
        command.args(["--kubeconfig", "/dev/null", "-s", "https://10.99.0.3:7443", "--token", &token]);
        command.arg("--certificate-authority").arg(&authority).args([
            "get",
            "--raw",
            "/api/v1/namespaces/default/pods",
        ]);
        CommandOutput::capture(&mut command, b"")
    };
    assert!(on_n3().expect_success().contains("PodList"));
    let _ = cluster.run_ok("delete pod client");
    wait_for("the token's revocation", WAIT_TIMEOUT, || {
        let output = on_n3();
        ensure(output.stderr.contains("You must be logged in"), output.to_string())
    });
}
