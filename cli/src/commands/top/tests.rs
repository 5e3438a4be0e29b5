//! What the use of pods and nodes looks like.

use quorate_proto::{
    error::Refusal,
    kv::txn::Document,
    rpc::{
        Answer,
        metrics::{Counted, Reading},
    },
};
use serde_json::{Value, json};

use crate::{
    commands::tests::{Answers, typed},
    session::tests::objects,
};

/// A container that has had `millis` of CPU time at a second.
fn counted(pod: &str, container: &str, second: u64, millis: u64, mebibytes: u64) -> Counted {
    Counted {
        id: format!("{pod}-{container}"),
        pod: format!("uid-{pod}"),
        container: container.to_owned(),
        at: second * 1_000_000,
        cpu: millis * 1000,
        memory: mebibytes << 20,
    }
}

/// What two nodes answer at a second; the third does not.
fn usage(second: u64) -> Result<Vec<Answer>, Refusal> {
    let reading = |node: &str, containers: Vec<Counted>, problem: Option<&str>| {
        let problem = problem.map(str::to_owned);
        let reading = Reading { node: node.to_owned(), incarnation: 1, containers, problem };
        Answer::Usage(Document(serde_json::to_vec(&reading).unwrap().into()))
    };
    let web = vec![counted("web-1", "app", second, 250 * second, 64), counted("web-1", "proxy", second, second, 8)];
    Ok(vec![
        reading("n1", web, None),
        reading("n2", vec![counted("web-2", "app", second, 900 * second, 32)], None),
        reading("n3", Vec::new(), Some("it did not answer within 2 s")),
    ])
}

fn listed(found: &[Value]) -> Result<Vec<Answer>, Refusal> {
    Ok(vec![objects(found), Answer::End])
}

fn pod(name: &str, node: &str) -> Value {
    let metadata = json!({"name": name, "namespace": "default", "uid": format!("uid-{name}")});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {"nodeName": node}})
}

fn node(name: &str) -> Value {
    let status = json!({"allocatable": {"cpu": "2", "memory": "1Gi"}});
    json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}, "status": status})
}

/// What is asked: a reading, the objects that are meant, another reading.
fn asked(found: &[Value]) -> Answers {
    vec![usage(1), listed(found), usage(2)]
}

#[tokio::test(start_paused = true)]
async fn what_pods_use_is_shown_as_kubectl_shows_it() {
    let pods = [pod("web-1", "n1"), pod("web-2", "n2")];
    insta::assert_snapshot!(
        [
            typed("quorate top pods", "", asked(&pods)).await,
            typed("quorate top pods --sort-by cpu", "", asked(&pods)).await,
            typed("quorate top pod web-1 --containers", "", asked(&pods[..1])).await,
            typed("quorate top po -A --containers --sort-by memory", "", asked(&pods)).await,
        ]
        .join("\n")
    );
}

#[tokio::test(start_paused = true)]
async fn pods_that_could_not_be_measured_are_accounted_for() {
    insta::assert_snapshot!(
        [
            typed("quorate top pods", "", asked(&[pod("web-1", "n1"), pod("web-3", "n3")])).await,
            typed("quorate top pods", "", asked(&[pod("new", "n1")])).await,
            typed("quorate top pod nope", "", asked(&[])).await,
        ]
        .join("\n")
    );
}

#[tokio::test(start_paused = true)]
async fn a_node_that_does_not_answer_is_not_shown_as_idle() {
    let nodes = [node("n1"), node("n2"), node("n3")];
    insta::assert_snapshot!(
        [
            typed("quorate top nodes", "", asked(&nodes)).await,
            typed("quorate top nodes --sort-by cpu", "", asked(&nodes)).await,
            typed("quorate top node nope", "", asked(&[])).await,
        ]
        .join("\n")
    );
}
