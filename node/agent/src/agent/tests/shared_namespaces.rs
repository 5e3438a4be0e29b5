//! Tests of the namespaces that the containers of a pod share.

use super::*;

test_on_both_runtimes!(containers_share_network_hosts_and_pids);
async fn containers_share_network_hosts_and_pids(engine: RealRuntime) {
    let store = FakeStore::new();
    let running = engine.start_agent(&store);
    let client_script = "until busybox wget -q -O /dev/null http://127.0.0.1:8080/etc/hosts 2> /dev/null; do \
        busybox sleep 0.1; done; busybox hostname; busybox grep db /etc/hosts | busybox tr '\\t' ' '; pwd; \
        busybox ps | busybox grep -q '[h]ttpd -f' && echo sees the other; echo done; trap 'exit 0' TERM; while :; \
        do busybox sleep 0.1; done";
    store.pod(
        "web",
        json!({
            "terminationGracePeriodSeconds": 1,
            "hostname": "front", "shareProcessNamespace": true, "hostAliases": [{"ip": "192.0.2.9", "hostnames": ["db"]}],
            "containers": [
                {"name": "serves", "image": engine.image, "command": ["/bin/sh", "-c", SERVE]},
                {"name": "asks", "image": engine.image, "command": ["/bin/sh", "-c", client_script], "workingDir": "/srv"},
            ],
        }),
    );
    store.until_ready("web").await;
    let request = Logs { follow: true, ..logs("web", "asks") };
    let mut parts = running.agent.logs(&request).await.unwrap();
    let mut output = String::new();
    while !output.ends_with("done\n") {
        output.push_str(std::str::from_utf8(&parts.next().await.unwrap().unwrap()).unwrap());
    }
    assert_eq!(output, "front\n192.0.2.9 db\n/srv\nsees the other\ndone\n");
    running.stop().await;
}
