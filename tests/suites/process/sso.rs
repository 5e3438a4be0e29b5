//! Single sign-on with real daemons and identity providers on loopback.

mod background;
mod curl;
mod glewlwyd;
mod person;

use std::{fs, net::TcpStream, os::unix::fs::PermissionsExt as _, path::Path, process::Command, time::Duration};

use quorate_tests::{
    e2e::{
        output::CommandOutput,
        wait::{ensure, sleep_for, wait_for},
    },
    file_search::SECRET,
    launch::wall_clock::WallClock,
    loopback::{LoopbackCluster, WAIT_TIMEOUT},
};
use serde_json::{Value, json};

use self::{background::Background, curl::Curl, glewlwyd::Glewlwyd, person::Person};

const CLIENT_ID: &str = "quorate";

/// A command that the group `developers` may run, and its output.
const LIST: &str = "get configmaps -o name";
const LISTED: &str = "configmap/kube-root-ca.crt\n";

/// Twice the lifetime of the providers' ID tokens, in seconds.
const PAST_EXPIRY: i64 = 2 * 3600;

#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn openssl(directory: &Path, line: &str) {
    let mut command = Command::new("openssl");
    let _ = CommandOutput::capture(command.current_dir(directory).args(line.split(' ')), b"").expect_success();
}

/// Writes `tls.key` and `tls.crt` for 127.0.0.1 and `id.test`, and returns the certificate.
fn generate_certificate(directory: &Path) -> String {
    openssl(
        directory,
        "req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=provider \
         -addext subjectAltName=IP:127.0.0.1,DNS:id.test -days 2 -keyout tls.key -out tls.crt",
    );
    fs::read_to_string(directory.join("tls.crt")).unwrap()
}

/// Configures a provider, and lets the group `developers` view the namespace `default`.
fn enable_single_sign_on(cluster: &LoopbackCluster, issuer: &str, ca: &str) {
    cluster.wait_for_output("n1", "get clusterrole view -o yaml", |role| role.contains("configmaps"));
    cluster.wait_for_output("n1", LIST, |listed| listed == LISTED);
    let binding = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "RoleBinding", "metadata": {"name": "developers"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "view"},
        "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "Group", "name": "developers"}],
    });
    cluster.apply("n1", "binding", &binding.to_string());
    let data = json!({
        "oidc-issuer-url": issuer, "oidc-client-id": CLIENT_ID, "oidc-ca": ca,
        "oidc-username-claim": "email", "oidc-groups-claim": "groups",
    });
    let metadata = json!({"name": "quorate-security", "namespace": "kube-system"});
    let settings = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data});
    cluster.apply("n1", "settings", &settings.to_string());
}

/// Returns the arguments of the login command that an administrator hands out for `nodes`.
fn login_line(cluster: &LoopbackCluster, nodes: &[&str]) -> String {
    let endpoints: Vec<_> = nodes.iter().map(|node| format!("--endpoint {}", cluster.address(node))).collect();
    let printed = cluster.wait_for_output("n1", &format!("{} login --print-command", endpoints.join(" ")), |_| true);
    printed.trim_end().strip_prefix("quorate ").unwrap().to_owned()
}

/// Starts one member that trusts a new Glewlwyd.
fn member_and_provider() -> (LoopbackCluster, Glewlwyd) {
    let mut cluster = LoopbackCluster::new();
    cluster.start("n1", None);
    let provider = Glewlwyd::new();
    enable_single_sign_on(&cluster, &provider.issuer(), &provider.ca);
    (cluster, provider)
}

/// Gives a person's commands a clock of their own, which starts at the real time.
fn adjustable_clock(person: &mut Person) -> WallClock {
    let clock = WallClock::new(person.home(), "clock");
    clock.set(0).unwrap();
    person.launch.environment = clock.environment();
    clock
}

/// Returns the user as whom the cluster sees a client.
fn who_am_i(client: &Curl) -> Value {
    let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"});
    client.call("POST", "/apis/authentication.k8s.io/v1/selfsubjectreviews", &review)["status"]["userInfo"].take()
}

