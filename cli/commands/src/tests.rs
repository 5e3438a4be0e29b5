//! Output and exit code tests for the commands that modify or watch objects, and shared test
//! fixtures.

use std::sync::Arc;

use clap::{CommandFactory as _, Parser as _};
use quorate_args::{Arguments, Verb, with_grouped_help};
use quorate_client::testing::{MockTransport, changed, document, not_found, objects, run as run_in, table};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::{
        ChangeKind, EventKind, Response, TokenInfo,
        write::{Patch, PatchType, WriteOperation},
    },
};
use serde_json::{Value, json};

use crate::{
    apply::{self, WriteMode},
    dispatch,
};

pub(crate) type ScriptedResponses = Vec<Result<Vec<Response>, ApiError>>;

/// Returns the responses that tell `drain` or `leave` that no workload has a host path.
pub(crate) fn no_bind_mounts() -> ScriptedResponses {
    vec![Ok(vec![objects(&[]), Response::End]); 5]
}

/// Runs a command line with the given standard input and scripted responses, and returns its
/// output.
pub(crate) async fn run_command(line: &str, stdin: &str, responses: ScriptedResponses) -> String {
    run_with_transport(&MockTransport::new(responses), line, stdin).await
}

/// Like `run_command`, with an existing transport.
pub(crate) async fn run_with_transport(transport: &Arc<MockTransport>, line: &str, stdin: &str) -> String {
    let arguments = Arguments::try_parse_from(line.split(' ')).unwrap();
    let printed = run_in(transport, async |session| {
        session.named_namespace = arguments.global.namespace;
        dispatch::run(session, arguments.verb, &mut stdin.as_bytes()).await
    })
    .await;
    format!("$ {line}\n{printed}")
}

fn web() -> Value {
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web", "namespace": "default", "uid": "u1"},
        "spec": {"selector": {"matchLabels": {"app": "web"}}}})
}

const CONFIG_MAP: &str = "apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: shop\ndata:\n  greeting: hello\n";

#[tokio::test(start_paused = true)]
async fn apply_reports_the_result_for_each_object() {
    let shop = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "shop", "namespace": "default"}});
    let invalid = ApiError::new(Reason::Invalid, "failed to apply configmap/shop", "`metadata.name` is too long")
        .hint("at most 253 characters");
    let no_quorum = ApiError::new(Reason::Unavailable, "failed to apply configmap/shop", "there is no leader");
    let oversized = CONFIG_MAP.replace("hello", &"x".repeat(2 << 20));
    insta::assert_snapshot!(
        [
            run_command("quorate apply -f -", CONFIG_MAP, vec![changed(ChangeKind::Created, &shop)]).await,
            run_command("quorate apply -f -", CONFIG_MAP, vec![changed(ChangeKind::Configured, &shop)]).await,
            run_command("quorate apply -f - --dry-run", CONFIG_MAP, vec![changed(ChangeKind::Unchanged, &shop)]).await,
            run_command("quorate apply -f -", CONFIG_MAP, vec![Ok(vec![Response::Error(invalid)])]).await,
            run_command("quorate apply -f -", CONFIG_MAP, vec![Err(no_quorum); 20]).await,
            run_command(
                "quorate apply -f - -n other",
                &CONFIG_MAP.replace("name: shop", "name: shop\n  namespace: mine"),
                vec![]
            )
            .await,
            run_command("quorate apply -f -", &CONFIG_MAP.replace("\ndata:", "\ndate:"), vec![]).await,
            run_command("quorate apply -f -", "", vec![]).await,
            run_command("quorate apply -f /nowhere/web.yaml", "", vec![]).await,
            run_command("quorate apply -f -", &oversized, vec![]).await,
        ]
        .join("\n")
    );
}

