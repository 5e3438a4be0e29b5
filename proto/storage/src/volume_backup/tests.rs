//! Tests of schedules, recorded results, pods' settings and retention.

use std::time::Duration;

use proptest::{prelude::*, test_runner::RngSeed};
use quorate_objects::{kinds::PERSISTENTVOLUMECLAIMS, object::Object, snapshot::Snapshot};
use quorate_proto::{
    kv::txn::Txn,
    rpc::volume::{BackedUpVolume, BackupSnapshot, Schedule},
};
use serde_json::{Value, json};

use super::*;
use crate::backup_target::{BackupTarget, location::Location};

mod periods;

/// Friday, 15 January 2027, at 08:00 UTC.
const NOW: i64 = 1_800_000_000;
const HOUR: i64 = 3600;

fn object(kind: &str, name: &str, annotations: &Value, spec: &Value) -> Object {
    let metadata = json!({"namespace": "shop", "name": name, "annotations": annotations});
    Object::from_value(json!({"apiVersion": "v1", "kind": kind, "metadata": metadata, "spec": spec})).unwrap()
}

fn claim(name: &str, annotations: &Value) -> Object {
    object("PersistentVolumeClaim", name, annotations, &json!({"volumeName": format!("pvc-{name}")}))
}

fn pod(annotations: &Value) -> Object {
    let init_containers = json!([{"name": "setup"}, {"name": "sidecar", "restartPolicy": "Always"}]);
    object("Pod", "db", annotations, &json!({"containers": [{"name": "db"}], "initContainers": init_containers}))
}

fn target(configured: i64) -> BackupTarget {
    BackupTarget::new("a".to_owned(), Location::parse("/mnt/backups").unwrap(), configured)
}

#[test]
fn interval_and_retention_are_inherited_separately() {
    let schedule = |every_seconds, keep| Some(Schedule::new(every_seconds, keep));
    let site = schedule(86_400, 30);
    let with_history = Some(Schedule { keep_daily: 30, ..Schedule::new(60, 30) });
    for (of_claim, of_namespace, site, expected) in [
        (json!({}), json!({}), None, None),
        (json!({}), json!({}), site, site),
        (json!({KEEP: "2"}), json!({}), None, None),
        (json!({EVERY: "1h\r\n"}), json!({}), None, schedule(3600, DEFAULT_KEEP)),
        (json!({KEEP: "2"}), json!({EVERY: "1h", KEEP: "5"}), site, schedule(3600, 2)),
        (json!({EVERY: "1m"}), json!({EVERY: "never"}), site, with_history),
        (json!({}), json!({EVERY: "never"}), site, None),
        (json!({EVERY: "never"}), json!({EVERY: "1h"}), site, None),
        (json!({EVERY: "59s", KEEP: "O"}), json!({}), site, schedule(86_400, MAX_KEEP)),
    ] {
        let namespace = object("Namespace", "shop", &of_namespace, &json!({}));
        assert_eq!(
            resolve_schedule(&claim("a", &of_claim), Some(&namespace), site),
            expected,
            "{of_claim} {of_namespace}"
        );
    }
}

#[test]
fn each_count_of_the_calendar_is_inherited_separately() {
    let site = Schedule { keep_daily: 7, keep_weekly: 4, keep_monthly: 12, verify_bytes: 5, ..Schedule::new(3600, 2) };
    let namespace = object("Namespace", "shop", &json!({KEEP_DAILY: "3", KEEP_WEEKLY: "many"}), &json!({}));
    let resolved = resolve_schedule(&claim("a", &json!({KEEP_DAILY: "0"})), Some(&namespace), Some(site));
    assert_eq!(resolved, Some(Schedule { keep_daily: 0, keep_weekly: MAX_KEEP, ..site }));
}

#[test]
fn own_count_keeps_its_days_when_the_site_backs_up_more_often() {
    let site = Schedule { keep_daily: 7, ..Schedule::new(3600, 7) };
    let resolved = resolve_schedule(&claim("a", &json!({KEEP: "30"})), None, Some(site));
    assert_eq!(resolved, Some(Schedule { keep: 30, keep_daily: 30, ..site }));
}

