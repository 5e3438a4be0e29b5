//! Keys of users' own by the command line, with real processes on loopback.

use quorate_tests::loopback::Machines;

#[test]
fn what_is_put_through_one_node_is_had_from_another_until_it_or_its_lease_ends() {
    let mut machines = Machines::new();
    machines.found();
    let done = |node: &str, line: &str| machines.ask(node, line).done();
    let put = done("n1", "kv put /kv/shop/_/greeting hello");
    assert!(put.starts_with("/kv/shop/_/greeting written at revision "), "{put}");
    assert_eq!(done("n2", "kv get /kv/shop/_/greeting"), "/kv/shop/_/greeting\nhello\n");
    let written: u64 = put.split_whitespace().last().unwrap().parse().unwrap();
    assert_eq!(done("n3", &format!("kv get /kv/shop/_/greeting --at-least {written} -o value")), "hello");
    let never = machines.ask("n3", "kv get /kv/shop/_/greeting --at-least 999999 --request-timeout 5s");
    never.refused(3, &["nothing was read", "999999"]);
    let again = machines.ask("n3", "kv put /kv/shop/_/greeting again --if-revision 0");
    again.refused(1, &["nothing was written", "it was not last written at the revision of --if-revision"]);

    let claim = "version(\"/kv/jobs/_/owner\") = \"0\"\n\nput /kv/jobs/_/owner me\n\nget /kv/jobs/_/owner\n";
    let claimed = machines.tell("n2", "kv txn", claim).done();
    assert!(claimed.starts_with("SUCCESS\n\n/kv/jobs/_/owner written at revision "), "{claimed}");
    assert_eq!(machines.tell("n3", "kv txn", claim).done(), "FAILURE\n\n/kv/jobs/_/owner\nme\n");

    let lease = done("n3", "kv lease grant 5m").trim().to_owned();
    assert_eq!(done("n2", "kv lease list").trim(), lease);
    let _ = done("n1", &format!("kv put /kv/shop/_/leased 1 --lease {lease}"));
    assert_eq!(done("n2", "kv get /kv/shop/ --prefix --count-only").trim(), "2");
    let _ = done("n2", &format!("kv lease revoke {lease}"));
    assert_eq!(done("n3", "kv get /kv/shop/ --prefix -o value"), "hello");
    assert!(done("n3", "kv delete /kv/shop/ --prefix").starts_with("1 key deleted at revision "));
    assert!(done("n2", "kv delete /kv/jobs/ --from-key").starts_with("1 key deleted at revision "));
    assert_eq!(done("n1", "kv get /kv/ --prefix"), "");
    machines.ask("n1", "kv get /core/secrets/ --prefix").refused(2, &["does not lie within `/kv/`"]);
}
