use quorate_proto::clock::Timestamp;
use serde_json::{Value, json};

use super::*;
use crate::{
    pod::tests::{bound, with_metadata},
    status::inputs::Termination,
    sync::pod_state::PendingKill,
};

const NOW: Instant = Instant(Duration::from_secs(10_000));

fn config() -> Config {
    Config {
        cluster: quorate_proto::ids::ClusterId(1),
        node: "n1".into(),
        host_address: [192, 0, 2, 1].into(),
        ipv6: crate::Ipv6Config::default(),
        dns: [10, 213, 0, 10].into(),
        zone: "cluster.local".into(),
        allowed_unsafe_sysctls: Vec::new(),
        drain: Config::DRAIN_TIMEOUT,
        parallel_starts: 1,
        kubelet_dir: None,
    }
}

/// A pod together with its observed and in-memory state.
struct Case {
    bound: BoundPod,
    observed: Vec<Container>,
    memory: PodState,
    busy: BTreeSet<String>,
    backoff_until: BTreeMap<String, Instant>,
}

fn case(spec: Value) -> Case {
    let mut case = Case {
        bound: bound("web", spec),
        observed: vec![],
        memory: PodState::default(),
        busy: BTreeSet::new(),
        backoff_until: BTreeMap::new(),
    };
    case.memory.mounted = Some(crate::sync::pod_state::MountedVolumes {
        version: runtime_spec::volumes_version(&case.bound, &Snapshot::default()),
        rotate_at: None,
        paths: BTreeMap::new(),
        replicated: PodMounts::default(),
    });
    case
}

impl Case {
    fn with(mut self, role: Role, attempt: u32, state: RunState) -> Self {
        let id = format!("{}-{attempt}", if let Role::Container { name, .. } = &role { name } else { "sandbox" });
        let pod = self.bound.reference.clone();
        self.observed.push(Container {
            id,
            node: "n1".into(),
            pod,
            role,
            attempt,
            grace: Duration::from_secs(3),
            image: String::new(),
            image_id: String::new(),
            limits: Limits { cpu_shares: 2, ..Limits::default() },
            devices: vec![],
            address: Some([10, 214, 0, 2].into()),
            state,
        });
        self
    }

    fn with_sandbox(self) -> Self {
        self.with(Role::Sandbox, 0, running())
    }

    fn container(self, name: &str, attempt: u32, state: RunState) -> Self {
        let hash = self.bound.hash(name).to_owned();
        self.with(Role::Container { name: name.into(), hash, sandbox: "sandbox-0".into() }, attempt, state)
    }

    fn plan(&mut self) -> PodPlan {
        let observed: Vec<&Container> = self.observed.iter().collect();
        self.memory.observe(&self.bound, &observed, NOW, Timestamp::UNIX_EPOCH);
        let (config, snapshot, devices) = (config(), Snapshot::default(), DeviceAllocations::default());
        let context = Context {
            config: &config,
            snapshot: &snapshot,
            now: NOW,
            machine: MachineCapacity::default(),
            devices: &devices,
            terminating_pods: &[],
            replicated_mounts: &ReplicatedMounts::new(),
            busy: &self.busy,
            backoff_until: &self.backoff_until,
        };
        plan_pod(&self.bound, &observed, &self.memory, context)
    }

    /// Lets the time pass for which the container `a` keeps running after its definition has changed.
    fn settled(mut self) -> Self {
        assert_eq!(self.actions(), [""; 0]);
        self.memory.containers.get_mut("a").unwrap().outdated_at = Some(NOW);
        self
    }

    /// Returns the planned actions as short strings.
    fn actions(&mut self) -> Vec<String> {
        summarize(&self.plan())
    }
}

