//! Conformance suite for `Runtime`, run against all implementations.
//!
//! Features that the simulation omits are listed in the header of `simulated` and are tested only
//! on the Docker Engine.

use std::{collections::BTreeMap, net::Ipv4Addr, time::Duration};

use futures_util::StreamExt as _;
use quorate_proto::clock::Timestamp;
use tokio::sync::watch;

use crate::{
    ArchivedImage, Container, ContainerSpec, Credentials, DnsConfig, File, Limits, LogOptions, PodRef, ProbeHandler,
    PullProgress, Role, RunState, Runtime, RuntimeError, SandboxSpec, StorageUsage, Volume, VolumeSource, archive,
    testing::uid,
};

mod streaming;

/// The test containers. Each is an image and, for a real engine, a shell script.
pub struct TestContainers<'a> {
    /// Runs until stopped, writes 1 MiB and serves `/written` on port 8080.
    runs: (&'a str, &'a str),
    /// Logs `one` and `two`, writes a termination message and exits with 3.
    fails: (&'a str, &'a str),
    /// Echoes its input and ignores the stop signal.
    stays: (&'a str, &'a str),
    /// Uses more than 32 MiB of memory.
    grows: (&'a str, &'a str),
    /// A command that echoes its input and exits with 4.
    echo_command: Vec<String>,
}

/// Returns a pod in namespace `shop` whose UID is unique to the test.
pub fn pod(name: &str) -> PodRef {
    PodRef { namespace: "shop".into(), name: name.into(), uid: uid(name) }
}

/// Returns the spec of a plain sandbox for [`pod`].
pub fn sandbox_spec(name: &str) -> SandboxSpec {
    SandboxSpec {
        pod: pod(name),
        attempt: 0,
        grace: Duration::from_secs(7),
        host_network: false,
        published_addresses: [].into(),
        hostname: name.into(),
        domain: None,
        fqdn_as_hostname: false,
        dns: Some(DnsConfig { servers: vec!["192.0.2.53".into()], ..DnsConfig::default() }),
        hosts: vec![],
        sysctls: BTreeMap::new(),
        share_processes: false,
        selinux: crate::SeLinuxLabel::default(),
        user_namespace: false,
        pod_limits: None,
        cluster_dns: None,
    }
}

/// Returns the spec of a container of pod `web` that runs a shell script.
pub fn container(image: &str, sandbox: &str, script: &str) -> ContainerSpec {
    ContainerSpec {
        name: "app".into(),
        namespace: "shop".into(),
        pod: "web".into(),
        uid: uid("web"),
        hash: "0123abcd".into(),
        grace: Duration::from_secs(7),
        sandbox: sandbox.into(),
        image: image.into(),
        command: vec!["/bin/sh".into(), "-c".into(), script.into()],
        message_path: "/dev/termination-log".into(),
        limits: Limits { cpu_shares: 2, cpu_quota: None, memory: None, oom_score: 1000 },
        ..ContainerSpec::default()
    }
}

/// Returns the listed container that matches. Panics unless there is exactly one.
pub async fn find_one(runtime: &dyn Runtime, predicate: impl Fn(&Container) -> bool) -> Container {
    let mut found: Vec<Container> = runtime.list().await.unwrap().into_iter().filter(predicate).collect();
    assert_eq!(found.len(), 1, "{found:?}");
    found.remove(0)
}

/// Waits until the container exits, waking only on runtime events.
pub async fn wait_for_exit(runtime: &dyn Runtime, id: &str) -> Container {
    tokio::time::timeout(Duration::from_secs(60), async {
        let mut events = runtime.events().await.unwrap();
        loop {
            let observed = find_one(runtime, |container| container.id == id).await;
            if matches!(observed.state, RunState::Exited { .. }) {
                return observed;
            }
            futures_util::StreamExt::next(&mut events).await.unwrap().unwrap();
        }
    })
    .await
    .unwrap()
}

