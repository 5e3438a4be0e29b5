use serde_json::json;

use super::*;
use crate::{
    pod::{
        cgroup_limits::Limits,
        tests::{bound, with_metadata},
    },
    runtime::{PodRef, Role},
    sync::pod_state::PodMemory,
};

fn wall(seconds: i64) -> Timestamp {
    Timestamp::from_second(1_800_000_000 + seconds).unwrap()
}

fn exited(code: i32, out_of_memory: bool) -> State {
    State::Exited {
        started: wall(0),
        finished: wall(5),
        code,
        out_of_memory,
        message: String::new(),
        words: String::new(),
    }
}

fn container(role: Role, attempt: u32, state: State) -> Container {
    Container {
        id: format!("id-{attempt}"),
        node: "n1".into(),
        pod: PodRef { namespace: "shop".into(), name: "web".into(), uid: "uid-web".into() },
        role,
        attempt,
        grace: std::time::Duration::from_secs(30),
        image: "web:1".into(),
        image_id: "sha256:0".into(),
        limits: Limits { cpu_shares: 2, ..Limits::default() },
        devices: vec![],
        address: Some([10, 214, 0, 2].into()),
        state,
    }
}

fn web(attempt: u32, state: State) -> Container {
    container(Role::Container { name: "web".into(), hash: String::new(), holder: "h".into() }, attempt, state)
}

fn spec(policy: &str) -> Value {
    json!({"restartPolicy": policy, "containers": [{"name": "web", "image": "web:1"}]})
}

/// The status that is made after so many seconds, and after the `last` one.
fn made(bound: &BoundPod, seen: &[Container], waiting: Option<Waiting>, last: Option<&Told>, seconds: i64) -> Told {
    let seen: Vec<&Container> = seen.iter().collect();
    let mut memory = PodMemory::default();
    memory.observe(bound, &seen, quorate_proto::clock::Instant::default(), wall(seconds));
    let (vitals, waiting) =
        (memory.vitals(bound, &seen), waiting.into_iter().map(|waiting| ("web".to_owned(), waiting)).collect());
    let situation = Situation {
        bound,
        seen: &seen,
        vitals: &vitals,
        waiting: &waiting,
        over: None,
        host: [192, 0, 2, 1].into(),
        machine: Machine::default(),
        scheme: "docker",
    };
    let made = of(situation, last, wall(seconds));
    let again = make(situation, Some(&made.patch), wall(seconds + 100));
    assert_eq!(again, *made.patch, "what is made from the same is the same at any time");
    made
}

fn status(bound: &BoundPod, seen: &[Container], waiting: Option<Waiting>) -> Value {
    Value::clone(&made(bound, seen, waiting, None, 10).patch)
}

#[test]
fn a_running_pod_is_told_as_kubectl_shows_it() {
    let seen =
        [container(Role::Holder, 0, State::Running { started: wall(0) }), web(0, State::Running { started: wall(1) })];
    let told = status(&bound("web", spec("Always")), &seen, None);
    let always = "2027-01-15T08:00:10Z";
    let yes = |kind: &str| json!({"type": kind, "status": "True", "lastTransitionTime": always});
    let expected = json!({
        "phase": "Running", "reason": null, "message": null, "hostIP": "192.0.2.1", "hostIPs": [{"ip": "192.0.2.1"}],
        "podIP": "10.214.0.2", "podIPs": [{"ip": "10.214.0.2"}], "startTime": always, "qosClass": "BestEffort",
        "conditions": [yes("Initialized"), yes("Ready"), yes("ContainersReady"), yes("PodScheduled")],
        "containerStatuses": [{
            "name": "web", "image": "web:1", "imageID": "sha256:0", "containerID": "docker://id-0", "restartCount": 0,
            "ready": true, "started": true, "lastState": {}, "state": {"running": {"startedAt": "2027-01-15T08:00:01Z"}},
        }],
    });
    assert_eq!(told, expected);
}

#[test]
fn a_pod_in_the_nodes_network_has_the_nodes_address() {
    let mut spec = spec("Always");
    spec["hostNetwork"] = json!(true);
    let told = status(&bound("web", spec), &[container(Role::Holder, 0, State::Running { started: wall(0) })], None);
    assert_eq!((&told["podIP"], &told["hostIP"]), (&json!("192.0.2.1"), &json!("192.0.2.1")));
}

#[test]
fn how_a_container_ended_is_told_in_kubernetes_words() {
    for (state, policy, phase, reason, signal) in [
        (exited(0, false), "Never", "Succeeded", "Completed", None),
        (exited(1, false), "Never", "Failed", "Error", None),
        (exited(143, false), "Never", "Failed", "Error", Some(15)),
        (exited(137, true), "OnFailure", "Running", "OOMKilled", Some(9)),
    ] {
        let told = status(&bound("web", spec(policy)), &[web(0, state)], None);
        let ended = &told["containerStatuses"][0]["state"]["terminated"];
        assert_eq!(
            (told["phase"].as_str(), ended["reason"].as_str(), ended["signal"].as_i64()),
            (Some(phase), Some(reason), signal)
        );
    }
}