fn summarize(plan: &PodPlan) -> Vec<String> {
    let one = |action: &Action| match action {
        Action::Mount { .. } => "mount".to_owned(),
        Action::StartSandbox(sandbox) => format!("start sandbox {}", sandbox.attempt),
        Action::Start { container, .. } => format!("start {} {}", container.name, container.attempt),
        Action::PostStart { id, .. } => format!("begin {id}"),
        Action::UpdateLimits { id, .. } => format!("limit {id}"),
        Action::Stop { id, .. } => format!("stop {id}"),
        Action::SetFreezer { id, state, .. } => format!("{state:?} {id}"),
        Action::Signal { signal, ids, .. } => format!("{signal} {}", ids.join(" ")),
        Action::Remove { id } => format!("remove {id}"),
        Action::Unmount => "unmount".to_owned(),
    };
    plan.actions.iter().map(one).collect()
}

const fn running() -> RunState {
    RunState::Running { started: Timestamp::UNIX_EPOCH }
}

const fn exited(code: i32) -> RunState {
    exited_at(code, Timestamp::UNIX_EPOCH)
}

const fn exited_at(code: i32, time: Timestamp) -> RunState {
    RunState::Exited {
        started: time,
        finished: time,
        code,
        out_of_memory: false,
        message: String::new(),
        termination_message: String::new(),
    }
}

fn single_container(policy: &str) -> Value {
    json!({"restartPolicy": policy, "containers": [{"name": "a", "image": "i"}]})
}

#[test]
fn new_pod_gets_volumes_then_sandbox_then_containers() {
    let mut new = case(single_container("Always"));
    let mounted = new.memory.mounted.take();
    assert_eq!(new.actions(), ["mount"]);
    new.memory.mounted = mounted;
    assert_eq!(new.actions(), ["start sandbox 0"]);
    new.busy.insert(POD_SLOT.into());
    assert!(new.actions().is_empty(), "an in-flight action should not be planned again");
    assert_eq!(case(single_container("Always")).with_sandbox().actions(), ["start a 0"]);
    assert!(case(single_container("Always")).with_sandbox().container("a", 0, running()).actions().is_empty());
}

#[test]
fn failed_mount_blocks_only_a_pod_without_volumes() {
    let mut failed = case(single_container("Always")).with_sandbox().container("a", 0, exited(1));
    let refused = Waiting::new(WaitingReason::ContainerCreating, "the driver is not registered");
    failed.memory.mount_waiting = Some(refused.clone());
    failed.backoff_until.insert(MOUNT_SLOT.into(), NOW + Duration::from_secs(60));
    failed.memory.mounted.as_mut().unwrap().rotate_at = Some(NOW);
    assert_eq!(failed.actions(), ["start a 1"], "the volumes are outdated but mounted");

    failed.memory.mounted = None;
    let plan = failed.plan();
    assert_eq!((summarize(&plan).len(), &plan.waiting["a"]), (0, &refused));

    failed.observed.clear();
    failed.bound.status = json!({"phase": "Failed"});
    assert_eq!(failed.actions(), ["unmount"], "the backoff should not delay the release");
}

#[test]
fn exited_container_follows_restart_policy() {
    for (policy, code, expected) in [
        ("Always", 0, vec!["start a 1"]),
        ("OnFailure", 1, vec!["start a 1"]),
        ("OnFailure", 0, vec![]),
        ("Never", 1, vec![]),
    ] {
        assert_eq!(
            case(single_container(policy)).with_sandbox().container("a", 0, exited(code)).actions(),
            expected,
            "{policy} {code}"
        );
    }
}

#[test]
fn restart_waits_for_backoff_and_reports_it() {
    let mut crashing = case(single_container("Always")).with_sandbox().container("a", 2, exited(1));
    crashing.memory.containers.entry("a".into()).or_default().restarts.record_failure(NOW);
    let plan = crashing.plan();
    assert!(plan.actions.is_empty());
    assert_eq!(plan.wake_at, Some(NOW + Duration::from_secs(10)));
    let expected = "back-off 10s restarting failed container=a pod=web_shop(uid-web); \
                    see `quorate logs web -n shop -c a --previous`";
    assert_eq!(plan.waiting["a"], Waiting::new(WaitingReason::CrashLoopBackOff, expected));
}