/// Checks that a transferred image keeps its ID and that tags in the archive are not applied.
async fn images_conform(runtime: &dyn Runtime, taken: &str) {
    // Engines cannot export an image without a layer.
    let layer = archive::pack(&[(&std::process::id().to_string(), &[])], b"");
    let rootfs = serde_json::json!({"type": "layers", "diff_ids": [archive::id(&layer)]});
    let configuration = serde_json::json!({"architecture": "amd64", "os": "linux", "rootfs": rootfs}).to_string();
    let before = runtime.image(taken).await.unwrap();
    let archive = archive::pack(&[(&configuration, &[taken])], &layer);
    let pieces = |archive: Vec<u8>| {
        let pieces: Vec<_> = archive.chunks(100).map(|piece| Ok(bytes::Bytes::copy_from_slice(piece))).collect();
        futures_util::StreamExt::boxed(futures_util::stream::iter(pieces))
    };
    let packed = runtime.import(pieces(archive.clone())).await.unwrap();
    let id = archive::id(configuration.as_bytes());
    assert_eq!(
        packed,
        [ArchivedImage { id: id.clone(), names: vec![taken.to_owned()], architecture: "amd64".to_owned() }]
    );
    assert_eq!(runtime.image(taken).await.unwrap(), before);
    assert_eq!(runtime.image(&id).await.unwrap().unwrap().architecture, "amd64");
    let local = async || runtime.images().await.unwrap().into_iter().find(|local| local.id == id);
    let imported = local().await.unwrap();
    assert!(imported.owned && !imported.in_use, "{imported:?}");

    let exported: Vec<_> = futures_util::StreamExt::collect(runtime.export(&id).await.unwrap()).await;
    let exported: Vec<u8> = exported.into_iter().flat_map(|piece: Result<bytes::Bytes, _>| piece.unwrap()).collect();
    for _ in 0..2 {
        runtime.delete_image(&imported).await.unwrap();
    }
    assert!(local().await.is_none() && runtime.export(&id).await.is_err());
    assert_eq!(runtime.import(pieces(exported)).await.unwrap()[0].id, id);
    runtime.delete_image(&local().await.unwrap()).await.unwrap();
    assert!(runtime.import(pieces(archive[..700].to_vec())).await.is_err(), "a truncated archive should be rejected");
    let disk = runtime.image_disk_space().await.unwrap();
    assert!(disk.size > disk.free && disk.free > 0, "{disk:?}");
}

/// Checks that a pulled image is tagged and owned, and that pulling a missing image fails.
pub async fn pulls_conform(runtime: &dyn Runtime, existing: &str, missing: &str, credentials: &[Credentials]) {
    assert_eq!(runtime.image(existing).await.unwrap(), None);
    let pulled = runtime.pull(existing, credentials, &watch::Sender::new(PullProgress::default())).await.unwrap();
    let local = runtime.images().await.unwrap().into_iter().find(|local| local.id == pulled.id).unwrap();
    assert_eq!(runtime.image(existing).await.unwrap(), Some(pulled));
    assert!(local.owned && !local.in_use, "{local:?}");
    runtime.delete_image(&local).await.unwrap();
    assert_eq!(runtime.image(existing).await.unwrap(), None);
    pull_fails(runtime, missing, credentials).await;
}

/// Checks that a pull fails and leaves no image with that name.
pub async fn pull_fails(runtime: &dyn Runtime, reference: &str, credentials: &[Credentials]) {
    let refused = runtime.pull(reference, credentials, &watch::Sender::new(PullProgress::default())).await;
    assert!(
        matches!(refused, Err(RuntimeError::NotFound(_) | RuntimeError::Rejected(_) | RuntimeError::Diagnosed { .. })),
        "{refused:?}"
    );
    assert_eq!(runtime.image(reference).await.unwrap(), None);
}

/// Checks that a file volume keeps its path across updates and that its pod is listed until it is
/// unmounted.
async fn files_conform(runtime: &dyn Runtime) {
    let web = pod("web");
    let site = |greeting: &'static str| {
        let file = File { content: greeting.into(), mode: 0o644, owner: 0 };
        let source = VolumeSource::Files { files: [("greeting".to_owned(), file)].into(), secret: false };
        [Volume { name: "site".into(), source, group: None }]
    };
    let paths = runtime.mount(&web, &site("one")).await.unwrap();
    assert_eq!(paths.keys().collect::<Vec<_>>(), ["site"]);
    assert_eq!(runtime.mount(&web, &site("two")).await.unwrap(), paths);
    assert!(runtime.pods_with_volumes().await.unwrap().contains(&web.uid));
    for _ in 0..2 {
        runtime.unmount(&web.uid).await.unwrap();
    }
    assert!(!runtime.pods_with_volumes().await.unwrap().contains(&web.uid));
}

