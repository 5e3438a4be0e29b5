use super::*;
use crate::testing::{OLD, nodes, package, set_cluster, upgrade};

fn request(packages: Vec<PackageInfo>) -> StartUpgrade {
    StartUpgrade { packages, ready_timeout_seconds: 60, batch_size: 3, dry_run: true }
}

/// Runs a command, and returns the resulting attempt and phase, or the cause of the refusal.
fn outcome(
    current: Option<&Upgrade>,
    description: &str,
    command: impl FnOnce(&Context<'_>) -> Result<Upgrade, ApiError>,
) -> String {
    let nodes = nodes(description);
    match command(&Context { cluster: ClusterId(1), current, nodes: &nodes, is_rotating: false }) {
        Ok(upgrade) => format!("{} {:?}", upgrade.attempt_id(), upgrade.phase),
        Err(error) => error.because,
    }
}

fn start_with(current: Option<&Upgrade>, description: &str, request: &StartUpgrade) -> String {
    outcome(current, description, |context| start(context, request, "v".to_owned()))
}

fn stopped() -> Upgrade {
    let mut record = upgrade(Phase::Upgrading);
    record.stop("aborted".to_owned());
    record
}

#[test]
fn packages_must_suit_the_nodes() {
    let too_long = "0.4.0 does not work beside 0.2.0, because nodes may be only one release apart";
    for (description, expected) in [
        ("m1:old w2:old", "v-1 Upgrading"),
        ("m1:old w2:arm", "node w2 needs a package for arm64"),
        ("m1:old w2:arm,offline", "node w2 needs a package for arm64"),
        ("m1:old m2:newer", "node m2 runs release 0.5.0, so 0.4.0 would be a downgrade"),
        ("m1:old x2:0.2", &format!("node x2 runs 0.2.0: {too_long}")),
        ("m1:old w2:0.2", &format!("node w2 runs 0.2.0: {too_long}")),
        ("m1:old w2:newer w3:0.2,offline w4:opted-out", "v-1 Upgrading"),
    ] {
        assert_eq!(start_with(None, description, &request(vec![package("amd64")])), expected, "{description}");
    }
    let real = StartUpgrade { dry_run: false, ..request(vec![package("amd64")]) };
    assert_eq!(start_with(None, "m1:old", &real), "v-1 Upgrading");
    assert_eq!(start_with(None, "m1:empty w2:old", &real), "no reachable member has the package for amd64");
}

#[test]
fn malformed_requests_are_refused() {
    let valid = || request(vec![package("amd64")]);
    let changed = |package: PackageInfo| request(vec![package]);
    let later = PackageInfo { version: "0.5.0".to_owned(), ..package("arm64") };
    for (malformed, expected) in [
        (request(Vec::new()), "no package"),
        (request(vec![package("amd64"), package("amd64")]), "two packages of the same format"),
        (request(vec![package("amd64"), later]), "different releases"),
        (changed(PackageInfo { sha256: "../state.json".to_owned(), ..package("amd64") }), "hexadecimal"),
        (changed(PackageInfo { size: u64::MAX, ..package("amd64") }), "exceeds the limit"),
        (changed(PackageInfo { version: "latest".to_owned(), ..package("amd64") }), "not a version"),
        (StartUpgrade { batch_size: 0, ..valid() }, "between 1 and 200"),
        (StartUpgrade { ready_timeout_seconds: 0, ..valid() }, "between 1 and 86400"),
    ] {
        let because = start_with(None, "m1:old", &malformed);
        assert!(because.contains(expected), "{because}");
    }
}

#[test]
fn same_packages_resume_and_others_need_the_last_upgrade_decided() {
    let same = request(vec![package("amd64"), package("arm64")]);
    let other = request(vec![PackageInfo { sha256: "c".repeat(64), ..package("amd64") }]);
    let undecided = "node m1 runs 0.4.0+bb, whose upgrade is not finalized";
    for (current, description, with_same, with_other) in [
        (upgrade(Phase::Upgrading), "m1:staged", "u-1 Upgrading", "the upgrade to 0.4.0+bb is still changing nodes"),
        (stopped(), "m1:reverted", "u-2 Upgrading", "v-1 Upgrading"),
        (stopped(), "m1:confirmed m2:reverted", "u-2 Upgrading", undecided),
        (upgrade(Phase::Upgraded), "m1:confirmed", "u-1 Upgrading", undecided),
        (upgrade(Phase::RolledBack), "m1:old", "v-1 Upgrading", "v-1 Upgrading"),
        (upgrade(Phase::Finalized), "m1:finalized", "u-2 Finalizing", "v-1 Upgrading"),
    ] {
        assert_eq!(start_with(Some(&current), description, &same), with_same, "{:?}", current.phase);
        assert_eq!(start_with(Some(&current), description, &other), with_other, "{:?}", current.phase);
    }
}

#[test]
fn new_upgrade_records_what_came_before() {
    let facts = nodes("m1:old m2:old w3:0.2,offline");
    let other = request(vec![PackageInfo { sha256: "c".repeat(64), ..package("amd64") }]);
    for (phase, is_abandoned) in [(Phase::RolledBack, true), (Phase::Finalized, false)] {
        let current = upgrade(phase);
        let context = Context { cluster: ClusterId(1), current: Some(&current), nodes: &facts, is_rotating: false };
        let started = start(&context, &other, "v".to_owned()).unwrap();
        assert_eq!(started.reverts("u-1"), is_abandoned);
        assert_eq!(started.previous_release, Version::new(0, 3, 0), "a worker's version does not count");
        assert_eq!(started.previous_versions, [OLD, "0.2.0"]);
    }
}

#[test]
fn abort_rollback_and_finalize_apply_to_these_phases() {
    let (idle, finalized) = ("no node has yet to restart", "the upgrade to 0.4.0+bb is finalized");
    for (current, description, expected) in [
        (upgrade(Phase::Upgrading), "m1:staged", ["u-1 Stopped", "u-2 RollingBack", "it is still running"]),
        (stopped(), "m1:confirmed m2:reverted", ["u-1 Stopped", "u-2 RollingBack", "node m2 is not upgraded"]),
        (upgrade(Phase::Upgraded), "m1:confirmed w2:old,offline", ["u-1 Stopped", "u-2 RollingBack", "u-2 Finalizing"]),
        (upgrade(Phase::RollingBack), "m1:confirmed", ["u-1 RollingBack", "u-1 RollingBack", "it was rolled back"]),
        (upgrade(Phase::Finalizing), "m1:confirmed", [idle, finalized, "u-1 Finalizing"]),
        (upgrade(Phase::Finalized), "m1:finalized", [idle, finalized, "u-1 Finalized"]),
    ] {
        let outcomes = [
            outcome(Some(&current), description, abort),
            outcome(Some(&current), description, rollback),
            outcome(Some(&current), description, finalize),
        ];
        assert_eq!(outcomes, expected, "{:?}", current.phase);
    }
    assert_eq!(outcome(None, "m1:old", rollback), "the cluster has had no upgrade");
}

#[test]
fn finalizing_waits_for_every_replica_with_the_old_release() {
    for (description, expected) in [
        ("m1:confirmed m2:old,offline", "node m2 still has release 0.3.0"),
        ("m1:confirmed m2:opted-out", "node m2 still has release 0.3.0"),
        ("m1:confirmed x2:old,offline", "node x2 still has release 0.3.0"),
        ("m1:confirmed m2:confirmed,offline w3:opted-out", "u-2 Finalizing"),
    ] {
        assert_eq!(outcome(Some(&upgrade(Phase::Upgraded)), description, finalize), expected, "{description}");
    }
}

#[test]
fn upgrade_and_rotation_exclude_each_other() {
    let (current, facts) = (upgrade(Phase::Upgraded), nodes("m1:confirmed"));
    let rotating = Context { cluster: ClusterId(1), current: Some(&current), nodes: &facts, is_rotating: true };
    let started = start(&rotating, &request(vec![package("amd64")]), "v".to_owned());
    assert_eq!(started.unwrap_err().because, "a CA rotation is in progress");
    assert_eq!(rollback(&rotating).unwrap_err().because, "a CA rotation is in progress");

    let mut snapshot = Snapshot::default();
    set_cluster(&mut snapshot, ClusterId(1));
    let planned_earlier = exclude_from_rotation(&snapshot, Txn::new()).unwrap();
    let txn = upgrade(Phase::Upgrading).write(&snapshot).unwrap();
    snapshot.commit(&txn).unwrap();
    assert!(snapshot.commit(&planned_earlier).is_err());
    assert!(exclude_from_rotation(&snapshot, Txn::new()).is_err());
}

#[test]
fn record_in_a_restored_backup_is_ignored() {
    let mut snapshot = Snapshot::default();
    set_cluster(&mut snapshot, ClusterId(1));
    let txn = upgrade(Phase::Upgrading).write(&snapshot).unwrap();
    snapshot.commit(&txn).unwrap();
    assert_eq!(Upgrade::read(&snapshot).unwrap(), Some(upgrade(Phase::Upgrading)));
    set_cluster(&mut snapshot, ClusterId(2));
    assert_eq!(Upgrade::read(&snapshot).unwrap(), None);
}