#[test]
fn changed_spec_replaces_container_without_backoff() {
    let role = Role::Container { name: "a".into(), hash: "other".into(), sandbox: "sandbox-0".into() };
    assert_eq!(
        case(single_container("Always")).with_sandbox().with(role.clone(), 0, running()).settled().actions(),
        ["stop a-0"]
    );
    let mut corrected = case(single_container("Always")).with_sandbox().with(role, 2, exited(1));
    corrected.memory.containers.entry("a".into()).or_default().restarts.record_failure(NOW);
    assert_eq!(corrected.actions(), ["start a 3"]);
}

#[test]
fn starting_sandbox_is_not_removed() {
    let mut starting = case(single_container("Always")).with(Role::Sandbox, 0, RunState::Created);
    starting.busy.insert(POD_SLOT.into());
    assert_eq!(starting.actions(), [""; 0]);
    starting.busy.clear();
    assert_eq!(starting.actions()[0], "remove sandbox-0", "an abandoned sandbox start should be cleaned up");
}

#[test]
fn containers_of_lost_sandbox_stop_before_it_is_recreated() {
    let lost = || case(single_container("Always")).with(Role::Sandbox, 0, exited(137));
    assert_eq!(lost().container("a", 0, running()).actions(), ["remove sandbox-0", "stop a-0"]);
    assert_eq!(lost().container("a", 0, exited(143)).actions(), ["remove sandbox-0"]);
    assert_eq!(case(single_container("Always")).container("a", 0, exited(143)).actions(), ["start sandbox 0"]);
}

#[test]
fn exit_together_with_sandbox_counts_as_interruption() {
    let at = |second: i64| exited_at(0, Timestamp::from_second(second).unwrap());
    let ended = |policy: &str, second| {
        case(single_container(policy)).with(Role::Sandbox, 0, at(100)).container("a", 0, at(second))
    };
    // An engine that shuts down signals its containers sequentially.
    for second in [98, 100, 130] {
        assert_eq!(
            ended("OnFailure", second).actions(),
            ["start sandbox 1"],
            "{second}: the old sandbox should be kept as evidence"
        );
        assert_eq!(
            ended("Never", second).actions(),
            [""; 0],
            "{second}: the old sandbox should be kept until the phase is stored"
        );
        assert_eq!(
            ended("Always", second).actions(),
            ["remove sandbox-0"],
            "{second}: the exit code is irrelevant under this policy"
        );
    }
    assert_eq!(
        ended("OnFailure", 50).actions(),
        ["remove sandbox-0"],
        "the container completed before the sandbox exited"
    );

    let mut again = ended("OnFailure", 100).with(Role::Sandbox, 1, running());
    assert_eq!(again.actions(), ["start a 1"]);
    let joined = Role::Container { name: "a".into(), hash: again.bound.hash("a").into(), sandbox: "sandbox-1".into() };
    again = again.with(joined.clone(), 1, running());
    assert_eq!(again.actions(), [""; 0]);
    again = again.with(joined, 2, running());
    assert_eq!(again.actions(), ["remove a-0"]);
    again.observed.retain(|container| container.id != "a-0");
    assert_eq!(again.actions(), ["remove sandbox-0"], "no interrupted container is left to explain");

    let mut lost = case(single_container("OnFailure")).with(Role::Sandbox, 0, exited(137)).container("a", 0, running());
    assert_eq!(lost.actions(), ["stop a-0"], "the container may still exit with code 0");
}

#[test]
fn only_the_last_two_attempts_are_kept() {
    let mut three = case(single_container("Always")).with_sandbox();
    for attempt in 0..2 {
        three = three.container("a", attempt, exited(1));
    }
    assert_eq!(three.container("a", 2, running()).actions(), ["remove a-0"]);
}

