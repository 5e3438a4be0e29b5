//! What holders are made with.

use std::time::Duration;

use procfs::process::Process;
use tokio::time::{Instant, sleep};

use super::Engine;
use crate::runtime::{Runtime as _, State, conformance::holder};

#[tokio::test]
async fn a_holder_costs_the_engine_little_and_may_only_wait() {
    let engine = Engine::start().await;
    engine.runtime.start_holder(&holder("web")).await.unwrap();
    let web = engine.runtime.list().await.unwrap().remove(0);
    let inspected = engine.runtime.inspect(&web.id).await.unwrap();
    assert_eq!(
        inspected.config.unwrap().image,
        inspected.image,
        "the engine reads an image that was named at each listing"
    );
    let process = Process::new(inspected.state.unwrap().pid.unwrap().try_into().unwrap()).unwrap();
    // It says that it is ready a moment before.
    let deadline = Instant::now() + Duration::from_secs(60);
    while process.status().unwrap().seccomp != Some(2) {
        assert!(Instant::now() < deadline, "no filter");
        sleep(Duration::from_millis(10)).await;
    }
    engine.runtime.stop(&web.id, Duration::from_secs(60)).await.unwrap();
    let State::Exited { code, .. } = engine.runtime.list().await.unwrap().remove(0).state else { panic!("it runs") };
    assert_eq!(code, 0, "it ends when it is told to");
}
