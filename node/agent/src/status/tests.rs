use quorate_runtime::{Limits, PodRef, Role, RunState};
use serde_json::json;

use super::*;
use crate::{
    pod::{
        interrupted_exit,
        tests::{bound, with_metadata},
    },
    status::inputs::WaitingReason,
    sync::pod_state::PodState,
};

fn wall(seconds: i64) -> Timestamp {
    Timestamp::from_second(1_800_000_000 + seconds).unwrap()
}

fn exited(code: i32, out_of_memory: bool) -> RunState {
    RunState::Exited {
        started: wall(0),
        finished: wall(5),
        code,
        out_of_memory,
        message: String::new(),
        termination_message: String::new(),
    }
}

fn container(role: Role, attempt: u32, state: RunState) -> Container {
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

fn web(attempt: u32, state: RunState) -> Container {
    container(Role::Container { name: "web".into(), hash: String::new(), sandbox: "h".into() }, attempt, state)
}

fn spec(policy: &str) -> Value {
    json!({"restartPolicy": policy, "containers": [{"name": "web", "image": "web:1"}]})
}

/// Computes the status at the given second, following `last`.
fn compute_at(
    bound: &BoundPod,
    observed: &[Container],
    waiting: Option<Waiting>,
    last: Option<&ReportedStatus>,
    seconds: i64,
) -> ReportedStatus {
    let observed: Vec<&Container> = observed.iter().collect();
    let mut memory = PodState::default();
    memory.observe(bound, &observed, quorate_proto::clock::Instant::default(), wall(seconds));
    let (readiness, waiting) = (
        memory.container_readiness(bound, &observed),
        waiting.into_iter().map(|waiting| ("web".to_owned(), waiting)).collect(),
    );
    let inputs = StatusInputs {
        ipv6: Ipv6Config::default(),
        bound,
        observed: &observed,
        readiness: &readiness,
        waiting: &waiting,
        termination: None,
        has_stopped: bound.is_deleting() && !observed.iter().any(|container| container.is_running_workload()),
        signal: None,
        first_sandbox: None,
        host: [192, 0, 2, 1].into(),
        machine: MachineCapacity::default(),
        scheme: "docker",
    };
    let computed = compute(inputs, last, wall(seconds));
    let again = build(inputs, Some(&computed.patch), wall(seconds + 100));
    assert_eq!(again, *computed.patch, "equal inputs should give the same status at any time");
    computed
}

fn status(bound: &BoundPod, observed: &[Container], waiting: Option<Waiting>) -> Value {
    Value::clone(&compute_at(bound, observed, waiting, None, 10).patch)
}

#[test]
fn running_pod_status_matches_kubernetes() {
    let observed = [
        container(Role::Sandbox, 0, RunState::Running { started: wall(0) }),
        web(0, RunState::Running { started: wall(1) }),
    ];
    let reported = status(&bound("web", spec("Always")), &observed, None);
    let always = "2027-01-15T08:00:10Z";
    let yes = |kind: &str| json!({"type": kind, "status": "True", "lastTransitionTime": always});
    let expected = json!({
        "phase": "Running", "reason": null, "message": null, "hostIP": "192.0.2.1", "hostIPs": [{"ip": "192.0.2.1"}],
        "podIP": "10.214.0.2", "podIPs": [{"ip": "10.214.0.2"}], "startTime": always, "qosClass": "BestEffort",
        "conditions": [
            {"type": "PodReadyToStartContainers", "status": "True", "lastTransitionTime": "2027-01-15T08:00:00Z"},
            yes("Initialized"), yes("Ready"), yes("ContainersReady"),
            yes("PodScheduled"),
        ],
        "containerStatuses": [{
            "name": "web", "image": "web:1", "imageID": "sha256:0", "containerID": "docker://id-0", "restartCount": 0, "resources": {},
            "ready": true, "started": true, "lastState": {}, "state": {"running": {"startedAt": "2027-01-15T08:00:01Z"}},
        }],
    });
    assert_eq!(reported, expected);
}

#[test]
fn restart_counts_once_the_container_has_started() {
    for (state, count, ready) in [(RunState::Created, 1, false), (RunState::Running { started: wall(6) }, 2, true)] {
        let reported = status(&bound("web", spec("Always")), &[web(1, exited(1, false)), web(2, state)], None);
        let reported = &reported["containerStatuses"][0];
        assert_eq!((&reported["restartCount"], &reported["ready"]), (&json!(count), &json!(ready)));
    }
}

#[test]
fn host_network_pod_has_node_address() {
    let mut spec = spec("Always");
    spec["hostNetwork"] = json!(true);
    let reported =
        status(&bound("web", spec), &[container(Role::Sandbox, 0, RunState::Running { started: wall(0) })], None);
    assert_eq!((&reported["podIP"], &reported["hostIP"]), (&json!("192.0.2.1"), &json!("192.0.2.1")));
}

#[test]
fn new_sandbox_is_a_transition_even_if_its_absence_was_not_reported() {
    let bound = bound("web", spec("Always"));
    let sandbox = |started| [container(Role::Sandbox, 0, RunState::Running { started: wall(started) })];
    let before = compute_at(&bound, &sandbox(0), None, None, 10);
    let since = |started| {
        let patch = compute_at(&bound, &sandbox(started), None, Some(&before), 50).patch;
        patch["conditions"][0]["lastTransitionTime"].clone()
    };
    assert_eq!(since(0), "2027-01-15T08:00:00Z");
    assert_eq!(since(40), "2027-01-15T08:00:40Z");
}

#[test]
fn exits_use_kubernetes_reasons() {
    for (state, policy, phase, reason, signal) in [
        (exited(0, false), "Never", "Succeeded", "Completed", None),
        (exited(1, false), "Never", "Failed", "Error", None),
        (exited(143, false), "Never", "Failed", "Error", Some(15)),
        (exited(137, true), "OnFailure", "Running", "OOMKilled", Some(9)),
    ] {
        let reported = status(&bound("web", spec(policy)), &[web(0, state)], None);
        let ended = &reported["containerStatuses"][0]["state"]["terminated"];
        assert_eq!(
            (reported["phase"].as_str(), ended["reason"].as_str(), ended["signal"].as_i64()),
            (Some(phase), Some(reason), signal)
        );
    }
}

#[test]
fn interrupted_container_counts_as_failed() {
    let sandbox = Container { id: "h".into(), ..container(Role::Sandbox, 0, exited(0, false)) };
    let observed = [sandbox, web(0, exited(0, false))];
    let reported = status(&bound("web", spec("Never")), &observed, None);
    let ended = &reported["containerStatuses"][0]["state"]["terminated"];
    assert_eq!(
        (&reported["phase"], &ended["reason"], &ended["exitCode"]),
        (&json!("Failed"), &json!("Error"), &json!(143))
    );
    assert_eq!(ended["message"], interrupted_exit::INTERRUPTED_MESSAGE);
    assert_eq!(status(&bound("web", spec("OnFailure")), &observed, None)["phase"], "Running");

    let deletion = json!({"deletionTimestamp": "2027-01-15T08:00:00Z"});
    let deleted = with_metadata("web", spec("Never"), &deletion, &json!({}));
    let reported = status(&BoundPod::from_stored(&deleted, "n1").unwrap(), &observed, None);
    assert_eq!(reported["phase"], "Succeeded", "a sandbox removed by the agent is not an interruption");
}

#[test]
fn container_in_backoff_shows_last_state() {
    let waiting = Waiting::new(WaitingReason::CrashLoopBackOff, "back-off 10s");
    let reported = status(&bound("web", spec("Always")), &[web(3, exited(2, false))], Some(waiting));
    let of = &reported["containerStatuses"][0];
    assert_eq!(of["state"], json!({"waiting": {"reason": "CrashLoopBackOff", "message": "back-off 10s"}}));
    assert_eq!((of["lastState"]["terminated"]["exitCode"].as_i64(), of["restartCount"].as_i64()), (Some(2), Some(3)));
    assert_eq!(reported["phase"], "Running");
}

#[test]
fn transition_time_changes_only_with_status() {
    let since = "2020-01-01T00:00:00Z";
    let known = json!({"startTime": since, "conditions": [
        {"type": "Initialized", "status": "True", "lastTransitionTime": since},
        {"type": "Ready", "status": "True", "lastTransitionTime": since},
        {"type": "example.com/gate", "status": "True"},
    ]});
    let stored = with_metadata("web", spec("Always"), &json!({}), &known);
    let reported = status(&BoundPod::from_stored(&stored, "n1").unwrap(), &[], None);
    let time = |kind: &str| {
        let conditions = reported["conditions"].as_array().unwrap();
        conditions.iter().find(|condition| condition["type"] == kind).unwrap()["lastTransitionTime"].clone()
    };
    assert_eq!((time("Initialized"), time("Ready")), (json!(since), json!("2027-01-15T08:00:10Z")));
    assert_eq!(time("example.com/gate"), Value::Null, "conditions of other components should be preserved");
    assert_eq!(reported["startTime"], since);
}

#[test]
fn status_is_recomputed_only_when_inputs_change() {
    let pod = bound("web", spec("Always"));
    let ended = [web(0, exited(2, false))];
    let back_off = |message: &str| Some(Waiting::new(WaitingReason::CrashLoopBackOff, message));
    let first = compute_at(&pod, &ended, back_off("back-off 10s"), None, 10);
    let same = compute_at(&pod, &ended, back_off("back-off 10s"), Some(&first), 20);
    assert!(Arc::ptr_eq(&first.patch, &same.patch));

    let state = |reported: &ReportedStatus| reported.patch["containerStatuses"][0]["state"].clone();
    let longer = compute_at(&pod, &ended, back_off("back-off 20s"), Some(&same), 30);
    assert_eq!(state(&longer)["waiting"]["message"], "back-off 20s");
    let running = [web(1, RunState::Running { started: wall(40) })];
    let runs = compute_at(&pod, &running, None, Some(&longer), 40);
    assert_eq!(state(&runs)["running"]["startedAt"], "2027-01-15T08:00:40Z");
    let deferred = compute_at(&pod.with_deferred_resize("insufficient memory"), &running, None, Some(&runs), 50);
    let conditions = deferred.patch["conditions"].as_array().unwrap();
    assert!(conditions.iter().any(|condition| condition["message"] == "insufficient memory"), "{conditions:?}");
}

#[test]
fn pod_stays_initialized_when_sidecar_exits() {
    let mut spec = spec("Always");
    spec["initContainers"] = json!([{"name": "proxy", "image": "proxy:1", "restartPolicy": "Always"}]);
    let proxy = Role::Container { name: "proxy".into(), hash: String::new(), sandbox: "h".into() };
    let ended = container(proxy, 0, exited(137, false));
    let initialized = |observed: &[Container]| {
        let reported = status(&bound("web", spec.clone()), observed, None);
        PodStatus::new(&reported).condition("Initialized").unwrap().status().map(str::to_owned)
    };
    assert_eq!(initialized(std::slice::from_ref(&ended)).as_deref(), Some("False"));
    assert_eq!(initialized(&[ended, web(0, RunState::Running { started: wall(1) })]).as_deref(), Some("True"));
}

#[test]
fn finished_pod_is_running_until_sidecars_exit() {
    let mut spec = spec("Never");
    spec["initContainers"] = json!([{"name": "proxy", "image": "proxy:1", "restartPolicy": "Always"}]);
    let proxy =
        |state| container(Role::Container { name: "proxy".into(), hash: String::new(), sandbox: "h".into() }, 0, state);
    let phase =
        |state| status(&bound("web", spec.clone()), &[proxy(state), web(0, exited(0, false))], None)["phase"].clone();
    assert_eq!(phase(RunState::Running { started: wall(0) }), "Running");
    assert_eq!(phase(exited(143, false)), "Succeeded");
}

#[test]
fn restart_count_continues_from_stored_status() {
    let known = json!({"containerStatuses": [{"name": "web", "restartCount": 4, "containerID": "docker://gone"}]});
    assert_eq!((next_attempt(&known, "web"), next_attempt(&known, "other")), (5, 0));
}

#[test]
fn pod_of_an_earlier_release_gets_no_newer_fields() {
    let mut spec = spec("Always");
    spec["securityContext"] = json!({"runAsUser": 7, "runAsGroup": 8, "fsGroup": 9});
    spec["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data", "readOnly": true}]);
    let report = |stored: Value| {
        let stored = with_metadata("web", spec.clone(), &json!({"generation": 2}), &stored);
        let observed = [web(0, RunState::Running { started: wall(1) })];
        status(&BoundPod::from_stored(&stored, "n1").unwrap(), &observed, None)
    };
    let new = report(json!({}));
    let mount = json!({"name": "data", "mountPath": "/data", "readOnly": true, "recursiveReadOnly": "Disabled"});
    assert_eq!(new["containerStatuses"][0]["volumeMounts"], json!([mount]));
    assert_eq!(new["containerStatuses"][0]["user"]["linux"], json!({"uid": 7, "gid": 8, "supplementalGroups": [8, 9]}));
    assert_eq!(new["conditions"][0]["observedGeneration"], 2);
    assert_eq!(report(new.clone()), new, "a restarted agent should compute the same status");

    let old = report(json!({"startTime": "2020-01-01T00:00:00Z"})).to_string();
    for field in ["PodReadyToStartContainers", "volumeMounts", "user", "observedGeneration"] {
        assert!(!old.contains(field), "{old}");
    }
}

