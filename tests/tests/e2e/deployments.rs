//! Deployments that are paused, that go back to any of their revisions, and of which no two versions may run at once, on real engines.

use std::time::Duration;

use quorate_tests::e2e::{
    cluster::{Cluster, HOSTS, PATIENCE},
    engines, pods,
    wait::{clock, so, until},
};

/// The shop's pages in a release, which their pods have as a label, and why there is one.
fn web(replicas: u32, release: &str, cause: &str, strategy: &str) -> String {
    let asks = format!(
        "  name: web
  annotations: {{kubernetes.io/change-cause: {cause}}}
spec:
  strategy: {{type: {strategy}}}
"
    );
    let labelled = format!("        app: web\n        release: {release}\n    spec:");
    let plain = pods::deployment("web", replicas);
    plain.replace("  name: web\nspec:\n", &asks).replace("        app: web\n    spec:", &labelled)
}

/// Checks that both old pods had ended before a new one began.
fn never_met(since: Duration) {
    let told = engines::told("web", since);
    let actions: Vec<_> = told.iter().map(|event| event.action.as_str()).collect();
    assert_eq!(actions, ["die", "die", "start", "start"], "{told:#?}");
}

#[test]
fn a_paused_deployment_keeps_its_version_until_it_is_resumed_and_any_revision_returns_without_meeting_another() {
    let cluster = Cluster::up();
    cluster.load_images();
    let runs = |release: &str, count: usize| {
        until("ready pods of this release, and no others", PATIENCE, || {
            let pods = pods::ready(&cluster, &format!("web,release={release}"), count, &HOSTS)?;
            let all = pods::of(&cluster, "web")?;
            so(all.len() == pods.len(), format!("{all:#?}"))
        });
    };
    let history = || -> Vec<String> {
        let listed = cluster.done("rollout history deploy/web");
        listed.lines().skip(2).map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect()
    };
    cluster.apply(&web(1, "r1", "the shop opens", "RollingUpdate"));
    runs("r1", 1);

    assert_eq!(cluster.done("rollout pause deploy/web"), "deployment.apps/web paused\n");
    cluster.apply(&web(2, "r2", "search is faster", "RollingUpdate"));
    // The second pod shows that the change was seen: it is made like the first one.
    runs("r1", 2);
    assert_eq!(
        cluster.done("rollout status deploy/web --watch=false"),
        "Waiting for deployment \"web\" rollout to finish: 0 out of 2 new replicas have been updated...\n"
    );
    let _ = cluster.done("rollout resume deploy/web");
    let said = cluster.done("rollout status deploy/web --timeout 60s");
    assert!(said.ends_with("deployment \"web\" successfully rolled out\n"), "{said}");
    runs("r2", 2);

    let begun = clock();
    cluster.apply(&web(2, "r3", "prices are new", "Recreate"));
    runs("r3", 2);
    never_met(begun);
    assert_eq!(history(), ["1 the shop opens", "2 search is faster", "3 prices are new"]);

    let begun = clock();
    assert_eq!(cluster.done("rollout undo deploy/web --to-revision 1"), "deployment.apps/web rolled back\n");
    runs("r1", 2);
    never_met(begun);
    assert_eq!(history(), ["2 search is faster", "3 prices are new", "4 the shop opens"]);
}