#[tokio::test(start_paused = true)]
async fn apply_sorts_objects_in_dependency_order() {
    let service = "apiVersion: v1\nkind: Service\nmetadata:\n  name: web\nspec:\n  ports:\n  - port: 80\n";
    let namespace = "apiVersion: v1\nkind: Namespace\nmetadata:\n  name: shop\n";
    let text = format!("{service}---\n{CONFIG_MAP}---\n{namespace}");
    let transport = MockTransport::new(vec![changed(ChangeKind::Created, &web()); 3]);
    let Verb::Apply(arguments) = Arguments::try_parse_from(["quorate", "apply", "-f", "-"]).unwrap().verb else {
        panic!()
    };
    run_in(&transport, async |session| apply::run(session, WriteMode::Apply, arguments, &mut text.as_bytes()).await)
        .await;
    let kinds: Vec<_> = transport
        .writes()
        .into_iter()
        .map(|operation| match operation {
            WriteOperation::Apply(object) => quorate_client::output::decode_object(&object).unwrap().kind().to_owned(),
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(kinds, ["Namespace", "ConfigMap", "Service"]);
}

#[tokio::test(start_paused = true)]
async fn apply_converts_old_api_versions() {
    let scaler = json!({
        "apiVersion": "autoscaling/v1", "kind": "HorizontalPodAutoscaler", "metadata": {"name": "web"},
        "spec": {"scaleTargetRef": {"kind": "Deployment", "name": "web"}, "maxReplicas": 3, "targetCPUUtilizationPercentage": 50},
    });
    let transport = MockTransport::new([changed(ChangeKind::Created, &web())]);
    run_with_transport(&transport, "quorate apply -f -", &scaler.to_string()).await;
    let [WriteOperation::Apply(object)] = &transport.writes()[..] else { panic!("unexpected requests") };
    let sent = quorate_client::output::decode_object(object).unwrap();
    assert_eq!(sent.api_version(), "autoscaling/v2");
    assert_eq!(sent.at(&["spec", "metrics"]).unwrap()[0]["resource"]["target"]["averageUtilization"], 50);
}

#[tokio::test(start_paused = true)]
async fn create_supports_generate_name_and_replace_reports_replaced() {
    let shop = |name: &str| json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}});
    let transport = MockTransport::new([changed(ChangeKind::Created, &shop("shop-x7k2p"))]);
    let printed =
        run_with_transport(&transport, "quorate create -f -", &CONFIG_MAP.replace("name: shop", "generateName: shop-"))
            .await;
    assert_eq!(printed, "$ quorate create -f -\nconfigmap/shop-x7k2p created\n");
    let [WriteOperation::Create(object)] = &transport.writes()[..] else { panic!("unexpected requests") };
    assert_eq!(
        quorate_client::output::decode_object(object).unwrap().text(&["metadata", "generateName"]),
        Some("shop-")
    );

    let transport = MockTransport::new([changed(ChangeKind::Configured, &shop("shop"))]);
    let printed = run_with_transport(&transport, "quorate replace -f -", CONFIG_MAP).await;
    assert_eq!(printed, "$ quorate replace -f -\nconfigmap/shop replaced\n");
    assert!(matches!(&transport.writes()[..], [WriteOperation::Replace(_)]));
}

#[tokio::test(start_paused = true)]
async fn server_warnings_are_printed_once() {
    let service =
        "apiVersion: v1\nkind: Service\nmetadata:\n  name: web\nspec:\n  ports:\n  - port: 80\n    appProtocol: http\n";
    let of_field = "`spec.ports[0].appProtocol` is stored but not honoured: connections are forwarded unchanged, \
        regardless of the application protocol";
    let object = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"}});
    let warned = |warnings: &[&str]| {
        let warnings = warnings.iter().map(|warning| (*warning).to_owned()).collect();
        Ok(vec![Response::Changed { change: ChangeKind::Configured, object: document(&object), warnings }])
    };
    let printed = run_command("quorate apply -f -", service, vec![warned(&[of_field, "something else"])]).await;
    assert_eq!(
        printed,
        format!(
            "$ quorate apply -f -\nservice/web configured\n[stderr] warning: stdin:8: {of_field}\n[stderr] warning: stdin:1: something else\n"
        )
    );
    let printed = run_command("quorate label svc web a=b --overwrite", "", vec![warned(&["something"])]).await;
    assert!(printed.ends_with("service/web labeled\n[stderr] warning: something\n"), "{printed}");
}

#[tokio::test(start_paused = true)]
async fn delete_waits_for_removal() {
    let gone = || Ok(vec![Response::Error(not_found("deployment.apps/web"))]);
    let present = || Ok(vec![objects(&[web()])]);
    let mut another = web();
    another["metadata"]["uid"] = json!("u2");
    insta::assert_snapshot!(
        [
            run_command(
                "quorate delete deploy web",
                "",
                vec![changed(ChangeKind::Deleted, &web()), present(), present(), gone()]
            )
            .await,
            run_command(
                "quorate delete deploy web",
                "",
                vec![changed(ChangeKind::Deleted, &web()), Ok(vec![objects(&[another])])]
            )
            .await,
            run_command("quorate delete deploy web --wait=false", "", vec![changed(ChangeKind::Deleted, &web())]).await,
            run_command(
                "quorate delete deploy web --timeout 1s",
                "",
                [vec![changed(ChangeKind::Deleted, &web())], vec![present(); 9]].concat()
            )
            .await,
            run_command("quorate delete deploy web", "", vec![gone()]).await,
            run_command("quorate delete deploy web --ignore-not-found", "", vec![gone()]).await,
            run_command("quorate delete deploy", "", vec![]).await,
            run_command("quorate delete -f - --wait=false", CONFIG_MAP, vec![changed(ChangeKind::Deleted, &web())])
                .await,
        ]
        .join("\n")
    );
}