#[test]
fn failed_init_container_blocks_app_containers() {
    let spec = |policy: &str| json!({"restartPolicy": policy, "initContainers": [{"name": "i", "image": "i"}], "containers": [{"name": "a", "image": "i"}]});
    assert_eq!(case(spec("Always")).with_sandbox().container("i", 0, exited(1)).actions(), ["start i 1"]);
    assert!(case(spec("Never")).with_sandbox().container("i", 0, exited(1)).actions().is_empty());
    assert_eq!(case(spec("Always")).with_sandbox().container("i", 0, exited(0)).actions(), ["start a 0"]);
}

#[test]
fn removed_init_container_reruns_only_in_new_sandbox() {
    let spec = json!({"initContainers": [{"name": "i", "image": "i"}], "containers": [{"name": "a", "image": "i"}]});
    let ended = json!({"exitCode": 0, "startedAt": "1970-01-01T00:00:10Z"});
    let known = json!({"name": "i", "containerID": "docker://i-0", "restartCount": 0, "state": {"terminated": ended}});
    let in_network_since = |second: i64| {
        let started = Timestamp::from_second(second).unwrap();
        let mut prepared = case(spec.clone()).with(Role::Sandbox, 0, RunState::Running { started });
        prepared.bound.status = json!({"initContainerStatuses": [known]});
        prepared.actions()
    };
    assert_eq!(in_network_since(9), ["start a 0"]);
    assert_eq!(in_network_since(11), ["start i 1"]);
}

#[test]
fn sidecar_runs_alongside_app_and_stops_with_it() {
    let spec = json!({"restartPolicy": "Never", "initContainers": [{"name": "s", "image": "i", "restartPolicy": "Always"}], "containers": [{"name": "a", "image": "i"}]});
    assert_eq!(case(spec.clone()).with_sandbox().actions(), ["start s 0"]);
    assert_eq!(case(spec.clone()).with_sandbox().container("s", 0, running()).actions(), ["start a 0"]);
    let both = case(spec).with_sandbox().container("s", 0, running());
    assert_eq!(both.container("a", 0, exited(0)).actions(), ["stop s-0"]);
}

/// Returns the ID and the grace period in seconds of each planned stop.
fn stops(plan: &PodPlan) -> Vec<(&str, u64)> {
    let stops = plan.actions.iter().map(|action| match action {
        Action::Stop { id, grace, .. } => (id.as_str(), grace.as_secs()),
        other => panic!("{other:?}"),
    });
    stops.collect()
}

#[test]
fn sidecars_stop_last_in_reverse_order_with_shared_grace() {
    let sidecar = |name: &str| json!({"name": name, "image": "i", "restartPolicy": "Always"});
    let own = json!([{"name": "a", "image": "i"}, {"name": "b", "image": "i"}]);
    let spec = json!({"initContainers": [sidecar("s"), sidecar("t")], "containers": own});
    let deletion = json!({"deletionTimestamp": "2026-01-01T00:00:00Z", "deletionGracePeriodSeconds": 30});
    let after = |seconds: u64, states: [RunState; 4]| {
        let mut case = case(spec.clone());
        case.bound = BoundPod::from_stored(&with_metadata("web", spec.clone(), &deletion, &json!({})), "n1").unwrap();
        case.memory.stopping = Some(NOW - Duration::from_secs(seconds));
        ["s", "t", "a", "b"].into_iter().zip(states).fold(case, |case, (name, state)| case.container(name, 0, state))
    };
    let mut all = after(0, [running(), running(), running(), running()]);
    let plan = all.plan();
    assert_eq!((stops(&plan), plan.wake_at), (vec![("a-0", 30), ("b-0", 30)], Some(NOW + Duration::from_secs(30))));
    assert_eq!(plan.stopping, all.memory.stopping);
    all.busy = ["a".to_owned(), "b".to_owned()].into();
    assert!(stops(&all.plan()).is_empty(), "an app container is still running");
    assert_eq!(stops(&after(10, [running(), running(), exited(0), exited(143)]).plan()), [("t-0", 20)]);
    assert_eq!(stops(&after(12, [running(), exited(143), exited(0), exited(143)]).plan()), [("s-0", 18)]);

    let mut hanging = after(30, [running(), running(), running(), exited(143)]);
    hanging.busy = ["a".to_owned()].into();
    assert_eq!(
        stops(&hanging.plan()),
        [("s-0", 2), ("t-0", 2)],
        "sidecars should stop concurrently once the grace period expires"
    );
}

