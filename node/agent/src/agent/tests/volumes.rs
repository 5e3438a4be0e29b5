//! Tests of volumes as seen from a container on a real runtime.

use super::*;

test_on_both_runtimes!(tmpfs_size_limit_and_config_map_updates_work);
async fn tmpfs_size_limit_and_config_map_updates_work(engine: RealRuntime) {
    let store = FakeStore::new();
    let running = engine.start_agent(&store);
    let site = |greeting: &str| json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "site", "namespace": "shop"}, "data": {"greeting": greeting}});
    store.put(site("one"));
    store.put(json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "keys", "namespace": "shop"}, "data": {"token": "czNjcjN0"}}));
    // Write twice the volume's size limit.
    let script = "busybox stat -f -c %T /keys /memory; busybox dd if=/dev/zero of=/memory/all bs=1M count=16 2> \
        /dev/null || busybox stat -c %s /memory/all; trap 'exit 0' TERM; while :; do busybox sleep 0.1; done";
    let greets = json!({"exec": {"command": ["/bin/busybox", "grep", "-q", "two", "/site/greeting"]}, "periodSeconds": 1, "timeoutSeconds": 10});
    store.pod("web", json!({
        "terminationGracePeriodSeconds": 1,
        "volumes": [{"name": "site", "configMap": {"name": "site"}}, {"name": "keys", "secret": {"secretName": "keys"}},
            {"name": "memory", "emptyDir": {"medium": "Memory", "sizeLimit": "8Mi"}}],
        "containers": [{"name": "web", "image": engine.image, "command": ["/bin/sh", "-c", script], "readinessProbe": greets,
            "volumeMounts": [{"name": "site", "mountPath": "/site"}, {"name": "keys", "mountPath": "/keys"}, {"name": "memory", "mountPath": "/memory"}]}],
    }));
    let container = |store: &FakeStore| store.status("web").unwrap_or_default()["containerStatuses"][0].clone();
    store.until("the container is running", |store| container(store)["state"]["running"].is_object()).await;
    let mut parts = running.agent.logs(&Logs { follow: true, ..logs("web", "web") }).await.unwrap();
    let mut output = String::new();
    while output.matches('\n').count() < 3 {
        output.push_str(std::str::from_utf8(&parts.next().await.unwrap().unwrap()).unwrap());
    }
    assert_eq!(output, format!("tmpfs\ntmpfs\n{}\n", 8 << 20));

    let before = container(&store);
    assert_eq!(before["ready"], false, "the pod should be unready until the ConfigMap changes");
    store.put(site("two"));
    store.until_ready("web").await;
    let after = container(&store);
    assert_eq!((&after["containerID"], &after["restartCount"]), (&before["containerID"], &json!(0)));
    running.stop().await;
}

test_on_both_runtimes!(sub_path_follows_links_only_inside_volume);
async fn sub_path_follows_links_only_inside_volume(engine: RealRuntime) {
    let store = FakeStore::new();
    let running = engine.start_agent(&store);
    let container = |name: &str, script: &str, mount: serde_json::Value| json!({"name": name, "image": engine.image, "command": ["/bin/sh", "-c", script], "volumeMounts": [mount]});
    let pod = |part: &str| {
        let all = json!({"name": "data", "mountPath": "/data"});
        let first = "busybox mkdir /data/site; busybox sleep 1; echo first > /data/site/order";
        let second =
            "echo second >> /data/site/order; busybox ln -s site /data/inside; busybox ln -s /etc /data/outside";
        let reads =
            container("c", "busybox cat /part/order", json!({"name": "data", "mountPath": "/part", "subPath": part}));
        json!({"restartPolicy": "Never", "volumes": [{"name": "data", "emptyDir": {}}], "containers": [reads],
            "initContainers": [container("first", first, all.clone()), container("second", second, all)]})
    };
    store.pod("inside", pod("inside"));
    store.until("the pod succeeds", |store| store.status("inside").unwrap_or_default()["phase"] == "Succeeded").await;
    assert_eq!(log_text(&running.agent, &logs("inside", "c")).await, "first\nsecond\n");

    store.pod("outside", pod("outside"));
    let why = "failed to mount subPath `outside` of /part in container c: path escapes the volume; \
               check that the subPath leads to a file or directory inside the volume";
    let output = |store: &FakeStore| {
        store.status("outside").unwrap_or_default()["containerStatuses"][0]["state"]["waiting"]["message"] == why
    };
    store.until("the pod reports the subPath error", output).await;
    assert_eq!(waiting_reason(&store, "outside"), "CreateContainerConfigError");
    running.stop().await;
}

test_on_both_runtimes!(mount_of_the_host_reaches_a_running_pod);
async fn mount_of_the_host_reaches_a_running_pod(engine: RealRuntime) {
    use nix::mount::{MntFlags, MsFlags, mount, umount2};

    let store = FakeStore::new();
    let running = engine.start_agent(&store);
    // Like the kubelet directory, this is a shared mount.
    let dir = tempfile::tempdir().unwrap();
    mount(Some(dir.path()), dir.path(), None::<&str>, MsFlags::MS_BIND, None::<&str>).unwrap();
    mount(None::<&str>, dir.path(), None::<&str>, MsFlags::MS_SHARED, None::<&str>).unwrap();
    let script = "trap 'exit 0' TERM; while :; do busybox sleep 0.1; done";
    let has_file = json!({"command": ["/bin/busybox", "test", "-f", "/pods/volume/file"]});
    let pod = json!({
        "volumes": [{"name": "pods", "hostPath": {"path": dir.path()}}],
        "containers": [{"name": "c", "image": engine.image, "command": ["/bin/sh", "-c", script],
            "readinessProbe": {"exec": has_file, "periodSeconds": 1, "timeoutSeconds": 10},
            "volumeMounts": [{"name": "pods", "mountPath": "/pods", "mountPropagation": "HostToContainer"}]}],
    });
    store.pod("backup", pod);
    store.until("the pod is running", |store| store.status("backup").unwrap_or_default()["phase"] == "Running").await;

    // This machine's engine may be unable to start a privileged container, so only the host tests mount from one.
    let volume = dir.path().join("volume");
    std::fs::create_dir(&volume).unwrap();
    mount(Some("tmpfs"), &volume, Some("tmpfs"), MsFlags::empty(), None::<&str>).unwrap();
    std::fs::write(volume.join("file"), "1").unwrap();
    store.until_ready("backup").await;
    running.stop().await;
    umount2(dir.path(), MntFlags::MNT_DETACH).unwrap();
}
