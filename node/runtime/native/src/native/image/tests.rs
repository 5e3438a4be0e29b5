use std::{fs, path::PathBuf, time::Duration};

use futures_util::stream;
use quorate_runtime::{ContainerSpec, Limits, Role, RunState, Runtime as _, testing::conformance::sandbox_spec};

use super::*;
use crate::native::testing::{IMAGE, TestNode, oci_runtimes};

/// Returns the directory with the files of the test image's only layer.
fn layer_files(node: &TestNode) -> PathBuf {
    let image = node.runtime.images.find(IMAGE).unwrap().unwrap();
    node.runtime.images.lower_directories(&image).paths().remove(0)
}

/// Overwrites the blob of the test image's layer, and keeps its size.
fn damage_blob(node: &TestNode) {
    let blob = layer_files(node).with_file_name("blob");
    let length = fs::read(&blob).unwrap().len();
    fs::write(blob, vec![1; length]).unwrap();
}

async fn save(node: &TestNode) -> Result<Vec<bytes::Bytes>, RuntimeError> {
    node.runtime.export(IMAGE).await?.try_collect().await
}

async fn load(node: &TestNode, archive: &[bytes::Bytes]) -> Result<Vec<ArchivedImage>, RuntimeError> {
    let pieces: Vec<_> = archive.iter().cloned().map(Ok).collect();
    node.runtime.import(stream::iter(pieces).boxed()).await
}

/// Runs a container of the test image that exits with code 1, and waits until it is listed so.
async fn run_failing_container(node: &TestNode) {
    let (runtime, sandbox) = (&node.runtime, sandbox_spec("web"));
    runtime.start_sandbox(&sandbox).await.unwrap();
    let spec = ContainerSpec {
        name: "app".into(),
        namespace: sandbox.pod.namespace,
        pod: sandbox.pod.name,
        uid: sandbox.pod.uid,
        sandbox: runtime.list().await.unwrap().remove(0).id,
        image: IMAGE.into(),
        command: ["/bin/sh", "-c", "exit 1"].map(str::to_owned).into(),
        limits: Limits { cpu_shares: 2, cpu_quota: None, memory: None, oom_score: 1000 },
        ..ContainerSpec::default()
    };
    runtime.start(&runtime.create(&spec).await.unwrap()).await.unwrap();
    let has_exited = |listed: &Container| matches!(listed.state, RunState::Exited { .. });
    wait_until(async || runtime.list().await.unwrap().iter().any(has_exited)).await;
}

async fn wait_until(condition: impl AsyncFn() -> bool) {
    let holds = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), holds).await.unwrap();
}

#[test]
fn names_are_normalized_and_digests_are_kept() {
    let id = Digest::of(b"").to_string();
    assert_eq!(normalize(&id), id);
    assert_eq!(normalize(COPY_IMAGE), COPY_IMAGE);
    assert_eq!(normalize("web"), "web:latest".parse::<ImageName>().unwrap().to_string());
    assert_eq!(normalize(&format!("example.com/web:1@{id}")), format!("example.com/web@{id}"));
}

#[tokio::test]
async fn root_failed_container_gets_its_image_repaired() {
    let node = TestNode::start(oci_runtimes()[0], 41).await;
    let program = layer_files(&node).join("bin/busybox");
    let intact = fs::read(&program).unwrap();
    let id = node.runtime.images.find(IMAGE).unwrap().unwrap().id;
    assert!(!node.runtime.images.shows_damage(id).unwrap(), "an intact image would be unpacked again");
    fs::write(&program, "").unwrap();
    assert!(node.runtime.image(IMAGE).await.unwrap().is_some());
    assert!(fs::read(&program).unwrap().is_empty(), "an ordinary lookup reads no layer");

    run_failing_container(&node).await;
    wait_until(async || fs::read(&program).unwrap() == intact).await;
    assert!(node.runtime.image(IMAGE).await.unwrap().is_some());

    fs::write(&program, "").unwrap();
    load(&node, &save(&node).await.unwrap()).await.unwrap();
    assert!(fs::read(&program).unwrap() == intact, "loading it again repairs it too");
}

#[tokio::test]
async fn root_image_with_a_damaged_blob_is_removed_with_its_exited_container() {
    let node = TestNode::start(oci_runtimes()[0], 42).await;
    let archive = save(&node).await.unwrap();
    damage_blob(&node);
    run_failing_container(&node).await;

    wait_until(async || node.runtime.image(IMAGE).await.unwrap().is_none()).await;
    assert!(node.runtime.list().await.unwrap().iter().all(|container| container.role == Role::Sandbox));
    let id = load(&node, &archive).await.unwrap().remove(0).id;
    node.runtime.suspect_image(&id);
    assert!(node.runtime.image(&id).await.unwrap().is_some());
}

#[tokio::test]
async fn root_failed_export_makes_its_image_a_suspect() {
    let node = TestNode::start(oci_runtimes()[0], 43).await;
    damage_blob(&node);
    assert!(save(&node).await.is_err());
    assert_eq!(node.runtime.image(IMAGE).await.unwrap(), None);
}

#[tokio::test]
async fn root_unreadable_image_does_not_abort_a_copy_to_another_runtime() {
    let (source, target) = (TestNode::start(oci_runtimes()[0], 44).await, TestNode::start(oci_runtimes()[0], 45).await);
    let only = target.runtime.images().await.unwrap().remove(0);
    target.runtime.delete_image(&only).await.unwrap();
    damage_blob(&source);
    let refused = tempfile::tempdir().unwrap();
    assert_eq!(crate::image_transfer::copy_images(&source.runtime, &target.runtime, refused.path()).await, Ok(0));
    assert_eq!(quorate_fs::list_names(refused.path()).unwrap(), [""; 0]);
}

#[tokio::test]
async fn root_refused_image_is_kept_as_an_archive() {
    use quorate_runtime::simulated::{Config, Simulated};

    let target = TestNode::start(oci_runtimes()[0], 46).await;
    let config = Config { node: "n1".to_owned(), pod_range: target.config.pod_range, cpus: 1, memory: 1 << 30 };
    let source = Arc::new(Simulated::new(config, Arc::new(quorate_proto::testing::FakeClock::default())));
    // The configuration of a simulated image is not JSON.
    let id = source.image("web:1").await.unwrap().unwrap().id;
    let refused = tempfile::tempdir().unwrap();

    assert_eq!(crate::image_transfer::copy_images(&source, &target.runtime, refused.path()).await, Ok(0));
    let original: Vec<bytes::Bytes> = source.export(&id).await.unwrap().try_collect().await.unwrap();
    let kept = quorate_fs::list_paths(refused.path()).unwrap();
    assert_eq!(kept.iter().map(|path| fs::read(path).unwrap()).collect::<Vec<_>>(), [original.concat()]);
}
