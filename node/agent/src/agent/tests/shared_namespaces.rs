//! What the containers of one pod have in common.

use super::*;

#[tokio::test]
async fn on_docker_the_containers_of_a_pod_share_its_address_its_names_and_if_it_says_so_their_processes() {
    let engine = Engine::start().await;
    let store = Store::new();
    let running = on(&engine, &store);
    let ask = "until busybox wget -q -O /dev/null http://127.0.0.1:8080/etc/hosts 2> /dev/null; do busybox sleep 0.1; done; \
               busybox hostname; busybox grep db /etc/hosts | busybox tr '\\t' ' '; pwd; \
               busybox ps | busybox grep -q '[h]ttpd -f' && echo sees the other; echo done; \
               trap 'exit 0' TERM; while :; do busybox sleep 0.1; done";
    store.pod(
        "web",
        json!({
            "terminationGracePeriodSeconds": 1,
            "hostname": "front", "shareProcessNamespace": true, "hostAliases": [{"ip": "192.0.2.9", "hostnames": ["db"]}],
            "containers": [
                {"name": "serves", "image": engine.image, "command": ["/bin/sh", "-c", SERVE]},
                {"name": "asks", "image": engine.image, "command": ["/bin/sh", "-c", ask], "workingDir": "/srv"},
            ],
        }),
    );
    store.until_ready("web").await;
    let asks = Logs { follow: true, ..logs("web", "asks") };
    let mut parts = running.agent.logs(&asks).await.unwrap();
    let mut said = String::new();
    while !said.ends_with("done\n") {
        said.push_str(std::str::from_utf8(&parts.next().await.unwrap().unwrap()).unwrap());
    }
    assert_eq!(said, "front\n192.0.2.9 db\n/srv\nsees the other\ndone\n");
    running.stop().await;
}
