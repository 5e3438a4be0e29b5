//! The crash backstop, with faults that are injected into real daemons on loopback.

use std::thread;

use quorate_tests::{
    e2e::wait::{ensure, wait_for},
    loopback::{LoopbackCluster, WAIT_TIMEOUT, config_map},
};
use serde_json::{Value, json};

/// A component, its name in messages, and the kind of an object that it works on.
#[derive(Clone, Copy)]
struct Target {
    component: &'static str,
    name: &'static str,
    kind: &'static str,
}

const AGENT: Target = Target { component: "Agent", name: "the agent", kind: "Pod" };
const CONTROLLERS: Target = Target { component: "Controllers", name: "the controller manager", kind: "Deployment" };
const SCHEDULER: Target = Target { component: "Scheduler", name: "the scheduler", kind: "Pod" };
const DNS_ZONE: Target = Target { component: "DnsZone", name: "the DNS zone", kind: "Service" };
const SERVICES: Target = Target { component: "Services", name: "Service routing", kind: "Service" };

/// Daemons that are restarted when they die.
struct Supervised {
    cluster: LoopbackCluster,
    crashes: usize,
}

fn object(kind: &str, name: &str, labels: &Value) -> String {
    let pod = json!({"containers": [{"name": "app", "image": "web:1"}]});
    let template = json!({"metadata": {"labels": {"app": name}}, "spec": pod});
    let (version, spec) = match kind {
        "Pod" => ("v1", pod),
        // The DNS zone does no work on a Service that has only a cluster IP.
        "Service" => ("v1", json!({"clusterIP": "None", "selector": {"app": name}, "ports": [{"port": 80}]})),
        _ => ("apps/v1", json!({"selector": {"matchLabels": {"app": name}}, "template": template})),
    };
    json!({"apiVersion": version, "kind": kind, "metadata": {"name": name, "labels": labels}, "spec": spec}).to_string()
}

impl Supervised {
    fn new() -> Self {
        let mut cluster = LoopbackCluster::new();
        cluster.set_environment(vec![("INJECT_QUORATE_FAULTS".to_owned(), "1".to_owned())]);
        Self { cluster, crashes: 0 }
    }

    fn single_node() -> Self {
        let mut supervised = Self::new();
        supervised.cluster.start("n1", None);
        supervised.cluster.wait_until_ready("n1", "n1");
        supervised
    }

    /// Repeats a command until its output satisfies `predicate`, and restarts the daemons meanwhile.
    fn wait_for(&mut self, line: &str, input: &str, predicate: impl Fn(&str) -> bool) -> String {
        wait_for(line, WAIT_TIMEOUT, || {
            self.crashes += self.cluster.restart_dead();
            let output = self.cluster.run_with_stdin("n1", &format!("--request-timeout 5s {line}"), input);
            let is_met = output.code == Some(0) && predicate(&output.stdout);
            ensure(is_met, format!("{output}\n{}", self.cluster.read_log("n1")))?;
            Ok(output.stdout)
        })
    }

    /// Applies the object `poison`. The daemon may die before it has answered.
    fn poison(&mut self, target: Target, fault: &str) {
        let labels = json!({format!("fault.test/{}", target.component): fault});
        self.wait_for("apply -f -", &object(target.kind, "poison", &labels), |_| true);
    }

    /// Checks that the controllers, the scheduler and the agent all work.
    fn run_workload(&mut self, name: &str) {
        self.wait_for("apply -f -", &object("Deployment", name, &json!({})), |_| true);
        self.wait_for(&format!("get deployment {name}"), "", |table| table.contains(" 1/1 "));
    }
}

