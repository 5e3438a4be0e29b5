//! Tests of security contexts: container users, volume ownership, capabilities and profiles.

use super::*;

fn message(store: &FakeStore, pod: &str) -> String {
    let status = store.status(pod).unwrap_or_default();
    status["containerStatuses"][0]["state"]["waiting"]["message"].as_str().unwrap_or_default().to_owned()
}

#[tokio::test(start_paused = true)]
async fn run_as_non_root_rejects_only_root_containers() {
    let sim = sim();
    sim.runtime.set_behaviour("safe:1", Behaviour { user: "65532:65532".into(), ..Behaviour::default() });
    let spec = |image: &str, user: Option<u32>| json!({"securityContext": {"runAsNonRoot": true, "runAsUser": user}, "containers": [{"name": "web", "image": image}]});
    sim.store.pod("root", spec("web:1", None));
    sim.store
        .until("the pod reports CreateContainerConfigError", |store| {
            waiting_reason(store, "root") == "CreateContainerConfigError"
        })
        .await;
    let expected_message =
        "container has runAsNonRoot and image will run as root: set `runAsUser` to a non-zero numeric user ID";
    assert_eq!(message(&sim.store, "root"), expected_message);
    sim.store
        .until("the Failed event is recorded", |store| {
            store.events().contains(&format!("Failed Error: {expected_message}"))
        })
        .await;
    for (name, image, user) in [("safe", "safe:1", None), ("told", "web:1", Some(1000))] {
        sim.store.pod(name, spec(image, user));
        sim.store.until_ready(name).await;
    }
    assert_eq!(waiting_reason(&sim.store, "root"), "CreateContainerConfigError");
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn well_behaved_images_finish_init_and_are_not_root() {
    let sim = sim();
    sim.runtime.assume_well_behaved_images();
    let mut spec = web();
    spec["securityContext"] = json!({"runAsNonRoot": true});
    spec["initContainers"] =
        json!([{"name": "setup", "image": "web:1"}, {"name": "proxy", "image": "web:1", "restartPolicy": "Always"}]);
    sim.store.pod("web", spec);
    sim.store.until_ready("web").await;
    let init = &sim.store.status("web").unwrap()["initContainerStatuses"];
    assert_eq!(init[0]["state"]["terminated"]["exitCode"], 0);
    assert!(init[1]["state"]["running"].is_object(), "{init}");
    sim.running.stop().await;
}

test_on_both_runtimes!(fs_group_grants_access_to_volumes);
async fn fs_group_grants_access_to_volumes(engine: RealRuntime) {
    let store = FakeStore::new();
    let running = engine.start_agent(&store);
    store.put(json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "site", "namespace": "shop"}, "data": {"greeting": "good day"}}));
    store.put(json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "keys", "namespace": "shop"}, "data": {"token": "czNjcjN0"}}));
    let sources = json!([
        {"configMap": {"name": "site"}},
        {"secret": {"name": "keys", "items": [{"key": "token", "path": "keys/token", "mode": 0o400}]}},
        {"downwardAPI": {"items": [
            {"path": "name", "fieldRef": {"fieldPath": "metadata.name"}},
            {"path": "memory", "resourceFieldRef": {"containerName": "web", "resource": "limits.memory", "divisor": "1Mi"}},
        ]}},
    ]);
    let script = "cd /all; busybox cat greeting; echo; busybox cat keys/token name memory; echo; \
                  echo mine > /scratch/file; busybox stat -c '%u:%g' /scratch/file; \
                  trap 'echo quit; exit 0' QUIT; while :; do busybox sleep 0.1; done";
    store.pod(
        "web",
        json!({
            "terminationGracePeriodSeconds": 20,
            "securityContext": {"runAsUser": 1000, "runAsGroup": 1000, "runAsNonRoot": true, "fsGroup": 2000},
            "volumes": [{"name": "all", "projected": {"sources": sources}}, {"name": "scratch", "emptyDir": {}}],
            "containers": [{
                "name": "web", "image": engine.image, "command": ["/bin/sh", "-c", script],
                "resources": {"limits": {"memory": "64Mi"}},
                "volumeMounts": [{"name": "all", "mountPath": "/all"}, {"name": "scratch", "mountPath": "/scratch"}],
                "lifecycle": {"stopSignal": "SIGQUIT"},
            }],
        }),
    );
    store.until_ready("web").await;
    let output = async || log_text(&running.agent, &logs("web", "web")).await;
    let mut parts = running.agent.logs(&Logs { follow: true, ..logs("web", "web") }).await.unwrap();
    while !output().await.ends_with("1000:2000\n") {
        parts.next().await.unwrap().unwrap();
    }
    assert_eq!(output().await, "good day\ns3cr3tweb64\n1000:2000\n");
    store.delete("web", 20);
    let rest: Vec<_> = parts.map(|part| part.unwrap().to_vec()).collect().await;
    assert!(rest.concat().ends_with(b"quit\n"), "the container should receive its stopSignal");
    store.until("the pod is deleted", |store| store.status("web").is_none()).await;
    running.stop().await;
}

