use std::sync::Arc;

use clap::Parser as _;
use quorate_proto::{error::Reason, kv::query::Read, rpc::Request};
use serde_json::{Value, json};

use super::*;
use crate::{
    args::{Arguments, Verb},
    client::tests::Recorded,
    session::tests::{not_found, objects, run as run_in},
};

type Answers = Vec<Result<Vec<Answer>, Refusal>>;

async fn asked(recorded: &Arc<Recorded>, line: &str) -> String {
    let Verb::Logs(logs) = Arguments::try_parse_from(line.split(' ')).unwrap().verb else { panic!("another verb") };
    let printed = run_in(recorded, async |session| run(session, logs).await).await;
    format!("$ {line}\n{printed}")
}

async fn typed(line: &str, answers: Answers) -> String {
    asked(&Recorded::new(answers), line).await
}

fn wrote(pieces: &[&'static str]) -> Result<Vec<Answer>, Refusal> {
    let data = pieces.iter().map(|piece| Answer::Data(Bytes::from_static(piece.as_bytes())));
    Ok(data.chain([Answer::End]).collect())
}

/// A pod with these containers, of which `setup` prepares it.
fn pod(name: &str, phase: &str, containers: &[&str]) -> Value {
    let containers = containers.iter().map(|name| json!({"name": name}));
    let (init, containers): (Vec<_>, Vec<_>) = containers.partition(|container| container["name"] == "setup");
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": "default"},
        "spec": {"initContainers": init, "containers": containers}, "status": {"phase": phase}})
}

fn owner(kind: &str, selector: &Value) -> Result<Vec<Answer>, Refusal> {
    let version = if kind == "Service" { "v1" } else { "apps/v1" };
    Ok(vec![objects(&[json!({"apiVersion": version, "kind": kind,
        "metadata": {"name": "web", "namespace": "default"}, "spec": {"selector": selector}})])])
}

fn list(pods: &[Value]) -> Result<Vec<Answer>, Refusal> {
    Ok(vec![objects(pods), Answer::End])
}

#[tokio::test(start_paused = true)]
async fn one_pod_of_several_is_chosen_and_named_as_kubectl_does() {
    let web = || owner("Deployment", &json!({"matchLabels": {"app": "web"}}));
    let pods = || {
        list(&[pod("web-1", "Pending", &["app"]), pod("web-3", "Running", &["app"]), pod("web-2", "Running", &["app"])])
    };
    let one = |containers: &[&str]| list(&[pod("web-1", "Running", containers)]);
    let unknown = Refusal::new(Reason::BadRequest, "pod/web-1 was not read", "the pod has no container `db`")
        .hint("it has app, proxy, setup");
    insta::assert_snapshot!(
        [
            typed("quorate logs web-1", vec![one(&["app"]), wrote(&["one\n", "two\n"])]).await,
            typed("quorate logs deploy/web", vec![web(), pods(), wrote(&["one\n"])]).await,
            typed("quorate logs rs/web", vec![web(), one(&["app"]), wrote(&["one\n"])]).await,
            typed("quorate logs deploy/web", vec![web(), list(&[])]).await,
            typed("quorate logs svc/web", vec![owner("Service", &json!({}))]).await,
            typed("quorate logs web-1", vec![one(&["setup", "app", "proxy"]), wrote(&["one\n"])]).await,
            typed("quorate logs web-1 -c db", vec![Ok(vec![Answer::Refused(unknown)])]).await,
        ]
        .join("\n")
    );
}

#[tokio::test(start_paused = true)]
async fn several_logs_are_told_apart_by_prefix_and_kept_whole_by_line() {
    let both =
        || list(&[pod("web-1", "Running", &["setup", "app", "proxy"]), pod("web-2", "Running", &["setup", "app"])]);
    let single = || list(&[pod("web-1", "Running", &["app"]), pod("web-2", "Running", &["app"])]);
    let one = || Ok(vec![objects(&[pod("web-1", "Running", &["setup", "app", "proxy"])])]);
    let lost = Refusal::new(Reason::NotFound, "pod/web-1 was not read", "the pod runs nowhere");
    insta::assert_snapshot!(
        [
            typed("quorate logs -l app=web", vec![single(), wrote(&["a1\n"]), wrote(&["b1"])]).await,
            typed("quorate logs -l app=web --prefix", vec![single(), wrote(&["a1\na", "2\n"]), wrote(&["b1"])]).await,
            typed("quorate logs -l app=web --prefix -f", vec![single(), wrote(&["a1\na", "2\n"]), wrote(&["b1"])])
                .await,
            typed(
                "quorate logs -l app=web --all-containers --prefix",
                vec![both(), wrote(&["s\n"]), wrote(&["a\n"]), wrote(&["p\n"]), wrote(&["s\n"]), wrote(&["b\n"])]
            )
            .await,
            typed(
                "quorate logs web-1 --all-containers",
                vec![one(), wrote(&["s\n"]), wrote(&["a\n"]), wrote(&["p\n"])]
            )
            .await,
            typed("quorate logs -l app=web", vec![single(), Ok(vec![Answer::Refused(lost)]), wrote(&["b1\n"])]).await,
            typed("quorate logs -l app=none", vec![list(&[])]).await,
            typed("quorate logs -l app=web --all-containers -f --max-log-requests 4", vec![both()]).await,
        ]
        .join("\n")
    );
}

