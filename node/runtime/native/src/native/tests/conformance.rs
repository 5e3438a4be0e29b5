//! The conformance suite on the native runtime, and tests of what only that runtime does.

use std::time::Duration;

use futures_util::StreamExt as _;
use quorate_runtime::{
    ContainerSpec, FailureCause, FreezerState, Mount, RunState, Runtime as _, SandboxSpec, Volume, VolumeSource,
    testing::{
        conformance::{
            busybox_containers, conforms, container, pod, pull_fails, pulls_conform, run_to_completion, sandbox_spec,
            wait_for_exit,
        },
        registry::TestRegistry,
    },
};

use crate::native::testing::{IMAGE, TestNode, oci_runtimes, wait_until_dead};

const SLEEPS: &str = "trap 'exit 143' TERM; while :; do busybox sleep 0.1; done";

#[tokio::test]
async fn root_native_runtime_conforms() {
    for oci_runtime in oci_runtimes() {
        conforms(&TestNode::start(oci_runtime, 1).await.runtime, busybox_containers(IMAGE)).await;
    }
}

#[tokio::test]
async fn root_native_pulls_conform() {
    let node = TestNode::start(oci_runtimes()[0], 8).await;
    let registry = TestRegistry::start().await;
    let repository = registry.upload("web").await;
    let [existing, missing] = [1, 2].map(|tag| format!("{repository}:{tag}"));
    pulls_conform(&node.runtime, &existing, &missing, &[registry.credentials()]).await;
    pull_fails(&node.runtime, &existing, &[]).await;
    pull_fails(&node.runtime, "127.0.0.1:1/web:1", &[]).await;
}

#[tokio::test]
async fn root_native_pod_has_its_own_network() {
    for oci_runtime in oci_runtimes() {
        let node = TestNode::start(oci_runtime, 3).await;
        let sysctls = [("net.ipv4.tcp_syncookies", "0"), ("kernel.shm_rmid_forced", "1")];
        let web = SandboxSpec {
            domain: Some("shop.svc".into()),
            hosts: vec![("db".into(), "192.0.2.9".into())],
            sysctls: sysctls.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
            ..sandbox_spec("web")
        };
        let web = node.start_pod(&web).await;
        let script = "busybox hostname; busybox ping -c 1 -W 9 10.209.3.1 > /dev/null && echo reaches the gateway; \
             busybox grep -hvE '^#|localhost' /etc/hosts /etc/resolv.conf | busybox tr '\t' ' '; \
             cd /proc/sys; busybox cat net/ipv4/tcp_syncookies kernel/shm_rmid_forced; busybox id -u";
        let output = run_to_completion(&node.runtime, &container(IMAGE, &web.id, script)).await;
        let own = "10.209.3.2 web.shop.svc web";
        assert_eq!(output, ["web", "reaches the gateway", own, "192.0.2.9 db", "nameserver 192.0.2.53", "0", "1", "0"]);

        let agent = node.start_pod(&SandboxSpec { host_network: true, ..sandbox_spec("agent") }).await;
        // A listing of the directory fails if another test removes its link meanwhile.
        let script = format!("cd /sys/class/net; busybox ls -d {}; busybox id -u", node.config.bridge);
        let spec = ContainerSpec { attempt: 1, user: Some("7".into()), ..container(IMAGE, &agent.id, &script) };
        assert_eq!(run_to_completion(&node.runtime, &spec).await, [node.config.bridge.as_str(), "7"]);
    }
}

#[tokio::test]
async fn root_native_containers_outlive_the_daemon_but_not_their_monitor() {
    let mut node = TestNode::start(oci_runtimes()[0], 4).await;
    let web = node.start_pod(&sandbox_spec("web")).await;
    let id = node.run(&container(IMAGE, &web.id, SLEEPS)).await;
    node.runtime.set_freezer(&id, FreezerState::Frozen).await.unwrap();
    assert!(node.runtime.set_freezer(&id, FreezerState::Frozen).await.is_err());
    let before = node.runtime.list().await.unwrap();

    node.restart();
    node.runtime.recover().await.unwrap();
    assert_eq!(node.runtime.list().await.unwrap(), before);
    assert!(node.runtime.set_freezer(&id, FreezerState::Thawed).await.is_err(), "recovery should have thawed it");
    assert!(node.start_pod(&sandbox_spec("other")).await.address > web.address);

    let mut events = node.runtime.events().await.unwrap();
    node.kill_monitor(&web.id);
    tokio::time::timeout(Duration::from_secs(60), events.next()).await.unwrap().unwrap().unwrap();
    for id in [&id, &web.id] {
        let state = wait_for_exit(&node.runtime, id).await.state;
        assert!(matches!(state, RunState::Exited { code: 137, .. }), "{state:?}");
    }
    wait_until_dead(&node.runtime, &[id]).await;
}

