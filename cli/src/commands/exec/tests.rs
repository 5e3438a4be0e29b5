use std::sync::Arc;

use clap::Parser as _;
use quorate_proto::{
    error::{Reason, Refusal},
    kv::query::Read,
    rpc::{Answer, Request, streaming::Input},
};
use serde_json::json;

use super::*;
use crate::{
    args::{Arguments, Verb},
    client::tests::Recorded,
    commands::attach,
    session::tests::{objects, run as run_in},
};

type Answers = Vec<Result<Vec<Answer>, Refusal>>;

/// What `exec` or `attach` prints, given what a pipe brings and what the cluster and the pod answer.
async fn typed(line: &str, stdin: &'static [u8], answers: Answers) -> String {
    asked(&Recorded::new(answers), line, stdin).await
}

async fn asked(recorded: &Arc<Recorded>, line: &str, stdin: &'static [u8]) -> String {
    let arguments = Arguments::try_parse_from(line.split(' ')).unwrap();
    let printed = run_in(recorded, async |session| match arguments.verb {
        Verb::Exec(arguments) => run(session, arguments, Keyboard::pipe(stdin)).await,
        Verb::Attach(arguments) => attach::run(session, arguments, Keyboard::pipe(stdin)).await,
        _ => panic!("another verb"),
    });
    format!("$ {line}\n{}", printed.await)
}

fn pod(hears: bool) -> Result<Vec<Answer>, Refusal> {
    let containers = json!([{"name": "app", "stdin": hears}]);
    Ok(vec![objects(&[
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web-1", "namespace": "default"},
        "spec": {"containers": containers}}),
    ])])
}

#[tokio::test]
async fn a_command_is_heard_and_its_exit_code_is_ours() {
    let wrote = |code| Ok(vec![Answer::Data("out\n".into()), Answer::Stderr("err\n".into()), Answer::Exited(code)]);
    let unknown = Refusal::new(Reason::BadRequest, "no command was run in pod/web-1", "the pod has no container `db`")
        .hint("it has app, proxy");
    let lost = Refusal::new(Reason::Timeout, "the answer did not arrive", "the connection timed out");
    insta::assert_snapshot!(
        [
            typed("quorate exec web-1 -- ls -l", b"", vec![pod(false), wrote(0)]).await,
            typed("quorate exec pod/web-1 -c app -- ls -l", b"", vec![pod(false), wrote(3)]).await,
            typed("quorate exec -t web-1 -- ls", b"", vec![pod(false), wrote(0)]).await,
            typed("quorate exec web-1 -c db -- ls", b"", vec![pod(false), Ok(vec![Answer::Refused(unknown)])]).await,
            typed("quorate exec web-1 -- ls", b"", vec![pod(false), Err(lost)]).await,
            typed("quorate exec web-1 -- ls", b"", vec![pod(false), Ok(vec![Answer::Data("half".into())])]).await,
            typed("quorate attach web-1", b"", vec![pod(false), Ok(vec![Answer::Data("out\n".into()), Answer::End])])
                .await,
            typed("quorate attach -i web-1", b"", vec![pod(false)]).await,
            typed("quorate attach -t web-1", b"", vec![pod(false), Ok(vec![Answer::End])]).await,
        ]
        .join("\n")
    );
}

#[tokio::test]
async fn a_command_of_too_many_words_is_refused_before_anybody_is_asked() {
    let printed = typed(&format!("quorate exec web-1 -- rm{}", " x".repeat(8192)), b"", Vec::new()).await;
    assert!(printed.contains("because: a command of 8193 words is beyond the limit of 8192"), "{printed}");
}

#[tokio::test]
async fn who_names_none_of_several_containers_gets_the_pods_default_and_is_told() {
    let several = |annotation: &str| {
        let annotations = json!({"kubectl.kubernetes.io/default-container": annotation});
        let containers = json!([{"name": "app"}, {"name": "proxy", "stdin": true}]);
        Ok(vec![objects(&[json!({"apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": "web-1", "namespace": "default", "annotations": annotations},
            "spec": {"initContainers": [{"name": "setup"}], "containers": containers}})])])
    };
    let told = "[stderr] Defaulted container \"app\" out of: app, proxy, setup (init)\n";
    for (line, annotation, container, told) in [
        ("quorate exec web-1 -- ls", "", "app", told),
        ("quorate exec web-1 -- ls", "proxy", "proxy", ""),
        ("quorate exec web-1 -c setup -- ls", "proxy", "setup", ""),
        ("quorate attach web-1", "", "app", told),
        ("quorate attach web-1 -i", "proxy", "proxy", ""),
    ] {
        let recorded = Recorded::new([several(annotation), Ok(vec![Answer::End])]);
        assert_eq!(asked(&recorded, line, b"").await, format!("$ {line}\n{told}"));
        let Some(Request::Connect(connect)) = recorded.requests().pop() else { panic!("nobody was connected with") };
        assert_eq!(connect.container.as_deref(), Some(container), "{line}");
    }
}

#[tokio::test]
async fn who_attaches_to_a_container_that_does_not_exist_is_told_that() {
    let unknown = Refusal::new(Reason::NotFound, "pod/web-1 was not attached to", "the pod has no container `db`");
    let answers = vec![pod(false), Ok(vec![Answer::Refused(unknown)])];
    let printed = typed("quorate attach -i web-1 -c db", b"", answers).await;
    assert!(printed.contains("because: the pod has no container `db`"), "{printed}");
}

#[tokio::test]
async fn a_pod_is_known_to_a_node_that_is_cut_off() {
    for line in ["quorate exec web-1 -- ls", "quorate attach pod/web-1"] {
        let recorded = Recorded::new([pod(false), Ok(vec![Answer::End])]);
        asked(&recorded, line, b"").await;
        let first = recorded.requests().into_iter().next();
        assert!(matches!(first, Some(Request::Get { read: Read::Stale, .. })), "{line}: {first:?}");
    }
}

#[tokio::test]
async fn what_a_pipe_brings_is_sent_whole_and_then_its_end() {
    // The pod answers nothing, so all is sent.
    let recorded = Recorded::new([pod(false)]);
    let heard = tokio::select! {
        printed = asked(&recorded, "quorate exec -i web-1 -- cat", b"\xff\0 some words\n") => panic!("{printed}"),
        heard = recorded.said(2) => heard,
    };
    assert_eq!(heard, [Input::Data(b"\xff\0 some words\n"[..].into()), Input::End]);
    let Some(Request::Connect(connect)) = recorded.requests().pop() else { panic!("nothing was run") };
    assert_eq!(connect.purpose, Purpose::Exec { command: vec!["cat".into()], stdin: true, tty: false });
}
