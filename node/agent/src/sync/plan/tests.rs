use quorate_proto::clock::Timestamp;
use serde_json::{Value, json};

use super::*;
use crate::{
    pod::tests::{bound, with_metadata},
    sync::pod_state::{Condemned, Ending},
};

const NOW: Instant = Instant(Duration::from_secs(10_000));

fn config() -> Config {
    Config {
        cluster: quorate_proto::ids::ClusterId(1),
        node: "n1".into(),
        host_address: [192, 0, 2, 1].into(),
        dns: [10, 213, 0, 10].into(),
        zone: "cluster.local".into(),
        drain: Config::DRAIN,
        parallel_starts: 1,
    }
}

/// A pod and what is known of it.
struct Case {
    bound: BoundPod,
    seen: Vec<Container>,
    memory: PodMemory,
    busy: BTreeSet<String>,
    resting: BTreeMap<String, Instant>,
}

fn case(spec: Value) -> Case {
    let mut case = Case {
        bound: bound("web", spec),
        seen: vec![],
        memory: PodMemory::default(),
        busy: BTreeSet::new(),
        resting: BTreeMap::new(),
    };
    case.memory.mounted = Some(crate::sync::pod_state::Mounted {
        version: runtime_spec::volumes_version(&case.bound, &Snapshot::default()),
        paths: BTreeMap::new(),
    });
    case
}

