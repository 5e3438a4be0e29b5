//! Tests of the files that a restarted container keeps, on the Docker Engine.

use quorate_runtime::{
    ContainerSpec, Role, Runtime as _, SandboxSpec,
    testing::conformance::{container, find_one, run_to_completion, sandbox_spec},
};

use super::TestEngine;

/// Counts its runs in a file, and deletes a file of the image on the first one.
const SCRIPT: &str = "echo run >> /runs; busybox wc -l < /runs; \
    [ -e /bin/sh ] && busybox rm /bin/sh && echo first";

#[tokio::test]
async fn docker_container_keeps_its_files_through_restarts() {
    let engine = TestEngine::start().await;
    let runtime = &*engine.runtime;
    runtime.info().await.unwrap();
    let image_id = runtime.image(&engine.image).await.unwrap().unwrap().id;
    let start_sandbox = async |attempt| {
        runtime.start_sandbox(&SandboxSpec { attempt, ..sandbox_spec("web") }).await.unwrap();
        find_one(runtime, |found| found.role == Role::Sandbox).await.id
    };
    let spec = |sandbox: &str, attempt| ContainerSpec {
        attempt,
        keeps_files: true,
        image_id: image_id.clone(),
        command: ["/bin/busybox", "sh", "-c", SCRIPT].map(str::to_owned).into(),
        ..container(&engine.image, sandbox, "")
    };
    let sandbox = start_sandbox(0).await;
    assert_eq!(run_to_completion(runtime, &spec(&sandbox, 0)).await, ["1", "first"]);
    assert_eq!(run_to_completion(runtime, &spec(&sandbox, 1)).await, ["2"]);

    // The agent is interrupted before it starts the container that has the files.
    runtime.create(&spec(&sandbox, 2)).await.unwrap();
    assert_eq!(run_to_completion(runtime, &spec(&sandbox, 2)).await, ["3"]);

    // A reboot replaces the sandbox. A container that was stopped on request keeps its attempt.
    runtime.remove(&sandbox).await.unwrap();
    let sandbox = start_sandbox(1).await;
    assert_eq!(run_to_completion(runtime, &spec(&sandbox, 2)).await, ["4"]);
    find_one(runtime, |found| found.attempt == 2).await;

    let plain = ContainerSpec { keeps_files: false, ..spec(&sandbox, 3) };
    assert_eq!(run_to_completion(runtime, &plain).await, ["1", "first"]);
}