#[test]
fn deleted_pod_is_drained_then_stopped_then_removed() {
    let ready = json!({"conditions": [{"type": "Ready", "status": "True"}]});
    let deletion = json!({"deletionTimestamp": "2026-01-01T00:00:00Z", "deletionGracePeriodSeconds": 30});
    let deleted = || {
        let mut case = case(single_container("Always"));
        case.bound =
            BoundPod::from_stored(&with_metadata("web", single_container("Always"), &deletion, &ready), "n1").unwrap();
        case
    };
    let mut draining = deleted().with_sandbox().container("a", 0, running());
    let plan = draining.plan();
    assert_eq!(
        (summarize(&plan), plan.wake_at),
        (vec![], Some(NOW + Config::DRAIN_TIMEOUT)),
        "the endpoint should be drained first"
    );
    draining.memory.deleting = Some(NOW - Config::DRAIN_TIMEOUT);
    let plan = draining.plan();
    assert!(
        matches!(&plan.actions[..], [Action::Stop { grace, .. }] if *grace == Duration::from_secs(25)),
        "the pod should stop when the drain times out"
    );
    draining.memory.deleting = Some(NOW - Duration::from_secs(1));
    draining.memory.drained = true;
    let plan = draining.plan();
    assert!(
        matches!(&plan.actions[..], [Action::Stop { grace, .. }] if *grace == Duration::from_secs(29)),
        "the pod should stop once all nodes have drained it"
    );
    assert_eq!(
        deleted().with_sandbox().container("a", 0, exited(143)).actions().len(),
        0,
        "the drain should continue while the sandbox runs"
    );
    let mut down = deleted().with_sandbox().container("a", 0, exited(143));
    down.memory.deleting = Some(NOW - Config::DRAIN_TIMEOUT);
    assert_eq!(down.actions(), ["remove sandbox-0", "remove a-0"]);
    assert_eq!(deleted().actions(), ["unmount"]);
    let mut gone = deleted();
    gone.memory.unmounted = true;
    assert!(gone.plan().cleaned_up);
}

#[test]
fn finished_pod_releases_sandbox_and_keeps_logs() {
    let mut ended = case(single_container("Never")).with_sandbox().container("a", 0, exited(0));
    ended.bound.status = json!({"phase": "Succeeded"});
    assert_eq!(ended.actions(), ["remove sandbox-0"]);
    ended.observed.remove(0);
    assert_eq!(ended.actions(), ["unmount"], "the volumes should be removed after the sandbox");
    ended.memory.unmounted = true;
    assert_eq!(ended.actions(), [""; 0]);
}

#[test]
fn orphaned_container_gets_its_original_grace_period() {
    let orphaned = case(single_container("Always")).with_sandbox().container("a", 0, running());
    let observed: Vec<&Container> = orphaned.observed.iter().collect();
    let (config, snapshot, devices) = (config(), Snapshot::default(), DeviceAllocations::default());
    let context = Context {
        config: &config,
        snapshot: &snapshot,
        now: NOW,
        machine: MachineCapacity::default(),
        devices: &devices,
        terminating_pods: &[],
        replicated_mounts: &ReplicatedMounts::new(),
        busy: &orphaned.busy,
        backoff_until: &orphaned.backoff_until,
    };
    let plan = plan_orphan(&observed, &PodState::default(), context);
    assert!(matches!(&plan.actions[..], [Action::Stop { grace, .. }] if *grace == Duration::from_secs(3)));
}

