//! Repositories of manifests, and commits that must be refused.

use std::fs;

use quorate_tests::e2e::cluster::DevCluster;

use super::{
    LimitedUser,
    server::{GitServer, HTTPS_FLAGS, HTTPS_URL},
    wait_for_words,
};

const DATA: &str = "
apiVersion: v1
kind: Namespace
metadata: {name: archive}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: orders}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: owner}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: obsolete, namespace: archive}
";

const SECRET: &str = "{apiVersion: v1, kind: Secret, metadata: {name: login}, stringData: {password: correct-horse}}";

/// Pushes, and checks that the commit fails with these words.
fn assert_refused(cluster: &DevCluster, server: &GitServer<'_>, words: &[&str]) {
    let commit = server.push("");
    cluster.run("follow run shop").assert_error_hint_optional(1, &[words, &[commit.as_str()]].concat());
}

#[test]
fn objects_that_leave_the_repository_are_deleted_unless_data_would_go_with_them() {
    let cluster = DevCluster::single_node();
    let server = GitServer::start(&cluster);
    let recipient = cluster.run_ok("follow key shop");
    let encrypt = |text: &str, recipient: &str| {
        server.shell(&format!("echo '{text}' | age -r {} >clone/secret.yaml.age", recipient.trim()));
    };
    server.write("base/data.yaml", DATA);
    server.write(".github/workflow.yaml", "on: push");
    encrypt(SECRET, &recipient);
    server.push("");

    let printed = cluster.run(&format!("follow {}", server.ssh_url()));
    assert!(printed.stderr.contains("SHA256:"), "{printed}");
    let key = printed.expect_success().lines().find(|line| line.contains("ssh-ed25519")).unwrap().trim().to_owned();
    cluster.run("follow run shop").assert_error(1, &["Permission denied"]);
    fs::write(server.path("authorized_keys"), key).unwrap();
    let deployed = cluster.run("follow run shop");
    assert!(
        deployed.stdout.contains("secret/login created"),
        "{deployed}
{}",
        server.read("9022.log")
    );

    let owner = cluster.json("get configmap owner -n shop").unwrap()["metadata"]["uid"].clone();
    let owned = format!(
        "{{apiVersion: v1, kind: PersistentVolumeClaim, spec: {{accessModes: [ReadWriteOnce], resources: {{requests: \
         {{storage: 1Gi}}}}}}, metadata: {{name: owned, namespace: shop, ownerReferences: [{{apiVersion: v1, kind: \
         ConfigMap, name: owner, uid: {owner}}}]}}}}"
    );
    cluster.apply(&owned);
    server.write("base/data.yaml", &owned);
    assert_refused(&cluster, &server, &["ownerReferences"]);
    server.shell("rm -r clone/base");
    server.push("");
    let log = cluster.run_ok("follow run shop");
    assert!(log.contains("configmap/obsolete deleted") && log.matches("stays because").count() == 3, "{log}");
    let _ = cluster.run_ok("get -n shop pvc/orders pvc/owned configmap/owner namespace/archive");

    encrypt(SECRET, &cluster.run_ok("follow key other-team"));
    assert_refused(&cluster, &server, &["secret.yaml.age is not encrypted for this site"]);
    encrypt(&SECRET.replace("Secret", "ConfigMap").replace("stringData", "data"), &recipient);
    assert_refused(&cluster, &server, &["only Secrets"]);
    server.shell("rm clone/secret.yaml.age");
    assert_refused(&cluster, &server, &["neither compose.yaml nor manifests"]);
    let _ = cluster.run_ok("get -n shop secret/login");

    // Another key of the server, and settings that an editor has changed.
    server.shell("echo \"[10.99.0.254]:9022 $(cat user.pub)\" >wrong");
    cluster
        .run(&format!("follow {} --known-hosts-file wrong", server.ssh_url()))
        .assert_error(1, &["host key is not the recorded one"]);
    let _ = cluster.run_ok(r#"patch -n shop secret/quorate-source-shop -p {"stringData":{"a":"b"}}"#);
    wait_for_words(|| cluster.run("problems"), &["SourceUnauthorized"]);
}

#[test]
fn commit_reads_nothing_of_the_node_and_must_be_small_and_signed() {
    let cluster = DevCluster::single_node();
    let server = GitServer::start(&cluster);
    let author = LimitedUser::add(&cluster, "ci", "admin");
    server.push("");
    author.run(&format!("follow {HTTPS_URL} --ca-file ca.pem")).assert_error(1, &["wants a token"]);
    author.run(&format!("follow {HTTPS_URL} {HTTPS_FLAGS} --branch stable")).assert_error(1, &["but `main`"]);
    author.succeed(&format!("follow {HTTPS_URL} {HTTPS_FLAGS} --no-wait"));
    let _ = cluster.run_ok("follow pause shop");

    server.shell("ln -s /etc/passwd clone/link");
    for keys in [
        "env_file: /etc/passwd}}",
        "env_file: ../../../etc/passwd}}",
        "extends: {file: /etc/passwd, service: a}}}",
        "configs: [c]}}\nconfigs: {c: {file: link}}",
        "secrets: [s]}}\nsecrets: {s: {file: /proc/self/environ}}",
        "}}\ninclude: [/etc/passwd]",
    ] {
        server.write("compose.yaml", &format!("services: {{web: {{image: web, {keys}"));
        assert_refused(&cluster, &server, &["No such file"]);
    }
    server.shell("mkdir clone/deploy; mv clone/compose.yaml clone/deploy");
    assert_refused(&cluster, &server, &["deploy/compose.yaml is below it"]);
    server.shell("rm -r clone/deploy");
    server.write("compose.yaml", "services: {web: {build: .}}");
    assert_refused(&cluster, &server, &["does not run `build`", "push the image in CI"]);
    server.shell("yes | head -c 300M >clone/large");
    assert_refused(&cluster, &server, &["exceeds the limit of 256 MiB"]);
    server.shell("rm clone/large clone/compose.yaml");
    let levels = ["{k: 1}", "*a", "*b", "*c"].map(|item| [item; 10].join(","));
    let [a, b, c, d] = &levels;
    for number in 0..300 {
        let head = format!("apiVersion: example.test/v1\nkind: Widget\nmetadata: {{name: m{number}}}");
        server
            .write(&format!("many/{number}.yaml"), &format!("{head}\na: &a [{a}]\nb: &b [{b}]\nc: &c [{c}]\nd: [{d}]"));
    }
    assert_refused(&cluster, &server, &["limit of 512 MiB of memory"]);

    server.shell("cd clone; rm -r many link; git config gpg.format ssh");
    server.write("settings.yaml", "{apiVersion: v1, kind: ConfigMap, metadata: {name: settings}}");
    let _ = cluster.run_ok("follow remove shop");
    author.succeed(&format!("follow {HTTPS_URL} {HTTPS_FLAGS} --signers-file user.pub --no-wait"));
    assert_refused(&cluster, &server, &["it is not signed"]);
    server.push("-S../host");
    cluster.run("follow run shop").assert_error_hint_optional(1, &["none of the source's signers"]);
    server.push("-S../user");
    let _ = cluster.run_ok("follow run shop");
    let _ = cluster.run_ok("get configmap settings -n shop");

    server.write("foreign.yaml", "{apiVersion: v1, kind: ConfigMap, metadata: {name: x, namespace: default}}");
    server.push("-S../user");
    author.run("follow run shop").assert_error_hint_optional(1, &["forbidden"]);
    server.shell(
        "rm clone/foreign.yaml; git -C clone mv settings.yaml other.yaml; sed -i s/settings/other/ clone/other.yaml",
    );
    server.push("-S../user");
    assert!(author.succeed("follow run shop").contains("configmap/settings deleted"));
}

#[test]
fn large_file_outside_the_path_blocks_only_the_commit_that_uses_it() {
    let cluster = DevCluster::single_node();
    let server = GitServer::start(&cluster);
    server.write("deploy/settings.yaml", "{apiVersion: v1, kind: ConfigMap, metadata: {name: settings}}");
    server.shell("yes | head -c 300M >clone/large.yaml");
    server.push("");
    let _ = cluster.run_ok(&format!("follow {HTTPS_URL} {HTTPS_FLAGS} --path deploy"));
    server.shell("ln -s ../large.yaml clone/deploy");
    assert_refused(&cluster, &server, &["exceeds the limit of 256 MiB"]);
    server.shell("rm clone/deploy/large.yaml");
    server.push("");
    let _ = cluster.run_ok("follow run shop");
}
