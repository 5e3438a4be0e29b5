use std::sync::Arc;

use clap::Parser as _;
use quorate_args::{Arguments, Verb};
use quorate_client::testing::{MockTransport, not_found, objects, run as run_in};
use quorate_proto::{error::Reason, kv::query::ReadConsistency, rpc::Request};
use serde_json::{Value, json};

use super::*;

type ScriptedResponses = Vec<Result<Vec<Response>, ApiError>>;

async fn run_with_transport(transport: &Arc<MockTransport>, line: &str) -> String {
    let Verb::Logs(logs) = Arguments::try_parse_from(line.split(' ')).unwrap().verb else { panic!("unexpected verb") };
    let printed = run_in(transport, async |session| run(session, logs).await).await;
    format!("$ {line}\n{printed}")
}

async fn run_command(line: &str, responses: ScriptedResponses) -> String {
    run_with_transport(&MockTransport::new(responses), line).await
}

fn log_responses(pieces: &[&'static str]) -> Result<Vec<Response>, ApiError> {
    let data = pieces.iter().map(|piece| Response::Data(Bytes::from_static(piece.as_bytes())));
    Ok(data.chain([Response::End]).collect())
}

/// A pod with the given containers. One named `setup` is an init container.
fn pod(name: &str, phase: &str, containers: &[&str]) -> Value {
    let containers = containers.iter().map(|name| json!({"name": name}));
    let (init, containers): (Vec<_>, Vec<_>) = containers.partition(|container| container["name"] == "setup");
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": "default"},
        "spec": {"initContainers": init, "containers": containers}, "status": {"phase": phase}})
}

fn owner(kind: &str, selector: &Value) -> Result<Vec<Response>, ApiError> {
    let version = if kind == "Service" { "v1" } else { "apps/v1" };
    Ok(vec![objects(&[json!({"apiVersion": version, "kind": kind,
        "metadata": {"name": "web", "namespace": "default"}, "spec": {"selector": selector}})])])
}

fn list(pods: &[Value]) -> Result<Vec<Response>, ApiError> {
    Ok(vec![objects(pods), Response::End])
}

#[tokio::test(start_paused = true)]
async fn selects_and_reports_one_pod_like_kubectl() {
    let web = || owner("Deployment", &json!({"matchLabels": {"app": "web"}}));
    let pods = || {
        list(&[pod("web-1", "Pending", &["app"]), pod("web-3", "Running", &["app"]), pod("web-2", "Running", &["app"])])
    };
    let one = |containers: &[&str]| list(&[pod("web-1", "Running", containers)]);
    let unknown = ApiError::new(Reason::BadRequest, "failed to read pod/web-1", "the pod has no container `db`")
        .hint("it has app, proxy, setup");
    insta::assert_snapshot!(
        [
            run_command("quorate logs web-1", vec![one(&["app"]), log_responses(&["one\n", "two\n"])]).await,
            run_command("quorate logs deploy/web", vec![web(), pods(), log_responses(&["one\n"])]).await,
            run_command("quorate logs rs/web", vec![web(), one(&["app"]), log_responses(&["one\n"])]).await,
            run_command("quorate logs deploy/web", vec![web(), list(&[])]).await,
            run_command("quorate logs svc/web", vec![owner("Service", &json!({}))]).await,
            run_command("quorate logs web-1", vec![one(&["setup", "app", "proxy"]), log_responses(&["one\n"])]).await,
            run_command("quorate logs web-1 -c db", vec![Ok(vec![Response::Error(unknown)])]).await,
        ]
        .join("\n")
    );
}