fn object_is_skipped_until_it_changes(target: Target, fault: &str, cause: &str, crashes: usize) {
    let Target { component, name, kind } = target;
    let mut node = Supervised::single_node();
    node.poison(target, fault);
    let notice = format!("{name} skips {kind} poison in default, which has crashed the daemon with {cause}");
    node.wait_for("problems -o json", "", |problems| problems.contains(&notice));
    node.run_workload("healthy");
    assert_eq!(node.crashes, crashes, "{component} {fault}");

    node.cluster.kill("n1");
    node.cluster.start("n1", None);
    node.run_workload("later");
    node.wait_for(&format!("label {kind} poison fault.test/{component}-"), "", |_| true);
    node.wait_for("problems -o json", "", |problems| !problems.contains("ObjectsSkipped"));
    if kind != "Service" {
        node.wait_for(&format!("get {kind} poison"), "", |table| table.contains(" 1/1 "));
    }
    assert_eq!(node.crashes, crashes, "the skip must outlast a restart: {component} {fault}");
}

#[test]
fn object_that_causes_a_panic_is_skipped() {
    for target in [AGENT, CONTROLLERS, SCHEDULER, DNS_ZONE, SERVICES] {
        object_is_skipped_until_it_changes(target, "panic", "a panic at node/health/backstop/src/injection.rs", 2);
    }
}

#[test]
fn object_that_exhausts_the_memory_is_skipped() {
    for target in [AGENT, CONTROLLERS, SCHEDULER, DNS_ZONE] {
        object_is_skipped_until_it_changes(target, "memory", "a use of more than", 2);
    }
}

#[test]
fn object_that_kills_without_warning_is_found_by_tracing() {
    object_is_skipped_until_it_changes(AGENT, "allocation", "an abort", 3);
    object_is_skipped_until_it_changes(CONTROLLERS, "stack", "an abort", 3);
}

fn safe_mode_serves_the_api_and_ends(target: Target, fault: &str) {
    let Target { component, name, kind } = target;
    let mut node = Supervised::single_node();
    node.poison(target, fault);
    let problems = node.wait_for("problems -o json", "", |problems| problems.contains("SafeMode"));
    assert!(problems.contains(name), "{problems}");
    assert!(node.crashes >= 3, "{component} {fault}");

    node.wait_for("apply -f -", &config_map("written-in-safe-mode"), |_| true);
    node.wait_for(&format!("delete {kind} poison --ignore-not-found --force --grace-period 0"), "", |_| true);
    node.run_workload("healthy");
    node.wait_for("problems -o json", "", |problems| !problems.contains("SafeMode"));
}

#[test]
fn crashes_that_name_no_object_lead_to_safe_mode() {
    // The cases run side by side, because each waits half a minute.
    for fault in ["unnamed-panic", "unnamed-allocation"] {
        thread::scope(|scope| {
            for target in [AGENT, CONTROLLERS, SCHEDULER, DNS_ZONE] {
                scope.spawn(move || safe_mode_serves_the_api_and_ends(target, fault));
            }
        });
    }
}

#[test]
fn safe_mode_is_explained_while_it_pauses_the_search_for_problems() {
    let mut node = Supervised::single_node();
    node.cluster.kill("n1");
    node.cluster.set_environment(vec![("INJECT_QUORATE_FAULTS".to_owned(), "Problems".to_owned())]);
    node.cluster.start("n1", None);
    let problems = node.wait_for("problems -o json", "", |problems| problems.contains("SafeMode"));
    for fact in ["ObjectsUnchecked", "a panic at node/health/backstop/src/injection.rs", AGENT.name] {
        assert!(problems.contains(fact), "{problems}");
    }
}

#[test]
fn three_members_outlive_an_object_that_crashes_each_of_them() {
    let mut members = Supervised::new();
    members.cluster.bootstrap();
    members.poison(DNS_ZONE, "panic");
    members.wait_for("problems -o json", "", |problems| problems.matches("ObjectsSkipped").count() == 3);
    members.run_workload("healthy");
    members.wait_for("delete service poison", "", |_| true);
    members.wait_for("problems -o json", "", |problems| !problems.contains("ObjectsSkipped"));
    assert_eq!(members.crashes, 6);
}

#[test]
fn kills_are_not_counted_as_crashes() {
    let mut node = Supervised::single_node();
    for round in 0..4 {
        node.cluster.kill("n1");
        node.cluster.start("n1", None);
        node.run_workload(&format!("web-{round}"));
    }
    let log = node.cluster.read_log("n1");
    assert!(!log.contains("safe mode"), "{log}");
}
