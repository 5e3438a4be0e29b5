//! Hosts with the native runtime, alone and beside hosts with Docker.

mod images;
mod mixed;
mod network;
mod node;

use quorate_tests::e2e::{
    cluster::{DevCluster, WAIT_TIMEOUT},
    wait::{ensure, wait_for},
};

/// Creates a cluster whose hosts have these runtimes, as in `docker,native`.
fn cluster_with(runtimes: &str) -> DevCluster {
    let cluster = DevCluster::without_hosts();
    let _ = cluster.run_ok(&format!("dev up --nodes {} --runtime {runtimes}", runtimes.split(',').count()));
    cluster
}

/// Waits until a `quorate` command succeeds and prints `expected`, and returns its output.
fn wait_for_output(cluster: &DevCluster, command: &str, expected: &str) -> String {
    wait_for(&format!("{expected:?} from `{command}`"), WAIT_TIMEOUT, || {
        let output = cluster.run(command);
        ensure(output.code == Some(0) && output.stdout.contains(expected), output.to_string())?;
        Ok(output.stdout)
    })
}

/// Waits until a pod is ready. A failure shows its description.
fn wait_for_pod(cluster: &DevCluster, pod: &str) {
    let waited = cluster.run(&format!("wait pod/{pod} --for condition=Ready --timeout 60s"));
    assert_eq!(waited.code, Some(0), "{waited}\n{}", cluster.run(&format!("describe pod {pod}")));
}

fn wait_for_runtime(cluster: &DevCluster, node: &str, runtime: &str) {
    let command = format!("get node {node} -o jsonpath={{.status.nodeInfo.containerRuntimeVersion}}");
    println!("{node} runs {}", wait_for_output(cluster, &command, &format!("{runtime}://")));
}
