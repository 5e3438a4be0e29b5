//! Tests of the SELinux options that the engine receives. An engine without SELinux stores them
//! and applies no labels.

use super::*;

#[tokio::test]
async fn docker_selinux_options_are_sent_only_if_supported() {
    let engine = TestEngine::start().await;
    let (store, host_path) = (FakeStore::new(), tempfile::tempdir().unwrap());
    let running = start_on_docker(&engine, &store);
    let mounts =
        json!([{"name": "scratch", "mountPath": "/scratch", "readOnly": true}, {"name": "host", "mountPath": "/host"}]);
    let pod = json!({
        "terminationGracePeriodSeconds": 1,
        "securityContext": {"seLinuxOptions": {"type": "container_t", "level": "s0:c1,c2"}},
        "volumes": [{"name": "scratch", "emptyDir": {}}, {"name": "host", "hostPath": {"path": host_path.path()}}],
        "containers": [{"name": "c", "image": engine.image, "command": ["/bin/sh", "-c", SERVE], "volumeMounts": mounts}],
    });
    // Returns the label options of the sandbox and the container, and the container's binds.
    let run = async |name: &str| {
        store.pod(name, pod.clone());
        store.until_ready(name).await;
        let mut options = Vec::new();
        for container in engine.runtime.list().await.unwrap().into_iter().filter(|container| container.pod.name == name)
        {
            let host = engine.client().await.inspect_container(&container.id, None).await.unwrap().host_config.unwrap();
            let labels = host.security_opt.into_iter().flatten();
            options.extend(labels.filter(|option| option.starts_with("label=") && option != "label=disable"));
            options.extend(host.binds.into_iter().flatten().map(|bind| bind.split_once(':').unwrap().1.to_owned()));
        }
        options.sort();
        options
    };
    let has_selinux =
        engine.client().await.info().await.unwrap().security_options.unwrap().contains(&"name=selinux".into());
    assert_eq!(run("detected").await.is_empty(), !has_selinux);

    engine.assume_selinux();
    let (level, type_) = ("label=level:s0:c1,c2", "label=type:container_t");
    assert_eq!(run("labelled").await, ["/dev/termination-log:rw,Z", "/scratch:ro,Z", level, level, type_, type_]);
    running.stop().await;
}
