//! Tests of containers that stay stopped after they complete.

use quorate_objects::pod::container_options::ANNOTATION;
use tokio::time::sleep;

use super::*;

/// Creates a pod with one container for each image. All of them have the option `staysCompleted`.
fn create_pod(store: &FakeStore, name: &str, images: &[&str]) {
    store.put(pod_of(name, images));
}

/// Creates a pod whose failure is final after `restarts` restarts.
fn create_task(store: &FakeStore, name: &str, image: &str, restarts: &str) {
    let mut pod = pod_of(name, &[image]);
    pod["metadata"]["annotations"]["quorate.dev/max-restarts"] = json!(restarts);
    store.put(pod);
}

fn pod_of(name: &str, images: &[&str]) -> serde_json::Value {
    let mut options = json!({});
    let mut containers = Vec::new();
    for image in images {
        options["containers"][*image] = json!({"staysCompleted": true});
        containers.push(json!({"name": image, "image": format!("{image}:1")}));
    }
    let annotations = json!({ANNOTATION: options.to_string()});
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": name, "namespace": "shop", "uid": uid(name), "annotations": annotations},
        "spec": {"nodeName": "n1", "containers": containers},
    })
}

fn exit_code(store: &FakeStore, pod: &str) -> Option<i64> {
    store.status(pod)?["containerStatuses"][0]["state"]["terminated"]["exitCode"].as_i64()
}

#[tokio::test(start_paused = true)]
async fn only_a_successful_exit_is_final() {
    let Sim { runtime, store, clock, running } = sim();
    runtime.set_behaviour("setup:1", Behaviour { exits: Some((Duration::from_secs(1), 0)), ..Behaviour::default() });
    runtime.set_behaviour("crash:1", Behaviour { exits: Some((Duration::from_secs(1), 1)), ..Behaviour::default() });
    create_pod(&store, "setup", &["setup"]);
    create_pod(&store, "crash", &["crash"]);
    create_pod(&store, "shared", &["setup", "web"]);
    store.until("the failed container restarts", |store| restarts(store, "crash") >= 2).await;
    running.stop().await;

    let again = RunningAgent::start(Arc::new(runtime), &store, clock);
    sleep(Duration::from_secs(600)).await;
    for (pod, is_ready) in [("setup", "False"), ("shared", "True")] {
        let status = store.status(pod).unwrap();
        assert_eq!(status["phase"], "Running", "{status}");
        assert_eq!(condition(&status, "Ready"), is_ready, "{status}");
        assert_eq!((exit_code(&store, pod), restarts(&store, pod)), (Some(0), 0), "{status}");
    }
    again.stop().await;
}

#[tokio::test(start_paused = true)]
async fn server_that_exits_with_the_engine_is_restarted() {
    let sim = sim();
    create_pod(&sim.store, "web", &["web"]);
    sim.store.until_ready("web").await;
    sim.runtime.set_unavailable(true);
    for container in sim.runtime.all_containers() {
        sim.runtime.crash(&container.id, 0);
    }
    sleep(Duration::from_secs(30)).await;
    sim.runtime.set_unavailable(false);
    sim.store.until("the container restarts", |store| restarts(store, "web") == 1).await;
    sim.store.until_ready("web").await;
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn completed_pod_gets_a_new_sandbox_and_does_not_run_again() {
    let Sim { runtime, store, running, .. } = sim();
    runtime.set_behaviour("setup:1", Behaviour { exits: Some((Duration::from_secs(1), 0)), ..Behaviour::default() });
    create_pod(&store, "setup", &["setup"]);
    store.until("the container completes", |store| exit_code(store, "setup") == Some(0)).await;
    // A sandbox that exited right after its container would indicate an interruption.
    sleep(Duration::from_secs(60)).await;
    let running_sandbox = || runtime.all_containers().into_iter().find(quorate_runtime::Container::is_running);
    let first = running_sandbox().unwrap();
    runtime.crash(&first.id, 0);
    sleep(Duration::from_secs(600)).await;

    let second = running_sandbox().unwrap();
    assert_ne!(second.id, first.id);
    let status = store.status("setup").unwrap();
    assert_eq!(status["podIP"], second.address.unwrap().to_string(), "{status}");
    assert_eq!((exit_code(&store, "setup"), restarts(&store, "setup")), (Some(0), 0), "{status}");
    running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn failure_of_a_task_is_final_after_its_restarts() {
    let Sim { runtime, store, clock, running } = sim();
    runtime.set_behaviour("crash:1", Behaviour { exits: Some((Duration::from_secs(1), 1)), ..Behaviour::default() });
    create_task(&store, "once", "crash", "0");
    create_task(&store, "thrice", "crash", "2");
    sleep(Duration::from_secs(300)).await;
    running.stop().await;

    let again = RunningAgent::start(Arc::new(runtime), &store, clock);
    sleep(Duration::from_secs(600)).await;
    for (pod, count) in [("once", 0), ("thrice", 2)] {
        let status = store.status(pod).unwrap();
        assert_eq!(status["phase"], "Running", "{status}");
        assert_eq!((exit_code(&store, pod), restarts(&store, pod)), (Some(1), count), "{status}");
    }
    again.stop().await;
}

#[tokio::test(start_paused = true)]
async fn task_that_is_killed_with_the_engine_starts_again() {
    let sim = sim();
    create_task(&sim.store, "web", "web", "0");
    sim.store.until_ready("web").await;
    sim.runtime.set_unavailable(true);
    for container in sim.runtime.all_containers() {
        sim.runtime.crash(&container.id, 255);
    }
    sleep(Duration::from_secs(30)).await;
    sim.runtime.set_unavailable(false);
    sim.store.until("the container restarts", |store| restarts(store, "web") == 1).await;
    sim.store.until_ready("web").await;
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn pod_that_is_created_with_a_final_exit_starts_no_container() {
    let sim = sim();
    for (name, code, reason) in [("done", 0, "Completed"), ("failed", 1, "Error")] {
        let mut pod = pod_of(name, &["web"]);
        pod["metadata"]["annotations"]["quorate.dev/max-restarts"] = json!("0");
        let container = json!({"name": "web", "state": {"terminated": {"exitCode": code, "reason": reason}}});
        pod["status"] = json!({"phase": "Pending", "containerStatuses": [container]});
        sim.store.put(pod);
        sleep(Duration::from_secs(60)).await;
        assert_eq!(sim.store.status(name).unwrap()["phase"], "Running");
        assert_eq!(exit_code(&sim.store, name), Some(code));
    }
    assert!(!sim.runtime.all_containers().iter().any(quorate_runtime::Container::is_running_workload));
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn displaced_task_starts_no_container() {
    let sim = sim();
    let mut pod = pod_of("web", &["web"]);
    pod["metadata"]["annotations"]["quorate.dev/max-restarts"] = json!("0");
    let reinstated = pod.clone();
    pod["metadata"]["annotations"]["quorate.dev/displaced-until"] = json!("2100-01-01T00:00:00Z");
    sim.store.put(pod);
    sleep(Duration::from_secs(60)).await;
    assert!(!sim.runtime.all_containers().iter().any(quorate_runtime::Container::is_running_workload));
    sim.store.put(reinstated);
    sim.store.until_ready("web").await;
    sim.running.stop().await;
}