#[test]
fn a_container_that_was_interrupted_has_not_done_its_work_whatever_its_exit_code_is() {
    let holder = Container { id: "h".into(), ..container(Role::Holder, 0, exited(0, false)) };
    let seen = [holder, web(0, exited(0, false))];
    let told = status(&bound("web", spec("Never")), &seen, None);
    let ended = &told["containerStatuses"][0]["state"]["terminated"];
    assert_eq!(
        (&told["phase"], &ended["reason"], &ended["exitCode"]),
        (&json!("Failed"), &json!("Error"), &json!(143))
    );
    assert_eq!(ended["message"], interrupted_exit::WHY);
    assert_eq!(status(&bound("web", spec("OnFailure")), &seen, None)["phase"], "Running");

    let deletion = json!({"deletionTimestamp": "2027-01-15T08:00:00Z"});
    let deleted = with_metadata("web", spec("Never"), &deletion, &json!({}));
    let told = status(&BoundPod::read(&deleted, "n1").unwrap(), &seen, None);
    assert_eq!(told["phase"], "Succeeded", "its holder was removed by us");
}

#[test]
fn what_waits_for_its_next_start_shows_how_it_ended_last() {
    let waiting = Waiting::new("CrashLoopBackOff", "back-off 10s");
    let told = status(&bound("web", spec("Always")), &[web(3, exited(2, false))], Some(waiting));
    let of = &told["containerStatuses"][0];
    assert_eq!(of["state"], json!({"waiting": {"reason": "CrashLoopBackOff", "message": "back-off 10s"}}));
    assert_eq!((of["lastState"]["terminated"]["exitCode"].as_i64(), of["restartCount"].as_i64()), (Some(2), Some(3)));
    assert_eq!(told["phase"], "Running");
}

#[test]
fn a_condition_keeps_its_time_until_it_changes() {
    let since = "2020-01-01T00:00:00Z";
    let known = json!({"startTime": since, "conditions": [
        {"type": "Initialized", "status": "True", "lastTransitionTime": since},
        {"type": "Ready", "status": "True", "lastTransitionTime": since},
        {"type": "example.com/gate", "status": "True"},
    ]});
    let stored = with_metadata("web", spec("Always"), &json!({}), &known);
    let told = status(&BoundPod::read(&stored, "n1").unwrap(), &[], None);
    let time = |kind: &str| {
        let conditions = told["conditions"].as_array().unwrap();
        conditions.iter().find(|condition| condition["type"] == kind).unwrap()["lastTransitionTime"].clone()
    };
    assert_eq!((time("Initialized"), time("Ready")), (json!(since), json!("2027-01-15T08:00:10Z")));
    assert_eq!(time("example.com/gate"), Value::Null, "conditions of others stay");
    assert_eq!(told["startTime"], since);
}

#[test]
fn a_status_is_made_anew_when_something_has_changed_and_only_then() {
    let pod = bound("web", spec("Always"));
    let ended = [web(0, exited(2, false))];
    let back_off = |message: &str| Some(Waiting::new("CrashLoopBackOff", message));
    let first = made(&pod, &ended, back_off("back-off 10s"), None, 10);
    let same = made(&pod, &ended, back_off("back-off 10s"), Some(&first), 20);
    assert!(Arc::ptr_eq(&first.patch, &same.patch));

    let state = |told: &Told| told.patch["containerStatuses"][0]["state"].clone();
    let longer = made(&pod, &ended, back_off("back-off 20s"), Some(&same), 30);
    assert_eq!(state(&longer)["waiting"]["message"], "back-off 20s");
    let running = [web(1, State::Running { started: wall(40) })];
    let runs = made(&pod, &running, None, Some(&longer), 40);
    assert_eq!(state(&runs)["running"]["startedAt"], "2027-01-15T08:00:40Z");
    let deferred = made(&pod.deferred("there is no room"), &running, None, Some(&runs), 50);
    let conditions = deferred.patch["conditions"].as_array().unwrap();
    assert!(conditions.iter().any(|condition| condition["message"] == "there is no room"), "{conditions:?}");
}

#[test]
fn a_pod_stays_initialized_when_its_sidecar_ends() {
    let mut spec = spec("Always");
    spec["initContainers"] = json!([{"name": "proxy", "image": "proxy:1", "restartPolicy": "Always"}]);
    let proxy = Role::Container { name: "proxy".into(), hash: String::new(), holder: "h".into() };
    let ended = container(proxy, 0, exited(137, false));
    let initialized = |seen: &[Container]| {
        let told = status(&bound("web", spec.clone()), seen, None);
        told["conditions"][0]["status"].as_str().map(str::to_owned)
    };
    assert_eq!(initialized(std::slice::from_ref(&ended)).as_deref(), Some("False"));
    assert_eq!(initialized(&[ended, web(0, State::Running { started: wall(1) })]).as_deref(), Some("True"));
}

#[test]
fn a_pod_whose_containers_are_done_runs_until_its_sidecars_have_ended() {
    let mut spec = spec("Never");
    spec["initContainers"] = json!([{"name": "proxy", "image": "proxy:1", "restartPolicy": "Always"}]);
    let proxy =
        |state| container(Role::Container { name: "proxy".into(), hash: String::new(), holder: "h".into() }, 0, state);
    let phase =
        |state| status(&bound("web", spec.clone()), &[proxy(state), web(0, exited(0, false))], None)["phase"].clone();
    assert_eq!(phase(State::Running { started: wall(0) }), "Running");
    assert_eq!(phase(exited(143, false)), "Succeeded");
}

#[test]
fn a_container_whose_trace_is_lost_counts_on() {
    let known = json!({"containerStatuses": [{"name": "web", "restartCount": 4, "containerID": "docker://gone"}]});
    assert_eq!((next_attempt(&known, "web"), next_attempt(&known, "other")), (5, 0));
}
