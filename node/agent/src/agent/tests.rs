use std::{collections::BTreeSet, net::Ipv4Addr, time::Duration};

use quorate_docker::{Docker, testing::TestEngine};
use quorate_proto::{
    kv::txn::Revision,
    rpc::{Logs, StatusUpdate},
};
use quorate_runtime::{
    Role, RunState,
    simulated::{self, Behaviour, Simulated},
    testing::{TestClock, uid},
};
use serde_json::json;

use self::real_runtime::{RealRuntime, container_id, test_on_both_runtimes};
use super::*;
use crate::testing::{FakeStore, RunningAgent, condition};

mod admission;
mod agent_restart;
mod completion;
mod device_plugins;
mod devices;
mod dra;
mod engine;
mod ephemeral;
mod external_removal;
mod faulty;
mod features;
mod hooks;
mod images;
mod invalid_engine_response;
mod limits;
mod log_links;
mod loopback;
mod missing_references;
mod native;
mod node_pressure;
mod node_shutdown;
mod persistent;
mod probes;
mod readiness_gates;
mod real_runtime;
mod registry;
mod replicated;
mod run_state;
mod security;
mod selinux;
mod service_account;
mod shared_namespaces;
mod sidecars;
mod termination;
mod volume_users;
mod volumes;

const SERVE: &str = "trap 'exit 0' TERM; busybox httpd -f -p 8080 -h / & wait";

fn logs(pod: &str, container: &str) -> Logs {
    Logs {
        namespace: "shop".into(),
        pod: pod.into(),
        container: Some(container.into()),
        follow: false,
        previous: false,
        tail: None,
        since_seconds: None,
        timestamps: false,
        forwarded: false,
    }
}

async fn log_text(agent: &Agent, logs: &Logs) -> String {
    let parts: Vec<_> = agent.logs(logs).await.unwrap().collect().await;
    let bytes: Vec<u8> = parts.into_iter().flat_map(|part| part.unwrap().to_vec()).collect();
    String::from_utf8(bytes).unwrap()
}

fn waiting_reason(store: &FakeStore, pod: &str) -> String {
    let status = store.status(pod).unwrap_or_default();
    status["containerStatuses"][0]["state"]["waiting"]["reason"].as_str().unwrap_or_default().to_owned()
}

/// Returns the reason and the message of a failed pod. Both are empty for any other pod.
fn failure_reason(store: &FakeStore, pod: &str) -> (String, String) {
    let status = store.status(pod).unwrap_or_default();
    let text = |field: &str| status[field].as_str().unwrap_or_default().to_owned();
    if text("phase") == "Failed" { (text("reason"), text("message")) } else { Default::default() }
}

fn restarts(store: &FakeStore, pod: &str) -> u64 {
    store.status(pod).unwrap_or_default()["containerStatuses"][0]["restartCount"].as_u64().unwrap_or_default()
}

fn simulated(clock: &Arc<TestClock>) -> Arc<Simulated> {
    let config =
        simulated::Config { node: "n1".into(), pod_range: "10.214.1.0/24".parse().unwrap(), cpus: 4, memory: 8 << 30 };
    let clock: Arc<dyn Clock> = Arc::<TestClock>::clone(clock);
    let runtime = Simulated::new(config, clock);
    runtime.record_specs();
    Arc::new(runtime)
}

struct Sim {
    runtime: Arc<Simulated>,
    store: Arc<FakeStore>,
    clock: Arc<TestClock>,
    running: RunningAgent,
}

fn sim() -> Sim {
    let clock = Arc::new(TestClock::new());
    let (runtime, store) = (simulated(&clock), FakeStore::new());
    let running = RunningAgent::start(Arc::new(Arc::clone(&runtime)), &store, Arc::<TestClock>::clone(&clock));
    Sim { runtime, store, clock, running }
}

fn web() -> serde_json::Value {
    json!({"containers": [{"name": "web", "image": "web:1"}]})
}

