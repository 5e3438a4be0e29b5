//! Deployment tests on real engines: pause and resume, rollback to any revision, and the `Recreate`
//! strategy.

use std::time::Duration;

use quorate_tests::e2e::{
    cluster::{DevCluster, HOSTS, WAIT_TIMEOUT},
    engines, pods,
    wait::{ensure, unix_now, wait_for},
};

/// Returns the `web` Deployment with a `release` pod label, a change cause and a strategy.
fn web(replicas: u32, release: &str, cause: &str, strategy: &str) -> String {
    let header = format!(
        "  name: web
  annotations: {{kubernetes.io/change-cause: {cause}}}
spec:
  strategy: {{type: {strategy}}}
"
    );
    let labelled = format!("        app: web\n        release: {release}\n    spec:");
    let plain = pods::deployment("web", replicas);
    plain.replace("  name: web\nspec:\n", &header).replace("        app: web\n    spec:", &labelled)
}

/// Asserts that both old pods exited before any new pod started.
fn assert_no_overlap(since: Duration) {
    let events = engines::container_events("web", since);
    let actions: Vec<_> = events.iter().map(|event| event.action.as_str()).collect();
    assert_eq!(actions, ["die", "die", "start", "start"], "{events:#?}");
}

#[test]
fn pause_resume_recreate_and_undo_work() {
    let cluster = DevCluster::on_docker().with_three_hosts();
    cluster.load_images();
    let wait_for_release = |release: &str, count: usize| {
        wait_for("only ready pods of this release", WAIT_TIMEOUT, || {
            let pods = pods::ready(&cluster, &format!("web,release={release}"), count, &HOSTS)?;
            let all = pods::list_pods(&cluster, "web")?;
            ensure(all.len() == pods.len(), format!("{all:#?}"))
        });
    };
    let history = || -> Vec<String> {
        let listed = cluster.run_ok("rollout history deploy/web");
        listed.lines().skip(2).map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect()
    };
    cluster.apply(&web(1, "r1", "the shop opens", "RollingUpdate"));
    wait_for_release("r1", 1);

    assert_eq!(cluster.run_ok("rollout pause deploy/web"), "deployment.apps/web paused\n");
    cluster.apply(&web(2, "r2", "search is faster", "RollingUpdate"));
    // The second pod proves that the change was reconciled. It uses the old template.
    wait_for_release("r1", 2);
    assert_eq!(
        cluster.run_ok("rollout status deploy/web --watch=false"),
        "Waiting for deployment \"web\" rollout to finish: 0 out of 2 new replicas have been updated...\n"
    );
    let _ = cluster.run_ok("rollout resume deploy/web");
    let output = cluster.run_ok("rollout status deploy/web --timeout 60s");
    assert!(output.ends_with("deployment \"web\" successfully rolled out\n"), "{output}");
    wait_for_release("r2", 2);

    let started = unix_now();
    cluster.apply(&web(2, "r3", "prices are new", "Recreate"));
    wait_for_release("r3", 2);
    assert_no_overlap(started);
    assert_eq!(history(), ["1 the shop opens", "2 search is faster", "3 prices are new"]);

    let started = unix_now();
    assert_eq!(cluster.run_ok("rollout undo deploy/web --to-revision 1"), "deployment.apps/web rolled back\n");
    wait_for_release("r1", 2);
    assert_no_overlap(started);
    assert_eq!(history(), ["2 search is faster", "3 prices are new", "4 the shop opens"]);
}