test_on_both_runtimes!(security_context_is_enforced);
async fn security_context_is_enforced(engine: RealRuntime) {
    let store = FakeStore::new();
    let running = engine.start_agent(&store);
    let pod = |script: &str, context: serde_json::Value| {
        let command = ["/bin/sh", "-c", script];
        json!({"restartPolicy": "Never", "containers": [{"name": "c", "image": engine.image, "command": command, "securityContext": context}]})
    };
    let phase = |store: &FakeStore, pod: &str| store.status(pod).unwrap_or_default()["phase"].clone();
    let own = std::process::id();

    let script = format!(
        "busybox grep -E 'CapEff|NoNewPrivs' /proc/self/status | busybox tr '\\t' ' '; \
         (echo mine > /file) 2> /dev/null || echo its root cannot be written to; [ -d /proc/{own} ] || echo it is alone"
    );
    let only_the_network = json!({"capabilities": {"drop": ["ALL"], "add": ["NET_ADMIN"]}, "readOnlyRootFilesystem": true,
        "allowPrivilegeEscalation": false});
    store.pod("confined", pod(&script, only_the_network));
    // Same settings as the pod that `kubectl debug node/n1` creates.
    let memory = std::fs::read_link("/proc/self/ns/ipc").unwrap();
    let script =
        format!("[ -d /proc/{own} ] && [ \"$(busybox readlink /proc/self/ns/ipc)\" = '{}' ]", memory.display());
    let mut host_namespaces = pod(&script, json!({}));
    (host_namespaces["hostPID"], host_namespaces["hostIPC"]) = (json!(true), json!(true));
    store.pod("among-all", host_namespaces);
    // `/proc/sys` is a separate read-only mount unless the container is privileged.
    store.pod("privileged", pod("! busybox grep -q ' /proc/sys ' /proc/mounts", json!({"privileged": true})));

    for name in ["confined", "among-all"] {
        store.until("the pod succeeds", |store| phase(store, name) == "Succeeded").await;
    }
    let output = "CapEff: 0000000000001000\nNoNewPrivs: 1\nits root cannot be written to\nit is alone\n";
    assert_eq!(log_text(&running.agent, &logs("confined", "c")).await, output);

    // An engine that runs with restricted privileges may fail to start a privileged container.
    let ended = |store: &FakeStore| {
        store.status("privileged").unwrap_or_default()["containerStatuses"][0]["state"]["terminated"].clone()
    };
    store.until("the container exits or fails to start", |store| ended(store).is_object()).await;
    let (ended, is_confined) =
        (ended(&store), engine.as_docker().is_some_and(|docker| docker.oom_score(-1000) > -1000));
    assert!(ended["exitCode"] == 0 || is_confined && ended["reason"] == "ContainerCannotRun", "{ended}");
    if let Some(docker) = engine.as_docker() {
        let listed = engine.runtime.list().await.unwrap();
        let created = listed.iter().find(|seen| seen.pod.name == "privileged" && seen.role != Role::Sandbox).unwrap();
        let host = docker.client().await.inspect_container(&created.id, None).await.unwrap().host_config.unwrap();
        assert_eq!(host.privileged, Some(true));
    }
    running.stop().await;
}

test_on_both_runtimes!(seccomp_and_apparmor_profiles_apply);
async fn seccomp_and_apparmor_profiles_apply(engine: RealRuntime) {
    let store = FakeStore::new();
    let running = engine.start_agent(&store);
    let no_directories = json!({"defaultAction": "SCMP_ACT_ALLOW",
        "syscalls": [{"names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_ERRNO"}]});
    std::fs::create_dir_all(engine.config.seccomp.join("shop")).unwrap();
    std::fs::write(engine.config.seccomp.join("shop/no-directories.json"), no_directories.to_string()).unwrap();
    let pod = |script: &str, profile: &str, kind: &str, name: Option<&str>| {
        let context = json!({(profile): {"type": kind, "localhostProfile": name}});
        let container = json!({"name": "c", "image": engine.image, "command": ["/bin/sh", "-c", script]});
        json!({"restartPolicy": "Never", "securityContext": context, "containers": [container]})
    };
    let has_ended = |store: &FakeStore, pod: &str| store.status(pod).unwrap_or_default()["phase"] == "Succeeded";

    let profiles = [
        ("plain", "RuntimeDefault", None),
        ("free", "Unconfined", None),
        ("own", "Localhost", Some("shop/no-directories.json")),
    ];
    let script = "busybox grep -E 'CapEff|Seccomp_filters' /proc/self/status; busybox mkdir /new 2> /dev/null; [ -d \
        /new ] && echo made; exit 0";
    let mut output = Vec::new();
    for (name, kind, profile) in profiles {
        store.pod(name, pod(script, "seccompProfile", kind, profile));
        store.until("the pod succeeds", |store| has_ended(store, name)).await;
        output.push(log_text(&running.agent, &logs(name, "c")).await);
    }
    // The engine itself may run under seccomp filters, so compare the counts.
    let filters = |output: &String| -> u32 {
        output.lines().find_map(|line| line.strip_prefix("Seccomp_filters:")).unwrap().trim().parse().unwrap()
    };
    let [plain, free, own] = &output[..] else { panic!("{output:?}") };
    assert!(plain.starts_with("CapEff:\t00000000a80425fb\n"), "expected Docker's default capabilities: {plain}");
    assert!(filters(plain) > filters(free) && filters(own) > filters(free), "{output:?}");
    assert_eq!([plain, free, own].map(|output| output.ends_with("made\n")), [true, true, false], "{output:?}");

    store.pod("lost", pod(script, "seccompProfile", "Localhost", Some("none.json")));
    store
        .until("the pod reports the missing profile", |store| message(store, "lost").contains("none.json: No such"))
        .await;

    store.pod("armoured", pod("busybox cat /proc/self/attr/current", "appArmorProfile", "RuntimeDefault", None));
    let refused = |store: &FakeStore| {
        message(store, "armoured") == "Cannot enforce AppArmor: AppArmor is not enabled on the host"
    };
    store.until("the pod succeeds or is rejected", |store| has_ended(store, "armoured") || refused(store)).await;
    if !refused(&store) {
        let profile = if engine.as_docker().is_some() { "docker-default" } else { "quorate-default" };
        let current = log_text(&running.agent, &logs("armoured", "c")).await;
        assert!(current.starts_with(profile) && current.trim().ends_with(" (enforce)"), "{current}");
    }
    running.stop().await;
}

