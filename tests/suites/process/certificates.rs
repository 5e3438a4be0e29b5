//! Renewal and expiry of certificates, with real daemons whose wall clock is moved.

use quorate_tests::{
    e2e::wait::{ensure, unix_now, wait_for},
    file_search::SECRET,
    launch::wall_clock::WallClock,
    loopback::{LoopbackCluster, WAIT_TIMEOUT},
};

/// One day, in seconds.
const DAY: i64 = 24 * 60 * 60;

const NODES: [&str; 3] = ["n1", "n2", "w1"];

/// Waits until every node has a 30-day certificate that was issued on `day`, and runs a pod with it.
fn wait_for_renewal(machines: &LoopbackCluster, day: i64) {
    let valid_until = i64::try_from(unix_now().as_secs()).unwrap() + (day + 29) * DAY;
    for node in NODES {
        wait_for(&format!("{node} to renew its certificate on day {day}"), WAIT_TIMEOUT, || {
            let not_after = machines.identity(node).credentials.not_after;
            ensure(not_after.as_second() > valid_until, format!("{not_after}\n{}", machines.read_log(node)))
        });
    }
    for node in NODES {
        machines.run_pod("n1", &format!("{node}-day-{day}"), node, &SECRET);
    }
}

#[test]
fn nodes_renew_before_and_after_expiry_but_users_expire() {
    let mut machines = LoopbackCluster::new();
    let clock = WallClock::new(machines.directory(), "clock");
    clock.set(0).unwrap();
    machines.set_environment(clock.environment());
    machines.start("n1", None);
    let token = machines.token("n1");
    machines.start("n2", Some(&token));
    machines.join_worker("n1", "w1");
    machines.apply("n1", "secret", &SECRET.manifest());
    machines.wait_for_secret("n2", &SECRET);

    clock.set(16 * DAY).unwrap();
    wait_for_renewal(&machines, 16);

    // The certificates of a member and of a worker expire while those nodes are off.
    machines.stop("w1");
    machines.stop("n2");
    clock.set(50 * DAY).unwrap();
    machines.start("w1", None);
    machines.start("n2", None);
    wait_for_renewal(&machines, 50);

    // The whole cluster is off for longer than a user's certificate lasts.
    NODES.into_iter().for_each(|node| machines.kill(node));
    clock.set(400 * DAY).unwrap();
    NODES.into_iter().for_each(|node| machines.start(node, None));
    wait_for_renewal(&machines, 400);
    let as_user = |node: &str| machines.run(&["--endpoint", &machines.address(node), "get", "secret", "db"]);
    for node in ["n1", "w1"] {
        let refused = as_user(node);
        assert!(refused.code != Some(0) && refused.stderr.contains("certificate"), "{refused}");
    }
    let _ = machines.run_on("n1", "context renew").expect_success();
    for node in ["n1", "w1"] {
        let _ = as_user(node).expect_success();
    }
}

#[test]
fn ca_is_renewed_and_the_context_keeps_working() {
    let mut machines = LoopbackCluster::new();
    let clock = WallClock::new(machines.directory(), "clock");
    clock.set(0).unwrap();
    machines.set_environment(clock.environment());
    machines.start("n1", None);
    let token = machines.token("n1");
    machines.start("n2", Some(&token));
    machines.join_worker("n1", "w1");
    machines.apply("n1", "secret", &SECRET.manifest());
    let start_on = |machines: &mut LoopbackCluster, day: i64| {
        NODES.into_iter().for_each(|node| machines.kill(node));
        clock.set(day * DAY).unwrap();
        NODES.into_iter().for_each(|node| machines.start(node, None));
        wait_for_renewal(machines, day);
    };

    // The renewal is due on day 2555.
    start_on(&mut machines, 2540);
    let _ = machines.run_on("n1", "context renew").expect_success();
    let first = machines.identity("n1").credentials.authorities;
    start_on(&mut machines, 2570);
    for node in NODES {
        wait_for(&format!("{node} to get the renewed CA"), WAIT_TIMEOUT, || {
            ensure(machines.identity(node).credentials.authorities != first, machines.read_log(node))
        });
    }
    let _ = machines.run(&["--endpoint", &machines.address("n1"), "get", "secret", "db"]).expect_success();
}