#[test]
fn resize_is_in_progress_until_the_container_has_its_limits() {
    let mut spec = spec("Always");
    spec["containers"][0]["resources"] = json!({"limits": {"memory": "1Mi"}});
    for (memory, is_in_progress) in [(2 << 20, true), (1 << 20, false)] {
        let mut running = web(0, RunState::Running { started: wall(1) });
        running.limits.memory = Some(memory);
        let reported = status(&bound("web", spec.clone()), &[running], None);
        assert_eq!(PodStatus::new(&reported).condition("PodResizeInProgress").is_some(), is_in_progress);
    }
}

#[test]
fn deleted_pod_gets_a_final_status_once_its_containers_have_stopped() {
    let deleted = |spec: Value| {
        let mut pod = bound("web", spec);
        pod.metadata.deletion_timestamp = serde_json::from_value(json!("2027-01-15T08:00:00Z")).unwrap();
        pod
    };
    let server = deleted(spec("Always"));
    assert_eq!(status(&server, &[web(0, RunState::Running { started: wall(1) })], None)["phase"], "Running");
    assert_eq!(status(&server, &[web(0, exited(0, false))], None)["phase"], "Succeeded");
    assert_eq!(status(&server, &[web(0, exited(143, false))], None)["phase"], "Failed");
    let never_started = status(&server, &[], None);
    assert_eq!(never_started["phase"], "Failed");
    assert_eq!(never_started["containerStatuses"][0]["state"]["terminated"]["reason"], "ContainerStatusUnknown");

    let containers = |name| json!([{"name": name, "image": "web:1"}]);
    let initializing = deleted(json!({"initContainers": containers("web"), "containers": containers("app")}));
    let ended = status(&initializing, &[web(0, exited(137, false))], None);
    assert_eq!(ended["phase"], "Failed");
    assert_eq!(ended["initContainerStatuses"][0]["state"]["terminated"]["exitCode"], 137);
    assert_eq!(ended["containerStatuses"][0]["state"]["waiting"]["reason"], "PodInitializing");
}