impl Case {
    fn with(mut self, role: Role, attempt: u32, state: State) -> Self {
        let id = format!("{}-{attempt}", if let Role::Container { name, .. } = &role { name } else { "holder" });
        let pod = self.bound.reference.clone();
        self.seen.push(Container {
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

    fn holder(self) -> Self {
        self.with(Role::Holder, 0, running())
    }

    fn container(self, name: &str, attempt: u32, state: State) -> Self {
        let hash = self.bound.hash(name).to_owned();
        self.with(Role::Container { name: name.into(), hash, holder: "holder-0".into() }, attempt, state)
    }

    fn plan(&mut self) -> PodPlan {
        let seen: Vec<&Container> = self.seen.iter().collect();
        self.memory.observe(&self.bound, &seen, NOW, Timestamp::UNIX_EPOCH);
        let (config, snapshot, devices) = (config(), Snapshot::default(), Given::default());
        let context = Context {
            config: &config,
            snapshot: &snapshot,
            now: NOW,
            machine: Machine::default(),
            devices: &devices,
            predecessors: &[],
            busy: &self.busy,
            resting: &self.resting,
        };
        pod(&self.bound, &seen, &self.memory, context)
    }

    /// What is to be done, in short.
    fn actions(&mut self) -> Vec<String> {
        short(&self.plan())
    }
}

fn short(plan: &PodPlan) -> Vec<String> {
    let one = |action: &Action| match action {
        Action::Mount { .. } => "mount".to_owned(),
        Action::StartHolder(holder) => format!("start holder {}", holder.attempt),
        Action::Start { container, .. } => format!("start {} {}", container.name, container.attempt),
        Action::Begin { id, .. } => format!("begin {id}"),
        Action::Limit { id, .. } => format!("limit {id}"),
        Action::Stop { id, .. } => format!("stop {id}"),
        Action::Remove { id } => format!("remove {id}"),
        Action::Unmount => "unmount".to_owned(),
    };
    plan.actions.iter().map(one).collect()
}

const fn running() -> State {
    State::Running { started: Timestamp::UNIX_EPOCH }
}

const fn exited(code: i32) -> State {
    exited_at(code, Timestamp::UNIX_EPOCH)
}

const fn exited_at(code: i32, time: Timestamp) -> State {
    State::Exited {
        started: time,
        finished: time,
        code,
        out_of_memory: false,
        message: String::new(),
        words: String::new(),
    }
}

fn one(policy: &str) -> Value {
    json!({"restartPolicy": policy, "containers": [{"name": "a", "image": "i"}]})
}

#[test]
fn a_new_pod_gets_its_volumes_then_its_holder_then_its_containers() {
    let mut new = case(one("Always"));
    let mounted = new.memory.mounted.take();
    assert_eq!(new.actions(), ["mount"]);
    new.memory.mounted = mounted;
    assert_eq!(new.actions(), ["start holder 0"]);
    new.busy.insert(POD.into());
    assert!(new.actions().is_empty(), "what is under way is not begun again");
    assert_eq!(case(one("Always")).holder().actions(), ["start a 0"]);
    assert!(case(one("Always")).holder().container("a", 0, running()).actions().is_empty());
}

#[test]
fn what_ended_is_started_again_as_its_policy_says() {
    for (policy, code, expected) in [
        ("Always", 0, vec!["start a 1"]),
        ("OnFailure", 1, vec!["start a 1"]),
        ("OnFailure", 0, vec![]),
        ("Never", 1, vec![]),
    ] {
        assert_eq!(case(one(policy)).holder().container("a", 0, exited(code)).actions(), expected, "{policy} {code}");
    }
}

#[test]
fn a_restart_waits_for_its_back_off_and_says_so() {
    let mut crashing = case(one("Always")).holder().container("a", 2, exited(1));
    crashing.memory.containers.entry("a".into()).or_default().restarts.failed(NOW);
    let plan = crashing.plan();
    assert!(plan.actions.is_empty());
    assert_eq!(plan.wake_at, Some(NOW + Duration::from_secs(10)));
    let expected = "back-off 10s restarting failed container=a pod=web_shop(uid-web); \
                    see `quorate logs web -n shop -c a --previous`";
    assert_eq!(plan.waiting["a"], Waiting::new("CrashLoopBackOff", expected));
}

#[test]
fn a_container_made_from_another_spec_is_replaced_and_its_back_off_with_it() {
    let role = Role::Container { name: "a".into(), hash: "other".into(), holder: "holder-0".into() };
    assert_eq!(case(one("Always")).holder().with(role.clone(), 0, running()).actions(), ["stop a-0"]);
    let mut corrected = case(one("Always")).holder().with(role, 2, exited(1));
    corrected.memory.containers.entry("a".into()).or_default().restarts.failed(NOW);
    assert_eq!(corrected.actions(), ["start a 3"]);
}

#[test]
fn a_holder_that_is_being_started_is_not_taken_for_one_that_ended() {
    let mut starting = case(one("Always")).with(Role::Holder, 0, State::Created);
    starting.busy.insert(POD.into());
    assert_eq!(starting.actions(), [""; 0]);
    starting.busy.clear();
    assert_eq!(starting.actions()[0], "remove holder-0", "whoever began it has given up");
}

#[test]
fn containers_of_a_lost_network_are_stopped_before_a_new_one_is_made() {
    let lost = || case(one("Always")).with(Role::Holder, 0, exited(137));
    assert_eq!(lost().container("a", 0, running()).actions(), ["remove holder-0", "stop a-0"]);
    assert_eq!(lost().container("a", 0, exited(143)).actions(), ["remove holder-0"]);
    assert_eq!(case(one("Always")).container("a", 0, exited(143)).actions(), ["start holder 0"]);
}

#[test]
fn what_ended_with_its_pods_network_was_interrupted_and_what_ended_before_was_done() {
    let at = |second: i64| exited_at(0, Timestamp::from_second(second).unwrap());
    let ended = |policy: &str, second| case(one(policy)).with(Role::Holder, 0, at(100)).container("a", 0, at(second));
    // An engine that stops asks one after the other.
    for second in [98, 100, 130] {
        assert_eq!(ended("OnFailure", second).actions(), ["start holder 1"], "{second}: the old one tells why");
        assert_eq!(ended("Never", second).actions(), [""; 0], "{second}: the old one stays until that is known to all");
        assert_eq!(ended("Always", second).actions(), ["remove holder-0"], "{second}: nothing depends on it");
    }
    assert_eq!(ended("OnFailure", 50).actions(), ["remove holder-0"], "it had done its work");

    let mut again = ended("OnFailure", 100).with(Role::Holder, 1, running());
    assert_eq!(again.actions(), ["start a 1"]);
    let joined = Role::Container { name: "a".into(), hash: again.bound.hash("a").into(), holder: "holder-1".into() };
    again = again.with(joined.clone(), 1, running());
    assert_eq!(again.actions(), [""; 0]);
    again = again.with(joined, 2, running());
    assert_eq!(again.actions(), ["remove a-0"]);
    again.seen.retain(|container| container.id != "a-0");
    assert_eq!(again.actions(), ["remove holder-0"], "nobody is left of whom it tells");

    let mut lost = case(one("OnFailure")).with(Role::Holder, 0, exited(137)).container("a", 0, running());
    assert_eq!(lost.actions(), ["stop a-0"], "it may end as if it had done its work");
}

#[test]
fn only_the_last_two_attempts_are_kept() {
    let mut three = case(one("Always")).holder();
    for attempt in 0..2 {
        three = three.container("a", attempt, exited(1));
    }
    assert_eq!(three.container("a", 2, running()).actions(), ["remove a-0"]);
}

#[test]
fn a_failed_init_container_keeps_the_others_from_starting() {
    let spec = |policy: &str| json!({"restartPolicy": policy, "initContainers": [{"name": "i", "image": "i"}], "containers": [{"name": "a", "image": "i"}]});
    assert_eq!(case(spec("Always")).holder().container("i", 0, exited(1)).actions(), ["start i 1"]);
    assert!(case(spec("Never")).holder().container("i", 0, exited(1)).actions().is_empty());
    assert_eq!(case(spec("Always")).holder().container("i", 0, exited(0)).actions(), ["start a 0"]);
}

#[test]
fn a_removed_init_container_is_run_again_only_for_a_new_network() {
    let spec = json!({"initContainers": [{"name": "i", "image": "i"}], "containers": [{"name": "a", "image": "i"}]});
    let ended = json!({"exitCode": 0, "startedAt": "1970-01-01T00:00:10Z"});
    let known = json!({"name": "i", "containerID": "docker://i-0", "restartCount": 0, "state": {"terminated": ended}});
    let in_network_since = |second: i64| {
        let started = Timestamp::from_second(second).unwrap();
        let mut prepared = case(spec.clone()).with(Role::Holder, 0, State::Running { started });
        prepared.bound.status = json!({"initContainerStatuses": [known]});
        prepared.actions()
    };
    assert_eq!(in_network_since(9), ["start a 0"]);
    assert_eq!(in_network_since(11), ["start i 1"]);
}

#[test]
fn a_sidecar_goes_on_beside_the_pod_and_ends_with_it() {
    let spec = json!({"restartPolicy": "Never", "initContainers": [{"name": "s", "image": "i", "restartPolicy": "Always"}], "containers": [{"name": "a", "image": "i"}]});
    assert_eq!(case(spec.clone()).holder().actions(), ["start s 0"]);
    assert_eq!(case(spec.clone()).holder().container("s", 0, running()).actions(), ["start a 0"]);
    let both = case(spec).holder().container("s", 0, running());
    assert_eq!(both.container("a", 0, exited(0)).actions(), ["stop s-0"]);
}

/// What is stopped, and what it gets for that, in seconds.
fn stops(plan: &PodPlan) -> Vec<(&str, u64)> {
    let stops = plan.actions.iter().map(|action| match action {
        Action::Stop { id, grace, .. } => (id.as_str(), grace.as_secs()),
        other => panic!("{other:?}"),
    });
    stops.collect()
}

#[test]
fn sidecars_stop_after_the_others_the_last_one_first_and_all_share_one_grace() {
    let sidecar = |name: &str| json!({"name": name, "image": "i", "restartPolicy": "Always"});
    let own = json!([{"name": "a", "image": "i"}, {"name": "b", "image": "i"}]);
    let spec = json!({"initContainers": [sidecar("s"), sidecar("t")], "containers": own});
    let deletion = json!({"deletionTimestamp": "2026-01-01T00:00:00Z", "deletionGracePeriodSeconds": 30});
    let after = |seconds: u64, states: [State; 4]| {
        let mut case = case(spec.clone());
        case.bound = BoundPod::read(&with_metadata("web", spec.clone(), &deletion, &json!({})), "n1").unwrap();
        case.memory.stopping = Some(NOW - Duration::from_secs(seconds));
        ["s", "t", "a", "b"].into_iter().zip(states).fold(case, |case, (name, state)| case.container(name, 0, state))
    };
    let mut all = after(0, [running(), running(), running(), running()]);
    let plan = all.plan();
    assert_eq!((stops(&plan), plan.wake_at), (vec![("a-0", 30), ("b-0", 30)], Some(NOW + Duration::from_secs(30))));
    assert_eq!(plan.stopping, all.memory.stopping);
    all.busy = ["a".to_owned(), "b".to_owned()].into();
    assert!(stops(&all.plan()).is_empty(), "one of them still runs");
    assert_eq!(stops(&after(10, [running(), running(), exited(0), exited(143)]).plan()), [("t-0", 20)]);
    assert_eq!(stops(&after(12, [running(), exited(143), exited(0), exited(143)]).plan()), [("s-0", 18)]);

    let mut hanging = after(30, [running(), running(), running(), exited(143)]);
    hanging.busy = ["a".to_owned()].into();
    assert_eq!(stops(&hanging.plan()), [("s-0", 2), ("t-0", 2)], "none waits any longer");
}

#[test]
fn a_deleted_pod_is_drained_stopped_and_removed_in_this_order() {
    let ready = json!({"conditions": [{"type": "Ready", "status": "True"}]});
    let deletion = json!({"deletionTimestamp": "2026-01-01T00:00:00Z", "deletionGracePeriodSeconds": 30});
    let deleted = || {
        let mut case = case(one("Always"));
        case.bound = BoundPod::read(&with_metadata("web", one("Always"), &deletion, &ready), "n1").unwrap();
        case
    };
    let mut draining = deleted().holder().container("a", 0, running());
    let plan = draining.plan();
    assert_eq!((short(&plan), plan.wake_at), (vec![], Some(NOW + Config::DRAIN)), "routes forget it first");
    draining.memory.deleting = Some(NOW - Config::DRAIN);
    let plan = draining.plan();
    assert!(
        matches!(&plan.actions[..], [Action::Stop { grace, .. }] if *grace == Duration::from_secs(25)),
        "nobody said so, and it is late"
    );
    draining.memory.deleting = Some(NOW - Duration::from_secs(1));
    draining.memory.withdrawn = true;
    let plan = draining.plan();
    assert!(
        matches!(&plan.actions[..], [Action::Stop { grace, .. }] if *grace == Duration::from_secs(29)),
        "all have forgotten it"
    );
    assert_eq!(
        deleted().holder().container("a", 0, exited(143)).actions().len(),
        0,
        "the holder runs: the drain holds"
    );
    let mut down = deleted().holder().container("a", 0, exited(143));
    down.memory.deleting = Some(NOW - Config::DRAIN);
    assert_eq!(down.actions(), ["remove holder-0", "remove a-0"]);
    assert_eq!(deleted().actions(), ["unmount"]);
    let mut gone = deleted();
    gone.memory.unmounted = true;
    assert!(gone.plan().gone);
}

#[test]
fn a_pod_that_ended_gives_its_network_up_and_keeps_its_logs() {
    let mut ended = case(one("Never")).holder().container("a", 0, exited(0));
    ended.bound.status = json!({"phase": "Succeeded"});
    assert_eq!(ended.actions(), ["remove holder-0"]);
    ended.seen.remove(0);
    assert_eq!(ended.actions(), ["unmount"], "and the room its volumes take");
    ended.memory.unmounted = true;
    assert_eq!(ended.actions(), [""; 0]);
}

#[test]
fn what_is_bound_here_no_more_gets_the_grace_it_was_made_with() {
    let orphaned = case(one("Always")).holder().container("a", 0, running());
    let seen: Vec<&Container> = orphaned.seen.iter().collect();
    let (config, snapshot, devices) = (config(), Snapshot::default(), Given::default());
    let context = Context {
        config: &config,
        snapshot: &snapshot,
        now: NOW,
        machine: Machine::default(),
        devices: &devices,
        predecessors: &[],
        busy: &orphaned.busy,
        resting: &orphaned.resting,
    };
    let plan = orphan(&seen, &PodMemory::default(), context);
    assert!(matches!(&plan.actions[..], [Action::Stop { grace, .. }] if *grace == Duration::from_secs(3)));
}

#[test]
fn what_failed_is_left_alone_for_a_while() {
    let mut failed = case(one("Always")).holder();
    failed.resting.insert("a".into(), NOW + Duration::from_secs(10));
    let plan = failed.plan();
    assert_eq!((short(&plan), plan.wake_at), (vec![], Some(NOW + Duration::from_secs(10))));
    failed.resting.insert("a".into(), NOW);
    assert_eq!(failed.actions(), ["start a 0"]);
}

#[test]
fn a_container_that_may_use_more_goes_on_unless_it_is_to_be_restarted_for_it() {
    let spec = |policy: &str| {
        let resize = json!([{"resourceName": "cpu", "restartPolicy": policy}]);
        json!({"restartPolicy": "OnFailure", "containers": [
            {"name": "a", "image": "i", "resizePolicy": resize, "resources": {"limits": {"cpu": "1"}}},
        ]})
    };
    let mut live = case(spec("NotRequired")).holder().container("a", 0, running());
    let plan = live.plan();
    let [Action::Limit { limits, .. }] = &plan.actions[..] else { panic!("{:?}", plan.actions) };
    live.memory.containers.get_mut("a").unwrap().limited = Some(("a-0".into(), *limits));
    assert_eq!(live.actions(), [""; 0], "an engine that cannot do it is not asked again");
    assert_eq!(case(spec("RestartContainer")).holder().container("a", 0, running()).actions(), ["stop a-0"]);
}

#[test]
fn what_is_stopped_for_another_in_its_place_is_started_again_however_it_ends_and_what_ended_for_good_is_not() {
    let changed = Role::Container { name: "a".into(), hash: "other".into(), holder: "holder-0".into() };
    let stopped = |policy: &str, unwell: bool| {
        let mut replaced = case(one(policy)).holder();
        replaced =
            if unwell { replaced.container("a", 0, running()) } else { replaced.with(changed.clone(), 0, running()) };
        replaced.plan();
        replaced.memory.containers.get_mut("a").unwrap().condemned = condemn("a-0", None).filter(|_| unwell);
        let plan = replaced.plan();
        assert_eq!(short(&plan), ["stop a-0"]);
        plan.remember(&mut replaced.memory);
        replaced.seen[1].state = exited(0);
        replaced.actions()
    };
    for policy in ["Always", "OnFailure", "Never"] {
        assert_eq!(stopped(policy, false), ["start a 1"], "made from something else: {policy}");
    }
    assert_eq!([stopped("OnFailure", true), stopped("Never", true)], [vec!["start a 1".to_owned()], vec![]], "unwell");
    for (policy, code) in [("OnFailure", 0), ("Never", 0), ("Never", 1)] {
        let mut ended = case(one(policy)).holder().with(changed.clone(), 0, exited(code));
        assert_eq!(ended.actions(), [""; 0], "changed after it had ended with {code}: {policy}");
    }
}

#[test]
fn a_pod_that_is_over_is_stopped_whatever_its_containers_do_and_an_evicted_one_leaves_nothing() {
    let ending = Ending { reason: "Evicted", message: String::new(), grace: Some(Duration::from_secs(1)) };
    let mut evicted = case(one("Always")).holder().container("a", 0, running());
    evicted.memory.ending = Some(ending.clone());
    let plan = evicted.plan();
    assert!(matches!(&plan.actions[..], [Action::Stop { grace, .. }] if grace.as_secs() == 1), "{:?}", plan.actions);
    let mut stopped = case(one("Always")).holder().container("a", 0, exited(143));
    stopped.memory.ending = Some(ending);
    assert_eq!(stopped.actions(), [""; 0], "why it ended is told first");
    stopped.bound.status = json!({"phase": "Failed", "reason": "Evicted"});
    assert_eq!(stopped.actions(), ["remove holder-0", "remove a-0"]);
    stopped.seen.clear();
    assert_eq!(stopped.actions(), ["unmount"]);
}

#[test]
fn a_pod_is_over_when_it_was_active_for_as_long_as_it_may_be() {
    let mut spec = one("Always");
    spec["activeDeadlineSeconds"] = json!(60);
    let mut active = case(spec).holder().container("a", 0, running());
    active.bound.status = json!({"startTime": "1969-12-31T23:59:30Z"});
    let plan = active.plan();
    let deadline = NOW + Duration::from_secs(30);
    assert_eq!((short(&plan), plan.wake_at), (vec![], Some(deadline)));

    // A machine without a clock of its own learns years later, within seconds, what time it is.
    let put_right = "2026-01-01T00:00:00Z".parse().unwrap();
    let seen: Vec<&Container> = active.seen.iter().collect();
    active.memory.observe(&active.bound, &seen, deadline - Duration::from_secs(1), put_right);
    assert_eq!(active.memory.ending, None);
    active.memory.observe(&active.bound, &seen, deadline, put_right);
    assert_eq!(active.memory.ending.as_ref().unwrap().reason, "DeadlineExceeded");
    assert_eq!(active.actions(), ["stop a-0"]);
}

fn condemn(id: &str, grace: Option<Duration>) -> Option<Condemned> {
    Some(Condemned { id: id.into(), why: "unwell".into(), grace })
}

#[test]
fn a_container_that_fails_its_probe_gets_the_grace_of_the_probe() {
    for (grace, expected) in [(None, 30), (Some(Duration::from_secs(2)), 2)] {
        let mut unwell = case(one("Always")).holder().container("a", 0, running());
        unwell.plan();
        unwell.memory.containers.get_mut("a").unwrap().condemned = condemn("a-0", grace);
        let plan = unwell.plan();
        assert!(
            matches!(&plan.actions[..], [Action::Stop { grace, .. }] if grace.as_secs() == expected),
            "{:?}",
            plan.actions
        );
    }
}

fn hooked() -> Value {
    json!({"containers": [
        {"name": "a", "image": "i", "lifecycle": {
            "postStart": {"exec": {"command": ["begin"]}},
            "preStop": {"httpGet": {"path": "/stop", "port": 80}},
        }},
        {"name": "b", "image": "i"},
    ]})
}

#[test]
fn a_container_begins_when_its_hook_is_done_and_the_next_one_is_started_then() {
    let mut started = case(hooked()).holder().container("a", 0, running());
    assert_eq!(started.actions(), ["begin a-0"]);
    let a = started.seen.last().unwrap().clone();
    assert!(started.memory.health(&a).is_none(), "it is not probed");
    started.busy.insert("a/postStart".into());
    let plan = started.plan();
    assert_eq!((short(&plan).len(), plan.waiting["b"].reason), (0, "ContainerCreating"));

    started.memory.containers.get_mut("a").unwrap().begun = Some("a-0".into());
    assert_eq!(started.actions(), ["start b 0"]);
    assert!(started.memory.health(&a).is_some());
}

#[test]
fn of_a_new_pod_the_next_container_waits_for_the_hook_of_the_first_unless_that_cannot_be_started_now() {
    let mut new = case(hooked()).holder();
    let plan = new.plan();
    assert_eq!((short(&plan), plan.waiting["b"].reason), (vec!["start a 0".to_owned()], "ContainerCreating"));
    new.busy.insert("a".into());
    assert_eq!(new.actions(), [""; 0], "its image is fetched, or it is being started");
    new.busy.clear();
    new.resting.insert("a".into(), NOW + Duration::from_secs(10));
    assert_eq!(new.actions(), ["start b 0"], "it could not be started");

    let mut crashing = case(hooked()).holder().container("a", 2, exited(1));
    crashing.memory.containers.entry("a".into()).or_default().restarts.failed(NOW);
    assert_eq!(crashing.actions(), ["start b 0"]);
}

#[test]
fn a_hook_that_is_known_to_be_done_is_not_called_by_an_agent_that_was_restarted() {
    let mut known = case(hooked()).holder().container("a", 0, running()).container("b", 0, running());
    known.bound.status = json!({"containerStatuses": [
        {"name": "a", "containerID": "docker://a-0", "state": {"running": {"startedAt": "2026-01-01T00:00:00Z"}}},
    ]});
    assert!(known.actions().is_empty());
    let mut other = case(hooked()).holder().container("a", 1, running()).container("b", 0, running());
    other.bound.status = known.bound.status.clone();
    assert_eq!(other.actions(), ["begin a-1"], "it was another container's");
}

#[test]
fn whatever_a_container_is_stopped_for_its_hook_is_called_before() {
    let call = Call {
        hook: Hook::Ask(crate::probe::Check::Http {
            tls: false,
            host: None,
            port: 80,
            path: "/stop".into(),
            headers: vec![],
            any_status: true,
        }),
        address: [10, 214, 0, 2].into(),
    };
    let mut condemned = case(hooked()).holder().container("a", 0, running()).container("b", 0, running());
    condemned.plan();
    let memory = condemned.memory.containers.get_mut("a").unwrap();
    (memory.begun, memory.condemned) = (Some("a-0".into()), condemn("a-0", None));
    let stopped = |plan: PodPlan| match &plan.actions[..] {
        [Action::Stop { id, call, .. }] => (id.clone(), call.clone()),
        other => panic!("{other:?}"),
    };
    assert_eq!(stopped(condemned.plan()), ("a-0".to_owned(), Some(call)));

    let mut without = case(hooked()).holder().container("a", 0, running()).container("b", 0, running());
    without.plan();
    without.memory.containers.get_mut("a").unwrap().begun = Some("a-0".into());
    without.memory.containers.get_mut("b").unwrap().condemned = condemn("b-0", None);
    assert_eq!(stopped(without.plan()), ("b-0".to_owned(), None));
}

#[test]
fn a_command_is_called_before_the_signal_also_where_a_container_has_lost_its_network() {
    let hook = json!({"preStop": {"exec": {"command": ["save"]}}});
    let plan = case(json!({"containers": [{"name": "a", "image": "i", "lifecycle": hook}]}))
        .container("a", 0, running())
        .plan();
    assert!(matches!(&plan.actions[..], [Action::Stop { call: Some(_), .. }]), "{:?}", plan.actions);
}
