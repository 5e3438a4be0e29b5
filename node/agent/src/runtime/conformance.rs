//! What every runtime must do, told as one story each and run on both.
//!
//! What the simulated runtime leaves out on purpose stands at the head of `simulated`, and is tested on the Docker Engine alone.

use std::{collections::BTreeMap, net::Ipv4Addr, sync::Arc, time::Duration};

use futures_util::StreamExt as _;
use quorate_proto::clock::Timestamp;
use tokio::sync::watch;

use super::{
    Container, ContainerSpec, Credentials, DnsConfig, Fetched, File, HolderSpec, LogLines, Packed, PodRef, Role,
    Runtime, RuntimeError, State, Usage, Volume, VolumeSource,
    docker::tests::{Engine, registry::Registry},
    simulated::{self, Behaviour, Simulated},
};
use crate::{
    image::archive,
    pod::cgroup_limits::Limits,
    probe::Check,
    testing::{TestClock, uid},
};

mod streaming;

/// The containers that both runtimes play. Each is an image, and for a real engine also what its shell does.
struct Cast<'a> {
    /// It runs until it is stopped, fills 1 MiB, and serves `/written` on port 8080.
    runs: (&'a str, &'a str),
    /// It writes `one` and `two`, leaves last words, and ends with 3.
    fails: (&'a str, &'a str),
    /// It says back what it reads, and does not end when it is asked to.
    stays: (&'a str, &'a str),
    /// It takes more than 32 MiB of memory.
    grows: (&'a str, &'a str),
    /// A command that says back what it reads, and ends with 4.
    speaks: Vec<String>,
}

fn pod(name: &str) -> PodRef {
    PodRef { namespace: "shop".into(), name: name.into(), uid: uid(name) }
}

pub(super) fn holder(name: &str) -> HolderSpec {
    HolderSpec {
        pod: pod(name),
        attempt: 0,
        grace: Duration::from_secs(7),
        host_network: false,
        hostname: name.into(),
        domain: None,
        dns: Some(DnsConfig { servers: vec!["192.0.2.53".into()], ..DnsConfig::default() }),
        hosts: vec![],
        sysctls: BTreeMap::new(),
        share_processes: false,
    }
}

fn container(image: &str, holder: &str, script: &str) -> ContainerSpec {
    ContainerSpec {
        name: "app".into(),
        namespace: "shop".into(),
        pod: "web".into(),
        uid: uid("web"),
        hash: "0123abcd".into(),
        grace: Duration::from_secs(7),
        holder: holder.into(),
        image: image.into(),
        command: vec!["/bin/sh".into(), "-c".into(), script.into()],
        message_path: "/dev/termination-log".into(),
        limits: Limits { cpu_shares: 2, cpu_quota: None, memory: None, oom_score: 1000 },
        ..ContainerSpec::default()
    }
}

async fn only(runtime: &dyn Runtime, wanted: impl Fn(&Container) -> bool) -> Container {
    let mut found: Vec<Container> = runtime.list().await.unwrap().into_iter().filter(wanted).collect();
    assert_eq!(found.len(), 1, "{found:?}");
    found.remove(0)
}

/// Waits until the container ended; nothing but the runtime's events wakes it.
async fn ended(runtime: &dyn Runtime, id: &str) -> Container {
    tokio::time::timeout(Duration::from_secs(60), async {
        let mut events = runtime.events().await.unwrap();
        loop {
            let seen = only(runtime, |container| container.id == id).await;
            if matches!(seen.state, State::Exited { .. }) {
                return seen;
            }
            futures_util::StreamExt::next(&mut events).await.unwrap().unwrap();
        }
    })
    .await
    .unwrap()
}

/// An image that another node gives is the same here, by its id; what it is called there moves no name.
async fn images_conform(runtime: &dyn Runtime, taken: &str) {
    // Engines export no image without a layer.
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
    assert_eq!(packed, [Packed { id: id.clone(), names: vec![taken.to_owned()] }]);
    assert_eq!(runtime.image(taken).await.unwrap(), before);
    assert_eq!(runtime.image(&id).await.unwrap().unwrap().architecture, "amd64");
    let held = async || runtime.images().await.unwrap().into_iter().find(|held| held.id == id);
    let brought = held().await.unwrap();
    assert!(brought.ours && !brought.used, "{brought:?}");

    let exported: Vec<_> = futures_util::StreamExt::collect(runtime.export(&id).await.unwrap()).await;
    let exported: Vec<u8> = exported.into_iter().flat_map(|piece: Result<bytes::Bytes, _>| piece.unwrap()).collect();
    for _ in 0..2 {
        runtime.discard(&brought).await.unwrap();
    }
    assert!(held().await.is_none() && runtime.export(&id).await.is_err());
    assert_eq!(runtime.import(pieces(exported)).await.unwrap()[0].id, id);
    runtime.discard(&held().await.unwrap()).await.unwrap();
    assert!(runtime.import(pieces(archive[..700].to_vec())).await.is_err(), "a part is not taken for the whole");
    let disk = runtime.disk().await.unwrap();
    assert!(disk.size > disk.free && disk.free > 0, "{disk:?}");
}

