use std::{fs, os::unix::fs::PermissionsExt as _, path::Path};

use quorate_apiserver::{Budgets, Resource, UserInfo};
use quorate_objects::snapshot::Snapshot;
use quorate_proto::{
    clock::Timestamp,
    testing::{FakeClock, SeededRandom},
};
use quorate_task::Runner;
use serde_json::{Value, json};
use tokio::sync::watch;

use super::*;

/// A time in 2025, before that of the files that the tests write.
const TIME: i64 = 1_740_000_000;

/// Two rotated files of about 50 events each.
const SMALL: AuditSettings = AuditSettings { max_file_size: 10_000, max_backups: 2, max_age: None };

fn clock() -> Arc<dyn Clock> {
    Arc::new(FakeClock::default())
}

/// Returns a log in `directory` whose store is empty.
fn log_in(directory: &Path) -> Arc<AuditLog> {
    let snapshots = watch::channel(Arc::new(Snapshot::default())).1;
    AuditLog::new(directory.to_owned(), snapshots, clock(), Arc::new(SeededRandom::default()))
}

fn event(user: &str, verb: &str, name: &str, time: i64) -> String {
    let event = json!({
        "user": UserInfo::new(user, ["dev"]), "verb": verb, "objectRef": {"resource": "secrets", "name": name},
        "responseStatus": {"code": 200}, "stageTimestamp": Timestamp::from_second(time).unwrap().to_string(),
    });
    format!("{event}\n")
}

/// Appends `lines` and rotates the file.
fn write_and_rotate(log: &AuditLog, lines: &str) {
    files::append(&log.directory, lines).unwrap();
    log.rotated.lock().rotate().unwrap();
}

fn prune(log: &AuditLog, settings: AuditSettings, expired_before: Option<i64>) {
    log.prune(settings, expired_before, &CancellationToken::new()).unwrap();
}

fn file_names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).unwrap();
    let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