#[tokio::test(start_paused = true)]
async fn delete_ignores_selected_objects_removed_with_their_owner() {
    let mut set = web();
    set["kind"] = json!("ReplicaSet");
    let list = |object: Value| Ok(vec![objects(&[object]), Response::End]);
    let gone = || Ok(vec![Response::Error(not_found("replicaset.apps/web"))]);
    let responses = vec![list(web()), list(set), changed(ChangeKind::Deleted, &web()), gone(), gone()];
    let printed = run_command("quorate delete deploy,rs -l app=web", "", responses).await;
    assert_eq!(printed, "$ quorate delete deploy,rs -l app=web\ndeployment.apps/web deleted\n");
}

#[tokio::test(start_paused = true)]
async fn empty_selection_prints_no_resources_found() {
    for (line, suffix) in [
        ("quorate delete pods -l app=none", " in default namespace."),
        ("quorate delete pods -l app=none -A", ""),
        ("quorate label pods -l app=none tier=front", " in default namespace."),
        ("quorate label nodes -l zone=none tier=front", ""),
        ("quorate drain -l zone=none", ""),
    ] {
        let printed = run_command(line, "", vec![Ok(vec![Response::End])]).await;
        assert_eq!(printed, format!("$ {line}\n[stderr] No resources found{suffix}\n"));
    }
}

#[tokio::test(start_paused = true)]
async fn deleting_all_objects_requires_all_flag() {
    let pod = |space: &str| json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web", "namespace": space}});
    let both = Ok(vec![objects(&["default", "shop"].map(pod)), Response::End]);
    let gone = || changed(ChangeKind::Deleted, &pod("default"));
    let transport = MockTransport::new([both, gone(), gone()]);
    let printed = run_with_transport(&transport, "quorate delete pods --all -A --wait=false", "").await;
    assert!(printed.ends_with("\npod/web deleted\npod/web deleted\n"), "{printed}");
    let namespaces = transport.writes().into_iter().filter_map(|operation| match operation {
        WriteOperation::Delete(object, _) => object.namespace,
        _ => None,
    });
    assert_eq!(namespaces.collect::<Vec<_>>(), ["default", "shop"]);
    for (what, subject) in [
        ("pods", "pods"),
        ("pods -A", "pods"),
        ("pod web -A", "objects"),
        ("pod web --all", "objects"),
        ("pod web -l app=web", "objects"),
    ] {
        let output = run_command(&format!("quorate delete {what}"), "", vec![]).await;
        assert!(output.contains(&format!("\nerror: failed to delete {subject}\n")), "{output}");
        assert!(output.ends_with("[exit code 2]\n"), "{output}");
    }
}

#[tokio::test(start_paused = true)]
async fn zero_grace_period_requires_force() {
    for (flags, grace) in [
        ("--wait=false", None),
        ("--wait=false --grace-period=5", Some(5)),
        ("--wait=false --grace-period=0", Some(1)),
        ("--wait=false --now", Some(1)),
        ("--wait=false --force", Some(0)),
        ("--wait=false --force --grace-period=0", Some(0)),
    ] {
        let transport = MockTransport::new([changed(ChangeKind::Deleted, &web())]);
        run_with_transport(&transport, &format!("quorate delete pod web {flags}"), "").await;
        let [WriteOperation::Delete(_, options)] = &transport.writes()[..] else { panic!("unexpected requests") };
        assert_eq!(options.grace_seconds, grace, "{flags}");
    }
    let output = run_command("quorate delete pod web --force --grace-period=5", "", vec![]).await;
    assert!(output.contains("\n  because: --force requires a grace period of 0\n"), "{output}");
}

