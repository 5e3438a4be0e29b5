//! Machines and networks that differ from the test's own. Each case is a function of `machines/cases`.

use std::{path::Path, process::Command};

use quorate_tests::{
    e2e::{images, output::CommandOutput},
    launch,
};

#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
fn run_case(case: &str) {
    let home = tempfile::tempdir().unwrap();
    let mut command = Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("suites/e2e/machines/cases"));
    command.args(case.split(' ')).current_dir(home.path()).env("HOME", home.path()).env_remove("XDG_CONFIG_HOME");
    command.env("QUORATE", launch::binary().unwrap()).env("IMAGE", images::hello(&home.path().join("images")));
    let _ = CommandOutput::capture(&mut command, b"").expect_success();
}

#[test]
fn doctor_tries_a_container_and_a_service_and_leaves_nothing() {
    run_case("trial");
}

#[test]
fn confined_docker_engine_is_not_chosen() {
    run_case("confined_engine");
}

#[test]
fn native_pods_run_in_an_unprivileged_container() {
    run_case("in_user_namespace system_container native");
}

#[test]
fn docker_pods_run_in_an_unprivileged_container() {
    run_case("in_user_namespace system_container docker");
}

#[test]
fn kernel_without_policy_routing_forwards_pod_traffic() {
    run_case("no_policy_routing");
}

#[test]
fn relaying_nodes_need_no_iptables() {
    run_case("no_iptables");
}

#[test]
fn address_follows_the_routes_and_a_new_prefix() {
    run_case("addresses");
}

#[test]
fn following_the_hints_ends_the_alarms_of_ipv6_and_a_vpn() {
    run_case("hints");
}

#[test]
fn pod_mounts_the_logs_proc_and_a_linked_volume_as_under_a_kubelet() {
    run_case("kubelet_mounts");
}
