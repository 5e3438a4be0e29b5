//! Output tests for `quorate status`, `quorate problems` and `quorate leave`.

use std::collections::BTreeMap;

use quorate_client::testing::{document, not_found, objects};
use quorate_proto::{
    error::{ApiError, Reason},
    ids::{ClusterId, NodeId},
    kv::txn::{Document, Revision},
    rpc::{
        ChangeKind, Response,
        cluster_status::{ClusterHealth, ElectionTiming, MemberHealth, MemberState, Role, TaskStatus},
        problem::{Problem, ProblemList, Severity, Subject},
    },
};
use serde_json::json;

use crate::tests::{ScriptedResponses, no_bind_mounts, run_command};

fn member(id: u64, role: Role) -> MemberHealth {
    MemberHealth {
        name: format!("n{id}"),
        id: NodeId::from(id),
        role,
        ready: Some("True".to_owned()),
        leaving: false,
        witness: false,
        lag: Some(0),
        heard_millis: Some(42 * id),
        disk_millis: Some(3),
        zone: Some("cellar".to_owned()),
        version: Some("v0.1.0".to_owned()),
    }
}

pub(crate) fn overview() -> ClusterHealth {
    ClusterHealth {
        cluster: ClusterId::from(7),
        answered: "n2".to_owned(),
        standing: MemberState::Member,
        leader: Some("n1".to_owned()),
        term: 3,
        revision: Revision(42),
        simulated: false,
        members: vec![member(1, Role::Leader), member(2, Role::Voter), member(3, Role::Voter)],
        tolerates: Some(1),
        tolerance: Some("the loss of any one of the 3 voters".to_owned()),
        next: None,
        waits: Vec::new(),
        node_waits: None,
        alarms: Vec::new(),
        disk_alarms: BTreeMap::new(),
        node_alarms: Vec::new(),
        elections: Some(ElectionTiming { heartbeat: 75, shortest: 200, longest: 350 }),
        problem: None,
        workers: None,
        keys: None,
        upgrade: None,
        advice: Vec::new(),
        tasks: Vec::new(),
    }
}

pub(crate) fn health_response(overview: &ClusterHealth) -> Result<Vec<Response>, ApiError> {
    Ok(vec![Response::Overview(Document(serde_json::to_vec(overview).unwrap().into()))])
}

/// A cluster with a dead voter, a pending replacement and a leaving node.
fn problems_response(list: &ProblemList) -> Result<Vec<Response>, ApiError> {
    Ok(vec![Response::Problems(Document(serde_json::to_vec(list).unwrap().into()))])
}

#[test]
fn health_is_not_reported_for_what_was_not_checked() {
    assert_eq!(super::describe_health(&ProblemList::default()), "no problems found");
    let partial = ProblemList { unchecked: vec!["the volumes".to_owned()], ..ProblemList::default() };
    assert_eq!(super::describe_health(&partial), "not all was checked: the volumes");
}

pub(crate) fn no_problems() -> Result<Vec<Response>, ApiError> {
    problems_response(&ProblemList::default())
}

/// The response to a user who may not see the prediction of a node's loss.
pub(crate) fn no_prediction() -> Result<Vec<Response>, ApiError> {
    Ok(vec![Response::Error(ApiError::new(Reason::Forbidden, "failed to predict the loss of a node", "forbidden"))])
}

fn degraded() -> ClusterHealth {
    let mut health = overview();
    health.members[2] = MemberHealth {
        ready: Some("Unknown".to_owned()),
        lag: Some(3120),
        heard_millis: Some(301_000),
        ..member(3, Role::Voter)
    };
    health.members.push(MemberHealth { leaving: true, zone: None, disk_millis: None, ..member(4, Role::Learner) });
    health.tolerates = Some(0);
    health.tolerance =
        Some("no loss of a voter: quorum needs 2 of the 3, and there is no spare (n3 is not healthy)".to_owned());
    health.next =
        Some("changing the voters to n1, n2, n5: n3 was unhealthy for too long, and n5 can replace it".to_owned());
    health.waits = [
        "the voters changed recently: the next change is due in 4 s",
        "n4 will leave once its last pod has terminated",
    ]
    .map(str::to_owned)
    .to_vec();
    health.node_waits = Some(BTreeMap::from([("n4".to_owned(), health.waits[1].clone())]));
    health.alarms = vec!["the disk of n1 has only 9 MiB free: it accepts only writes that free space".to_owned()];
    health
}

