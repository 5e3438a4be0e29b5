//! Tests of the pod's loopback interface.

use super::*;

test_on_both_runtimes!(pod_binds_ipv6_loopback);
async fn pod_binds_ipv6_loopback(engine: RealRuntime) {
    let store = FakeStore::new();
    let running = engine.start_agent(&store);
    // With `Default`, the engine sets up the pod's network instead of the sandbox.
    for (name, policy) in [("own", "ClusterFirst"), ("engine", "Default")] {
        let script = "busybox httpd -p '[::1]:8080' -h / && busybox wget -q -O /dev/null 'http://[::1]:8080/bin/sh' \
            && busybox awk '{print $6}' /proc/net/if_inet6";
        let container = json!({"name": "c", "image": engine.image, "command": ["/bin/sh", "-c", script]});
        store.pod(name, json!({"dnsPolicy": policy, "restartPolicy": "Never", "containers": [container]}));
        let is_finished =
            |store: &FakeStore| matches!(store.status(name).unwrap()["phase"].as_str(), Some("Succeeded" | "Failed"));
        store.until("the pod finishes", is_finished).await;
        assert_eq!(log_text(&running.agent, &logs(name, "c")).await, "lo\n", "only loopback should have IPv6");
    }
    running.stop().await;
}
