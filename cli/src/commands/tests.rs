//! What the verbs that change or follow something print: every message, with its exit code.

use std::sync::Arc;

use clap::{CommandFactory as _, Parser as _};
use quorate_proto::{
    error::{Reason, Refusal},
    rpc::{Answer, ChangeKind, EventKind, Request, TokenInfo},
};
use serde_json::{Value, json};

use super::{
    apply::{self, Way},
    cordon, create, delete, describe, diff, drain, events, get, kv, label, leave, logs, patch, rollout, scale, set,
    status, taint, token, top, wait,
};
use crate::{
    args::{Arguments, Cluster, Verb},
    client::tests::Recorded,
    session::tests::{document, not_found, objects, run as run_in, table},
};

pub(super) type Answers = Vec<Result<Vec<Answer>, Refusal>>;

/// What a command line prints, given what it reads from standard input and what the cluster answers.
pub(super) async fn typed(line: &str, stdin: &str, answers: Answers) -> String {
    asked(&Recorded::new(answers), line, stdin).await
}

/// The same, of a cluster that was made before.
pub(super) async fn asked(recorded: &Arc<Recorded>, line: &str, stdin: &str) -> String {
    let arguments = Arguments::try_parse_from(line.split(' ')).unwrap();
    let printed = run_in(recorded, async |session| {
        session.named_namespace = arguments.global.namespace;
        match arguments.verb {
            Verb::Apply(arguments) => apply::run(session, Way::Apply, arguments, &mut stdin.as_bytes()).await,
            Verb::Create(arguments) => create::run(session, arguments, &mut stdin.as_bytes()).await,
            Verb::Replace(arguments) => apply::run(session, Way::Replace, arguments, &mut stdin.as_bytes()).await,
            Verb::Diff(files) => diff::run(session, files, &mut stdin.as_bytes()).await,
            Verb::Delete(arguments) => delete::run(session, arguments, &mut stdin.as_bytes()).await,
            Verb::Wait(arguments) => wait::run(session, arguments).await,
            Verb::Scale(arguments) => scale::run(session, arguments).await,
            Verb::Patch(arguments) => patch::run(session, arguments).await,
            Verb::Set(verb) => set::run(session, verb).await,
            Verb::Logs(arguments) => logs::run(session, arguments).await,
            Verb::Events(arguments) => events::run(session, arguments).await,
            Verb::Get(arguments) => get::run(session, arguments).await,
            Verb::Describe(arguments) => describe::run(session, arguments).await,
            Verb::Cordon(nodes) => cordon::cordon(session, nodes).await,
            Verb::Uncordon(nodes) => cordon::uncordon(session, nodes).await,
            Verb::Drain(arguments) => drain::run(session, arguments).await,
            Verb::Rollout(verb) => rollout::run(session, verb).await,
            Verb::Label(arguments) => label::run(session, label::Map::Labels, arguments).await,
            Verb::Annotate(arguments) => label::run(session, label::Map::Annotations, arguments).await,
            Verb::Taint(arguments) => taint::run(session, arguments).await,
            Verb::Status { output } | Verb::Cluster(Cluster::Status { output }) => status::run(session, output).await,
            Verb::Top(arguments) => top::run(session, arguments).await,
            Verb::Leave(arguments) => leave::run(session, arguments).await,
            Verb::Token(arguments) => token::run(session, arguments).await,
            Verb::Kv(verb) => kv::run(session, verb, &mut stdin.as_bytes()).await,
            _ => panic!("another verb"),
        }
    })
    .await;
    format!("$ {line}\n{printed}")
}

fn web() -> Value {
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web", "namespace": "default", "uid": "u1"},
        "spec": {"selector": {"matchLabels": {"app": "web"}}}})
}

pub(super) fn changed(change: ChangeKind, object: &Value) -> Result<Vec<Answer>, Refusal> {
    Ok(vec![Answer::Changed { change, object: document(object), warnings: Vec::new() }])
}

const CONFIG_MAP: &str = "apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: shop\ndata:\n  greeting: hello\n";