#[test]
fn failed_action_is_retried_after_backoff() {
    let mut failed = case(single_container("Always")).with_sandbox();
    failed.backoff_until.insert("a".into(), NOW + Duration::from_secs(10));
    let plan = failed.plan();
    assert_eq!((summarize(&plan), plan.wake_at), (vec![], Some(NOW + Duration::from_secs(10))));
    failed.backoff_until.insert("a".into(), NOW);
    assert_eq!(failed.actions(), ["start a 0"]);
}

#[test]
fn resize_is_in_place_unless_policy_requires_restart() {
    let spec = |policy: &str| {
        let resize = json!([{"resourceName": "cpu", "restartPolicy": policy}]);
        json!({"restartPolicy": "OnFailure", "containers": [
            {"name": "a", "image": "i", "resizePolicy": resize, "resources": {"limits": {"cpu": "1"}}},
        ]})
    };
    let mut live = case(spec("NotRequired")).with_sandbox().container("a", 0, running());
    let plan = live.plan();
    let [Action::UpdateLimits { limits, .. }] = &plan.actions[..] else { panic!("{:?}", plan.actions) };
    live.memory.containers.get_mut("a").unwrap().applied_limits = Some(("a-0".into(), *limits));
    assert_eq!(live.actions(), [""; 0], "a limit update should be attempted only once");
    assert_eq!(case(spec("RestartContainer")).with_sandbox().container("a", 0, running()).actions(), ["stop a-0"]);
}

#[test]
fn replaced_container_restarts_but_finished_one_does_not() {
    let changed = Role::Container { name: "a".into(), hash: "other".into(), sandbox: "sandbox-0".into() };
    let stopped = |policy: &str, unhealthy: bool| {
        let mut replaced = case(single_container(policy)).with_sandbox();
        replaced = if unhealthy {
            replaced.container("a", 0, running())
        } else {
            replaced.with(changed.clone(), 0, running()).settled()
        };
        replaced.plan();
        replaced.memory.containers.get_mut("a").unwrap().pending_kill = pending_kill("a-0", None).filter(|_| unhealthy);
        let plan = replaced.plan();
        assert_eq!(summarize(&plan), ["stop a-0"]);
        plan.save_to(&mut replaced.memory);
        replaced.observed[1].state = exited(0);
        replaced.actions()
    };
    for policy in ["Always", "OnFailure", "Never"] {
        assert_eq!(stopped(policy, false), ["start a 1"], "definition changed: {policy}");
    }
    assert_eq!(
        [stopped("OnFailure", true), stopped("Never", true)],
        [vec!["start a 1".to_owned()], vec![]],
        "unhealthy"
    );
    for (policy, code) in [("OnFailure", 0), ("Never", 0), ("Never", 1)] {
        let mut ended = case(single_container(policy)).with_sandbox().with(changed.clone(), 0, exited(code));
        assert_eq!(ended.actions(), [""; 0], "definition changed after exit with {code}: {policy}");
    }
}

#[test]
fn evicted_pod_is_stopped_and_fully_removed() {
    let termination = Termination {
        reason: "Evicted",
        message: String::new(),
        grace: Some(Duration::from_secs(1)),
        is_disruption: false,
    };
    let mut evicted = case(single_container("Always")).with_sandbox().container("a", 0, running());
    evicted.memory.termination = Some(termination.clone());
    let plan = evicted.plan();
    assert!(matches!(&plan.actions[..], [Action::Stop { grace, .. }] if grace.as_secs() == 1), "{:?}", plan.actions);
    let mut stopped = case(single_container("Always")).with_sandbox().container("a", 0, exited(143));
    stopped.memory.termination = Some(termination);
    assert_eq!(stopped.actions(), [""; 0], "the termination reason should be stored first");
    stopped.bound.status = json!({"phase": "Failed", "reason": "Evicted"});
    assert_eq!(stopped.actions(), ["remove sandbox-0", "remove a-0"]);
    stopped.observed.clear();
    assert_eq!(stopped.actions(), ["unmount"]);
}

