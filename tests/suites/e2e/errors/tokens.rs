//! Tests with invalid join tokens.

use std::{fs, time::Duration};

use quorate_proto::join_token::{Secret, Token};
use quorate_tests::e2e::{
    cluster::{DevCluster, WAIT_TIMEOUT},
    output::CommandOutput,
    wait::{ensure, sleep_for, wait_for},
};

use super::{assert_data_dir_empty, expect_no_change};

/// Arguments of the joining node. It listens on this machine's address on the hosts' network.
const JOINER: &str = "--listen 10.99.0.254:7500 --simulated --name n9";

/// Attempts to join with a token, and asserts that neither the cluster nor the joining node is
/// changed.
fn join_expecting_failure(cluster: &DevCluster, token: &str) -> CommandOutput {
    let data = cluster.directory().join("joiner");
    let output = expect_no_change(cluster, || {
        cluster.start_expecting_failure(None, &format!("join {token} {JOINER} --data-dir {}", data.display()))
    });
    assert_data_dir_empty(&data);
    output
}

fn create_token(cluster: &DevCluster, words: &str) -> (String, Token) {
    let text = cluster.run_ok(&format!("token create {words}")).trim().to_owned();
    let token = text.parse().unwrap();
    (text, token)
}

#[test]
fn invalid_used_revoked_expired_or_foreign_token_is_rejected() {
    let cluster = DevCluster::up();
    cluster.settle();

    let (text, token) = create_token(&cluster, "");
    let at = text.len() / 2;
    let mistyped = format!("{}{}{}", &text[..at], if &text[at..=at] == "a" { "b" } else { "a" }, &text[at + 1..]);
    join_expecting_failure(&cluster, &mistyped).assert_error(1, &["checksum mismatch", "quorate token create"]);
    join_expecting_failure(&cluster, &text[..40]).assert_error(1, &["token", "quorate token create"]);
    let guessed = Token { secret: Secret([7; 16]), ..token.clone() };
    join_expecting_failure(&cluster, &guessed.reveal()).assert_error(1, &["token"]);

    let revoked = create_token(&cluster, "");
    let _ = cluster.run_ok(&format!("token revoke {}", revoked.1.id));
    join_expecting_failure(&cluster, &revoked.0).assert_error(1, &["token"]);

    let expired = create_token(&cluster, "--ttl 1s").0;
    sleep_for(Duration::from_millis(2000));
    join_expecting_failure(&cluster, &expired).assert_error(1, &["the token expired at"]);

    // Start a second cluster.
    let (data, log) = (cluster.directory().join("other"), cluster.directory().join("other.log"));
    let start = "--simulated --name o1 --listen 127.0.0.1:7600 --advertise 127.0.0.1:7600 --data-dir";
    let other = cluster.spawn_extra_daemon(&format!("up --context other {start} {}", data.display()), &log);
    wait_for("another cluster", WAIT_TIMEOUT, || {
        let output = cluster.run("status --context other --request-timeout 1s");
        ensure(output.stdout.contains("Leader:     o1"), output.to_string())
    });
    // Bootstrapping a cluster makes it the current context, so switch back.
    let _ = cluster.run_ok("context use dev");
    let foreign: Token = cluster.run_ok("token create --context other").trim().parse().unwrap();
    let misled = Token { addresses: token.addresses, ..foreign };
    join_expecting_failure(&cluster, &misled.reveal()).assert_error(1, &["cluster"]);

    // Try to join the second cluster's node to the first cluster.
    drop(other);
    let identity = fs::read(data.join("identity.pem")).unwrap();
    let output = expect_no_change(&cluster, || {
        cluster.start_expecting_failure(None, &format!("join {text} {start} {}", data.display()))
    });
    output.assert_error(1, &["belongs to a node of cluster", "--fresh"]);
    assert_eq!(fs::read(data.join("identity.pem")).unwrap(), identity);

    // The original token is still valid, for one use.
    let (data, log) = (cluster.directory().join("n4"), cluster.directory().join("n4.log"));
    let words = format!("join {text} --listen 10.99.0.254:7501 --simulated --name n4 --data-dir {}", data.display());
    let _joined = cluster.spawn_extra_daemon(&words, &log);
    wait_for("a fourth ready node", WAIT_TIMEOUT, || {
        let output = cluster.run("get nodes");
        let ready = output.stdout.lines().any(|line| line.starts_with("n4 ") && line.contains(" Ready "));
        ensure(ready, format!("{output}\n{}", fs::read_to_string(&log).unwrap()))
    });
    cluster.settle();
    join_expecting_failure(&cluster, &text).assert_error(1, &["token"]);
}