test_on_both_runtimes!(runtime_class_never_falls_back_to_default_runtime);
async fn runtime_class_never_falls_back_to_default_runtime(engine: RealRuntime) {
    let store = FakeStore::new();
    let running = engine.start_agent(&store);
    for handler in ["runc", "absent"] {
        store.put(json!({"apiVersion": "node.k8s.io/v1", "kind": "RuntimeClass", "metadata": {"name": handler}, "handler": handler}));
        let containers = json!([{"name": "web", "image": engine.image, "command": ["/bin/sh", "-c", SERVE]}]);
        store.pod(
            handler,
            json!({"runtimeClassName": handler, "terminationGracePeriodSeconds": 1, "containers": containers}),
        );
    }
    store.until_ready("runc").await;
    store.until("the engine rejects the handler", |store| message(store, "absent").contains("runtime")).await;
    running.stop().await;
}

test_on_both_runtimes!(fqdn_hostname_unmasked_proc_and_strict_groups_apply);
async fn fqdn_hostname_unmasked_proc_and_strict_groups_apply(engine: RealRuntime) {
    let store = FakeStore::new();
    let running = engine.start_agent(&store);
    let users = json!({"passwd": "web:x:1000:50::/:\n"});
    let metadata = json!({"name": "users", "namespace": "shop"});
    store.put(json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": users}));
    let script = "busybox hostname; busybox id -G; busybox grep -c ' /proc/' /proc/self/mountinfo; true";
    store.pod(
        "web",
        json!({
            "restartPolicy": "Never", "subdomain": "db", "setHostnameAsFQDN": true,
            "securityContext": {"runAsUser": 1000, "supplementalGroups": [70], "supplementalGroupsPolicy": "Strict"},
            "volumes": [{"name": "users", "configMap": {"name": "users"}}],
            "containers": [{
                "name": "web", "image": engine.image, "command": ["/bin/sh", "-c", script],
                "securityContext": {"procMount": "Unmasked"},
                "volumeMounts": [{"name": "users", "mountPath": "/etc/passwd", "subPath": "passwd"}],
            }],
        }),
    );
    store.until("the pod succeeds", |store| store.status("web").unwrap_or_default()["phase"] == "Succeeded").await;
    assert_eq!(log_text(&running.agent, &logs("web", "web")).await, "web.db.shop.svc.cluster.local\n50 70\n0\n");
    running.stop().await;
}

test_on_both_runtimes!(secret_with_a_nul_byte_stays_out_of_status_and_events);
async fn secret_with_a_nul_byte_stays_out_of_status_and_events(engine: RealRuntime) {
    let store = FakeStore::new();
    let running = engine.start_agent(&store);
    store.put(json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "keys", "namespace": "shop"},
        "data": {"TOKEN": data_encoding::BASE64.encode(b"s3cr3t\0")}}));
    let web = json!({"name": "web", "image": engine.image, "command": ["/bin/sh"],
        "envFrom": [{"secretRef": {"name": "keys"}}]});
    store.pod("web", json!({"containers": [web]}));
    let status = |store: &FakeStore| store.status("web").unwrap_or_default().to_string();
    store.until("the variable is refused", |store| status(store).contains("TOKEN")).await;
    let visible = format!("{} {:?}", status(&store), store.events());
    assert!(!visible.contains("s3cr3t"), "{visible}");
    running.stop().await;
}