#[tokio::test]
async fn root_native_runtime_rejects_what_it_cannot_run() {
    for oci_runtime in oci_runtimes() {
        let node = TestNode::start(oci_runtime, 5).await;
        let web = node.start_pod(&sandbox_spec("web")).await;
        let plain = container(IMAGE, &web.id, SLEEPS);
        for spec in [
            ContainerSpec { share_processes: true, ..plain.clone() },
            ContainerSpec { devices: vec!["example.com/gpu=0".into()], ..plain.clone() },
            ContainerSpec { runtime_handler: Some("other".into()), ..plain.clone() },
            ContainerSpec { run_as_non_root: true, ..plain.clone() },
            ContainerSpec { user: Some("nobody".into()), ..plain.clone() },
        ] {
            assert!(node.runtime.create(&spec).await.is_err(), "{spec:?}");
            assert_eq!(node.runtime.list().await.unwrap(), std::slice::from_ref(&web));
        }
        let id = node.runtime.create(&ContainerSpec { command: vec!["/missing".into()], ..plain }).await.unwrap();
        let error = node.runtime.start(&id).await.unwrap_err();
        assert_eq!(error.cause(), Some(FailureCause::CommandNotFound), "{error}");
        let state = wait_for_exit(&node.runtime, &id).await.state;
        assert!(matches!(state, RunState::Exited { code: 127, .. }), "{state:?}");
    }
}

#[tokio::test]
async fn root_native_container_gets_what_its_spec_asks_for() {
    for oci_runtime in oci_runtimes() {
        let node = TestNode::start(oci_runtime, 6).await;
        let runtime = &node.runtime;
        let web = node.start_pod(&sandbox_spec("web")).await;
        let named = |name: &str, script| ContainerSpec { name: name.into(), ..container(IMAGE, &web.id, script) };
        let main = node.run(&named("main", SLEEPS)).await;
        run_to_completion(runtime, &named("writer", "echo shared > /dev/shm/note")).await;

        let volume = Volume {
            name: "data".into(),
            source: VolumeSource::Empty { memory: false, size: None, no_exec: false },
            group: None,
        };
        let source = runtime.mount(&pod("web"), &[volume]).await.unwrap().remove("data").unwrap();
        let options = serde_json::json!({
            "devices": [{"hostPath": "/dev/zero", "containerPath": "/dev/source", "permissions": "r"}],
            "ulimits": {"nofile": {"soft": 100, "hard": 200}},
        });
        let script = "busybox cat /dev/shm/note; pwd; echo $GREETING; ulimit -n; busybox id -G; \
             busybox head -c 3 /dev/source | busybox wc -c; busybox touch /file 2> /dev/null || echo read-only; \
             busybox touch /data/file && echo writable; busybox grep -E '^(NoNewPrivs|Seccomp):' /proc/self/status";
        let confined = ContainerSpec {
            mounts: vec![Mount { source, target: "/data".into(), ..Mount::default() }],
            env: vec![("GREETING".into(), "hello".into())],
            working_dir: Some("/bin".into()),
            user: Some("7:8".into()),
            groups: vec![9],
            read_only_root: true,
            no_new_privileges: true,
            options: serde_json::from_value(options).unwrap(),
            ..named("confined", script)
        };
        let expected =
            ["shared", "/bin", "hello", "100", "8 9", "3", "read-only", "writable", "NoNewPrivs:\t1", "Seccomp:\t2"];
        assert_eq!(run_to_completion(runtime, &confined).await, expected);

        let script = "busybox mkdir /mnt; busybox mount -t tmpfs tmpfs /mnt && echo mounted";
        assert_eq!(
            run_to_completion(runtime, &ContainerSpec { privileged: true, ..named("admin", script) }).await,
            ["mounted"]
        );

        let debugger =
            ContainerSpec { process_target: Some(main), ..named("debugger", "busybox grep -c trap /proc/1/cmdline") };
        assert_eq!(run_to_completion(runtime, &debugger).await, ["1"]);

        // Without a PID namespace, the kernel does not kill the children of the main process.
        let script = "busybox sleep 600 & echo failed; exit 1";
        let id = node.run(&ContainerSpec { host_pid: true, message_from_log: true, ..named("parent", script) }).await;
        let state = wait_for_exit(runtime, &id).await.state;
        assert!(
            matches!(&state, RunState::Exited { termination_message, .. } if termination_message == "failed\n"),
            "{state:?}"
        );
        wait_until_dead(runtime, &[id]).await;
    }
}

#[tokio::test]
async fn root_native_concurrent_sandboxes_get_different_addresses() {
    let node = TestNode::start(oci_runtimes()[0], 7).await;
    let specs: Vec<_> = (0..8).map(|number| sandbox_spec(&format!("web-{number}"))).collect();
    let sandboxes = futures_util::future::join_all(specs.iter().map(|spec| node.start_pod(spec))).await;
    let addresses: std::collections::BTreeSet<_> = sandboxes.iter().filter_map(|sandbox| sandbox.address).collect();
    assert_eq!(addresses.len(), specs.len());
}