#[tokio::test(start_paused = true)]
async fn force_delete_is_repeated_if_node_does_not_confirm() {
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web", "uid": "u1"}});
    let present = Ok(vec![objects(std::slice::from_ref(&pod))]);
    let warnings = vec!["it may run on".to_owned()];
    let forgotten = Response::Changed { change: ChangeKind::Deleted, object: document(&pod), warnings };
    let gone = Response::Error(not_found("pod/web"));
    let repeated = vec![Ok(vec![forgotten]), Ok(vec![gone])];
    // Five seconds of polling, every 200 ms.
    let responses = [vec![changed(ChangeKind::Deleted, &pod)], vec![present; 26], repeated].concat();
    let printed = run_command("quorate delete pod web --force", "", responses).await;
    let expected = "pod/web deleted\n[stderr] warning: it may run on\n";
    assert_eq!(printed, format!("$ quorate delete pod web --force\n{expected}"));
}

#[tokio::test(start_paused = true)]
async fn scale_and_cordon_report_their_results() {
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}});
    let missing = Ok(vec![Response::Error(not_found("node/n9"))]);
    insta::assert_snapshot!(
        [
            run_command("quorate scale deploy/web --replicas 5", "", vec![changed(ChangeKind::Configured, &web())])
                .await,
            run_command("quorate scale deploy --replicas 5", "", vec![]).await,
            run_command("quorate cordon n1 n9", "", vec![changed(ChangeKind::Configured, &node), missing]).await,
            run_command("quorate cordon n1", "", vec![changed(ChangeKind::Unchanged, &node)]).await,
            run_command("quorate uncordon n1", "", vec![changed(ChangeKind::Configured, &node)]).await,
            run_command("quorate uncordon n1", "", vec![changed(ChangeKind::Unchanged, &node)]).await,
        ]
        .join("\n")
    );
}