#[tokio::test(start_paused = true)]
async fn status_shows_voters_and_fault_tolerance() {
    let alone = ClusterHealth {
        leader: None,
        simulated: true,
        members: vec![MemberHealth { lag: None, heard_millis: None, disk_millis: None, ..member(1, Role::Voter) }],
        tolerates: None,
        tolerance: None,
        problem: Some("no leader: writes are blocked until a majority of the voters can reach each other".to_owned()),
        ..overview()
    };
    let removed = ClusterHealth { standing: MemberState::Removed, ..alone.clone() };
    insta::assert_snapshot!(
        [
            run_command(
                "quorate cluster status",
                "",
                vec![health_response(&overview()), no_problems(), no_prediction()]
            )
            .await,
            run_command("quorate status", "", vec![health_response(&degraded()), no_problems(), no_prediction()]).await,
            run_command("quorate cluster status", "", vec![health_response(&alone), no_problems(), no_prediction()])
                .await,
            run_command("quorate cluster status", "", vec![health_response(&removed), no_problems(), no_prediction()])
                .await,
            run_command(
                "quorate cluster status -o json",
                "",
                vec![health_response(&overview()), no_problems(), no_prediction()]
            )
            .await,
        ]
        .join("\n")
    );
}

#[tokio::test(start_paused = true)]
async fn status_shows_only_tasks_that_keep_failing() {
    let task = |name: &str, failing_seconds| TaskStatus {
        node: "n3".to_owned(),
        name: name.to_owned(),
        running: true,
        failing_seconds,
        last_success_time: None,
        errors: 4,
        last_error: Some("the disk is full".to_owned()),
        last_error_time: None,
    };
    let status = async |tasks| {
        run_command(
            "quorate status",
            "",
            vec![health_response(&ClusterHealth { tasks, ..overview() }), no_problems(), no_prediction()],
        )
        .await
    };
    let without_tasks = status(Vec::new()).await;
    assert_eq!(status(vec![task("recovered", None), task("heartbeat", Some(9))]).await, without_tasks);

    let line = "Failing:    scheduled_backup on n3, for 15m (4 errors): the disk is full\n";
    let failing = status(vec![task("scheduled_backup", Some(900))]).await;
    assert!(failing.contains(line), "{failing}");
    assert_eq!(failing.replace(line, ""), without_tasks);
}

#[tokio::test(start_paused = true)]
async fn leave_reports_what_the_node_is_waiting_for() {
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n4", "uid": "u4"}});
    let left = || {
        Ok(vec![Response::Changed { change: ChangeKind::Configured, object: document(&node), warnings: Vec::new() }])
    };
    let present = || Ok(vec![objects(std::slice::from_ref(&node))]);
    let gone = || Ok(vec![Response::Error(not_found("node/n4"))]);
    let last =
        ApiError::new(Reason::Conflict, "failed to mark node/n4 as leaving", "it is the only node in the cluster")
            .hint("add another node first, or stop its daemon instead");
    let waits = || health_response(&degraded());
    let checked = |rest: ScriptedResponses| [no_bind_mounts(), rest].concat();
    let responses = checked(vec![left(), present(), waits(), present(), waits(), gone()]);
    insta::assert_snapshot!(
        [
            run_command("quorate leave n4", "", responses).await,
            run_command("quorate leave n4 --wait=false", "", checked(vec![left()])).await,
            run_command(
                "quorate leave n4 --timeout 400ms",
                "",
                checked(vec![left(), present(), waits(), present(), waits()])
            )
            .await,
            run_command("quorate leave n4", "", checked(vec![Ok(vec![Response::Error(last)])])).await,
        ]
        .join("\n")
    );
}