/// Returns the events of all files, oldest first.
fn events(directory: &Path) -> Vec<Value> {
    let files = file_names(directory).into_iter().rev();
    let text: String = files.map(|name| fs::read_to_string(directory.join(name)).unwrap()).collect();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn object_names(directory: &Path) -> Vec<String> {
    let events = events(directory);
    events.iter().filter_map(|event| event["objectRef"]["name"].as_str()).map(str::to_owned).collect()
}

#[test]
fn rotation_keeps_the_newest_events_of_a_single_tenant() {
    let directory = tempfile::tempdir().unwrap();
    let log = log_in(directory.path());
    for file in 0..7 {
        let lines: String = (0..60).map(|line| event("ada", "get", &(file * 60 + line).to_string(), TIME)).collect();
        write_and_rotate(&log, &lines);
        prune(&log, SMALL, None);
    }
    assert_eq!(file_names(directory.path()), ["audit.log", "audit.log.1", "audit.log.2"]);
    let kept: Vec<usize> = object_names(directory.path()).iter().map(|name| name.parse().unwrap()).collect();
    assert!(kept.len() > 60 && kept.len() < 120, "{kept:?}");
    assert_eq!(kept, (420 - kept.len()..420).collect::<Vec<_>>());
}

#[test]
fn flood_removes_only_events_like_its_own_and_each_is_accounted_for() {
    let directory = tempfile::tempdir().unwrap();
    let log = log_in(directory.path());
    write_and_rotate(&log, &[event("ada", "get", "other", TIME), event("eve", "delete", "before", TIME)].concat());
    for file in 0..8 {
        let mut lines = event("eve", "get", "flood", TIME).repeat(60);
        if file == 4 {
            lines += &event("eve", "create", "during", TIME);
        }
        write_and_rotate(&log, &lines);
        prune(&log, SMALL, None);
    }
    assert_eq!(file_names(directory.path()), ["audit.log", "audit.log.1", "audit.log.2"]);
    let size = |name: &str| fs::metadata(directory.path().join(name)).unwrap().len();
    assert!(size("audit.log.1") + size("audit.log.2") <= 20_000);

    let (flood, rest): (Vec<_>, Vec<_>) = object_names(directory.path()).into_iter().partition(|name| name == "flood");
    assert_eq!(rest, ["other", "before", "during"]);
    let events = events(directory.path());
    let messages = events.iter().filter_map(|event| event["responseStatus"]["message"].as_str());
    let removed: usize = messages.map(|message| message.split(' ').nth(1).unwrap().parse::<usize>().unwrap()).sum();
    assert_eq!(flood.len() + removed, 8 * 60);
}

#[test]
fn oldest_events_go_when_no_tenant_exceeds_its_share() {
    let directory = tempfile::tempdir().unwrap();
    let log = log_in(directory.path());
    for file in 0..4 {
        let names = (0..60).map(|line| (file * 60 + line).to_string());
        write_and_rotate(&log, &names.map(|name| event(&name, "get", &name, TIME)).collect::<String>());
        prune(&log, SMALL, None);
    }
    let kept: Vec<usize> = object_names(directory.path()).iter().map(|name| name.parse().unwrap()).collect();
    assert!(kept.len() > 60 && kept.len() < 120, "{kept:?}");
    assert_eq!(kept, (240 - kept.len()..240).collect::<Vec<_>>());
}

#[test]
fn expired_events_are_removed_and_files_of_the_operator_are_not() {
    let directory = tempfile::tempdir().unwrap();
    let log = log_in(directory.path());
    write_and_rotate(&log, &event("ada", "get", "expired", TIME - 2));
    let lines = [("expired", TIME - 1), ("unset clock", 5), ("recent", TIME)];
    write_and_rotate(&log, &lines.map(|(name, time)| event("ada", "get", name, time)).concat());
    fs::write(directory.path().join("audit.log.20240101"), event("ada", "get", "copy", TIME - 9)).unwrap();
    prune(&log, SMALL, Some(TIME));
    assert_eq!(file_names(directory.path()), ["audit.log.1", "audit.log.20240101"]);
    assert_eq!(object_names(directory.path()), ["copy", "unset clock", "recent"]);
}

#[test]
fn defaults_apply_only_once_the_store_has_caught_up() {
    let directory = tempfile::tempdir().unwrap();
    let log = log_in(directory.path());
    let full = fs::File::create(directory.path().join("audit.log")).unwrap();
    full.set_len(AuditSettings::default().max_file_size).unwrap();
    assert_eq!(log.settings(), None);
    log.write("{}\n").unwrap();
    assert_eq!(file_names(directory.path()), ["audit.log"]);

    log.has_caught_up.store(true, Ordering::Release);
    assert_eq!(log.settings(), Some(AuditSettings::default()));
    log.write("{}\n").unwrap();
    assert_eq!(file_names(directory.path()), ["audit.log", "audit.log.1"]);
}

#[tokio::test]
async fn queued_events_are_written_at_shutdown_and_none_when_idle() {
    let budgets = Budgets::new(&clock()).for_tenant(Tenant::User("ada".into()));
    for events in [&[][..], &["{}", "[]"]] {
        let (parent, shutdown) = (tempfile::tempdir().unwrap(), CancellationToken::new());
        let log = log_in(&parent.path().join("audit"));
        for event in events {
            log.record((*event).to_owned(), budgets.try_acquire(Resource::AuditEvents, 1).unwrap());
        }
        shutdown.cancel();
        Runner { shutdown, ..Runner::default() }.run("audit_log", Writer { log, lost: 0 }).await;
        let path = parent.path().join("audit/audit.log");
        let written =
            fs::metadata(&path).ok().map(|file| (file.permissions().mode() & 0o777, fs::read(&path).unwrap()));
        assert_eq!(written, events.first().map(|_| (0o600, b"{}\n[]\n".to_vec())));
    }
}

#[tokio::test]
async fn omitted_and_lost_events_are_summarised() {
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("audit");
    let (log, shutdown) = (log_in(&directory), CancellationToken::new());
    let registry = quorate_task::TaskRegistry::new(clock());
    let eve = Tenant::User("eve".into());
    let requests = async {
        // A file in place of the directory makes every write fail, also for root.
        fs::write(&directory, "").unwrap();
        log.count_omitted(&eve);
        let has_failed = async {
            while registry.list().iter().all(|task| task.error_count == 0) {
                sleep(BATCH_DELAY).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), has_failed).await.unwrap();
        fs::remove_file(&directory).unwrap();
        log.count_omitted(&eve);
        log.count_omitted(&eve);
        shutdown.cancel();
    };
    let runner = Runner { registry: registry.clone(), shutdown: shutdown.clone(), ..Runner::default() };
    tokio::join!(runner.run("audit_log", Writer { log: Arc::clone(&log), lost: 0 }), requests);
    let messages: Vec<Value> =
        events(&directory).into_iter().map(|mut event| event["responseStatus"]["message"].take()).collect();
    assert_eq!(
        messages,
        [
            "omitted 2 events of user `eve`, whose share of the queue was full",
            "omitted 1 events, which could not be written"
        ]
    );
}

#[test]
fn line_torn_by_a_power_cut_does_not_spoil_the_next_event() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("audit.log");
    fs::write(&path, "{}\n{\"ver").unwrap();
    for _ in 0..2 {
        files::append(directory.path(), "{}\n").unwrap();
    }
    assert_eq!(fs::read_to_string(&path).unwrap(), "{}\n{\"ver\n{}\n{}\n");
}