/// An image that a registry has comes under its name, and is ours; one that it has not is refused.
async fn pulls_conform(runtime: &dyn Runtime, there: &str, missing: &str, credentials: &[Credentials]) {
    assert_eq!(runtime.image(there).await.unwrap(), None);
    let pulled = runtime.pull(there, credentials, &watch::Sender::new(Fetched::default())).await.unwrap();
    let held = runtime.images().await.unwrap().into_iter().find(|held| held.id == pulled.id).unwrap();
    assert_eq!(runtime.image(there).await.unwrap(), Some(pulled));
    assert!(held.ours && !held.used, "{held:?}");
    runtime.discard(&held).await.unwrap();
    assert_eq!(runtime.image(there).await.unwrap(), None);
    pull_fails(runtime, missing, credentials).await;
}

/// An image that cannot be had is refused, and nothing is here by its name.
async fn pull_fails(runtime: &dyn Runtime, reference: &str, credentials: &[Credentials]) {
    let refused = runtime.pull(reference, credentials, &watch::Sender::new(Fetched::default())).await;
    assert!(matches!(refused, Err(RuntimeError::NotFound(_) | RuntimeError::Refused(_))), "{refused:?}");
    assert_eq!(runtime.image(reference).await.unwrap(), None);
}

/// A volume of files stays where it is when these change, and its pod is known until it goes.
async fn files_conform(runtime: &dyn Runtime) {
    let web = pod("web");
    let site = |greeting: &'static str| {
        let file = File { content: greeting.into(), mode: 0o644 };
        let source = VolumeSource::Files { files: [("greeting".to_owned(), file)].into(), secret: false };
        [Volume { name: "site".into(), source, group: None }]
    };
    let paths = runtime.mount(&web, &site("one")).await.unwrap();
    assert_eq!(paths.keys().collect::<Vec<_>>(), ["site"]);
    assert_eq!(runtime.mount(&web, &site("two")).await.unwrap(), paths);
    assert!(runtime.mounted().await.unwrap().contains(&web.uid));
    for _ in 0..2 {
        runtime.unmount(&web.uid).await.unwrap();
    }
    assert!(!runtime.mounted().await.unwrap().contains(&web.uid));
}