#[tokio::test(start_paused = true)]
async fn apply_says_what_became_of_every_object() {
    let shop = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "shop", "namespace": "default"}});
    let invalid = Refusal::new(Reason::Invalid, "configmap/shop was not applied", "`metadata.name` is too long")
        .hint("at most 253 characters");
    let no_quorum = Refusal::new(Reason::Unavailable, "configmap/shop was not applied", "there is no leader");
    insta::assert_snapshot!(
        [
            typed("quorate apply -f -", CONFIG_MAP, vec![changed(ChangeKind::Created, &shop)]).await,
            typed("quorate apply -f -", CONFIG_MAP, vec![changed(ChangeKind::Configured, &shop)]).await,
            typed("quorate apply -f - --dry-run", CONFIG_MAP, vec![changed(ChangeKind::Unchanged, &shop)]).await,
            typed("quorate apply -f -", CONFIG_MAP, vec![Ok(vec![Answer::Refused(invalid)])]).await,
            typed("quorate apply -f -", CONFIG_MAP, vec![Err(no_quorum); 20]).await,
            typed(
                "quorate apply -f - -n other",
                &CONFIG_MAP.replace("name: shop", "name: shop\n  namespace: mine"),
                vec![]
            )
            .await,
            typed("quorate apply -f -", &CONFIG_MAP.replace("\ndata:", "\ndate:"), vec![]).await,
            typed("quorate apply -f -", "", vec![]).await,
            typed("quorate apply -f /nowhere/web.yaml", "", vec![]).await,
            typed("quorate apply -f -", &"#".repeat(2 << 20), vec![]).await,
        ]
        .join("\n")
    );
}

#[tokio::test(start_paused = true)]
async fn objects_are_applied_in_the_order_in_which_they_need_each_other() {
    let service = "apiVersion: v1\nkind: Service\nmetadata:\n  name: web\nspec:\n  ports:\n  - port: 80\n";
    let namespace = "apiVersion: v1\nkind: Namespace\nmetadata:\n  name: shop\n";
    let text = format!("{service}---\n{CONFIG_MAP}---\n{namespace}");
    let recorded = Recorded::new(vec![changed(ChangeKind::Created, &web()); 3]);
    let Verb::Apply(arguments) = Arguments::try_parse_from(["quorate", "apply", "-f", "-"]).unwrap().verb else {
        panic!()
    };
    run_in(&recorded, async |session| apply::run(session, Way::Apply, arguments, &mut text.as_bytes()).await).await;
    let kinds: Vec<_> = recorded
        .requests()
        .into_iter()
        .map(|request| match request {
            Request::Apply { object, .. } => crate::output::read(&object).unwrap().kind().to_owned(),
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(kinds, ["Namespace", "ConfigMap", "Service"]);
}

#[tokio::test(start_paused = true)]
async fn an_older_version_of_a_kind_is_applied_as_the_newest() {
    let scaler = json!({
        "apiVersion": "autoscaling/v1", "kind": "HorizontalPodAutoscaler", "metadata": {"name": "web"},
        "spec": {"scaleTargetRef": {"kind": "Deployment", "name": "web"}, "maxReplicas": 3, "targetCPUUtilizationPercentage": 50},
    });
    let recorded = Recorded::new([changed(ChangeKind::Created, &web())]);
    asked(&recorded, "quorate apply -f -", &scaler.to_string()).await;
    let [Request::Apply { object, .. }] = &recorded.requests()[..] else { panic!("something else was asked") };
    let sent = crate::output::read(object).unwrap();
    assert_eq!(sent.api_version(), "autoscaling/v2");
    assert_eq!(sent.at(&["spec", "metrics"]).unwrap()[0]["resource"]["target"]["averageUtilization"], 50);
}

#[tokio::test(start_paused = true)]
async fn create_leaves_the_end_of_a_name_to_the_cluster_and_replace_says_what_it_did() {
    let shop = |name: &str| json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}});
    let recorded = Recorded::new([changed(ChangeKind::Created, &shop("shop-x7k2p"))]);
    let printed =
        asked(&recorded, "quorate create -f -", &CONFIG_MAP.replace("name: shop", "generateName: shop-")).await;
    assert_eq!(printed, "$ quorate create -f -\nconfigmap/shop-x7k2p created\n");
    let [Request::Create { object, dry_run: false, .. }] = &recorded.requests()[..] else {
        panic!("something else was asked")
    };
    assert_eq!(crate::output::read(object).unwrap().text(&["metadata", "generateName"]), Some("shop-"));

    let recorded = Recorded::new([changed(ChangeKind::Configured, &shop("shop"))]);
    let printed = asked(&recorded, "quorate replace -f -", CONFIG_MAP).await;
    assert_eq!(printed, "$ quorate replace -f -\nconfigmap/shop replaced\n");
    assert!(matches!(&recorded.requests()[..], [Request::Replace { dry_run: false, .. }]));
}

