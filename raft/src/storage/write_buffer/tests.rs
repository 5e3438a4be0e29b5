//! Tests of buffering, flush triggers and flush failures.

use super::*;
use crate::{
    fault::Fault,
    storage::{
        DiskFault, MemoryEngine,
        tests::{append_entry, keys, put},
        with_view,
    },
};

/// Returns a buffered engine with one pending row, and the underlying engine.
fn with_pending_row() -> (BufferedEngine, MemoryEngine) {
    let inner = MemoryEngine::new();
    let buffered = BufferedEngine::new(Arc::new(inner.clone()), Fence::new());
    buffered.apply(put(Column::Lease, "a", "1")).unwrap();
    (buffered, inner)
}

#[test]
fn small_changes_stay_buffered_across_log_operations() {
    let (buffered, inner) = with_pending_row();
    buffered.write(append_entry(1)).unwrap();
    buffered.sync().unwrap();
    buffered.reclaim(Column::RaftLog).unwrap();
    let half = "x".repeat(CAPACITY / 2);
    buffered.apply(put(Column::Lease, "b", &half)).unwrap();
    assert!(keys(&inner, Column::Lease).is_empty());
    buffered.apply(put(Column::Lease, "c", &half)).unwrap();
    assert_eq!(keys(&inner, Column::Lease), ["a", "b", "c"]);
}

#[test]
fn state_operations_flush_the_buffer_first() {
    let operations: [fn(&BufferedEngine); 6] = [
        |engine| with_view(engine, |_| Ok(())).unwrap(),
        |engine| engine.persist_state().unwrap(),
        |engine| engine.reclaim(Column::History).unwrap(),
        |engine| engine.write(put(Column::History, "b", "")).unwrap(),
        |engine| engine.apply(put(Column::History, "b", &"x".repeat(CAPACITY))).unwrap(),
        BufferedEngine::close,
    ];
    for (number, operation) in operations.into_iter().enumerate() {
        let (buffered, inner) = with_pending_row();
        operation(&buffered);
        assert_eq!(keys(&inner, Column::Lease), ["a"], "{number}");
    }
}

#[test]
fn busy_engine_bypasses_the_buffer() {
    let (buffered, inner) = with_pending_row();
    buffered.persist_state().unwrap();
    inner.set_fault(DiskFault { delay: Duration::from_secs(1), ..DiskFault::default() });
    buffered.apply(put(Column::Lease, "b", "1")).unwrap();
    assert_eq!(keys(&inner, Column::Lease), ["a", "b"]);
}

#[test]
fn close_flushes_when_fenced_with_healthy_disk() {
    let (buffered, inner) = with_pending_row();
    buffered.fence.raise(Fault::RaftStopped("the Raft task exited".to_owned()));
    assert!(buffered.apply(put(Column::Lease, "b", "1")).is_err());
    buffered.close();
    assert_eq!(keys(&inner, Column::Lease), ["a"]);
}

#[test]
fn replace_does_not_inherit_buffered_rows() {
    let (buffered, _) = with_pending_row();
    buffered.replace(&mut std::iter::empty(), Batch::default()).unwrap();
    assert!(keys(&buffered, Column::Lease).is_empty());
}

#[test]
fn only_last_value_of_meta_row_is_written() {
    let mut batch = Batch::default();
    for (key, value) in [("applied", "1"), ("membership", "1"), ("applied", "2")] {
        batch.append(put(Column::StateMeta, key, value));
    }
    let mut last = put(Column::StateMeta, "membership", "1");
    last.append(put(Column::StateMeta, "applied", "2"));
    let written = coalesce_meta(batch);
    assert_eq!((written.ops, written.size), (last.ops, last.size));
}

#[test]
fn failed_flush_fences_all_reads() {
    let (buffered, inner) = with_pending_row();
    inner.set_fault(DiskFault { full: true, ..DiskFault::default() });
    assert!(with_view(&buffered, |_| Ok(())).is_err());
    assert!(matches!(buffered.fence.fault(), Some(Fault::Full(_))), "{:?}", buffered.fence.fault());
    inner.set_fault(DiskFault::default());
    assert!(with_view(&buffered, |_| Ok(())).is_err());
}
