//! Joining and leaving with real daemons on loopback.

use quorate_tests::{
    e2e::wait::{ensure, wait_for},
    loopback::{LoopbackCluster, WAIT_TIMEOUT},
};

#[test]
fn node_that_leaves_right_after_joining_exits_and_erases_its_keys() {
    let mut machines = LoopbackCluster::new();
    machines.start("n1", None);
    machines.wait_for_output("n1", "get nodes", |nodes| nodes.contains(" Ready "));
    let token = machines.token("n1");
    machines.start("n2", Some(&token));
    // Suspend the node as soon as it has its keys, so that it misses the request.
    let data = machines.data_dir("n2");
    wait_for("n2 to be admitted", WAIT_TIMEOUT, || ensure(data.join("cluster.key").exists(), machines.read_log("n2")));
    machines.freeze("n2");
    let leave = machines.run_on("n1", "leave n2 --timeout 3s");
    assert!(leave.to_string().contains("n2 will leave once it has received the request"), "{leave}");
    leave.assert_error(3, &["timed out waiting for node/n2 to leave"]);
    machines.thaw("n2");

    machines.wait_for_exit("n2");
    assert!(["cluster.key", "identity.pem", "store"].iter().all(|secret| !data.join(secret).exists()));
    assert_eq!(machines.run_on("n1", "get nodes -o name").expect_success(), "node/n1\n");
}

#[test]
fn ten_machines_with_dotted_names_join_at_once_from_one_address() {
    let mut machines = LoopbackCluster::new();
    machines.start("n1.example.com", None);
    let token = machines.wait_for_output("n1.example.com", "token create --uses 10", |token| token.starts_with("QRT1"));
    for number in 2..=11 {
        machines.start(&format!("n{number}.example.com"), Some(token.trim()));
    }
    machines.wait_for_output("n1.example.com", "get nodes", |nodes| nodes.matches(" Ready ").count() == 11);
    let cordoned = machines.wait_for_output("n2.example.com", "cordon n11.example.com", |_| true);
    assert!(cordoned.starts_with("node/n11.example.com "), "{cordoned}");
}
