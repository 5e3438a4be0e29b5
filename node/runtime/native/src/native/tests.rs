//! Tests of the native runtime with real containers.

use super::testing::{IMAGE, TestNode, busybox, oci_runtimes, serve_pull, wait_for};

mod conformance;
mod features;
mod lifecycle;
mod streams;

/// A script that runs until it is killed.
const IDLE: &str = "exec busybox sleep 600";

#[test]
#[ignore = "the process of other tests' pulls"]
fn pull_process() {
    serve_pull();
}

#[test]
#[ignore = "the process of other tests' copies"]
fn copy_process() {
    quorate_runtime::host::copy::serve();
}