#[tokio::test(start_paused = true)]
async fn multiple_logs_are_prefixed_and_split_at_lines() {
    let both =
        || list(&[pod("web-1", "Running", &["setup", "app", "proxy"]), pod("web-2", "Running", &["setup", "app"])]);
    let single = || list(&[pod("web-1", "Running", &["app"]), pod("web-2", "Running", &["app"])]);
    let one = || Ok(vec![objects(&[pod("web-1", "Running", &["setup", "app", "proxy"])])]);
    let lost = ApiError::new(Reason::NotFound, "failed to read pod/web-1", "the pod runs nowhere");
    insta::assert_snapshot!(
        [
            run_command("quorate logs -l app=web", vec![single(), log_responses(&["a1\n"]), log_responses(&["b1"])])
                .await,
            run_command(
                "quorate logs -l app=web --prefix",
                vec![single(), log_responses(&["a1\na", "2\n"]), log_responses(&["b1"])]
            )
            .await,
            run_command(
                "quorate logs -l app=web --prefix -f",
                vec![single(), log_responses(&["a1\na", "2\n"]), log_responses(&["b1"])]
            )
            .await,
            run_command(
                "quorate logs -l app=web --all-containers --prefix",
                vec![
                    both(),
                    log_responses(&["s\n"]),
                    log_responses(&["a\n"]),
                    log_responses(&["p\n"]),
                    log_responses(&["s\n"]),
                    log_responses(&["b\n"])
                ]
            )
            .await,
            run_command(
                "quorate logs web-1 --all-containers",
                vec![one(), log_responses(&["s\n"]), log_responses(&["a\n"]), log_responses(&["p\n"])]
            )
            .await,
            run_command(
                "quorate logs -l app=web",
                vec![single(), Ok(vec![Response::Error(lost)]), log_responses(&["b1\n"])]
            )
            .await,
            run_command("quorate logs -l app=none", vec![list(&[])]).await,
            run_command("quorate logs -l app=web --all-containers -f --max-log-requests 4", vec![both()]).await,
        ]
        .join("\n")
    );
}

#[tokio::test(start_paused = true)]
async fn all_pods_flag_reads_every_pod_of_a_deployment() {
    let web = owner("Deployment", &json!({"matchLabels": {"app": "web"}}));
    let pods = list(&[pod("web-1", "Running", &["app"]), pod("web-2", "Running", &["app"])]);
    let line = "quorate logs deploy/web --all-pods";
    let printed = run_command(line, vec![web, pods, log_responses(&["a\n"]), log_responses(&["b\n"])]).await;
    assert_eq!(printed, format!("$ {line}\n[pod/web-1/app] a\n[pod/web-2/app] b\n"));
}

#[tokio::test(start_paused = true)]
async fn cron_job_shows_the_log_of_its_latest_run() {
    let cron_job = json!({"apiVersion": "batch/v1", "kind": "CronJob",
        "metadata": {"name": "upload", "namespace": "default", "uid": "own"}});
    let job = |name: &str, owner: &str, minute: u8| {
        let reference =
            json!({"apiVersion": "batch/v1", "kind": "CronJob", "name": "upload", "uid": owner, "controller": true});
        json!({"apiVersion": "batch/v1", "kind": "Job", "spec": {"selector": {"matchLabels": {"job-name": name}}},
            "metadata": {"name": name, "namespace": "default", "ownerReferences": [reference],
                "creationTimestamp": format!("2027-01-15T08:0{minute}:00Z")}})
    };
    let transport = MockTransport::new(vec![
        Ok(vec![objects(&[cron_job])]),
        list(&[job("earlier", "own", 1), job("foreign", "other", 3), job("latest", "own", 2)]),
        list(&[pod("latest-a", "Succeeded", &["main"])]),
        list(&[pod("earlier-a", "Running", &["main"])]),
        log_responses(&["uploaded\n"]),
    ]);
    let printed = run_with_transport(&transport, "quorate logs cronjob/upload").await;
    assert!(printed.contains("using pod/latest-a") && printed.contains("uploaded"), "{printed}");
    let requests = format!("{:?}", transport.requests());
    let position = |job: &str| requests.find(&format!("job-name={job}"));
    assert!(position("latest").unwrap() < position("earlier").unwrap(), "{requests}");
    assert_eq!(position("foreign"), None);
}

#[tokio::test(start_paused = true)]
async fn selector_defaults_to_ten_lines_per_pod() {
    for (line, tail) in [
        ("quorate logs -l app=web", Some(10)),
        ("quorate logs -l app=web --tail 3", Some(3)),
        ("quorate logs -l app=web --tail -1", None),
        ("quorate logs pod/web-1", None),
        ("quorate logs pod/web-1 --tail=0", Some(0)),
    ] {
        let transport = MockTransport::new([list(&[pod("web-1", "Running", &["app"])]), log_responses(&[])]);
        run_with_transport(&transport, line).await;
        let Some(Request::Logs(logs)) = transport.requests().pop() else { panic!("expected a logs request") };
        assert_eq!(logs.tail, tail, "{line}");
    }
}