#[tokio::test(start_paused = true)]
async fn cordon_patches_only_unschedulable() {
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}});
    for (line, patch) in [
        ("quorate cordon n1", r#"{"spec":{"unschedulable":true}}"#),
        ("quorate uncordon n1", r#"{"spec":{"unschedulable":null}}"#),
    ] {
        let transport = MockTransport::new(vec![changed(ChangeKind::Configured, &node)]);
        run_with_transport(&transport, line, "").await;
        let [WriteOperation::Patch(object, Patch { patch_type: PatchType::Merge, body: sent, .. })] =
            &transport.writes()[..]
        else {
            panic!("unexpected requests")
        };
        assert_eq!((object.name.as_str(), &object.namespace, sent.0.as_ref()), ("n1", &None, patch.as_bytes()));
    }
}

#[tokio::test(start_paused = true)]
async fn simulated_cluster_note_is_printed_once() {
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a", "namespace": "default"}});
    let rows = || Ok(vec![table(&["NAME", "READY"], &[&["a", "1/1"]]), Response::End]);
    let list = || Ok(vec![objects(std::slice::from_ref(&pod)), Response::End]);
    let event = json!({"apiVersion": "v1", "kind": "Event", "metadata": {"name": "a.1", "namespace": "default"},
        "reason": "Started", "lastTimestamp": "2027-01-01T11:59:50Z", "involvedObject": {"kind": "Pod", "name": "a"}});
    let events = || Ok(vec![objects(std::slice::from_ref(&event)), Response::End]);
    let none = || Ok(vec![objects(&[]), Response::End]);
    let expected = Ok(vec![Response::Event { kind: EventKind::Added, object: document(&event) }, Response::End]);
    let mut printed = Vec::new();
    for (line, responses) in [
        ("quorate get pods", vec![rows()]),
        ("quorate get pods,svc", vec![rows(), rows()]),
        ("quorate get pods -w", vec![rows()]),
        ("quorate get pods -o name", vec![list()]),
        ("quorate describe pods", vec![list(), none()]),
        ("quorate events", vec![events()]),
        ("quorate events -w", vec![expected]),
    ] {
        let rendered = run_with_transport(&MockTransport::new(responses.clone()).simulated(), line, "").await;
        let noted =
            rendered.lines().filter(|line| *line == "[stderr] note: pods of this cluster are simulated").count();
        assert_eq!(noted, 1, "{rendered}");
        let real = run_with_transport(&MockTransport::new(responses), line, "").await;
        assert!(!real.contains("simulated"), "{real}");
        printed.push(rendered);
    }
    insta::assert_snapshot!(printed[0]);
}

#[tokio::test(start_paused = true)]
async fn events_are_shown_oldest_first() {
    let event = |name: &str, reason: &str, last: &str| {
        json!({"apiVersion": "v1", "kind": "Event", "metadata": {"name": format!("{name}.{reason}"), "namespace": "default"},
            "type": "Normal", "reason": reason, "message": format!("{reason} it"), "lastTimestamp": last,
            "involvedObject": {"kind": "Pod", "name": name, "namespace": "default"}})
    };
    let both =
        || vec![event("web-1", "Started", "2027-01-01T11:59:50Z"), event("web-2", "Pulled", "2027-01-01T11:00:00Z")];
    let list = || Ok(vec![objects(&both()), Response::End]);
    let mut watched: Vec<_> =
        both().iter().map(|event| Response::Event { kind: EventKind::Added, object: document(event) }).collect();
    watched.push(Response::End);
    let none = run_command("quorate events --types=Warning", "", vec![list()]).await;
    assert!(none.ends_with("No events found in default namespace.\n"), "{none}");
    insta::assert_snapshot!(
        [
            run_command("quorate events", "", vec![list()]).await,
            run_command("quorate events --for pod/web-1 -A", "", vec![list()]).await,
            run_command("quorate events -w", "", vec![Ok(watched)]).await,
            run_command("quorate events", "", vec![Ok(vec![Response::End])]).await,
        ]
        .join("\n")
    );
}

#[tokio::test(start_paused = true)]
async fn tokens_are_shown_once() {
    let tokens = vec![TokenInfo { id: "k3v9".to_owned(), uses_left: 2, expires: "2027-01-01T13:00:00Z".to_owned() }];
    insta::assert_snapshot!(
        [
            run_command(
                "quorate token create --uses 2",
                "",
                vec![Ok(vec![Response::Token("QRT1.n.pin.id.secret.check".to_owned())])]
            )
            .await,
            run_command("quorate token list", "", vec![Ok(vec![Response::Tokens(tokens)])]).await,
            run_command("quorate token list", "", vec![Ok(vec![Response::Tokens(Vec::new())])]).await,
            run_command("quorate token revoke k3v9", "", vec![Ok(vec![Response::Done])]).await,
        ]
        .join("\n")
    );
}

#[tokio::test(start_paused = true)]
async fn whole_token_is_revoked_by_its_id_and_never_printed() {
    use quorate_proto::join_token::{Secret, Token, TokenId, TokenKind};

    let (id, addresses) = (TokenId([1, 2, 3, 4, 5]), vec!["10.0.0.1:7443".to_owned()]);
    let text = Token { kind: TokenKind::Node, pin: [7; 32], id, secret: Secret([9; 16]), addresses }.reveal();
    let secret = text.split('.').nth(4).unwrap();
    let without_checksum = &text[..text.find(secret).unwrap() + secret.len()];
    for (argument, responses, expected) in [
        (text.as_str(), vec![Ok(vec![Response::Done])], format!("token/{id} revoked")),
        (without_checksum, Vec::new(), "was it copied completely?".to_owned()),
    ] {
        let printed = run_command(&format!("quorate token revoke {argument}"), "", responses).await;
        let (_command_line, output) = printed.split_once('\n').unwrap();
        assert!(output.contains(&expected) && !output.contains(secret), "{printed}");
    }
}

#[test]
fn help_and_usage_errors_match_snapshot() {
    // Fix the width at 100 columns, regardless of the terminal.
    let rendered = |line: &str| {
        let command = with_grouped_help(Arguments::command().term_width(100));
        let error = command.try_get_matches_from(line.split(' ')).unwrap_err();
        format!("$ {line}\n{error}[exit code {}]\n", error.exit_code())
    };
    insta::assert_snapshot!(
        [
            "quorate --help",
            "quorate init --help",
            "quorate up --help",
            "quorate join --help",
            "quorate token create --help",
            "quorate node --help",
            "quorate ca rotate --help",
            "quorate unlock --help",
            "quorate autolock enable --help",
            "quorate apply --help",
            "quorate get --help",
            "quorate delete --help",
            "quorate logs --help",
            "quorate rollout --help",
            "quorate drain --help",
            "quorate exec --help",
            "quorate attach --help",
            "quorate cp --help",
            "quorate port-forward --help",
            "quorate kv --help",
            "quorate kv get --help",
            "quorate kv put --help",
            "quorate kv txn --help",
            "quorate kv watch --help",
            "quorate dev --help",
            "quorate dev up --help",
            "quorate kubeconfig --help",
            "quorate",
            "quorate gte",
            "quorate get",
            "quorate scale deploy/web",
            "quorate exec web ls",
            "quorate port-forward web",
            "quorate port-forward web 80 --address here",
            "quorate get pods -o xml",
            "quorate token create --ttl 5y",
            "quorate delete",
            "quorate dev up --nodes 0",
            "quorate up --listen here",
        ]
        .map(rendered)
        .join("\n")
    );
}