#[tokio::test(start_paused = true)]
async fn pods_become_ready_with_unique_addresses() {
    let sim = sim();
    for number in 0..20 {
        sim.store.pod(&format!("web-{number}"), web());
    }
    let mut addresses = BTreeSet::new();
    for number in 0..20 {
        let name = format!("web-{number}");
        sim.store.until_ready(&name).await;
        let status = sim.store.status(&name).unwrap();
        assert_eq!((&status["phase"], &status["hostIP"]), (&json!("Running"), &json!("192.0.2.1")));
        addresses.insert(status["podIP"].as_str().unwrap().to_owned());
    }
    assert_eq!(addresses.len(), 20);
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn steps_of_a_lone_pod_follow_each_other_without_a_delay() {
    let clock = Arc::new(TestClock::new());
    let (simulated, store) = (simulated(&clock), FakeStore::new());
    simulated.set_behaviour("web:1", Behaviour { start: Duration::ZERO, ..Behaviour::default() });
    let mut runtime = faulty::FaultyRuntime::new(simulated);
    // Such passes exceed the loop's share of the time.
    runtime.listing_time = Duration::from_millis(50);
    let running = RunningAgent::start(Arc::new(runtime), &store, Arc::<TestClock>::clone(&clock));
    tokio::time::sleep(Duration::from_secs(10)).await;
    let created = clock.now();
    store.pod("web", web());
    while store.status("web").is_none_or(|status| status["phase"] != "Running") {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    // One listing shows the sandbox, and one the container.
    let time = clock.now().since(created);
    assert!(time < Duration::from_millis(150), "the start took {time:?}");
    running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn stream_of_new_pods_gets_only_the_loops_share_of_the_time() {
    let clock = Arc::new(TestClock::new());
    let (simulated, store) = (simulated(&clock), FakeStore::new());
    simulated.set_behaviour("web:1", Behaviour { start: Duration::ZERO, ..Behaviour::default() });
    let mut runtime = faulty::FaultyRuntime::new(simulated);
    runtime.listing_time = Duration::from_millis(10);
    let runtime = Arc::new(runtime);
    let running = RunningAgent::start(Arc::clone(&runtime) as _, &store, Arc::<TestClock>::clone(&clock));
    for number in 0..100 {
        store.pod(&format!("web-{number}"), web());
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    // A tenth of the ten seconds, and the burst.
    let busy = runtime.listing_time * runtime.listings.load(std::sync::atomic::Ordering::Relaxed);
    assert!(busy < Duration::from_millis(1300), "the listings took {busy:?}");
    running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn housekeeping_runs_after_pod_starts_pause() {
    let sim = sim();
    for number in 0..5 {
        let name = format!("web-{number}");
        sim.store.pod(&name, web());
        sim.store.until_ready(&name).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    assert_eq!(sim.runtime.housekeeping_runs(), 0, "housekeeping would have delayed the next pod");
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(sim.runtime.housekeeping_runs(), 1);
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn housekeeping_waits_for_a_slow_start() {
    let sim = sim();
    sim.runtime.set_behaviour("web:1", Behaviour { start: Duration::from_secs(10), ..Behaviour::default() });
    sim.store.pod("web", web());
    sim.store.until_ready("web").await;
    assert_eq!(sim.runtime.housekeeping_runs(), 0, "housekeeping has competed with the container");
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(sim.runtime.housekeeping_runs(), 1);
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn failed_housekeeping_is_retried_while_idle() {
    let sim = sim();
    sim.runtime.fail_housekeeping(2);
    sim.store.pod("web", web());
    sim.store.until_ready("web").await;
    tokio::time::sleep(Duration::from_secs(600)).await;
    assert_eq!(sim.runtime.housekeeping_runs(), 1);
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn usage_covers_running_containers_but_not_sandboxes() {
    let sim = sim();
    sim.runtime.set_behaviour("web:1", Behaviour { cpu: 500, memory: 64 << 20, ..Behaviour::default() });
    sim.store.pod("web", web());
    sim.store.until_ready("web").await;
    let before = sim.running.agent.usage().await.unwrap();
    tokio::time::sleep(Duration::from_secs(10)).await;
    let after = sim.running.agent.usage().await.unwrap();
    let ([before], [after]) = (&before[..], &after[..]) else { panic!("{before:?} {after:?}") };
    assert_eq!((after.pod.as_str(), after.container.as_str(), after.memory), (uid("web").as_str(), "web", 64 << 20));
    assert_eq!((after.at - before.at, after.cpu - before.cpu), (10_000_000, 5_000_000));
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn logs_honour_since_and_tail() {
    let sim = sim();
    sim.runtime.set_behaviour("web:1", Behaviour { log_output: "one\ntwo\n".into(), ..Behaviour::default() });
    sim.store.pod("web", web());
    sim.store.until_ready("web").await;
    tokio::time::sleep(Duration::from_secs(100)).await;
    for (since, tail, expected) in [(10, None, ""), (200, None, "one\ntwo\n"), (200, Some(1), "two\n")] {
        let logs = Logs { since_seconds: Some(since), tail, ..logs("web", "web") };
        assert_eq!(log_text(&sim.running.agent, &logs).await, expected, "{logs:?}");
    }
    let running = sim.store.status("web").unwrap()["containerStatuses"][0]["state"]["running"].clone();
    let started: Timestamp = running["startedAt"].as_str().unwrap().parse().unwrap();
    for (since, parts) in [(started, 2), (started + Duration::from_secs(1), 0)] {
        let log = sim.running.agent.logs_since(&logs("web", "web"), Some(since)).await.unwrap();
        assert_eq!(log.count().await, parts, "since {since}");
    }
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn previous_logs_follow_last_terminated_container() {
    let sim = sim();
    let writes = |text: &str| Behaviour {
        exits: Some((Duration::from_secs(1), 1)),
        log_output: text.into(),
        ..Behaviour::default()
    };
    sim.runtime.set_behaviour("web:1", writes("first\n"));
    sim.store.pod("web", web());
    sim.store.until_ready("web").await;
    sim.runtime.set_behaviour("web:1", writes("second\n"));
    let previous = Logs { previous: true, ..logs("web", "web") };
    sim.store
        .until("the container backs off before its third start", |store| {
            waiting_reason(store, "web") == "CrashLoopBackOff"
        })
        .await;
    assert_eq!(log_text(&sim.running.agent, &previous).await, "second\n");
    sim.store.until("the container restarts", |store| restarts(store, "web") == 2).await;
    assert_eq!(log_text(&sim.running.agent, &previous).await, "second\n");
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn crash_loop_backs_off_and_limits_status_reports() {
    let sim = sim();
    sim.runtime.set_behaviour("web:1", Behaviour { exits: Some((Duration::from_secs(1), 1)), ..Behaviour::default() });
    sim.store.pod("web", web());
    let begin = tokio::time::Instant::now();
    let mut times = Vec::new();
    for count in 1..=4 {
        sim.store.until("the container restarts", |store| restarts(store, "web") >= count).await;
        times.push(begin.elapsed().as_secs());
    }
    let gaps: Vec<u64> = times.windows(2).map(|pair| pair[1] - pair[0]).collect();
    assert!(gaps.iter().zip([11, 21, 41]).all(|(gap, expected)| gap.abs_diff(expected) <= 1), "{gaps:?}");
    sim.store.until("the back-off is reported", |store| waiting_reason(store, "web") == "CrashLoopBackOff").await;
    assert_eq!(sim.store.status("web").unwrap()["phase"], "Running");
    assert!(
        sim.store.events().iter().any(|event| event.starts_with("BackOff Back-off restarting failed container web"))
    );
    let reports = sim.store.updates.lock().iter().filter(|fact| matches!(fact, StatusUpdate::Pod { .. })).count();
    assert!(reports as u64 <= begin.elapsed().as_secs(), "{reports} reports");
}

#[tokio::test(start_paused = true)]
async fn deleted_pod_stops_after_endpoint_drain() {
    let sim = sim();
    sim.store.pod("web", web());
    sim.store.until_ready("web").await;
    let runs = async || {
        let containers = sim.runtime.list().await.unwrap();
        containers.iter().any(|container| container.image == "web:1" && container.is_running())
    };
    sim.store.drained.send_replace(Revision(0));
    sim.store.delete("web", 30);
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert!(runs().await, "another node still routes connections to the pod");
    sim.store.drained.send_replace(Revision(u64::MAX));
    let requested_at = tokio::time::Instant::now();
    sim.store.until("the pod is removed", |store| store.status("web").is_none()).await;
    assert!(
        !runs().await && requested_at.elapsed() < Duration::from_secs(5),
        "the pod must stop promptly after the drain"
    );

    sim.store.drained.send_replace(Revision(0));
    sim.store.pod("late", web());
    sim.store.until_ready("late").await;
    sim.store.delete("late", 30);
    let deleted = tokio::time::Instant::now();
    sim.store.until("the pod is removed", |store| store.status("late").is_none()).await;
    assert!(deleted.elapsed() < Duration::from_secs(30), "the drain must time out after half the grace period");
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn partitioned_node_starts_pods_and_reports_later() {
    let sim = sim();
    *sim.store.partitioned.lock() = true;
    sim.store.pod("web", web());
    let mut events = Runtime::events(&sim.runtime).await.unwrap();
    while !sim
        .runtime
        .list()
        .await
        .unwrap()
        .iter()
        .any(|container| container.image == "web:1" && container.is_running())
    {
        events.next().await.unwrap().unwrap();
    }
    assert!(sim.store.updates.lock().is_empty());
    *sim.store.partitioned.lock() = false;
    sim.store.until_ready("web").await;
}

#[tokio::test(start_paused = true)]
async fn partitioned_node_publishes_and_drains_local_endpoints() {
    let sim = sim();
    *sim.store.partitioned.lock() = true;
    sim.store.pod("web", web());
    let mut presence = sim.running.local_endpoints.clone();
    let shown = presence.wait_for(|shown| shown.iter().any(|pod| pod.ready)).await.unwrap().clone();
    assert_eq!((shown[0].pod.name.as_str(), shown[0].address), ("web", Some(Ipv4Addr::new(10, 214, 1, 2))));
    assert_eq!(sim.store.status("web"), Some(json!(null)), "the store must not have received a status");

    let runs = async || {
        let containers = sim.runtime.list().await.unwrap();
        containers.iter().any(|container| container.image == "web:1" && container.is_running())
    };
    sim.store.drained.send_replace(Revision(0));
    sim.store.delete("web", 30);
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(runs().await, "the local node still routes connections to the pod");
    sim.store.drained.send_replace(Revision(u64::MAX));
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(!runs().await);
}

#[tokio::test(start_paused = true)]
async fn agent_overwrites_node_lost_status_on_reconnect() {
    let sim = sim();
    sim.store.pod("web", web());
    sim.store.until_ready("web").await;
    let healthy = sim.store.status("web").unwrap();
    *sim.store.partitioned.lock() = true;
    let lost =
        json!({"type": "Ready", "status": "False", "reason": "NodeNotReady", "message": "no heartbeat from n1 for 6s"});
    let status = json!({"reason": "NodeLost", "message": "no heartbeat from n1 for 6s", "conditions": [lost]});
    sim.store.patch("web", &json!({ "status": status }));
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(sim.store.status("web").unwrap()["reason"], "NodeLost");
    *sim.store.partitioned.lock() = false;
    sim.store.until_ready("web").await;
    assert_eq!(sim.store.status("web").unwrap(), healthy);
}

#[tokio::test(start_paused = true)]
async fn idle_agent_reports_nothing() {
    let sim = sim();
    sim.store.pod("web", web());
    sim.store.until_ready("web").await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    let reported = sim.store.updates.lock().len();
    tokio::time::sleep(Duration::from_secs(3600)).await;
    assert_eq!(sim.store.updates.lock().len(), reported);
}

#[tokio::test(start_paused = true)]
async fn init_containers_run_in_order_and_pod_succeeds() {
    let sim = sim();
    let ends = |seconds, code| Behaviour { exits: Some((Duration::from_secs(seconds), code)), ..Behaviour::default() };
    sim.runtime.set_behaviour("prepare:1", ends(5, 0));
    sim.runtime.set_behaviour("work:1", ends(5, 0));
    sim.store.pod(
        "job",
        json!({"restartPolicy": "Never",
        "initContainers": [{"name": "one", "image": "prepare:1"}, {"name": "two", "image": "prepare:1"}],
        "containers": [{"name": "work", "image": "work:1"}]}),
    );
    sim.store
        .until("the second init container runs", |store| {
            store.status("job").unwrap_or_default()["initContainerStatuses"][1]["state"]["running"].is_object()
        })
        .await;
    assert_eq!(waiting_reason(&sim.store, "job"), "PodInitializing");
    sim.store.until("the pod succeeds", |store| store.status("job").unwrap_or_default()["phase"] == "Succeeded").await;
    let status = sim.store.status("job").unwrap();
    let started: Vec<&str> = ["/initContainerStatuses/0", "/initContainerStatuses/1", "/containerStatuses/0"]
        .iter()
        .map(|path| status.pointer(&format!("{path}/state/terminated/startedAt")).unwrap().as_str().unwrap())
        .collect();
    assert!(started.is_sorted() && started[0] < started[1] && started[1] < started[2], "{started:?}");
    assert_eq!(condition(&status, "Ready"), "False");
}

#[tokio::test(start_paused = true)]
async fn sandbox_crash_recreates_sandbox_and_containers() {
    let sim = sim();
    sim.store.pod("web", web());
    sim.store.until_ready("web").await;
    let sandbox =
        sim.runtime.list().await.unwrap().into_iter().find(|observed| observed.role == Role::Sandbox).unwrap();
    sim.runtime.crash(&sandbox.id, 137);
    sim.store.until("the container restarts", |store| restarts(store, "web") == 1).await;
    sim.store.until_ready("web").await;
    let observed = sim.runtime.list().await.unwrap();
    let new = observed.iter().find(|observed| observed.role == Role::Sandbox).unwrap();
    assert_ne!(new.id, sandbox.id);
}

fn sandbox_reason(status: &serde_json::Value) -> Option<&str> {
    let mut conditions = status["conditions"].as_array().unwrap().iter();
    conditions.find(|condition| condition["type"] == "PodReadyToStartContainers").unwrap()["reason"].as_str()
}

#[tokio::test(start_paused = true)]
async fn every_crash_of_a_sandbox_appears_in_the_status() {
    let sim = sim();
    sim.store.pod("web", web());
    sim.store.until_ready("web").await;
    assert_eq!(sandbox_reason(&sim.store.status("web").unwrap()), None);
    for crashes in 1..=3 {
        let listed = sim.runtime.list().await.unwrap();
        let sandbox = listed.iter().find(|observed| observed.role == Role::Sandbox && observed.is_running()).unwrap();
        sim.runtime.crash(&sandbox.id, 137);
        sim.store.until("the container restarts", |store| restarts(store, "web") == crashes).await;
        sim.store.until_ready("web").await;
        assert_eq!(sandbox_reason(&sim.store.status("web").unwrap()), Some("SandboxChanged"));
    }
}

#[tokio::test(start_paused = true)]
async fn sandbox_that_ended_with_the_daemon_is_no_crash() {
    let Sim { runtime, store, clock, running } = sim();
    store.pod("web", web());
    store.until_ready("web").await;
    running.stop().await;
    for container in runtime.list().await.unwrap() {
        runtime.crash(&container.id, 137);
    }
    let _again = RunningAgent::start(Arc::new(Arc::clone(&runtime)), &store, clock);
    store.until("the container restarts", |store| restarts(store, "web") == 1).await;
    store.until_ready("web").await;
    assert_eq!(sandbox_reason(&store.status("web").unwrap()), None);
}

#[tokio::test(start_paused = true)]
async fn restarted_agent_adopts_containers_and_removes_orphans() {
    let Sim { runtime, store, clock, running } = sim();
    store.pod("web", web());
    store.pod("old", web());
    store.until_ready("web").await;
    store.until_ready("old").await;
    let before: Vec<_> =
        runtime.list().await.unwrap().into_iter().filter(|observed| observed.pod.name == "web").collect();
    running.stop().await;
    store.force_delete("old");
    let again = RunningAgent::start(Arc::new(Arc::clone(&runtime)), &store, clock);
    let mut events = Runtime::events(&runtime).await.unwrap();
    while runtime.list().await.unwrap().iter().any(|observed| observed.pod.name == "old") {
        events.next().await.unwrap().unwrap();
    }
    let after: Vec<_> =
        runtime.list().await.unwrap().into_iter().filter(|observed| observed.pod.name == "web").collect();
    assert_eq!(after, before);
    again.stop().await;
}

#[tokio::test(start_paused = true)]
async fn shutdown_does_not_wait_for_containers() {
    let sim = sim();
    sim.runtime.set_behaviour("web:1", Behaviour { stop: Duration::from_secs(3600), ..Behaviour::default() });
    sim.store.pod("web", web());
    sim.store.until_ready("web").await;
    sim.store.delete("web", 600);
    let stops = |store: &FakeStore| store.events().iter().any(|event| event.starts_with("Killing "));
    sim.store.until("the container is being stopped", stops).await;
    let reported = tokio::time::Instant::now();
    sim.running.stop().await;
    assert!(reported.elapsed() < Duration::from_secs(1), "{:?}", reported.elapsed());
}

/// Starts an agent on a real Docker Engine.
fn start_on_docker(engine: &TestEngine, store: &Arc<FakeStore>) -> RunningAgent {
    RunningAgent::start(Arc::<Docker>::clone(&engine.runtime), store, Arc::new(TestClock::new()))
}

test_on_both_runtimes!(pod_matches_spec_and_is_cleaned_up);
async fn pod_matches_spec_and_is_cleaned_up(engine: RealRuntime) {
    let store = FakeStore::new();
    let running = engine.start_agent(&store);
    store.put(json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "site", "namespace": "shop"}, "data": {"index.html": "hello", "greeting": "good day"}}));
    store.put(json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "keys", "namespace": "shop"}, "data": {"token": "czNjcjN0"}}));
    store.pod("web", json!({
        "terminationGracePeriodSeconds": 20,
        "volumes": [{"name": "site", "configMap": {"name": "site"}}, {"name": "keys", "secret": {"secretName": "keys"}}, {"name": "scratch", "emptyDir": {}}],
        "containers": [{
            "name": "web", "image": engine.image,
            "command": ["/bin/sh", "-c", format!("echo $GREETING $(busybox cat /keys/token) $(busybox hostname); {SERVE}")],
            "env": [{"name": "GREETING", "valueFrom": {"configMapKeyRef": {"name": "site", "key": "greeting"}}}],
            "volumeMounts": [{"name": "site", "mountPath": "/srv"}, {"name": "keys", "mountPath": "/keys"}, {"name": "scratch", "mountPath": "/scratch"}],
            "resources": {"limits": {"cpu": "500m", "memory": "64Mi"}},
            "readinessProbe": {"httpGet": {"path": "/srv/index.html", "port": 8080}},
            "livenessProbe": {"exec": {"command": ["/bin/busybox", "test", "-f", "/srv/index.html"]}, "timeoutSeconds": 10},
        }],
    }));
    store.until_ready("web").await;
    assert_eq!(log_text(&running.agent, &logs("web", "web")).await, "good day s3cr3t web\n");

    let status = store.status("web").unwrap();
    let id = container_id(&store, "web");
    assert_eq!(engine.enforced_limits(&id).await, [50_000, 64 << 20]);
    if let Some(docker) = engine.as_docker() {
        let host = docker.client().await.inspect_container(&id, None).await.unwrap().host_config.unwrap();
        let figures =
            (host.cpu_shares, host.cpu_period, host.cpu_quota, host.memory, host.memory_swap, host.oom_score_adj);
        let expected =
            (Some(512), Some(100_000), Some(50_000), Some(67_108_864), Some(67_108_864), Some(docker.oom_score(-997)));
        assert_eq!(figures, expected);
    }
    assert_eq!(status["qosClass"], "Guaranteed");
    let address: Ipv4Addr = status["podIP"].as_str().unwrap().parse().unwrap();
    assert!(engine.config.pod_range.contains(&address));

    store.delete("web", 20);
    store.until("the pod is removed", |store| store.status("web").is_none()).await;
    assert!(engine.runtime.list().await.unwrap().is_empty());
    assert!(engine.runtime.pods_with_volumes().await.unwrap().is_empty());
    let events = store.events();
    for reason in ["Pulled", "Created", "Started", "Killing"] {
        assert!(events.iter().any(|event| event.starts_with(reason)), "no {reason} in {events:?}");
    }
    running.stop().await;
}

test_on_both_runtimes!(agent_restart_leaves_containers_running);
async fn agent_restart_leaves_containers_running(engine: RealRuntime) {
    let store = FakeStore::new();
    let runtime = Arc::clone(&engine.runtime);
    let running = engine.start_agent(&store);
    let serve = |name: &str| {
        store.pod(name, json!({"terminationGracePeriodSeconds": 5, "containers": [{"name": "web", "image": engine.image, "command": ["/bin/sh", "-c", SERVE]}]}));
    };
    serve("web");
    serve("orphan");
    store.until_ready("web").await;
    store.until_ready("orphan").await;
    // Only the Docker Engine also runs containers of other users.
    let mut foreign = None;
    if let Some(docker) = engine.as_docker() {
        foreign = Some((docker.client().await, docker.start_foreign_container().await));
    }
    let of_web = async || -> Vec<Container> {
        runtime.list().await.unwrap().into_iter().filter(|observed| observed.pod.name == "web").collect()
    };
    let before = of_web().await;
    running.stop().await;
    store.force_delete("orphan");

    let again = engine.start_agent(&store);
    let mut events = runtime.events().await.unwrap();
    let cleared = tokio::time::timeout(Duration::from_secs(60), async {
        while runtime.list().await.unwrap().iter().any(|observed| observed.pod.name == "orphan") {
            events.next().await.unwrap().unwrap();
        }
    })
    .await;
    let after = of_web().await;
    if let Some((client, id)) = foreign {
        let foreign_runs = client.inspect_container(&id, None).await.unwrap().state.unwrap().running;
        runtime.remove(&id).await.unwrap();
        assert_eq!(foreign_runs, Some(true));
    }
    assert!(cleared.is_ok(), "the orphaned pod is still running");
    assert_eq!(after, before);
    assert!(after.iter().all(|observed| matches!(observed.state, RunState::Running { .. })));
    again.stop().await;
}

test_on_both_runtimes!(pod_starts_once_config_map_appears);
async fn pod_starts_once_config_map_appears(engine: RealRuntime) {
    let store = FakeStore::new();
    let running = engine.start_agent(&store);
    store.pod(
        "lacking",
        json!({"terminationGracePeriodSeconds": 1,
            "volumes": [{"name": "later", "configMap": {"name": "later"}}],
            "containers": [{"name": "web", "image": engine.image, "command": ["/bin/sh", "-c", SERVE],
                "volumeMounts": [{"name": "later", "mountPath": "/later"}],
                "readinessProbe": {"httpGet": {"path": "/later/greeting", "port": 8080}}}],
        }),
    );
    let reported =
        |store: &FakeStore, prefix: &str| store.events().iter().filter(|event| event.starts_with(prefix)).count();
    store
        .until("the missing ConfigMap is reported", |store| {
            waiting_reason(store, "lacking") == "CreateContainerConfigError" && reported(store, "FailedMount ") == 1
        })
        .await;
    store.put(json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "later", "namespace": "shop"}, "data": {"greeting": "hello"}}));
    store.until_ready("lacking").await;
    assert_eq!((reported(&store, "Failed"), reported(&store, "Created ")), (1, 1), "{:?}", store.events());
    running.stop().await;
}

test_on_both_runtimes!(exited_and_unhealthy_containers_restart);
async fn exited_and_unhealthy_containers_restart(engine: RealRuntime) {
    let store = FakeStore::new();
    let running = engine.start_agent(&store);
    let image = &engine.image;
    store.pod(
        "ends",
        json!({"containers": [{"name": "c", "image": image, "command": ["/bin/sh", "-c", "echo once; exit 3"]}]}),
    );
    store.pod("unwell", json!({"terminationGracePeriodSeconds": 1, "containers": [{"name": "c", "image": image, "command": ["/bin/sh", "-c", SERVE],
        "livenessProbe": {"tcpSocket": {"port": 9}, "periodSeconds": 1, "failureThreshold": 1}}]}));
    store.pod("nobody-has", json!({"containers": [{"name": "c", "image": "127.0.0.1:9/nothing:1"}]}));
    store.pod("no-program", json!({"containers": [{"name": "c", "image": image, "command": ["/nothing"]}]}));
    store.until("the container backs off", |store| waiting_reason(store, "ends") == "CrashLoopBackOff").await;
    let ended = store.status("ends").unwrap();
    assert_eq!(ended["containerStatuses"][0]["lastState"]["terminated"]["exitCode"], 3);
    let previous = Logs { previous: true, ..logs("ends", "c") };
    assert_eq!(log_text(&running.agent, &previous).await, "once\n");
    store.until("the container restarts", |store| restarts(store, "unwell") >= 1).await;
    assert!(
        store.events().iter().any(|event| event == "Killing Container c failed liveness probe, will be restarted"),
        "{:?}",
        store.events()
    );
    // On a slow machine the pull may already be in back-off.
    let pull_failed = ["ErrImagePull", "ImagePullBackOff"];
    store.until("the pull failed", |store| pull_failed.contains(&waiting_reason(store, "nobody-has").as_str())).await;
    store.until("the start failed", |store| waiting_reason(store, "no-program") == "RunContainerError").await;
    running.stop().await;
}

test_on_both_runtimes!(termination_message_follows_policy);
async fn termination_message_follows_policy(engine: RealRuntime) {
    let store = FakeStore::new();
    let running = engine.start_agent(&store);
    let container = |name: &str, policy: &str, script: &str| json!({"name": name, "image": engine.image, "command": ["/bin/sh", "-c", script], "terminationMessagePolicy": policy});
    let mut elsewhere = container("elsewhere", "File", "echo words elsewhere > /why; exit 1");
    elsewhere["terminationMessagePath"] = json!("/why");
    store.pod(
        "ends",
        json!({"restartPolicy": "Never", "securityContext": {"runAsUser": 1000}, "containers": [
            container("says", "File", "echo log; echo words > /dev/termination-log; exit 127"),
            container("logs", "FallbackToLogsOnError", "echo first; echo last; exit 1"),
            container("well", "FallbackToLogsOnError", "echo all is well"),
            container("mute", "File", "echo log; exit 1"),
            elsewhere,
        ]}),
    );
    store.until("the pod fails", |store| store.status("ends").unwrap_or_default()["phase"] == "Failed").await;
    let status = store.status("ends").unwrap();
    let ended = |index: usize| &status["containerStatuses"][index]["state"]["terminated"];
    assert_eq!((&ended(0)["message"], &ended(0)["reason"]), (&json!("words\n"), &json!("Error")));
    assert_eq!(ended(1)["message"], "first\nlast\n");
    assert!(ended(2)["message"].is_null() && ended(3)["message"].is_null(), "{status}");
    assert_eq!(ended(4)["message"], "words elsewhere\n");
    running.stop().await;
}