#[tokio::test(start_paused = true)]
async fn pod_lookup_falls_back_from_stale_to_linearizable_read() {
    let lags = Ok(vec![Response::Error(not_found("pod/web-1"))]);
    let transport = MockTransport::new([lags, list(&[pod("web-1", "Running", &["app"])]), log_responses(&["one\n"])]);
    assert_eq!(run_with_transport(&transport, "quorate logs web-1").await, "$ quorate logs web-1\none\n");
    let reads = transport.requests().into_iter().filter_map(|request| match request {
        Request::Get { read, .. } => Some(read),
        _ => None,
    });
    assert_eq!(reads.collect::<Vec<_>>(), [ReadConsistency::Stale, ReadConsistency::Linearizable]);
}

#[tokio::test(start_paused = true)]
async fn flags_are_passed_in_the_request() {
    let expected = rpc::Logs {
        namespace: "default".into(),
        pod: "web-1".into(),
        container: Some("app".into()),
        follow: false,
        previous: true,
        tail: Some(3),
        since_seconds: Some(300),
        timestamps: true,
        forwarded: false,
    };
    for container in ["web-1 -c app", "web-1 app"] {
        let transport = MockTransport::new(vec![log_responses(&[])]);
        run_with_transport(&transport, &format!("quorate logs {container} -p --since 5m --timestamps --tail 3")).await;
        assert_eq!(transport.requests(), [Request::Logs(expected.clone())]);
    }
    for follow in [false, true] {
        let transport = MockTransport::new(vec![log_responses(&[])]);
        let follows = if follow { "-f" } else { "--timestamps" };
        run_with_transport(
            &transport,
            &format!("quorate logs web-1 app -p {follows} --tail 3 --since-time 2027-01-15T08:00:00Z"),
        )
        .await;
        let logs = rpc::Logs { follow, since_seconds: None, ..expected.clone() };
        assert_eq!(transport.requests(), [Request::LogsSince { logs, since: 1_800_000_000 }]);
    }
}

#[tokio::test(start_paused = true)]
async fn limit_bytes_truncates_the_output() {
    for (flags, printed) in [("0", "one\ntwo\n"), ("5", "one\nt"), ("5 -f", "one\nt"), ("9", "one\ntwo\n")] {
        let line = format!("quorate logs web-1 app --limit-bytes {flags}");
        assert_eq!(run_command(&line, vec![log_responses(&["one\n", "two\n"])]).await, format!("$ {line}\n{printed}"));
    }
}

#[tokio::test(start_paused = true)]
async fn workload_selector_includes_match_expressions() {
    let selector = json!({"matchLabels": {"app": "web"},
        "matchExpressions": [{"key": "track", "operator": "In", "values": ["canary", "stable"]}]});
    let web = list(&[pod("web-1", "Running", &["app"])]);
    let transport = MockTransport::new(vec![owner("ReplicaSet", &selector), web, log_responses(&[])]);
    run_with_transport(&transport, "quorate logs rs/web").await;
    let Request::List(selection) = &transport.requests()[1] else { panic!("pods were not listed") };
    assert_eq!(selection.labels, "app=web,track in (canary,stable)");
}

#[tokio::test(start_paused = true)]
async fn single_log_is_verbatim_and_long_lines_are_bounded() {
    let bytes: &'static [u8] = &[0xff, b'\n', 0x00, b'x'];
    let log = || -> LogStream { stream::iter([Ok(Bytes::from_static(bytes))]).boxed() };
    let mixed: Vec<_> = prefixed_lines(log(), "> ".to_owned()).try_collect().await.unwrap();
    assert_eq!(mixed.concat(), b"> \xff\n> \x00x\n");

    let endless = stream::iter(vec![Ok(Bytes::from(vec![b'x'; MAX_LINE_BYTES])); 3]).boxed();
    let cut: Vec<_> = prefixed_lines(endless, String::new()).try_collect().await.unwrap();
    assert!(cut.iter().all(|piece| piece.len() <= 2 * MAX_LINE_BYTES + 1));
    assert_eq!(cut.concat().iter().filter(|byte| **byte == b'x').count(), 3 * MAX_LINE_BYTES);

    let web = list(&[pod("web-1", "Running", &["app"])]);
    let printed = run_command("quorate logs web-1", vec![web, log_responses(&["no end of line"])]).await;
    assert_eq!(printed, "$ quorate logs web-1\nno end of line");
}
