//! Two members and a witness, with real daemons on loopback.

use quorate_tests::{
    file_search::SECRET,
    loopback::{LoopbackCluster, config_map},
};

#[test]
fn two_members_and_a_witness_survive_any_single_loss() {
    let mut machines = LoopbackCluster::new();
    machines.start("n1", None);
    let token = machines.token("n1");
    machines.start("n2", Some(&token));
    machines.wait_for_output("n1", "status", |status| status.contains("quorate join --witness"));

    machines.join_witness("n1", "witness");
    machines.wait_for_voters("n1", 3);
    let status = machines.run_on("n1", "status").expect_success();
    assert!(!status.contains("quorate join --witness"), "{status}");
    machines.apply("n1", "secret", &SECRET.manifest());
    machines.run_on("witness", "get secret db -o yaml").assert_error(1, &["this node is not a member"]);
    let passed = machines.run(&["--endpoint", &machines.address("witness"), "get", "secret", "db", "-o", "yaml"]);
    assert!(passed.expect_success().contains(SECRET.base64));

    for (lost, survivor) in [("witness", "n1"), ("n1", "n2"), ("n2", "n1")] {
        machines.kill(lost);
        let name = format!("without-{lost}");
        machines.apply(survivor, &name, &config_map(&name));
        // The witness may win the election, but must hand leadership to a member.
        machines.wait_for_health(survivor, |health| health.leader.filter(|leader| leader != "witness"));
        machines.run_pod(survivor, &name, survivor, &SECRET);

        machines.start(lost, None);
        if lost != "witness" {
            machines.wait_for_output(lost, &format!("get configmap {name}"), |_| true);
        }
        machines.wait_for_health(survivor, |health| {
            health.members.iter().any(|member| member.name == lost && member.lag == Some(0)).then_some(())
        });
        machines.wait_for_voters(survivor, 3);
    }
}