#[test]
fn ephemeral_claim_inherits_no_schedule() {
    let site = Some(Schedule::new(60, 1));
    let owners = json!([{"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "1", "controller": true}]);
    for (annotations, expected) in [(json!({}), None), (json!({EVERY: "1m"}), site)] {
        let mut claim = claim("a", &annotations);
        claim.set(&["metadata", "ownerReferences"], owners.clone());
        assert_eq!(resolve_schedule(&claim, None, site), expected);
    }
}

#[test]
fn failures_back_off_until_a_backup_succeeds() {
    let mut claim = claim("a", &json!({}));
    let delay = |claim: &Object, every| {
        History::of_claim(&Snapshot::default(), claim, &target(0), NOW).next_due(every, NOW) - NOW
    };
    assert_eq!(delay(&claim, 86_400), 0);
    for expected in [60, 120, 240, 480, 960, 1920, 3600, 3600] {
        record_failure(&mut claim, NOW, &"é".repeat(2000));
        assert_eq!(delay(&claim, 86_400), expected);
    }
    assert_eq!(delay(&claim, 300), 300);
    assert_eq!(last_failure(&claim).unwrap().error.len(), 1024);
    record_success(&mut claim, NOW);
    assert_eq!((delay(&claim, 86_400), last_failure(&claim)), (86_400, None));
}

#[test]
fn failures_of_the_site_back_off() {
    let mut target = target(NOW);
    let mut now = NOW;
    for expected in [60, 120, 240, 480] {
        target.record_site_failure("no space", now);
        assert_eq!(History::of_site(&target, now).next_due(86_400, now) - now, expected);
        now += expected;
    }
}

#[test]
fn backup_in_the_future_or_on_an_earlier_target_does_not_count() {
    for (time, configured, counts) in
        [(NOW - 10, 0, true), (NOW + 86_400, 0, false), (NOW - 10, NOW - 5, false), (NOW - 10, NOW + 86_400, true)]
    {
        let mut claim = claim("a", &json!({}));
        record_success(&mut claim, time);
        assert_eq!(
            History::of_claim(&Snapshot::default(), &claim, &target(configured), NOW).last_backup.is_some(),
            counts
        );
    }
}

#[test]
fn pod_settings_have_defaults() {
    assert_eq!(backup_command(&pod(&json!({}))), Ok(None));
    assert_eq!(freeze_limit(&pod(&json!({}))), Ok(Duration::from_secs(30)));
    let annotated = pod(&json!({COMMAND: "\u{feff}[\"sync\", \"-f\"]\r\n", CONTAINER: "sidecar", FREEZE_LIMIT: "2m"}));
    let expected = BackupCommand {
        container: Some("sidecar".to_owned()),
        arguments: vec!["sync".to_owned(), "-f".to_owned()],
        timeout: Duration::from_secs(600),
    };
    assert_eq!(backup_command(&annotated), Ok(Some(expected)));
    assert_eq!(freeze_limit(&annotated), Ok(Duration::from_secs(120)));
}

#[test]
fn invalid_command_names_its_annotation() {
    for (annotations, key) in [
        (json!({COMMAND: "pg_dump app"}), COMMAND),
        (json!({COMMAND: "[]"}), COMMAND),
        (json!({COMMAND: r#"["a\u0000"]"#}), COMMAND),
        (json!({COMMAND: format!("[\"{}\"]", "a".repeat(20_000))}), COMMAND),
        (json!({COMMAND: r#"["sync"]"#, CONTAINER: "setup"}), CONTAINER),
        (json!({COMMAND: r#"["sync"]"#, TIMEOUT: "7h"}), TIMEOUT),
        (json!({TIMEOUT: "1m"}), TIMEOUT),
    ] {
        assert_eq!(backup_command(&pod(&annotations)).unwrap_err().key, key, "{annotations}");
    }
}

#[test]
fn only_a_new_command_or_container_is_a_change() {
    let stored = pod(&json!({COMMAND: r#"["sync"]"#}));
    for (annotations, is_change) in [
        (json!({COMMAND: r#"["sync"]"#, TIMEOUT: "1m"}), false),
        (json!({}), false),
        (json!({COMMAND: r#"["sh"]"#}), true),
        (json!({COMMAND: r#"["sync"]"#, CONTAINER: "sidecar"}), true),
    ] {
        assert_eq!(changes_command(&stored, &pod(&annotations)), is_change, "{annotations}");
    }
}

/// Returns a scheduled backup of claims that is `age` hours old, which is also its ID.
fn backup(age: i64, claims: &[&str]) -> BackupSnapshot {
    let volume = |claim: &&str| BackedUpVolume {
        claim: (*claim).to_owned(),
        directory: format!("pvc-{claim}"),
        requested_bytes: 1,
        ..BackedUpVolume::default()
    };
    BackupSnapshot {
        id: age.to_string(),
        time: NOW - age * HOUR,
        is_scheduled: true,
        volumes: claims.iter().map(volume).collect(),
        ..BackupSnapshot::default()
    }
}

fn expired(backups: &[BackupSnapshot], written: Option<&str>) -> Vec<String> {
    let mut snapshot = Snapshot::default();
    let keeping = |keep: &str| json!({EVERY: "1h", KEEP: keep});
    for claim in [claim("one", &keeping("1")), claim("two", &keeping("2")), claim("off", &json!({}))] {
        let key = PERSISTENTVOLUMECLAIMS.key(Some("shop"), claim.name()).unwrap();
        snapshot.commit(&Txn::new().put(key, claim.to_document())).unwrap();
    }
    surplus(&snapshot, "shop", backups, written, NOW)
}

#[test]
fn backup_stays_while_one_of_its_claims_keeps_it() {
    for (claims, expected) in [
        (&["one"][..], &["2", "3"][..]),
        (&["one", "two"][..], &["3"][..]),
        (&["one", "off"][..], &["2", "3"][..]),
        (&["off"][..], &[][..]),
        (&["one", "deleted"][..], &[][..]),
    ] {
        assert_eq!(expired(&[3, 2, 1].map(|age| backup(age, claims)), None), expected, "{claims:?}");
    }
}

#[test]
fn manual_backups_and_those_of_an_earlier_volume_stay() {
    let mut backups = [4, 3, 2, 1].map(|age| backup(age, &["one"]));
    backups[0].volumes[0].directory = "pvc-earlier".to_owned();
    backups[1].is_scheduled = false;
    assert_eq!(expired(&backups, None), ["2"]);
}

#[test]
fn backups_of_another_cluster_neither_expire_nor_displace_any() {
    // A restored site has the volumes of the original, which still runs.
    let mut backups = [4, 3, 2, 1].map(|age| backup(age, &["one"]));
    backups[0].is_foreign = true;
    backups[3].is_foreign = true;
    assert_eq!(expired(&backups, None), ["3"]);
}

#[test]
fn wrong_clock_does_not_expire_the_new_backup() {
    let backups = [-9000, -8000, 1, 2, 9000].map(|age| backup(age, &["two"]));
    assert_eq!(expired(&backups, Some("1")), ["9000"]);
    assert_eq!(expired(&backups, Some("9000")), ["2"]);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn accepted_schedule_is_within_the_limits(every in "[0-9dhms +é-]{0,8}", keep in "[0-9 +-]{0,5}") {
        let settings = ScheduleSettings::parse(|key| Some(if key == EVERY { every.as_str() } else { keep.as_str() }));
        match settings.every {
            Some(Interval::Seconds(seconds)) => {
                prop_assert!((MIN_INTERVAL_SECONDS..=MAX_INTERVAL_SECONDS).contains(&seconds));
            }
            _ => prop_assert!(settings.errors.iter().any(|error| error.key == EVERY)),
        }
        prop_assert!(settings.keep.is_some_and(|keep| (1..=MAX_KEEP).contains(&keep)));
    }
}