#[test]
fn login_gives_the_cli_and_kubectl_the_roles_of_the_users_groups() {
    let (mut cluster, provider) = member_and_provider();
    cluster.join_worker("n1", "w1");
    cluster.apply("n1", "secret", &SECRET.manifest());
    cluster.run_pod("n1", "web", "w1", &SECRET);
    let (member, worker) = (cluster.address("n1"), cluster.address("w1"));

    let mut ada = Person::new();
    let clock = adjustable_clock(&mut ada);
    ada.run(&format!("login {worker}")).assert_error(2, &["--ca-pin"]);
    ada.run(&format!("login {worker} --ca-pin {}", "0".repeat(64))).assert_error(1, &["not from the expected CA"]);
    assert_eq!(
        ada.log_in(&login_line(&cluster, &["w1"]), &provider).expect_success(),
        "Logged in as ada@example.test\nGroups: developers\nSwitched to context \"default\".\n"
    );
    for file in ["quorate/config.toml", "quorate/tokens/default.json"] {
        assert_eq!(fs::metadata(ada.home().join(file)).unwrap().permissions().mode() & 0o777, 0o600, "{file}");
    }

    for node in [&worker, &member] {
        assert_eq!(ada.run(&format!("{LIST} --endpoint {node}")).expect_success(), LISTED);
        let _ = ada.run(&format!("logs web --endpoint {node}")).expect_success();
    }
    // The provider also lists her in `system:masters`.
    for line in ["get secrets", "get configmaps -n kube-system", "token create"] {
        let refused = ada.run(&format!("{line} --endpoint {member}"));
        refused.assert_error_hint_optional(1, &["is forbidden", "User \"ada@example.test\" cannot"]);
    }
    wait_for("the audit log", WAIT_TIMEOUT, || {
        let log = fs::read_to_string(cluster.data_dir("n1").join("audit/audit.log")).unwrap_or_default();
        let parts = [r#""username":"ada@example.test""#, r#""resource":"secrets""#, "403"];
        ensure(log.lines().any(|line| parts.iter().all(|part| line.contains(part))), &log)
    });

    let (kubeconfig, token) = (ada.run("kubeconfig").expect_success(), ada.id_token());
    assert!(!kubeconfig.contains("client-key-data") && !kubeconfig.contains(&token), "{kubeconfig}");
    ada.save_kubeconfig(&kubeconfig);
    assert_eq!(ada.kubectl(LIST).expect_success(), LISTED);
    let with_token = format!("{LIST} --server https://{member} --insecure-skip-tls-verify --token {token}");
    assert_eq!(Person::new().kubectl(&with_token).expect_success(), LISTED);

    let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": token}});
    let administrator = Person::new();
    administrator.save_kubeconfig(&cluster.run_on("n1", "kubeconfig").expect_success());
    fs::write(administrator.home().join("review.json"), review.to_string()).unwrap();
    let reviewed = administrator.kubectl("create -f review.json --validate=false -o jsonpath={.status.user.username}");
    assert_eq!(reviewed.expect_success(), "ada@example.test");

    // Glewlwyd issues no ID token on refresh.
    clock.set(PAST_EXPIRY).unwrap();
    ada.run(LIST).assert_error(1, &["has expired and cannot be renewed", "run `quorate login`"]);
    clock.set(0).unwrap();

    let watch = ada.start("get configmaps --watch");
    watch.wait_for_line("kube-root-ca.crt");
    let _ = cluster.run_on("n1", "delete configmap quorate-security -n kube-system").expect_success();
    let ended = watch.finish();
    assert!(ended.code == Some(1) && ended.stderr.contains("the cluster has no identity provider"), "{ended}");
    ada.run(LIST).assert_error(1, &["the cluster has no identity provider"]);
    ada.run("login").assert_error(1, &["the cluster has no identity provider", "oidc-issuer-url"]);
}

#[test]
fn dashboard_signs_in_on_a_member_and_through_a_login() {
    let (cluster, provider) = member_and_provider();
    let session_header = |session: &Value| format!("x-quorate-session: {}", session["key"].as_str().unwrap());

    let mut browser = Curl::new(&format!("https://{}", cluster.address("n1")));
    wait_for("the offer of single sign-on", WAIT_TIMEOUT, || {
        let reply = browser.send("GET", "/dashboard/session/sso", &Value::Null);
        ensure(reply.body == r#"{"available":true}"#, format!("{reply:?}"))
    });
    let login = browser.call("POST", "/dashboard/session/sso", &Value::Null);
    let poll = || {
        // A faster client would be told to slow down.
        sleep_for(Duration::from_secs(login["interval"].as_u64().unwrap() + 1));
        browser.send("POST", "/dashboard/session/sso/poll", &login["grant"])
    };
    assert_eq!(poll().status, 202);
    provider.approve(login["userCode"].as_str().unwrap());
    let approved = poll();
    assert_eq!(approved.status, 200, "{approved:?}");
    browser.headers.push(session_header(&serde_json::from_str(&approved.body).unwrap()));
    assert_eq!(who_am_i(&browser)["groups"], json!(["developers", "system:authenticated"]));
    assert_eq!(browser.send("GET", "/api/v1/namespaces/default/secrets", &Value::Null).status, 403);

    let ada = Person::new();
    let _ = ada.log_in(&login_line(&cluster, &["n1"]), &provider).expect_success();
    let gateway = ada.start("dashboard --no-open --port 0");
    let link = gateway.wait_for_line("http://");
    let (address, code) = link.split_once("/dashboard/#/?code=").unwrap();
    let mut browser = Curl::new(&format!("http://{address}"));
    let session = browser.call("POST", "/dashboard/session", &json!({"token": code}));
    browser.headers.push(session_header(&session));
    assert_eq!(who_am_i(&browser)["username"], "ada@example.test");

    let _ = ada.run("logout").expect_success();
    let refused = browser.send("GET", "/api/v1/namespaces/default/configmaps", &Value::Null);
    assert!(refused.status == 401 && refused.body.contains("the login of context `default` is missing"), "{refused:?}");
}

#[test]
fn sessions_survive_an_outage_of_the_provider_but_not_the_withdrawal_of_their_key() {
    let mut cluster = LoopbackCluster::new();
    cluster.bootstrap();
    let mut provider = Glewlwyd::new();
    enable_single_sign_on(&cluster, &provider.issuer(), &provider.ca);
    let login = login_line(&cluster, &["n1", "n2", "n3"]);
    let (first, second) = (Person::new(), Person::new());
    let _ = first.log_in(&login, &provider).expect_success();
    let wait_for_access = |person: &Person, line: &str| {
        wait_for(&format!("`{line}` to succeed"), WAIT_TIMEOUT, || {
            let output = person.run(line);
            ensure(output.stdout == LISTED, output.to_string())
        });
    };

    provider.kill();
    cluster.kill("n1");
    wait_for_access(&first, LIST);
    cluster.start("n1", None);
    wait_for_access(&first, &format!("{LIST} --endpoint {}", cluster.address("n1")));
    let status = cluster.wait_for_output("n2", "status", |status| status.contains("oidc_keys on n1"));
    assert!(status.contains("failed to fetch the identity provider's keys"), "{status}");
    second.run(&login).assert_error(3, &["no response from", "check that the identity provider is reachable"]);

    provider.start();
    provider.rotate_key();
    let _ = second.log_in(&login, &provider).expect_success();
    for node in ["n1", "n2", "n3"] {
        let line = format!("{LIST} --endpoint {}", cluster.address(node));
        wait_for_access(&second, &line);
        first.run(&line).assert_error(1, &["not signed by any known key", "run `quorate login`"]);
    }
    let _ = first.log_in("login", &provider).expect_success();
    assert_eq!(first.run(LIST).expect_success(), LISTED);
    cluster.wait_for_output("n2", "status", |status| !status.contains("oidc_keys"));
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn concurrent_commands_use_each_refresh_token_once() {
    let mut cluster = LoopbackCluster::new();
    cluster.start("n1", None);
    let directory = tempfile::tempdir().unwrap();
    let ca = generate_certificate(directory.path());
    let script = include_str!("sso/strict_provider.py");
    let provider = Background::start(Command::new("python3").current_dir(directory.path()).args(["-c", script]));
    enable_single_sign_on(&cluster, &provider.wait_for_line("issuer "), &ca);
    let grants = || provider.output().stdout.lines().skip(1).collect::<Vec<_>>().join(" ");

    let mut bob = Person::new();
    let clock = adjustable_clock(&mut bob);
    let (login, deny) = (login_line(&cluster, &["n1"]), directory.path().join("deny"));
    fs::write(&deny, "").unwrap();
    let denied = bob.run(&login);
    denied.assert_error(1, &["the login was denied"]);
    assert!(denied.stderr.contains("the code AB") && !denied.stderr.contains('\u{1b}'), "{denied}");
    fs::remove_file(&deny).unwrap();
    assert!(bob.run(&login).expect_success().starts_with("Logged in as bob@example.test\n"));

    for (file, status) in [("id_token", 200), ("access_token", 401)] {
        let mut client = Curl::new(&format!("https://{}", cluster.address("n1")));
        let token = fs::read_to_string(directory.path().join(file)).unwrap();
        client.headers.push(format!("authorization: Bearer {token}"));
        let reply = client.send("GET", "/api/v1/namespaces/default/configmaps", &Value::Null);
        assert_eq!(reply.status, status, "{file}: {reply:?}");
    }

    for round in 1..=2 {
        clock.set(round * PAST_EXPIRY).unwrap();
        let commands = [LIST; 6].map(|line| bob.start(line));
        for command in commands {
            assert_eq!(command.finish().expect_success(), LISTED);
        }
    }
    assert_eq!(grants(), "login refresh refresh");

    assert_eq!(bob.run("logout").expect_success(), "Logged out of context \"default\".\n");
    assert_eq!(grants(), "login refresh refresh revoked");
    bob.run(LIST).assert_error(1, &["the login of context `default` is missing", "run `quorate login`"]);
}

#[test]
fn browser_login_ignores_requests_without_its_state() {
    let (cluster, provider) = member_and_provider();
    let line = format!("{} --browser", login_line(&cluster, &["n1"]));
    let printed =
        cluster.run_on("n1", &format!("--endpoint {} login --print-command --browser", cluster.address("n1")));
    assert_eq!(printed.expect_success(), format!("quorate {line}\n"));

    let mut ada = Person::new();
    // Keeps a developer's own browser closed.
    let opener = ada.home().join("xdg-open");
    std::os::unix::fs::symlink("/bin/true", opener).unwrap();
    ada.launch.environment = vec![("PATH".to_owned(), ada.home().display().to_string())];
    let login = ada.start(&line);
    let address = login.wait_for_line("Waiting for its redirect to http://");
    let _idle = TcpStream::connect(&address).unwrap();
    let browser = Curl::new("");
    for path in ["/favicon.ico", "/?code=forged&state=guessed"] {
        assert_eq!(browser.send("GET", &format!("http://{address}{path}"), &Value::Null).status, 400);
    }
    let redirect = provider.authorize(&login.wait_for_line(&format!("  {}/auth?", provider.issuer())));
    assert_eq!(browser.send("GET", &redirect, &Value::Null).status, 200, "{redirect}");
    assert!(login.finish().expect_success().starts_with("Logged in as ada@example.test\n"));
    assert_eq!(ada.run(LIST).expect_success(), LISTED);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn provider_behind_a_proxy_receives_the_client_secret() {
    let directory = tempfile::tempdir().unwrap();
    let ca = generate_certificate(directory.path());
    fs::write(directory.path().join("outside"), "").unwrap();
    let script = include_str!("sso/strict_provider.py");
    let provider = Background::start(Command::new("python3").current_dir(directory.path()).args(["-c", script]));
    let proxy = ("HTTPS_PROXY".to_owned(), provider.wait_for_line("proxy "));
    let mut cluster = LoopbackCluster::new();
    cluster.set_environment(vec![proxy.clone()]);
    cluster.start("n1", None);
    enable_single_sign_on(&cluster, &provider.wait_for_line("issuer "), &ca);

    let mut bob = Person::new();
    let clock = adjustable_clock(&mut bob);
    bob.launch.environment.push(proxy);
    let login = login_line(&cluster, &["n1"]);
    bob.run(&login).assert_error(1, &["invalid_client", "`oidc-client-secret`"]);
    let patch = json!({"data": {"oidc-client-secret": "s3cret"}});
    let patched = cluster.run_on("n1", &format!("patch configmap quorate-security -n kube-system -p {patch}"));
    assert!(patched.stderr.contains("anyone who reaches a node can read"), "{patched}");
    let _ = bob.run(&login).expect_success();
    clock.set(PAST_EXPIRY).unwrap();
    assert_eq!(bob.run(LIST).expect_success(), LISTED);
    let _ = bob.run("logout").expect_success();
    assert!(provider.output().stdout.ends_with("login\nrefresh\nrevoked\n"), "{}", provider.output());
}