/// Checks that TCP and HTTP probes succeed, that a command exiting with 4 fails, and that an exec
/// probe in an exited container is an error.
async fn checks_conform(runtime: &dyn Runtime, (id, address): (&str, Ipv4Addr), ended: &str, fails: &[String]) {
    let within = Duration::from_secs(60);
    let path = "/written".to_owned();
    for check in [
        ProbeHandler::Tcp { host: None, port: 8080 },
        ProbeHandler::Http { tls: false, host: None, port: 8080, path, headers: Vec::new(), any_status: false },
    ] {
        let until_healthy = async {
            while runtime.check(id, address, &check, within).await.unwrap().ok() != Some(None) {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::time::timeout(within, until_healthy).await.unwrap();
    }
    let command = ProbeHandler::Exec { command: fails.to_vec() };
    assert_eq!(runtime.check(id, address, &command, within).await.unwrap().unwrap_err().to_string(), "exit code 4: ");
    let result = runtime.check(ended, address, &command, within).await;
    assert!(matches!(result, Err(RuntimeError::Rejected(_))), "{result:?}");
}

/// Returns the selected lines of a container's log.
async fn log(runtime: &dyn Runtime, id: &str, lines: &LogOptions) -> String {
    let parts: Vec<_> = runtime.logs(id, lines).await.unwrap().collect().await;
    let written = parts.into_iter().flat_map(|part: Result<bytes::Bytes, RuntimeError>| part.unwrap());
    String::from_utf8(written.collect()).unwrap()
}

/// Checks the log options on a container that wrote `one` and `two` between the given times.
async fn logs_conform(runtime: &dyn Runtime, id: &str, (started, finished): (Timestamp, Timestamp)) {
    let all = LogOptions::default();
    let margin = Duration::from_secs(2);
    for (lines, expected) in [
        (all.clone(), "one\ntwo\n"),
        (LogOptions { tail: Some(1), ..all.clone() }, "two\n"),
        (LogOptions { tail: Some(0), ..all.clone() }, ""),
        (LogOptions { since: Some(started - margin), ..all.clone() }, "one\ntwo\n"),
        (LogOptions { since: Some(started - margin), tail: Some(1), ..all.clone() }, "two\n"),
        (LogOptions { since: Some(finished + margin), ..all.clone() }, ""),
    ] {
        assert_eq!(log(runtime, id, &lines).await, expected, "{lines:?}");
    }
    let timed = log(runtime, id, &LogOptions { timestamps: true, ..all }).await;
    let lines: Vec<(&str, &str)> = timed.lines().map(|line| line.split_once(' ').unwrap()).collect();
    assert_eq!(lines.iter().map(|(_, text)| *text).collect::<Vec<_>>(), ["one", "two"]);
    for (time, _) in lines {
        let at: Timestamp = time.parse().unwrap();
        assert!(time.len() == 30 && started - margin < at && at < finished + margin, "{time}");
    }
}

/// Checks that a container exceeding its memory limit is killed and reported as OOM-killed.
async fn limits_conform(runtime: &dyn Runtime, greedy: &ContainerSpec) {
    let limits = Limits { cpu_shares: 1024, memory: Some(32 << 20), ..greedy.limits };
    // The engine loses the event if the container dies before it has started to watch, so try several times.
    for attempt in 0..5 {
        let mut events = runtime.events().await.unwrap();
        let id = runtime.create(&ContainerSpec { attempt, limits, ..greedy.clone() }).await.unwrap();
        runtime.start(&id).await.unwrap();
        let observed = wait_for_exit(runtime, &id).await;
        assert!(matches!(observed.state, RunState::Exited { code: 137, .. }), "{:?}", observed.state);
        // The event may follow the exit.
        let until_reported = async {
            let state = async || find_one(runtime, |container| container.id == id).await.state;
            while !matches!(state().await, RunState::Exited { out_of_memory: true, .. }) {
                events.next().await.unwrap().unwrap();
            }
        };
        if tokio::time::timeout(Duration::from_secs(10), until_reported).await.is_ok() {
            return;
        }
    }
    panic!("the container was never reported as OOM-killed");
}

/// Checks that a kill is reported, also to a subscriber that polls its stream only afterwards.
async fn kills_conform(runtime: &dyn Runtime, id: &str) {
    let mut events = runtime.events().await.unwrap();
    runtime.stop(id, Duration::ZERO).await.unwrap();
    let killed = wait_for_exit(runtime, id).await.state;
    assert!(matches!(killed, RunState::Exited { code: 137, out_of_memory: false, .. }), "{killed:?}");
    let event = tokio::time::timeout(Duration::from_secs(60), events.next()).await;
    assert_eq!(event, Ok(Some(Ok(()))));
}

/// Runs the suite on a runtime that has no containers.
pub async fn conforms(
    runtime: &dyn Runtime,
    TestContainers { runs, fails, stays, grows, echo_command }: TestContainers<'_>,
) {
    runtime.prepare().await.unwrap();
    runtime.prepare().await.unwrap();
    assert!(runtime.info().await.unwrap().memory > 0);
    assert!(runtime.list().await.unwrap().is_empty());
    let spare = runtime.available_resources().await.unwrap();
    assert!(spare.memory > Some(0) && spare.disks.values().any(|disk| disk.free > 0), "{spare:?}");

    // Each sandbox gets its own address.
    runtime.start_sandbox(&sandbox_spec("web")).await.unwrap();
    runtime.start_sandbox(&sandbox_spec("other")).await.unwrap();
    let first = find_one(runtime, |container| container.pod.name == "web").await;
    let second = find_one(runtime, |container| container.pod.name == "other").await;
    assert_eq!((&first.role, &first.pod, first.attempt), (&Role::Sandbox, &pod("web"), 0));
    assert!(first.address.is_some() && second.address.is_some() && first.address != second.address);
    assert_eq!(first.node, "n1");
    assert!(runtime.start_sandbox(&sandbox_spec("web")).await.is_err(), "a running sandbox should not be replaced");

    // A freed address is not reused immediately, because other nodes may still route to it.
    runtime.remove(&second.id).await.unwrap();
    runtime.start_sandbox(&SandboxSpec { dns: None, ..sandbox_spec("next") }).await.unwrap();
    let next = find_one(runtime, |container| container.pod.name == "next").await;
    assert!(next.address.is_some() && next.address != second.address, "{next:?}");

    // A created and started container is listed with its configuration.
    let spec = container(runs.0, &first.id, runs.1);
    let id = runtime.create(&spec).await.unwrap();
    let created = find_one(runtime, |container| container.id == id).await;
    assert_eq!(created.state, RunState::Created);
    // Creating it again before it starts replaces it.
    let again = runtime.create(&spec).await.unwrap();
    assert_ne!(id, again);
    runtime.start(&again).await.unwrap();
    let running = find_one(runtime, |container| container.id == again).await;
    assert!(matches!(running.state, RunState::Running { .. }));
    let role = Role::Container { name: "app".into(), hash: "0123abcd".into(), sandbox: first.id.clone() };
    assert_eq!((running.role, running.grace, running.image.as_str()), (role, Duration::from_secs(7), runs.0));
    assert!(runtime.create(&spec).await.is_err(), "a running container should not be replaced");

    // Its image is reported as in use and cannot be removed.
    assert_eq!(runtime.image_user(runs.0).await.unwrap(), "", "the image should specify no user");
    let image = runtime.images().await.unwrap().into_iter().find(|local| local.id == running.image_id).unwrap();
    assert!(image.in_use && runtime.delete_image(&image).await.is_err(), "{image:?}");
    assert_eq!(runtime.image(runs.0).await.unwrap().unwrap().id, image.id);

    // The `postStart` marker persists and applies only to this instance.
    let post_start_flags = async || {
        [
            runtime.is_post_start_done(&pod("web"), "app", &id).await,
            runtime.is_post_start_done(&pod("web"), "app", &again).await,
        ]
    };
    assert_eq!(post_start_flags().await, [Ok(false), Ok(false)]);
    runtime.mark_post_start_done(&pod("web"), "app", &again).await.unwrap();
    assert_eq!(post_start_flags().await, [Ok(false), Ok(true)]);

    // Limits can be updated in place.
    let more = Limits { cpu_shares: 512, cpu_quota: Some(50_000), memory: Some(64 << 20), ..spec.limits };
    runtime.update_limits(&again, &more).await.unwrap();
    let resized = find_one(runtime, |container| container.id == again).await;
    assert_eq!((resized.limits, &resized.state), (more, &running.state));
    let less = Limits { memory: Some(32 << 20), ..more };
    runtime.update_limits(&again, &less).await.unwrap();
    let resized = find_one(runtime, |container| container.id == again).await;
    assert_eq!((resized.limits, resized.state), (less, running.state));

    // The pod's disk usage is reported, once the container has written its file.
    let has_written = async {
        loop {
            let usage = runtime.usage(&pod("web")).await.unwrap();
            if usage.containers["app"] >= 1 << 20 {
                return usage;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let usage = tokio::time::timeout(Duration::from_secs(60), has_written).await.unwrap();
    assert_eq!(usage.containers.keys().collect::<Vec<_>>(), ["app"]);
    assert_eq!(runtime.usage(&pod("gone")).await.unwrap(), StorageUsage::default());

    // Stats are reported, and CPU time increases.
    let begun = runtime.container_stats(&again).await.unwrap();
    let works = async {
        while runtime.container_stats(&again).await.unwrap().cpu <= begun.cpu {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), works).await.unwrap();
    assert!(begun.memory > 0);
    assert_eq!(runtime.is_any_alive(&[id, again.clone()]).await, Ok(true));

    // An exit produces an event and an exit code, and the log is retained.
    let failing =
        runtime.create(&ContainerSpec { attempt: 1, ..container(fails.0, &first.id, fails.1) }).await.unwrap();
    let begun = tokio::time::Instant::now();
    runtime.start(&failing).await.unwrap();
    let follow = async {
        let written = log(runtime, &failing, &LogOptions { follow: true, ..LogOptions::default() }).await;
        (written, begun.elapsed())
    };
    let (observed, (followed, took)) = tokio::join!(wait_for_exit(runtime, &failing), follow);
    assert_eq!(followed, "one\ntwo\n");
    assert!(took >= Duration::from_secs(1), "following the log should last until the exit, but took {took:?}");
    assert!(matches!(observed.state, RunState::Exited { code: 3, out_of_memory: false, .. }), "{:?}", observed.state);
    let RunState::Exited { termination_message, started, finished, .. } = &observed.state else {
        panic!("the container has not exited")
    };
    assert_eq!(termination_message, "the disk is full\n", "the termination message should be retained");
    logs_conform(runtime, &failing, (*started, *finished)).await;
    // Run this while the pod's mounts still exist.
    streaming::copies_conform(runtime, &again).await;

    // Pods share a persistent volume, and it outlives them.
    let volumes =
        [Volume { name: "data".into(), source: VolumeSource::Persistent { volume: "kept".into() }, group: None }];
    let path = |paths: BTreeMap<String, String>| paths["data"].clone();
    let volume_path = path(runtime.mount(&pod("web"), &volumes).await.unwrap());
    assert_eq!(volume_path, path(runtime.mount(&pod("other"), &volumes).await.unwrap()));
    for name in ["web", "other"] {
        runtime.unmount(&pod(name).uid).await.unwrap();
    }
    assert_eq!(volume_path, path(runtime.mount(&pod("next"), &volumes).await.unwrap()));
    for _ in 0..2 {
        runtime.remove_volume("kept").await.unwrap();
    }

    // Probes and streaming sessions reach the container.
    let address = first.address.unwrap();
    checks_conform(runtime, (&again, address), &failing, &echo_command).await;
    streaming::commands_conform(runtime, &again, &failing, &echo_command).await;
    streaming::ports_conform(runtime, &first.id, address).await;
    streaming::absence_conforms(runtime, address).await;

    // A container that ignores the stop signal is killed after its grace period.
    let stays = ContainerSpec { name: "stays".into(), stdin: true, ..container(stays.0, &first.id, stays.1) };
    let stays = runtime.create(&stays).await.unwrap();
    runtime.start(&stays).await.unwrap();
    streaming::main_processes_conform(runtime, &stays).await;
    kills_conform(runtime, &stays).await;
    let grows = ContainerSpec { name: "grows".into(), ..container(grows.0, &first.id, grows.1) };
    limits_conform(runtime, &grows).await;

    // An attached client sees the exit but not the exit code.
    let joined = runtime.attach(&again, false).await.unwrap();

    // Stop and remove are idempotent and accept missing containers.
    for _ in 0..2 {
        runtime.stop(&again, Duration::from_secs(5)).await.unwrap();
    }
    assert!(matches!(wait_for_exit(runtime, &again).await.state, RunState::Exited { code: 143, .. }));
    assert_eq!(runtime.is_any_alive(&[failing, again.clone()]).await, Ok(false));
    assert_eq!(streaming::communicate(joined, b"").await.1, None);
    assert!(
        matches!(runtime.container_stats(&again).await, Err(RuntimeError::NotFound(_))),
        "an exited container should have no stats"
    );

    // A container whose sandbox has exited can be created but not started.
    runtime.stop(&first.id, Duration::ZERO).await.unwrap();
    wait_for_exit(runtime, &first.id).await;
    let late = ContainerSpec { name: "late".into(), ..container(runs.0, &first.id, runs.1) };
    let late = runtime.create(&late).await.unwrap();
    assert!(runtime.start(&late).await.is_err());
    for container in runtime.list().await.unwrap() {
        runtime.remove(&container.id).await.unwrap();
        runtime.remove(&container.id).await.unwrap();
        runtime.stop(&container.id, Duration::ZERO).await.unwrap();
    }
    assert!(runtime.list().await.unwrap().is_empty());
    images_conform(runtime, runs.0).await;
    files_conform(runtime).await;
}

/// Returns the test containers for an image with `sh` and `busybox`.
pub fn busybox_containers(image: &str) -> TestContainers<'_> {
    let runs = "busybox dd if=/dev/zero of=/written bs=1M count=1 iflag=fullblock; busybox httpd -p 8080 -h /; \
                trap 'exit 143' TERM; while :; do busybox sleep 0.1; done";
    let fails = "echo one; busybox sleep 1; echo two; echo the disk is full > /dev/termination-log; exit 3";
    // The shell holds twice the memory limit.
    let grows = "kept=$(busybox head -c 67108864 /dev/zero | busybox tr '\\0' x)";
    let [runs, fails, stays, grows] = [runs, fails, "exec busybox cat", grows].map(|script| (image, script));
    let echo_command = ["/bin/sh", "-c", "busybox cat; exit 4"].map(str::to_owned).to_vec();
    TestContainers { runs, fails, stays, grows, echo_command }
}

/// Runs a container to completion and returns its log lines.
pub async fn run_to_completion(runtime: &dyn Runtime, spec: &ContainerSpec) -> Vec<String> {
    let id = runtime.create(spec).await.unwrap();
    runtime.start(&id).await.unwrap();
    wait_for_exit(runtime, &id).await;
    log(runtime, &id, &LogOptions::default()).await.lines().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{
        simulated::{self, Behaviour, Simulated},
        testing::TestClock,
    };

    #[tokio::test(start_paused = true)]
    async fn simulated_runtime_conforms() {
        let config = simulated::Config {
            node: "n1".into(),
            pod_range: "10.214.1.0/24".parse().unwrap(),
            cpus: 4,
            memory: 8 << 30,
        };
        let runtime = Arc::new(Simulated::new(config, Arc::new(TestClock::new())));
        let fails = Behaviour {
            exits: Some((Duration::from_secs(2), 3)),
            log_output: "one\ntwo\n".into(),
            termination_message: "the disk is full\n".into(),
            ..Behaviour::default()
        };
        runtime.set_behaviour("fails", fails);
        let runs = Behaviour { exec_exit_code: 4, disk_usage: 1 << 20, listens: Some(8080), ..Behaviour::default() };
        runtime.set_behaviour("runs", runs);
        runtime.set_behaviour("stays", Behaviour { stop: Duration::from_secs(3600), ..Behaviour::default() });
        runtime.set_behaviour("grows", Behaviour { memory: 64 << 20, ..Behaviour::default() });
        let [runs, fails, stays, grows] = ["runs", "fails", "stays", "grows"].map(|image| (image, ""));
        conforms(&runtime, TestContainers { runs, fails, stays, grows, echo_command: Vec::new() }).await;
        runtime.set_image_missing("there", true);
        runtime.set_image_missing("missing", false);
        pulls_conform(&runtime, "there", "missing", &[]).await;
        runtime.set_registries_reachable(false);
        pull_fails(&runtime, "there", &[]).await;
    }
}