#[test]
fn pod_terminates_at_active_deadline() {
    let mut spec = single_container("Always");
    spec["activeDeadlineSeconds"] = json!(60);
    let mut active = case(spec).with_sandbox().container("a", 0, running());
    active.bound.status = json!({"startTime": "1969-12-31T23:59:30Z"});
    let plan = active.plan();
    let deadline = NOW + Duration::from_secs(30);
    assert_eq!((summarize(&plan), plan.wake_at), (vec![], Some(deadline)));

    // On a machine without an RTC, the wall clock may jump by years within seconds.
    let corrected_wall = "2026-01-01T00:00:00Z".parse().unwrap();
    let observed: Vec<&Container> = active.observed.iter().collect();
    active.memory.observe(&active.bound, &observed, deadline - Duration::from_secs(1), corrected_wall);
    assert_eq!(active.memory.termination, None);
    active.memory.observe(&active.bound, &observed, deadline, corrected_wall);
    assert_eq!(active.memory.termination.as_ref().unwrap().reason, "DeadlineExceeded");
    assert_eq!(active.actions(), ["stop a-0"]);
}

fn pending_kill(id: &str, grace: Option<Duration>) -> Option<PendingKill> {
    Some(PendingKill { id: id.into(), message: "unwell".into(), grace })
}

#[test]
fn failed_probe_uses_probe_grace_period() {
    for (grace, expected) in [(None, 30), (Some(Duration::from_secs(2)), 2)] {
        let mut unhealthy = case(single_container("Always")).with_sandbox().container("a", 0, running());
        unhealthy.plan();
        unhealthy.memory.containers.get_mut("a").unwrap().pending_kill = pending_kill("a-0", grace);
        let plan = unhealthy.plan();
        assert!(
            matches!(&plan.actions[..], [Action::Stop { grace, .. }] if grace.as_secs() == expected),
            "{:?}",
            plan.actions
        );
    }
}

fn spec_with_hooks() -> Value {
    json!({"containers": [
        {"name": "a", "image": "i", "lifecycle": {
            "postStart": {"exec": {"command": ["begin"]}},
            "preStop": {"httpGet": {"path": "/stop", "port": 80}},
        }},
        {"name": "b", "image": "i"},
    ]})
}

#[test]
fn post_start_hook_blocks_probes_and_next_container() {
    let mut started = case(spec_with_hooks()).with_sandbox().container("a", 0, running());
    assert_eq!(started.actions(), ["begin a-0"]);
    let a = started.observed.last().unwrap().clone();
    assert!(started.memory.health(&a).is_none(), "the container should not be probed yet");
    started.busy.insert("a/postStart".into());
    let plan = started.plan();
    assert_eq!((summarize(&plan).len(), plan.waiting["b"].reason.as_str()), (0, "ContainerCreating"));

    started.memory.containers.get_mut("a").unwrap().post_start_done = Some("a-0".into());
    assert_eq!(started.actions(), ["start b 0"]);
    assert!(started.memory.health(&a).is_some());
}

#[test]
fn next_container_waits_unless_first_cannot_start() {
    let mut new = case(spec_with_hooks()).with_sandbox();
    let plan = new.plan();
    assert_eq!(
        (summarize(&plan), plan.waiting["b"].reason.as_str()),
        (vec!["start a 0".to_owned()], "ContainerCreating")
    );
    new.busy.insert("a".into());
    assert_eq!(new.actions(), [""; 0], "the first container is being pulled or started");
    new.busy.clear();
    new.backoff_until.insert("a".into(), NOW + Duration::from_secs(10));
    assert_eq!(new.actions(), ["start b 0"], "the first container failed to start");

    let mut crashing = case(spec_with_hooks()).with_sandbox().container("a", 2, exited(1));
    crashing.memory.containers.entry("a".into()).or_default().restarts.record_failure(NOW);
    assert_eq!(crashing.actions(), ["start b 0"]);
}