#[tokio::test(start_paused = true)]
async fn what_the_cluster_warns_about_is_passed_on_once() {
    let service =
        "apiVersion: v1\nkind: Service\nmetadata:\n  name: web\nspec:\n  ports:\n  - port: 80\n    appProtocol: http\n";
    let of_field = "`spec.ports[0].appProtocol` is stored but not honoured: connections are carried as they come, whatever they speak";
    let object = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"}});
    let warned = |warnings: &[&str]| {
        let warnings = warnings.iter().map(|warning| (*warning).to_owned()).collect();
        Ok(vec![Answer::Changed { change: ChangeKind::Configured, object: document(&object), warnings }])
    };
    let printed = typed("quorate apply -f -", service, vec![warned(&[of_field, "something else"])]).await;
    assert_eq!(
        printed,
        format!(
            "$ quorate apply -f -\nservice/web configured\n[stderr] warning: stdin:8: {of_field}\n[stderr] warning: stdin:1: something else\n"
        )
    );
    let printed = typed("quorate label svc web a=b --overwrite", "", vec![warned(&["something"])]).await;
    assert!(printed.ends_with("service/web labeled\n[stderr] warning: something\n"), "{printed}");
}

#[tokio::test(start_paused = true)]
async fn delete_waits_until_what_it_deleted_is_gone() {
    let gone = || Ok(vec![Answer::Refused(not_found("deployment.apps/web"))]);
    let there = || Ok(vec![objects(&[web()])]);
    let mut another = web();
    another["metadata"]["uid"] = json!("u2");
    insta::assert_snapshot!(
        [
            typed(
                "quorate delete deploy web",
                "",
                vec![changed(ChangeKind::Deleted, &web()), there(), there(), gone()]
            )
            .await,
            typed(
                "quorate delete deploy web",
                "",
                vec![changed(ChangeKind::Deleted, &web()), Ok(vec![objects(&[another])])]
            )
            .await,
            typed("quorate delete deploy web --wait=false", "", vec![changed(ChangeKind::Deleted, &web())]).await,
            typed(
                "quorate delete deploy web --timeout 1s",
                "",
                [vec![changed(ChangeKind::Deleted, &web())], vec![there(); 9]].concat()
            )
            .await,
            typed("quorate delete deploy web", "", vec![gone()]).await,
            typed("quorate delete deploy web --ignore-not-found", "", vec![gone()]).await,
            typed("quorate delete deploy", "", vec![]).await,
            typed("quorate delete -f - --wait=false", CONFIG_MAP, vec![changed(ChangeKind::Deleted, &web())]).await,
        ]
        .join("\n")
    );
}

#[tokio::test(start_paused = true)]
async fn what_was_selected_and_has_gone_with_its_owner_is_no_failure() {
    let mut set = web();
    set["kind"] = json!("ReplicaSet");
    let list = |object: Value| Ok(vec![objects(&[object]), Answer::End]);
    let gone = || Ok(vec![Answer::Refused(not_found("replicaset.apps/web"))]);
    let answers = vec![list(web()), list(set), changed(ChangeKind::Deleted, &web()), gone(), gone()];
    let printed = typed("quorate delete deploy,rs -l app=web", "", answers).await;
    assert_eq!(printed, "$ quorate delete deploy,rs -l app=web\ndeployment.apps/web deleted\n");
}

#[tokio::test(start_paused = true)]
async fn whoever_selects_nothing_is_told_so() {
    for (line, place) in [
        ("quorate delete pods -l app=none", " in default namespace."),
        ("quorate delete pods -l app=none -A", ""),
        ("quorate label pods -l app=none tier=front", " in default namespace."),
        ("quorate label nodes -l zone=none tier=front", ""),
        ("quorate drain -l zone=none", ""),
    ] {
        let printed = typed(line, "", vec![Ok(vec![Answer::End])]).await;
        assert_eq!(printed, format!("$ {line}\n[stderr] No resources found{place}\n"));
    }
}