#[tokio::test(start_paused = true)]
async fn status_and_problems_show_the_same_list() {
    let problem = |kind: &str, namespace: Option<&str>, cause: &str| Problem {
        scope: Default::default(),
        object: Subject { kind: kind.to_owned(), namespace: namespace.map(str::to_owned), name: "web".to_owned() },
        reason: "Broken".to_owned(),
        severity: Severity::Error,
        cause: cause.to_owned(),
        hint: Some("mend it".to_owned()),
        since: None,
    };
    let health = degraded();
    let list = ProblemList {
        silenced: Vec::new(),
        problems: vec![problem("Node", None, &health.alarms[0]), problem("Deployment", Some("shop"), "it crashes")],
        omitted: 3,
        unchecked: vec!["the rest".to_owned()],
    };

    let status =
        run_command("quorate status", "", vec![health_response(&health), problems_response(&list), no_prediction()])
            .await;
    assert!(status.contains("Problems:   deployment/web in shop: it crashes\n            and 3 more"), "{status}");
    assert_eq!(status.matches(&health.alarms[0]).count(), 1, "{status}");

    let listed = run_command("quorate problems", "", vec![problems_response(&list)]).await;
    let entry = "Error    deployment/web in shop: Broken\n  because: it crashes\n  hint: mend it\n3 more problems";
    assert!(listed.contains(entry) && listed.contains("not checked: the rest"), "{listed}");
    assert!(run_command("quorate problems", "", vec![no_problems()]).await.contains("No problems found."));
}

#[tokio::test(start_paused = true)]
async fn status_works_with_a_node_that_cannot_list_problems() {
    let failure = ApiError::new(Reason::Internal, "failed to list problems", "the cause");
    let responses = vec![health_response(&overview()), Ok(vec![Response::Error(failure)]), no_prediction()];
    let status = run_command("quorate status", "", responses).await;
    assert!(status.contains("not listed: the cause"), "{status}");
    assert!(status.contains("NAME") && !status.contains("error:"), "{status}");
}

#[tokio::test(start_paused = true)]
async fn status_shows_the_prediction_only_to_those_who_may_read_it() {
    let status = async |line: &str, prediction: Response| {
        run_command(line, "", vec![health_response(&overview()), no_problems(), Ok(vec![prediction])]).await
    };
    let summary = json!({"survives": false, "message": "losing n2 would stop 1 workload"});
    let prediction = || Response::Overview(Document(summary.to_string().into()));
    let line = "Node loss:  losing n2 would stop 1 workload\n";
    let shown = status("quorate status", prediction()).await;
    assert!(shown.contains(line), "{shown}");
    assert!(status("quorate status -o json", prediction()).await.contains("nodeLoss"));

    let forbidden = Response::Error(ApiError::new(Reason::Forbidden, "failed to list pods", "no role allows it"));
    let general = "Node loss:  a service with data and without a standby is down until its node is back\n";
    assert_eq!(status("quorate status", forbidden).await, shown.replace(line, general));
}

#[tokio::test(start_paused = true)]
async fn status_does_not_wait_for_unavailable_problems() {
    let unavailable = ApiError::new(Reason::Unavailable, "failed to reach a member", "no route");
    let mut responses = vec![health_response(&overview())];
    responses.extend((0..100).map(|_| Ok(vec![Response::Error(unavailable.clone())])));
    let started = tokio::time::Instant::now();
    let status = run_command("quorate status", "", responses).await;
    assert!(status.contains("not listed: the list did not arrive in time") && status.contains("NAME"), "{status}");
    assert_eq!(started.elapsed().as_secs(), 1);
}

#[tokio::test(start_paused = true)]
async fn json_of_a_node_that_serves_nothing_names_the_cause_and_no_member() {
    let fenced = ApiError::new(Reason::Unavailable, "failed to handle the request", "this node has been fenced");
    let responses = vec![Ok(vec![Response::Error(fenced)]); 1000];
    let status = run_command("quorate status -o json", "", responses).await;
    assert!(status.contains("\"members\": []") && status.contains("\"problem\": \""), "{status}");
    assert!(status.contains("error:") && status.contains("fenced"), "{status}");
}
