//! What waits, for how long, and what becomes of it when it cannot be written.

use super::*;
use crate::{
    integrity::fault::Fault,
    storage::{
        Memory, Trouble, look,
        tests::{appended, keys, put},
    },
};

/// An engine to which one row was applied, and what is below it.
fn applied_to() -> (Buffered, Memory) {
    let below = Memory::new();
    let buffered = Buffered::new(Arc::new(below.clone()), Fence::new());
    buffered.apply(put(Column::Lease, "a", "1")).unwrap();
    (buffered, below)
}

#[test]
fn small_changes_wait_until_there_are_enough_of_them_whatever_the_log_does() {
    let (buffered, below) = applied_to();
    buffered.write(appended(1)).unwrap();
    buffered.sync().unwrap();
    buffered.reclaim(Column::RaftLog).unwrap();
    let half = "x".repeat(CAPACITY / 2);
    buffered.apply(put(Column::Lease, "b", &half)).unwrap();
    assert!(keys(&below, Column::Lease).is_empty());
    buffered.apply(put(Column::Lease, "c", &half)).unwrap();
    assert_eq!(keys(&below, Column::Lease), ["a", "b", "c"]);
}

#[test]
fn whatever_else_is_done_to_the_state_comes_after_what_waits() {
    let deeds: [fn(&Buffered); 6] = [
        |engine| look(engine, |_| Ok(())).unwrap(),
        |engine| engine.settle().unwrap(),
        |engine| engine.reclaim(Column::History).unwrap(),
        |engine| engine.write(put(Column::History, "b", "")).unwrap(),
        |engine| engine.apply(put(Column::History, "b", &"x".repeat(CAPACITY))).unwrap(),
        Buffered::close,
    ];
    for (number, deed) in deeds.into_iter().enumerate() {
        let (buffered, below) = applied_to();
        deed(&buffered);
        assert_eq!(keys(&below, Column::Lease), ["a"], "{number}");
    }
}

#[test]
fn nothing_waits_for_an_engine_that_is_busy() {
    let (buffered, below) = applied_to();
    buffered.settle().unwrap();
    below.set_trouble(Trouble { delay: Duration::from_secs(1), ..Trouble::default() });
    buffered.apply(put(Column::Lease, "b", "1")).unwrap();
    assert_eq!(keys(&below, Column::Lease), ["a", "b"]);
}

#[test]
fn a_store_that_was_fenced_with_a_healthy_disk_keeps_all_that_it_had_applied() {
    let (buffered, below) = applied_to();
    buffered.fence.raise(Fault::Ended("agreement has ended".to_owned()));
    assert!(buffered.apply(put(Column::Lease, "b", "1")).is_err());
    buffered.close();
    assert_eq!(keys(&below, Column::Lease), ["a"]);
}

#[test]
fn what_was_applied_to_a_state_does_not_end_up_in_the_one_that_replaces_it() {
    let (buffered, _) = applied_to();
    buffered.replace(&mut std::iter::empty(), Batch::default()).unwrap();
    assert!(keys(&buffered, Column::Lease).is_empty());
}

#[test]
fn of_what_a_state_says_about_itself_the_last_word_is_written_and_no_other() {
    let mut batch = Batch::default();
    for (key, value) in [("applied", "1"), ("membership", "1"), ("applied", "2")] {
        batch.append(put(Column::StateMeta, key, value));
    }
    let mut last = put(Column::StateMeta, "membership", "1");
    last.append(put(Column::StateMeta, "applied", "2"));
    let written = condensed(batch);
    assert_eq!((written.ops, written.size), (last.ops, last.size));
}

#[test]
fn nobody_reads_a_state_that_lacks_what_could_not_be_written() {
    let (buffered, below) = applied_to();
    below.set_trouble(Trouble { full: true, ..Trouble::default() });
    assert!(look(&buffered, |_| Ok(())).is_err());
    assert!(matches!(buffered.fence.fault(), Some(Fault::Full(_))), "{:?}", buffered.fence.fault());
    below.set_trouble(Trouble::default());
    assert!(look(&buffered, |_| Ok(())).is_err());
}