#[tokio::test(start_paused = true)]
async fn all_of_a_kind_are_deleted_only_if_that_is_said() {
    let pod = |space: &str| json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web", "namespace": space}});
    let both = Ok(vec![objects(&["default", "shop"].map(pod)), Answer::End]);
    let gone = || changed(ChangeKind::Deleted, &pod("default"));
    let recorded = Recorded::new([both, gone(), gone()]);
    let printed = asked(&recorded, "quorate delete pods --all -A --wait=false", "").await;
    assert!(printed.ends_with("\npod/web deleted\npod/web deleted\n"), "{printed}");
    let places = recorded.requests().into_iter().filter_map(|request| match request {
        Request::Delete { object, .. } => object.namespace,
        _ => None,
    });
    assert_eq!(places.collect::<Vec<_>>(), ["default", "shop"]);
    for what in ["pods", "pods -A", "pod web -A", "pod web --all", "pod web -l app=web"] {
        let refused = typed(&format!("quorate delete {what}"), "", vec![]).await;
        assert!(refused.contains("\nerror: nothing was deleted\n"), "{refused}");
        assert!(refused.ends_with("[exit code 2]\n"), "{refused}");
    }
}

#[tokio::test(start_paused = true)]
async fn pods_get_no_time_at_all_only_by_force() {
    for (flags, grace) in [
        ("--wait=false", None),
        ("--wait=false --grace-period=5", Some(5)),
        ("--wait=false --grace-period=0", Some(1)),
        ("--wait=false --now", Some(1)),
        ("--wait=false --force", Some(0)),
        ("--wait=false --force --grace-period=0", Some(0)),
    ] {
        let recorded = Recorded::new([changed(ChangeKind::Deleted, &web())]);
        asked(&recorded, &format!("quorate delete pod web {flags}"), "").await;
        let [Request::Delete { grace_seconds, .. }] = &recorded.requests()[..] else {
            panic!("something else was asked")
        };
        assert_eq!(*grace_seconds, grace, "{flags}");
    }
    let refused = typed("quorate delete pod web --force --grace-period=5", "", vec![]).await;
    assert!(refused.contains("\n  because: --force gives pods no time to stop\n"), "{refused}");
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_its_node_does_not_tell_of_in_time_is_forgotten_by_force() {
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web", "uid": "u1"}});
    let there = Ok(vec![objects(std::slice::from_ref(&pod))]);
    let warnings = vec!["it may run on".to_owned()];
    let forgotten = Answer::Changed { change: ChangeKind::Deleted, object: document(&pod), warnings };
    let gone = Answer::Refused(not_found("pod/web"));
    let asked_again = vec![Ok(vec![forgotten]), Ok(vec![gone])];
    // Five seconds, with a look every fifth of a second.
    let answers = [vec![changed(ChangeKind::Deleted, &pod)], vec![there; 26], asked_again].concat();
    let printed = typed("quorate delete pod web --force", "", answers).await;
    let told = "pod/web deleted\n[stderr] warning: it may run on\n";
    assert_eq!(printed, format!("$ quorate delete pod web --force\n{told}"));
}

#[tokio::test(start_paused = true)]
async fn scale_and_cordon_say_what_they_did() {
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}});
    let missing = Ok(vec![Answer::Refused(not_found("node/n9"))]);
    insta::assert_snapshot!(
        [
            typed("quorate scale deploy/web --replicas 5", "", vec![changed(ChangeKind::Configured, &web())]).await,
            typed("quorate scale deploy --replicas 5", "", vec![]).await,
            typed("quorate cordon n1 n9", "", vec![changed(ChangeKind::Configured, &node), missing]).await,
            typed("quorate cordon n1", "", vec![changed(ChangeKind::Unchanged, &node)]).await,
            typed("quorate uncordon n1", "", vec![changed(ChangeKind::Configured, &node)]).await,
            typed("quorate uncordon n1", "", vec![changed(ChangeKind::Unchanged, &node)]).await,
        ]
        .join("\n")
    );
}

