//! Nodes that moved where no multicast passes, and nodes that are far from each other, with real processes on loopback.

use std::time::Duration;

use quorate_tests::{
    e2e::wait::{so, until},
    loopback::{Machines, PATIENCE, config_map},
};

#[test]
fn nodes_that_nobody_finds_where_they_were_meet_where_a_person_says_that_one_of_them_is() {
    let mut machines = Machines::new();
    machines.found();
    // The one that everybody knows cannot lead: it lacks what the others agreed on. So whoever leads has to hear of the third from it.
    machines.stop("n1");
    machines.apply("n2", "kept", &config_map("kept"));
    for name in ["n2", "n3"] {
        machines.stop(name);
    }
    for name in ["n1", "n2", "n3"] {
        machines.relocate(name);
    }
    machines.start("n1", None);
    let known = machines.address("n1");
    for name in ["n2", "n3"] {
        machines.start_with(name, &["up", "--peer", &known]);
    }
    for name in ["n1", "n2", "n3"] {
        let _ = machines.until(name, "get configmap kept", |_| true);
    }
}

#[test]
fn a_machine_that_is_switched_off_as_soon_as_it_was_admitted_and_moves_goes_on_by_the_same_command() {
    let mut machines = Machines::new();
    machines.start("n1", None);
    machines.apply("n1", "kept", &config_map("kept"));
    let token = machines.until("n1", "token create", |token| token.starts_with("QRT1")).trim().to_owned();
    machines.start("n2", Some(&token));
    until("n2 to be admitted", PATIENCE, || {
        so(machines.data("n2").join("identity.pem").exists(), machines.logged("n2"))
    });
    machines.kill("n2");
    machines.relocate("n2");
    machines.start("n2", Some(&token));
    let _ = machines.until("n2", "get configmap kept", |_| true);
}

#[test]
fn machines_on_three_continents_all_come_to_vote_and_go_on_without_their_leader() {
    let mut machines = Machines::new();
    for name in ["n1", "n2", "n3"] {
        machines.place_far_away(name, Duration::from_millis(200));
    }
    machines.found();
    let status = machines.until("n1", "status", |status| status.contains("after 3200 to 5600 ms of silence"));
    assert!(status.lines().any(|line| line.split_whitespace().take(2).eq(["n1", "leader"])), "{status}");
    machines.kill("n1");
    machines.apply("n2", "kept", &config_map("kept"));
    let _ = machines.until("n3", "get configmap kept", |_| true);
}
