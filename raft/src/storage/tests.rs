//! Conformance tests for all storage engines.

use std::sync::Arc;

use quorate_proto::kv::txn::Revision;

use super::*;
use crate::{fault::Fence, storage::columns, tests::fixture::copy_tree};

fn each_engine(scenario: impl Fn(&dyn Engine)) {
    let directory = tempfile::tempdir().unwrap();
    scenario(&MemoryEngine::new());
    scenario(&DiskEngine::open(&directory.path().join("plain")).unwrap());
    scenario(&BufferedEngine::new(
        Arc::new(DiskEngine::open(&directory.path().join("buffered")).unwrap()),
        Fence::new(),
    ));
}

pub(super) fn put(column: Column, key: &str, value: &str) -> Batch {
    let mut batch = Batch::default();
    batch.put(column, key.as_bytes().to_vec(), Bytes::copy_from_slice(value.as_bytes()));
    batch
}

fn all(view: &dyn View, column: Column, from: &str, to: Option<&str>) -> io::Result<Vec<(String, String)>> {
    let mut found = Vec::new();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    view.scan(column, from.as_bytes(), to.map(str::as_bytes), &mut |key, value| {
        found.push((text(key), text(value)));
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(found)
}

/// Returns a batch that appends one log entry.
pub(super) fn append_entry(index: u64) -> Batch {
    let mut batch = Batch::default();
    batch.put(Column::RaftLog, columns::log_key(index), Bytes::new());
    batch
}

/// Returns the indexes of the log's entries.
fn entries(engine: &dyn Engine) -> Vec<u64> {
    let mut found = Vec::new();
    let read = with_view(engine, |view| {
        view.scan(Column::RaftLog, &[], None, &mut |key, _| {
            found.extend(columns::log_index(key));
            Ok(ControlFlow::Continue(()))
        })
    });
    read.unwrap();
    found
}

pub(super) fn keys(engine: &dyn Engine, column: Column) -> Vec<String> {
    let rows = with_view(engine, |view| all(view, column, "", None)).unwrap();
    rows.into_iter().map(|(key, _)| key).collect()
}

#[test]
fn scan_is_ordered_and_respects_bounds_and_column() {
    each_engine(|engine| {
        for key in ["b", "a", "d", "c"] {
            engine.write(put(Column::Lease, key, key)).unwrap();
        }
        engine.write(put(Column::History, "b", "other")).unwrap();
        let found = with_view(engine, |view| all(view, Column::Lease, "b", Some("d"))).unwrap();
        assert_eq!(found, [("b".to_owned(), "b".to_owned()), ("c".to_owned(), "c".to_owned())]);
    });
}

#[test]
fn newest_version_is_found_across_tables() {
    each_engine(|engine| {
        let version = |key: &str, revision| columns::history_key(key, Revision(revision));
        let written = [("/a", 1), ("/b", 2), ("/a", 3), ("/a\0", 4), ("/ab", 5), ("/c", 6)];
        for (key, revision) in written {
            // On disk, this puts each version in its own table and leaves the last in the memtable.
            engine.persist_state().unwrap();
            let mut batch = Batch::default();
            batch.put(Column::History, version(key, revision), format!("{key} {revision}").into());
            engine.apply(batch).unwrap();
        }
        let found = |key: &str, revision| {
            let row = with_view(engine, |view| view.version(&version(key, revision))).unwrap();
            row.map(|row| String::from_utf8(row.to_vec()).unwrap())
        };
        assert_eq!(found("/a", u64::MAX).unwrap(), "/a 3");
        assert_eq!([found("/a", 3), found("/a", 2)].map(Option::unwrap), ["/a 3", "/a 1"]);
        assert_eq!(
            [("/a", 0), ("/b", 1), ("/aa", 9), ("/", 9), ("/d", 9)].map(|(key, at)| found(key, at)),
            [const { None }; 5]
        );
        assert_eq!(found("/c", 6).unwrap(), "/c 6");

        // A scan finds all later keys, even in tables that have no version of the start key.
        let mut rows = 0;
        let scanned = with_view(engine, |view| {
            view.scan(Column::History, &version("/aa", 9), None, &mut |_, _| {
                rows += 1;
                Ok(ControlFlow::Continue(()))
            })
        });
        scanned.unwrap();
        assert_eq!(rows, 3);
    });
}

#[test]
fn idle_engine_is_not_busy() {
    each_engine(|engine| assert!(!engine.is_busy().unwrap()));
}

#[test]
fn batch_operations_apply_in_order() {
    each_engine(|engine| {
        let mut batch = Batch::default();
        for key in ["a", "b", "c"] {
            batch.put(Column::Lease, key.into(), Bytes::new());
        }
        batch.delete_range(Column::Lease, "b".into(), "z".into());
        batch.put(Column::Lease, "c".into(), Bytes::new());
        batch.delete(Column::Lease, "a".into());
        engine.write(batch).unwrap();
        assert_eq!(keys(engine, Column::Lease), ["c"]);

        let mut batch = Batch::default();
        (1..5).for_each(|index| batch.put(Column::RaftLog, columns::log_key(index), Bytes::new()));
        batch.delete_range(Column::RaftLog, columns::log_key(3), columns::log_key(u64::MAX));
        batch.put(Column::RaftLog, columns::log_key(3), Bytes::from_static(b"new"));
        batch.delete_range(Column::RaftLog, columns::log_key(0), columns::log_key(2));
        engine.write(batch).unwrap();
        assert_eq!(entries(engine), [2, 3]);
    });
}

#[test]
fn view_does_not_see_later_writes() {
    each_engine(|engine| {
        engine.write(put(Column::Lease, "a", "1")).unwrap();
        let found = with_view(engine, |view| {
            engine.write(put(Column::Lease, "b", "1"))?;
            all(view, Column::Lease, "", None)
        });
        assert_eq!(found.unwrap().len(), 1);
    });
}

#[test]
fn replace_swaps_the_state_and_keeps_the_log() {
    each_engine(|engine| {
        engine.write(put(Column::Lease, "old", "1")).unwrap();
        engine.write(append_entry(1)).unwrap();
        for round in ["one", "two"] {
            let row = Row { column: Column::Lease, key: round.into(), value: Bytes::new() };
            engine.replace(&mut std::iter::once(Ok(row)), put(Column::StateMeta, "applied", round)).unwrap();
            assert_eq!(keys(engine, Column::Lease), [round]);
        }
        assert_eq!(entries(engine), [1]);
    });
}

#[test]
fn interrupted_replace_leaves_the_old_state() {
    each_engine(|engine| {
        engine.write(put(Column::Lease, "old", "1")).unwrap();
        let row = Row { column: Column::Lease, key: "new".into(), value: Bytes::new() };
        let broken = || [Ok(row.clone()), Err(io::Error::other("torn"))].into_iter();
        for _ in 0..2 {
            assert!(engine.replace(&mut broken(), put(Column::StateMeta, "applied", "1")).is_err());
        }
        assert_eq!(keys(engine, Column::Lease), ["old"]);
        engine.replace(&mut std::iter::once(Ok(row.clone())), Batch::default()).unwrap();
        assert_eq!(keys(engine, Column::Lease), ["new"]);
    });
}

#[test]
fn replaced_state_survives_restart_and_garbage_is_dropped() {
    let directory = tempfile::tempdir().unwrap();
    let row = |key: &str| Row { column: Column::Lease, key: key.into(), value: Bytes::new() };
    let disk = DiskEngine::open(directory.path()).unwrap();
    disk.write(put(Column::Lease, "old", "1")).unwrap();
    disk.replace(&mut std::iter::once(Ok(row("new"))), put(Column::StateMeta, "applied", "1")).unwrap();
    assert!(disk.replace(&mut [Ok(row("half")), Err(io::Error::other("torn"))].into_iter(), Batch::default()).is_err());
    disk.close();
    assert!(disk.is_closed());
    assert!(disk.sync().is_err(), "closed");
    let disk = DiskEngine::open(directory.path()).unwrap();
    assert_eq!(keys(&disk, Column::Lease), ["new"]);
    disk.close();
    let names = rocksdb::DB::list_cf(&rocksdb::Options::default(), database(directory.path())).unwrap();
    assert_eq!(names.iter().filter(|name| name.starts_with("lease")).collect::<Vec<_>>(), ["lease@1"]);
}

#[test]
fn close_aborts_running_scans() {
    let directory = tempfile::tempdir().unwrap();
    let disk = DiskEngine::open(directory.path()).unwrap();
    for key in ["a", "b"] {
        disk.write(put(Column::Lease, key, "1")).unwrap();
    }
    let mut rows = 0;
    let read = with_view(&disk, |view| {
        view.scan(Column::Lease, &[], None, &mut |_, _| {
            rows += 1;
            disk.close();
            Ok(ControlFlow::Continue(()))
        })
    });
    assert_eq!((read.unwrap_err().kind(), rows), (io::ErrorKind::NotConnected, 1));
    assert!(disk.is_closed(), "building a snapshot for another node would block shutdown");
}

#[test]
fn crash_keeps_synced_log_and_persisted_state() {
    let directory = tempfile::tempdir().unwrap();
    let (live, killed) = (directory.path().join("live"), directory.path().join("killed"));
    let disk = DiskEngine::open(&live).unwrap();
    disk.write(append_entry(1)).unwrap();
    disk.apply(put(Column::Lease, "settled", "")).unwrap();
    disk.apply(put(Column::StateMeta, "applied", "1")).unwrap();
    disk.persist_state().unwrap();
    disk.write(append_entry(2)).unwrap();
    disk.apply(put(Column::Lease, "not settled", "")).unwrap();
    disk.apply(put(Column::StateMeta, "applied", "2")).unwrap();
    disk.sync().unwrap();
    copy_tree(&live, &killed);
    let left = DiskEngine::open(&killed).unwrap();
    assert_eq!(entries(&left), [1, 2]);
    assert_eq!(keys(&left, Column::Lease), ["settled"]);
    let applied = with_view(&left, |view| view.get(Column::StateMeta, b"applied")).unwrap();
    assert_eq!(applied.as_deref(), Some(b"1".as_slice()));

    disk.close();
    let closed = DiskEngine::open(&live).unwrap();
    assert_eq!(keys(&closed, Column::Lease), ["not settled", "settled"], "a clean shutdown persists the state");
}

#[test]
fn batch_to_state_and_log_is_crash_atomic() {
    let directory = tempfile::tempdir().unwrap();
    let (live, killed) = (directory.path().join("live"), directory.path().join("killed"));
    let disk = DiskEngine::open(&live).unwrap();
    disk.write(append_entry(1)).unwrap();
    disk.sync().unwrap();
    copy_tree(&live, &killed);
    let mut batch = append_entry(2);
    batch.delete_range(Column::RaftLog, columns::log_key(0), columns::log_key(2));
    batch.put(Column::Lease, b"a".to_vec(), Bytes::new());
    disk.write(batch).unwrap();
    // The batch has reached the database but not the WAL.
    std::fs::remove_dir_all(database(&killed)).unwrap();
    copy_tree(&database(&live), &database(&killed));
    for _ in 0..2 {
        let left = DiskEngine::open(&killed).unwrap();
        assert_eq!((entries(&left), keys(&left, Column::Lease)), (vec![2], vec!["a".to_owned()]));
        left.close();
    }
}

#[test]
fn durability_options_are_in_effect() {
    let directory = tempfile::tempdir().unwrap();
    let disk = Arc::new(DiskEngine::open(directory.path()).unwrap());
    let files = std::fs::read_dir(database(directory.path())).unwrap().map(|file| file.unwrap().path());
    let newest = files.filter(|path| path.to_string_lossy().contains("OPTIONS-")).max().unwrap();
    let options = std::fs::read_to_string(newest).unwrap();
    for setting in [
        "wal_recovery_mode=kTolerateCorruptedTailRecords",
        "track_and_verify_wals_in_manifest=true",
        "recycle_log_file_num=0",
        "wal_bytes_per_sync=0",
        "manual_wal_flush=false",
        "paranoid_checks=true",
        "atomic_flush=true",
        "stats_dump_period_sec=0",
        "stats_persist_period_sec=0",
    ] {
        assert!(options.contains(setting), "{setting}");
    }
    drop(disk);
}