#[tokio::test(start_paused = true)]
async fn cordon_changes_nothing_but_whether_pods_may_come() {
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}});
    for (line, patch) in [
        ("quorate cordon n1", r#"{"spec":{"unschedulable":true}}"#),
        ("quorate uncordon n1", r#"{"spec":{"unschedulable":null}}"#),
    ] {
        let recorded = Recorded::new(vec![changed(ChangeKind::Configured, &node)]);
        asked(&recorded, line, "").await;
        let [Request::Patch { object, patch: sent, dry_run: false, .. }] = &recorded.requests()[..] else {
            panic!("something else was asked")
        };
        assert_eq!((object.name.as_str(), &object.namespace, sent.0.as_ref()), ("n1", &None, patch.as_bytes()));
    }
}

#[tokio::test(start_paused = true)]
async fn what_is_shown_of_simulated_pods_says_so_once() {
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a", "namespace": "default"}});
    let rows = || Ok(vec![table(&["NAME", "READY"], &[&["a", "1/1"]]), Answer::End]);
    let list = || Ok(vec![objects(std::slice::from_ref(&pod)), Answer::End]);
    let event = json!({"apiVersion": "v1", "kind": "Event", "metadata": {"name": "a.1", "namespace": "default"},
        "reason": "Started", "lastTimestamp": "2027-01-01T11:59:50Z", "involvedObject": {"kind": "Pod", "name": "a"}});
    let events = || Ok(vec![objects(std::slice::from_ref(&event)), Answer::End]);
    let none = || Ok(vec![objects(&[]), Answer::End]);
    let told = Ok(vec![Answer::Event { kind: EventKind::Added, object: document(&event) }, Answer::End]);
    let mut printed = Vec::new();
    for (line, answers) in [
        ("quorate get pods", vec![rows()]),
        ("quorate get pods,svc", vec![rows(), rows()]),
        ("quorate get pods -w", vec![rows()]),
        ("quorate get pods -o name", vec![list()]),
        ("quorate describe pods", vec![list(), none()]),
        ("quorate events", vec![events()]),
        ("quorate events -w", vec![told]),
    ] {
        let said = asked(&Recorded::new(answers.clone()).simulated(), line, "").await;
        let noted = said.lines().filter(|line| *line == "[stderr] note: pods of this cluster are simulated").count();
        assert_eq!(noted, 1, "{said}");
        let real = asked(&Recorded::new(answers), line, "").await;
        assert!(!real.contains("simulated"), "{real}");
        printed.push(said);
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
    let list = || Ok(vec![objects(&both()), Answer::End]);
    let mut watched: Vec<_> =
        both().iter().map(|event| Answer::Event { kind: EventKind::Added, object: document(event) }).collect();
    watched.push(Answer::End);
    let none = typed("quorate events --types=Warning", "", vec![list()]).await;
    assert!(none.ends_with("No events found in default namespace.\n"), "{none}");
    insta::assert_snapshot!(
        [
            typed("quorate events", "", vec![list()]).await,
            typed("quorate events --for pod/web-1 -A", "", vec![list()]).await,
            typed("quorate events -w", "", vec![Ok(watched)]).await,
            typed("quorate events", "", vec![Ok(vec![Answer::End])]).await,
        ]
        .join("\n")
    );
}

#[tokio::test(start_paused = true)]
async fn tokens_are_shown_once() {
    let tokens = vec![TokenInfo { id: "k3v9".to_owned(), uses_left: 2, expires: "2027-01-01T13:00:00Z".to_owned() }];
    insta::assert_snapshot!(
        [
            typed(
                "quorate token create --uses 2",
                "",
                vec![Ok(vec![Answer::Token("QRT1.n.pin.id.secret.check".to_owned())])]
            )
            .await,
            typed("quorate token list", "", vec![Ok(vec![Answer::Tokens(tokens)])]).await,
            typed("quorate token list", "", vec![Ok(vec![Answer::Tokens(Vec::new())])]).await,
            typed("quorate token revoke k3v9", "", vec![Ok(vec![Answer::Done])]).await,
        ]
        .join("\n")
    );
}

#[test]
fn wrong_usage_is_explained_and_help_is_complete() {
    // As wide as a terminal of 100 columns, wherever the test runs.
    let said = |line: &str| {
        let error = Arguments::command().term_width(100).try_get_matches_from(line.split(' ')).unwrap_err();
        format!("$ {line}\n{error}[exit code {}]\n", error.exit_code())
    };
    insta::assert_snapshot!(
        [
            "quorate --help",
            "quorate up --help",
            "quorate join --help",
            "quorate token create --help",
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
        .map(said)
        .join("\n")
    );
}