#[tokio::test(start_paused = true)]
async fn all_pods_of_a_deployment_are_read_if_that_is_asked_for() {
    let web = owner("Deployment", &json!({"matchLabels": {"app": "web"}}));
    let pods = list(&[pod("web-1", "Running", &["app"]), pod("web-2", "Running", &["app"])]);
    let line = "quorate logs deploy/web --all-pods";
    let printed = typed(line, vec![web, pods, wrote(&["a\n"]), wrote(&["b\n"])]).await;
    assert_eq!(printed, format!("$ {line}\n[pod/web-1/app] a\n[pod/web-2/app] b\n"));
}

#[tokio::test(start_paused = true)]
async fn a_selection_shows_ten_lines_a_pod_unless_more_are_asked_for() {
    for (line, tail) in [
        ("quorate logs -l app=web", Some(10)),
        ("quorate logs -l app=web --tail 3", Some(3)),
        ("quorate logs -l app=web --tail -1", None),
        ("quorate logs pod/web-1", None),
        ("quorate logs pod/web-1 --tail=0", Some(0)),
    ] {
        let recorded = Recorded::new([list(&[pod("web-1", "Running", &["app"])]), wrote(&[])]);
        asked(&recorded, line).await;
        let Some(Request::Logs(logs)) = recorded.requests().pop() else { panic!("no log was asked for") };
        assert_eq!(logs.tail, tail, "{line}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_pod_is_known_to_a_node_that_is_cut_off_and_to_others_if_the_asked_one_lags_behind() {
    let lags = Ok(vec![Answer::Refused(not_found("pod/web-1"))]);
    let recorded = Recorded::new([lags, list(&[pod("web-1", "Running", &["app"])]), wrote(&["one\n"])]);
    assert_eq!(asked(&recorded, "quorate logs web-1").await, "$ quorate logs web-1\none\n");
    let reads = recorded.requests().into_iter().filter_map(|request| match request {
        Request::Get { read, .. } => Some(read),
        _ => None,
    });
    assert_eq!(reads.collect::<Vec<_>>(), [Read::Stale, Read::Linearizable]);
}

#[tokio::test(start_paused = true)]
async fn what_of_a_log_is_wanted_is_asked_for() {
    let wanted = rpc::Logs {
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
        let recorded = Recorded::new(vec![wrote(&[])]);
        asked(&recorded, &format!("quorate logs {container} -p --since 5m --timestamps --tail 3")).await;
        assert_eq!(recorded.requests(), [Request::Logs(wanted.clone())]);
    }
    for follow in [false, true] {
        let recorded = Recorded::new(vec![wrote(&[])]);
        let follows = if follow { "-f" } else { "--timestamps" };
        asked(&recorded, &format!("quorate logs web-1 app -p {follows} --tail 3 --since-time 2027-01-15T08:00:00Z"))
            .await;
        let logs = rpc::Logs { follow, since_seconds: None, ..wanted.clone() };
        assert_eq!(recorded.requests(), [Request::LogsSince { logs, since: 1_800_000_000 }]);
    }
}

#[tokio::test(start_paused = true)]
async fn of_a_log_come_no_more_bytes_than_are_asked_for() {
    for (flags, printed) in [("0", "one\ntwo\n"), ("5", "one\nt"), ("5 -f", "one\nt"), ("9", "one\ntwo\n")] {
        let line = format!("quorate logs web-1 app --limit-bytes {flags}");
        assert_eq!(typed(&line, vec![wrote(&["one\n", "two\n"])]).await, format!("$ {line}\n{printed}"));
    }
}

#[tokio::test(start_paused = true)]
async fn the_pods_of_a_workload_are_those_that_its_whole_selector_selects() {
    let selector = json!({"matchLabels": {"app": "web"},
        "matchExpressions": [{"key": "track", "operator": "In", "values": ["canary", "stable"]}]});
    let web = list(&[pod("web-1", "Running", &["app"])]);
    let recorded = Recorded::new(vec![owner("ReplicaSet", &selector), web, wrote(&[])]);
    asked(&recorded, "quorate logs rs/web").await;
    let Request::List(selection) = &recorded.requests()[1] else { panic!("pods were not listed") };
    assert_eq!(selection.labels, "app=web,track in (canary,stable)");
}

#[tokio::test(start_paused = true)]
async fn one_log_alone_is_passed_on_byte_by_byte_and_a_line_without_end_does_not_fill_the_memory() {
    let bytes: &'static [u8] = &[0xff, b'\n', 0x00, b'x'];
    let log = || -> Log { stream::iter([Ok(Bytes::from_static(bytes))]).boxed() };
    let mixed: Vec<_> = lines(log(), "> ".to_owned()).try_collect().await.unwrap();
    assert_eq!(mixed.concat(), b"> \xff\n> \x00x\n");

    let endless = stream::iter(vec![Ok(Bytes::from(vec![b'x'; LONGEST_LINE])); 3]).boxed();
    let cut: Vec<_> = lines(endless, String::new()).try_collect().await.unwrap();
    assert!(cut.iter().all(|piece| piece.len() <= 2 * LONGEST_LINE + 1));
    assert_eq!(cut.concat().iter().filter(|byte| **byte == b'x').count(), 3 * LONGEST_LINE);

    let web = list(&[pod("web-1", "Running", &["app"])]);
    let printed = typed("quorate logs web-1", vec![web, wrote(&["no end of line"])]).await;
    assert_eq!(printed, "$ quorate logs web-1\nno end of line");
}