/// A container that runs is well by its port, and not by a command that ends with 4. In one that has ended, no command can tell.
async fn checks_conform(runtime: &dyn Runtime, (id, address): (&str, Ipv4Addr), ended: &str, fails: &[String]) {
    let within = Duration::from_secs(60);
    let path = "/written".to_owned();
    for check in [
        Check::Tcp { host: None, port: 8080 },
        Check::Http { tls: false, host: None, port: 8080, path, headers: Vec::new(), any_status: false },
    ] {
        let is_well = async {
            while runtime.check(id, address, &check, within).await.unwrap() != Ok(None) {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::time::timeout(within, is_well).await.unwrap();
    }
    let command = Check::Exec { command: fails.to_vec() };
    assert_eq!(runtime.check(id, address, &command, within).await.unwrap(), Err("exit code 4: ".to_owned()));
    let asked = runtime.check(ended, address, &command, within).await;
    assert!(matches!(asked, Err(RuntimeError::Refused(_))), "{asked:?}");
}

/// What is asked for of a container's log.
async fn log(runtime: &dyn Runtime, id: &str, lines: &LogLines) -> String {
    let parts: Vec<_> = runtime.logs(id, lines).await.unwrap().collect().await;
    let written = parts.into_iter().flat_map(|part: Result<bytes::Bytes, RuntimeError>| part.unwrap());
    String::from_utf8(written.collect()).unwrap()
}

/// A container wrote `one` and `two` between these times, and its log is told from where it is asked for.
async fn logs_conform(runtime: &dyn Runtime, id: &str, (started, finished): (Timestamp, Timestamp)) {
    let all = LogLines::default();
    let margin = Duration::from_secs(2);
    for (lines, expected) in [
        (all.clone(), "one\ntwo\n"),
        (LogLines { tail: Some(1), ..all.clone() }, "two\n"),
        (LogLines { tail: Some(0), ..all.clone() }, ""),
        (LogLines { since: Some(started - margin), ..all.clone() }, "one\ntwo\n"),
        (LogLines { since: Some(started - margin), tail: Some(1), ..all.clone() }, "two\n"),
        (LogLines { since: Some(finished + margin), ..all.clone() }, ""),
    ] {
        assert_eq!(log(runtime, id, &lines).await, expected, "{lines:?}");
    }
    let timed = log(runtime, id, &LogLines { timestamps: true, ..all }).await;
    let lines: Vec<(&str, &str)> = timed.lines().map(|line| line.split_once(' ').unwrap()).collect();
    assert_eq!(lines.iter().map(|(_, text)| *text).collect::<Vec<_>>(), ["one", "two"]);
    for (time, _) in lines {
        let at: Timestamp = time.parse().unwrap();
        assert!(time.len() == 30 && started - margin < at && at < finished + margin, "{time}");
    }
}

/// A container that takes more memory than it may is killed, and told to have been killed for that.
async fn limits_conform(runtime: &dyn Runtime, greedy: &ContainerSpec) {
    let limits = Limits { cpu_shares: 1024, memory: Some(32 << 20), ..greedy.limits };
    // An engine may hear that a container has ended before it hears why, and then does not tell that.
    for attempt in 0..5 {
        let id = runtime.create(&ContainerSpec { attempt, limits, ..greedy.clone() }).await.unwrap();
        runtime.start(&id).await.unwrap();
        let seen = ended(runtime, &id).await;
        let State::Exited { code: 137, out_of_memory, .. } = seen.state else { panic!("{:?}", seen.state) };
        if out_of_memory {
            return;
        }
    }
    panic!("it is not told why it was killed");
}

async fn conforms(runtime: &dyn Runtime, Cast { runs, fails, stays, grows, speaks }: Cast<'_>) {
    runtime.prepare().await.unwrap();
    runtime.prepare().await.unwrap();
    assert!(runtime.info().await.unwrap().memory > 0);
    assert!(runtime.list().await.unwrap().is_empty());
    let spare = runtime.spare().await.unwrap();
    assert!(spare.memory > Some(0) && spare.disks.values().any(|disk| disk.free > 0), "{spare:?}");

    // A holder gives its pod an address of its own.
    runtime.start_holder(&holder("web")).await.unwrap();
    runtime.start_holder(&holder("other")).await.unwrap();
    let first = only(runtime, |container| container.pod.name == "web").await;
    let second = only(runtime, |container| container.pod.name == "other").await;
    assert_eq!((&first.role, &first.pod, first.attempt), (&Role::Holder, &pod("web"), 0));
    assert!(first.address.is_some() && second.address.is_some() && first.address != second.address);
    assert_eq!(first.node, "n1");
    assert!(runtime.start_holder(&holder("web")).await.is_err(), "what runs is not replaced");

    // An address that was freed is not given again at once: others may still know it.
    runtime.remove(&second.id).await.unwrap();
    runtime.start_holder(&HolderSpec { dns: None, ..holder("next") }).await.unwrap();
    let next = only(runtime, |container| container.pod.name == "next").await;
    assert!(next.address.is_some() && next.address != second.address, "{next:?}");

    // A container is made, started, and shown with all it was made with.
    let spec = container(runs.0, &first.id, runs.1);
    let id = runtime.create(&spec).await.unwrap();
    let made = only(runtime, |container| container.id == id).await;
    assert_eq!(made.state, State::Created);
    // Made again before it was started, it is replaced.
    let again = runtime.create(&spec).await.unwrap();
    assert_ne!(id, again);
    runtime.start(&again).await.unwrap();
    let running = only(runtime, |container| container.id == again).await;
    assert!(matches!(running.state, State::Running { .. }));
    let role = Role::Container { name: "app".into(), hash: "0123abcd".into(), holder: first.id.clone() };
    assert_eq!((running.role, running.grace, running.image.as_str()), (role, Duration::from_secs(7), runs.0));
    assert!(runtime.create(&spec).await.is_err(), "what runs is not replaced");

    // Its image is known to be in use, and stays.
    assert_eq!(runtime.user(runs.0).await.unwrap(), "", "it says nothing of a user");
    let image = runtime.images().await.unwrap().into_iter().find(|held| held.id == running.image_id).unwrap();
    assert!(image.used && runtime.discard(&image).await.is_err(), "{image:?}");
    assert_eq!(runtime.image(runs.0).await.unwrap().unwrap().id, image.id);

    // That it has begun is known to whoever asks later, and is true of no other.
    let has_begun = async || {
        [runtime.has_begun(&pod("web"), "app", &id).await, runtime.has_begun(&pod("web"), "app", &again).await]
    };
    assert_eq!(has_begun().await, [Ok(false), Ok(false)]);
    runtime.note_begun(&pod("web"), "app", &again).await.unwrap();
    assert_eq!(has_begun().await, [Ok(false), Ok(true)]);

    // What it may use changes while it runs.
    let more = Limits { cpu_shares: 512, cpu_quota: Some(50_000), memory: Some(64 << 20), ..spec.limits };
    runtime.limit(&again, &more).await.unwrap();
    let resized = only(runtime, |container| container.id == again).await;
    assert_eq!((resized.limits, &resized.state), (more, &running.state));
    let less = Limits { memory: Some(32 << 20), ..more };
    runtime.limit(&again, &less).await.unwrap();
    let resized = only(runtime, |container| container.id == again).await;
    assert_eq!((resized.limits, resized.state), (less, running.state));

    // It is known what a pod takes of the disk.
    let usage = runtime.usage(&pod("web")).await.unwrap();
    assert_eq!(usage.containers.keys().collect::<Vec<_>>(), ["app"]);
    assert!(usage.containers["app"] >= 1 << 20, "{usage:?}");
    assert_eq!(runtime.usage(&pod("gone")).await.unwrap(), Usage::default());

    // What it uses is told, and grows while it works.
    let begun = runtime.consumed(&again).await.unwrap();
    let works = async {
        while runtime.consumed(&again).await.unwrap().cpu <= begun.cpu {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), works).await.unwrap();
    assert!(begun.memory > 0);
    assert_eq!(runtime.any_lives(&[id, again.clone()]).await, Ok(true));

    // One that ends is seen to, by an event, with its code; what it wrote is kept.
    let failing =
        runtime.create(&ContainerSpec { attempt: 1, ..container(fails.0, &first.id, fails.1) }).await.unwrap();
    let begun = tokio::time::Instant::now();
    runtime.start(&failing).await.unwrap();
    let follow = async {
        let written = log(runtime, &failing, &LogLines { follow: true, ..LogLines::default() }).await;
        (written, begun.elapsed())
    };
    let (seen, (followed, took)) = tokio::join!(ended(runtime, &failing), follow);
    assert_eq!(followed, "one\ntwo\n");
    assert!(took >= Duration::from_secs(1), "who follows its log learns when it ends, not after {took:?}");
    assert!(matches!(seen.state, State::Exited { code: 3, out_of_memory: false, .. }), "{:?}", seen.state);
    let State::Exited { words, started, finished, .. } = &seen.state else { panic!("it runs") };
    assert_eq!(words, "the disk is full\n", "its last words are kept");
    logs_conform(runtime, &failing, (*started, *finished)).await;
    // While its pod has all that is mounted in it.
    streaming::copies_conform(runtime, &again).await;

    // A persistent volume is the same for every pod that uses it, and is not removed with them.
    let volumes =
        [Volume { name: "data".into(), source: VolumeSource::Persistent { volume: "kept".into() }, group: None }];
    let path = |paths: BTreeMap<String, String>| paths["data"].clone();
    let place = path(runtime.mount(&pod("web"), &volumes).await.unwrap());
    assert_eq!(place, path(runtime.mount(&pod("other"), &volumes).await.unwrap()));
    for name in ["web", "other"] {
        runtime.unmount(&pod(name).uid).await.unwrap();
    }
    assert_eq!(place, path(runtime.mount(&pod("next"), &volumes).await.unwrap()));
    for _ in 0..2 {
        runtime.remove_volume("kept").await.unwrap();
    }

    // Probes reach it, and callers.
    let address = first.address.unwrap();
    checks_conform(runtime, (&again, address), &failing, &speaks).await;
    streaming::commands_conform(runtime, &again, &failing, &speaks).await;
    streaming::ports_conform(runtime, &first.id, address).await;
    streaming::absence_conforms(runtime, address).await;

    // One that does not end when it is asked to is killed after its grace period.
    let stays = ContainerSpec { name: "stays".into(), stdin: true, ..container(stays.0, &first.id, stays.1) };
    let stays = runtime.create(&stays).await.unwrap();
    runtime.start(&stays).await.unwrap();
    streaming::main_processes_conform(runtime, &stays).await;
    runtime.stop(&stays, Duration::ZERO).await.unwrap();
    let killed = ended(runtime, &stays).await.state;
    assert!(matches!(killed, State::Exited { code: 137, out_of_memory: false, .. }), "{killed:?}");
    let grows = ContainerSpec { name: "grows".into(), ..container(grows.0, &first.id, grows.1) };
    limits_conform(runtime, &grows).await;

    // Whoever joins a main process learns when it ends, not with which code.
    let joined = runtime.attach(&again, false).await.unwrap();

    // Stopping and removing may be repeated, and told to what is not there.
    for _ in 0..2 {
        runtime.stop(&again, Duration::from_secs(5)).await.unwrap();
    }
    assert!(matches!(ended(runtime, &again).await.state, State::Exited { code: 143, .. }));
    assert_eq!(runtime.any_lives(&[failing, again.clone()]).await, Ok(false));
    assert_eq!(streaming::speak(joined, b"").await.1, None);
    assert!(matches!(runtime.consumed(&again).await, Err(RuntimeError::NotFound(_))), "what has ended uses nothing");

    // A container can be made whose holder has ended, and does not start.
    runtime.stop(&first.id, Duration::ZERO).await.unwrap();
    ended(runtime, &first.id).await;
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

#[tokio::test]
async fn the_docker_engine_conforms() {
    let engine = Engine::start().await;
    let (registry, client) = (Registry::start().await, engine.client().await);
    let published = format!("{}/web", registry.address);
    registry.publish(&engine, &client, &published, "conforms").await;
    let runs = "busybox dd if=/dev/zero of=/written bs=1M count=1; busybox httpd -p 8080 -h /; \
                trap 'exit 143' TERM; while :; do busybox sleep 0.1; done";
    let fails = "echo one; busybox sleep 1; echo two; echo the disk is full > /dev/termination-log; exit 3";
    // Its shell keeps twice what it may.
    let grows = "kept=$(busybox head -c 67108864 /dev/zero | busybox tr '\\0' x)";
    let [runs, fails, stays, grows] = [runs, fails, "exec busybox cat", grows].map(|script| (&*engine.image, script));
    let speaks = ["/bin/sh", "-c", "busybox cat; exit 4"].map(str::to_owned).to_vec();
    let conforms = async {
        conforms(&*engine.runtime, Cast { runs, fails, stays, grows, speaks }).await;
        let [there, missing] = [1, 2].map(|tag| format!("{published}:{tag}"));
        pulls_conform(&*engine.runtime, &there, &missing, &[registry.credentials()]).await;
        pull_fails(&*engine.runtime, &there, &[]).await;
        pull_fails(&*engine.runtime, "127.0.0.1:1/web:1", &[]).await;
    };
    // While somebody follows its events, it is asked only for the containers that changed.
    let followed = async {
        let mut events = engine.runtime.events().await.unwrap();
        while let Some(event) = events.next().await {
            event.unwrap();
        }
    };
    tokio::select! {
        () = conforms => {}
        () = followed => panic!("the events ended"),
    }
}

/// What a container writes until it ends.
async fn written(runtime: &dyn Runtime, spec: &ContainerSpec) -> Vec<String> {
    let id = runtime.create(spec).await.unwrap();
    runtime.start(&id).await.unwrap();
    ended(runtime, &id).await;
    log(runtime, &id, &LogLines::default()).await.lines().map(str::to_owned).collect()
}

#[tokio::test]
async fn on_the_docker_engine_a_pod_has_a_network_of_its_own() {
    let engine = Engine::start().await;
    let runtime = &*engine.runtime;
    let sysctls = [("net.ipv4.tcp_syncookies", "0"), ("kernel.shm_rmid_forced", "1")];
    let web = HolderSpec {
        domain: Some("db.shop.svc.cluster.local".into()),
        hosts: vec![("db".into(), "192.0.2.9".into())],
        sysctls: sysctls.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
        ..holder("web")
    };
    runtime.start_holder(&web).await.unwrap();
    runtime.start_holder(&holder("other")).await.unwrap();
    let web = only(runtime, |container| container.pod.name == "web").await;
    let other = only(runtime, |container| container.pod.name == "other").await;
    let (own, other) = (web.address.unwrap(), other.address.unwrap());

    let script = format!(
        "busybox ip -4 address show eth0 | busybox grep -o 'inet [^/]*'; \
         busybox ping -c 1 -W 9 {other} > /dev/null && echo reaches the other; \
         busybox ping -c 1 -W 9 127.0.0.1 > /dev/null && echo reaches itself; \
         busybox grep -vE 'localhost|ip6-' /etc/hosts | busybox tr '\t' ' '; \
         busybox grep -E '^(nameserver|search)' /etc/resolv.conf; \
         cd /proc/sys; busybox cat net/ipv4/tcp_syncookies kernel/shm_rmid_forced net/ipv4/ip_unprivileged_port_start; \
         busybox grep -E 'CapPrm|CapBnd|NoNewPrivs' /proc/1/status | busybox tr '\t' ' '"
    );
    let spec = ContainerSpec { share_processes: true, ..container(&engine.image, &web.id, &script) };
    // The full name comes first: `hostname -f` gives that one.
    let own = [format!("inet {own}"), format!("{own} web.db.shop.svc.cluster.local web")];
    let expected = [
        own[0].as_str(),
        "reaches the other",
        "reaches itself",
        &own[1],
        "192.0.2.9 db",
        "nameserver 192.0.2.53",
        "0",
        "1",
        "0",
        "CapPrm: 0000000000000000",
        "CapBnd: 0000000000000000",
        "NoNewPrivs: 1",
    ];
    assert_eq!(written(runtime, &spec).await, expected);

    // Whoever clears up the engine's networks must not take this one for unused.
    assert!(runtime.settle().await);
    assert!(engine.client().await.remove_network(&engine.config.network).await.is_err());
}

#[tokio::test]
async fn on_the_docker_engine_a_pod_in_the_nodes_network_has_the_nodes_names_beside_its_own() {
    let engine = Engine::start().await;
    let runtime = &*engine.runtime;
    let aliases = vec![("db".into(), "192.0.2.9".into())];
    runtime.start_holder(&HolderSpec { host_network: true, hosts: aliases, ..holder("web") }).await.unwrap();
    let web = only(runtime, |container| container.pod.name == "web").await;
    let script = "busybox hostname; busybox grep ^nameserver /etc/resolv.conf; busybox tr '\t' ' ' < /etc/hosts";
    let said = written(runtime, &container(&engine.image, &web.id, script)).await;
    let node = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap();
    assert_eq!(said[..2], [node.trim(), "nameserver 192.0.2.53"]);
    assert_eq!(said.last().unwrap(), "192.0.2.9 db");
    for line in std::fs::read_to_string("/etc/hosts").unwrap().lines().filter(|line| line.starts_with("127.")) {
        let entry = line.split('#').next().unwrap().split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(said.contains(&entry), "no {entry:?} in {said:#?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_simulated_runtime_conforms() {
    let config =
        simulated::Config { node: "n1".into(), pod_range: "10.214.1.0/24".parse().unwrap(), cpus: 4, memory: 8 << 30 };
    let runtime = Arc::new(Simulated::new(config, Arc::new(TestClock::new())));
    let fails = Behaviour {
        exits: Some((Duration::from_secs(2), 3)),
        writes: "one\ntwo\n".into(),
        says: "the disk is full\n".into(),
        ..Behaviour::default()
    };
    runtime.behave("fails", fails);
    let runs = Behaviour { commands: 4, fills: 1 << 20, listens: Some(8080), ..Behaviour::default() };
    runtime.behave("runs", runs);
    runtime.behave("stays", Behaviour { stop: Duration::from_secs(3600), ..Behaviour::default() });
    runtime.behave("grows", Behaviour { memory: 64 << 20, ..Behaviour::default() });
    let [runs, fails, stays, grows] = ["runs", "fails", "stays", "grows"].map(|image| (image, ""));
    conforms(&runtime, Cast { runs, fails, stays, grows, speaks: Vec::new() }).await;
    runtime.lack("there", true);
    runtime.lack("missing", false);
    pulls_conform(&runtime, "there", "missing", &[]).await;
    runtime.set_registries(false);
    pull_fails(&runtime, "there", &[]).await;
}
