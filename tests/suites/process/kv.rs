//! Tests of `quorate kv` with real daemons on loopback.

use quorate_tests::loopback::LoopbackCluster;

#[test]
fn kv_put_get_txn_and_leases_work_across_nodes() {
    let mut cluster = LoopbackCluster::new();
    cluster.bootstrap();
    let run_ok = |node: &str, line: &str| cluster.run_on(node, line).expect_success();
    let put = run_ok("n1", "kv put /kv/shop/_/greeting hello");
    assert!(put.starts_with("/kv/shop/_/greeting written at revision "), "{put}");
    assert_eq!(run_ok("n2", "kv get /kv/shop/_/greeting"), "/kv/shop/_/greeting\nhello\n");
    let written: u64 = put.split_whitespace().last().unwrap().parse().unwrap();
    assert_eq!(run_ok("n3", &format!("kv get /kv/shop/_/greeting --at-least {written} -o value")), "hello");
    let never = cluster.run_on("n3", "kv get /kv/shop/_/greeting --at-least 999999 --request-timeout 5s");
    never.assert_error(3, &["failed to read the cluster state", "999999"]);
    let again = cluster.run_on("n3", "kv put /kv/shop/_/greeting again --if-revision 0");
    again.assert_error(
        1,
        &["failed to write to the store", "the last modification revision does not match --if-revision"],
    );

    let claim = "version(\"/kv/jobs/_/owner\") = \"0\"\n\nput /kv/jobs/_/owner me\n\nget /kv/jobs/_/owner\n";
    let claimed = cluster.run_with_stdin("n2", "kv txn", claim).expect_success();
    assert!(claimed.starts_with("SUCCESS\n\n/kv/jobs/_/owner written at revision "), "{claimed}");
    assert_eq!(cluster.run_with_stdin("n3", "kv txn", claim).expect_success(), "FAILURE\n\n/kv/jobs/_/owner\nme\n");

    let lease = run_ok("n3", "kv lease grant 5m").trim().to_owned();
    assert_eq!(run_ok("n2", "kv lease list").trim(), lease);
    let _ = run_ok("n1", &format!("kv put /kv/shop/_/leased 1 --lease {lease}"));
    assert_eq!(run_ok("n2", "kv get /kv/shop/ --prefix --count-only").trim(), "2");
    let _ = run_ok("n2", &format!("kv lease revoke {lease}"));
    assert_eq!(run_ok("n3", "kv get /kv/shop/ --prefix -o value"), "hello");
    assert!(run_ok("n3", "kv delete /kv/shop/ --prefix").starts_with("1 key deleted at revision "));
    assert!(run_ok("n2", "kv delete /kv/jobs/ --from-key").starts_with("1 key deleted at revision "));
    assert_eq!(run_ok("n1", "kv get /kv/ --prefix"), "");
    // The leader stores the release soon after the start.
    let _ = cluster.wait_for_output("n2", "kv put /kv/config/shop/web/db/host db", |_| true);
    assert_eq!(run_ok("n3", "kv get /kv/config/shop/web/ --prefix"), "/kv/config/shop/web/db/host\ndb\n");
    cluster.run_on("n1", "kv get /core/secrets/ --prefix").assert_error(2, &["is not within the user keyspace `/kv/`"]);
}

#[test]
fn lock_runs_commands_one_at_a_time_with_growing_tokens() {
    let mut cluster = LoopbackCluster::new();
    cluster.bootstrap();
    let directory = tempfile::tempdir().unwrap();
    let (script, log) = (directory.path().join("script"), directory.path().join("log"));
    // The command outlasts its lease's time, so the lease must be renewed.
    let note = format!("echo $QUORATE_LOCK_TOKEN >>{}", log.display());
    std::fs::write(&script, format!("{note}; sleep 6; {note}; exit 7")).unwrap();
    let line = format!("kv lock /kv/shop/_/migration --ttl 5s -- sh {}", script.display());
    std::thread::scope(|scope| {
        for node in ["n1", "n2", "n3"] {
            let (cluster, line) = (&cluster, &line);
            scope.spawn(move || assert_eq!(cluster.run_on(node, line).code, Some(7)));
        }
    });
    let tokens: Vec<u64> = std::fs::read_to_string(log).unwrap().lines().map(|line| line.parse().unwrap()).collect();
    let turns: Vec<_> = tokens.chunk_by(PartialEq::eq).map(<[u64]>::len).collect();
    assert!(tokens.is_sorted() && turns == [2, 2, 2], "{tokens:?}");
    assert_eq!(cluster.run_on("n1", "kv get /kv/ --prefix").expect_success(), "");
}

#[test]
fn step_that_leaves_the_process_group_ends_with_the_lock() {
    let mut cluster = LoopbackCluster::new();
    cluster.start("n1", None);
    cluster.wait_for_voters("n1", 1);
    let directory = tempfile::tempdir().unwrap();
    let (script, pid) = (directory.path().join("script"), directory.path().join("pid"));
    let step = format!("setsid sh -c 'echo $$ >{}; exec sleep 600' >/dev/null 2>&1 &", pid.display());
    std::fs::write(&script, format!("{step}\nuntil [ -s {} ]; do sleep 0.1; done", pid.display())).unwrap();
    let _ = cluster.run_on("n1", &format!("kv lock /kv/shop/_/migration -- sh {}", script.display())).expect_success();
    // A process that nobody has reaped yet has no command line.
    let command_line = format!("/proc/{}/cmdline", std::fs::read_to_string(pid).unwrap().trim());
    quorate_tests::e2e::wait::wait_for("the step to end", quorate_tests::loopback::WAIT_TIMEOUT, || {
        quorate_tests::e2e::wait::ensure(std::fs::read(&command_line).unwrap_or_default().is_empty(), "it runs")
    });
}