#[test]
fn completed_hook_is_not_rerun_after_agent_restart() {
    let mut known = case(spec_with_hooks()).with_sandbox().container("a", 0, running()).container("b", 0, running());
    known.bound.status = json!({"containerStatuses": [
        {"name": "a", "containerID": "docker://a-0", "state": {"running": {"startedAt": "2026-01-01T00:00:00Z"}}},
    ]});
    assert!(known.actions().is_empty());
    let mut other = case(spec_with_hooks()).with_sandbox().container("a", 1, running()).container("b", 0, running());
    other.bound.status = known.bound.status.clone();
    assert_eq!(other.actions(), ["begin a-1"], "the stored status belongs to a previous instance");
}

#[test]
fn pre_stop_hook_runs_for_any_stop_reason() {
    let call = HookCall {
        hook: Hook::Request(quorate_runtime::ProbeHandler::Http {
            tls: false,
            host: None,
            port: 80,
            path: "/stop".into(),
            headers: vec![],
            any_status: true,
        }),
        address: [10, 214, 0, 2].into(),
    };
    let mut condemned =
        case(spec_with_hooks()).with_sandbox().container("a", 0, running()).container("b", 0, running());
    condemned.plan();
    let memory = condemned.memory.containers.get_mut("a").unwrap();
    (memory.post_start_done, memory.pending_kill) = (Some("a-0".into()), pending_kill("a-0", None));
    let stopped = |plan: PodPlan| match &plan.actions[..] {
        [Action::Stop { id, call, .. }] => (id.clone(), call.clone()),
        other => panic!("{other:?}"),
    };
    assert_eq!(stopped(condemned.plan()), ("a-0".to_owned(), Some(call)));

    let mut without = case(spec_with_hooks()).with_sandbox().container("a", 0, running()).container("b", 0, running());
    without.plan();
    without.memory.containers.get_mut("a").unwrap().post_start_done = Some("a-0".into());
    without.memory.containers.get_mut("b").unwrap().pending_kill = pending_kill("b-0", None);
    assert_eq!(stopped(without.plan()), ("b-0".to_owned(), None));
}

#[test]
fn exec_pre_stop_hook_runs_without_sandbox() {
    let hook = json!({"preStop": {"exec": {"command": ["save"]}}});
    let plan = case(json!({"containers": [{"name": "a", "image": "i", "lifecycle": hook}]}))
        .container("a", 0, running())
        .plan();
    assert!(matches!(&plan.actions[..], [Action::Stop { call: Some(_), .. }]), "{:?}", plan.actions);
}

#[test]
fn container_starts_after_its_dependency_is_healthy_and_stops_before_it() {
    let shared = || {
        let vpn = json!({"name": "vpn", "image": "i", "readinessProbe": {"exec": {"command": ["true"]}}});
        let mut shared = case(json!({"containers": [vpn, {"name": "app", "image": "i"}]}));
        let options = r#"{"containers": {"app": {"startsAfter": {"vpn": "healthy"}}}}"#;
        shared.bound.options = quorate_objects::pod::container_options::PodOptions::parse(Some(options));
        shared.with_sandbox()
    };
    assert_eq!(shared().actions(), ["start vpn 0"]);
    let mut waiting = shared().container("vpn", 0, running());
    assert_eq!(waiting.plan().waiting["app"].message, "waiting for container vpn to become healthy");
    waiting.memory.containers.get_mut("vpn").unwrap().health.as_mut().unwrap().1.restore(true, true);
    assert_eq!(waiting.actions(), ["start app 0"]);

    for (state, expected) in [(running(), "stop app-0"), (exited(0), "stop vpn-0")] {
        let mut stopping = shared().container("vpn", 0, running()).container("app", 0, state);
        stopping.memory.begin_node_shutdown(NOW);
        assert_eq!(stopping.actions(), [expected]);
    }
}
