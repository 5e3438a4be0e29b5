//! Holes and other rows, punched into a state that was whole.

use bytes::Bytes;
use quorate_proto::{
    ids::{NodeId, RequestId},
    kv::{
        key::Key,
        txn::{Command, Document, Txn},
    },
};
use tokio::time::Instant;

use super::*;
use crate::{
    integrity::fault::{Fault, Fence},
    mvcc::{Applying, Cache},
    record::{Body, Entry, LogId},
    storage::{Batch, Engine, Guarded, Memory, look},
};

fn pod(name: &str) -> Key {
    Key::new("", "pods", Some("default"), name).unwrap()
}

fn text(text: &'static str) -> Document {
    Document(Bytes::from_static(text.as_bytes()))
}

/// Applies a command, as the entry of this index.
fn apply(memory: &Memory, index: u64, command: &Command) {
    let command = record::encode(command).unwrap();
    let entry = Entry { id: LogId { term: 1, node: NodeId(1), index }, body: Body::Command(command) };
    let applied = look(memory, |view| {
        let meta = Meta::load(view)?;
        let cache = Cache::load(view, &meta)?;
        let mut applying = Applying::new(view, meta).with(&cache);
        applying.apply(&entry)?;
        applying.finish()
    });
    memory.apply(applied.unwrap().batch).unwrap();
}

/// Two keys that are there, one of them changed, and one that was deleted.
fn whole() -> Memory {
    let memory = Memory::new();
    let txns = [
        Txn::new().put(pod("a"), text("1")).put(pod("b"), text("1")),
        Txn::new().put(pod("a"), text("2")).put(pod("c"), text("1")),
        Txn::new().delete(pod("c")),
    ];
    for (index, txn) in (0_u64..).zip(txns) {
        apply(&memory, index, &Command::Apply { request: RequestId(index.into()), txn });
    }
    memory
}

fn verdict(memory: &Memory) -> Result<(), String> {
    look(memory, |view| state(view, &mut |_| Ok(()))).map(drop).map_err(|error| error.to_string())
}

fn change(change: impl FnOnce(&mut Batch)) -> Memory {
    let memory = whole();
    let mut batch = Batch::default();
    change(&mut batch);
    memory.apply(batch).unwrap();
    memory
}

#[test]
fn a_state_that_is_whole_passes() {
    assert_eq!(verdict(&Memory::new()), Ok(()));
    assert_eq!(verdict(&whole()), Ok(()));
}

#[test]
fn a_row_that_is_lost_from_any_column_is_noticed() {
    let history = |name, revision| columns::history_key(pod(name).as_str(), Revision(revision));
    let holes = [
        (Column::History, history("b", 1)),
        (Column::History, history("a", 1)),
        (Column::History, history("a", 2)),
        (Column::History, history("c", 2)),
        (Column::History, history("c", 3)),
        (Column::Revisions, columns::revision_key(Revision(1), 1)),
        (Column::Revisions, columns::revision_key(Revision(3), 0)),
    ];
    for (column, key) in holes {
        let torn = change(|batch| batch.delete(column, key.clone()));
        assert!(verdict(&torn).is_err(), "{column:?} {}", key.escape_ascii());
    }
}

#[test]
fn a_version_that_is_lost_is_noticed_although_all_is_compacted_and_however_much_is_swept_away() {
    let memory = whole();
    apply(&memory, 3, &Command::Compact { request: RequestId(3), revision: Revision(3) });
    let mut left = Vec::new();
    loop {
        assert_eq!(verdict(&memory), Ok(()));
        let mut versions = Vec::new();
        let read = look(&memory, |view| {
            view.sweep(Column::History, &mut |key, _| {
                versions.push(key.to_vec());
                Ok(ControlFlow::Continue(()))
            })
        });
        read.unwrap();
        left.push(versions.len());
        memory.settle().unwrap();
        for lost in versions {
            let (torn, mut hole) = (memory.crash(), Batch::default());
            hole.delete(Column::History, lost.clone());
            torn.apply(hole).unwrap();
            assert!(verdict(&torn).unwrap_err().contains("belong there"), "{}", lost.escape_ascii());
        }
        let Some(step) = look(&memory, |view| mvcc::sweep(view, &[], 1)).unwrap() else { break };
        memory.apply(step.batch).unwrap();
    }
    assert_eq!(left, [5, 5, 5, 4, 4, 2]);
}

#[test]
fn a_row_that_is_another_one_or_too_many_is_noticed() {
    let history = |name, revision| columns::history_key(pod(name).as_str(), Revision(revision));
    let row = look(&whole(), |view| view.get(Column::History, &history("b", 1))).unwrap().unwrap();
    for (name, revision) in [("b", 2), ("c", 3)] {
        let other = change(|batch| batch.put(Column::History, history(name, revision), row.clone()));
        assert!(verdict(&other).unwrap_err().contains("or other ones"), "{name}");
    }
    let unreadable = change(|batch| batch.put(Column::History, history("a", 2), Bytes::from_static(b"\x01")));
    assert!(verdict(&unreadable).is_err());
}

#[test]
fn a_state_is_told_of_long_before_it_is_too_large_to_be_sent() {
    assert_eq!(too_large(LARGE - 1), None);
    assert!(too_large(LARGE).unwrap().starts_with("the state has 8 GiB: with 16 GiB, no node gets it"));
}

#[test]
fn whoever_waits_for_a_large_state_to_be_read_is_told_how_far_that_has_come() {
    let mut told = Vec::new();
    std::iter::repeat_n(1 << 20, 1_000).try_for_each(telling(|read| told.push(read))).unwrap();
    assert_eq!(told, [256 << 20, 512 << 20, 768 << 20]);
}

#[test]
fn a_scrub_ends_when_its_pace_says_so() {
    let ended = look(&whole(), |view| state(view, &mut |_| Err(io::ErrorKind::Interrupted.into())));
    assert_eq!(ended.unwrap_err().kind(), io::ErrorKind::Interrupted);
}

#[tokio::test(start_paused = true)]
async fn what_is_lost_while_a_store_runs_is_found_within_a_day_and_fences_it() {
    for killed in [false, true] {
        let torn = change(|batch| batch.delete(Column::History, columns::history_key(pod("a").as_str(), Revision(2))));
        let (fence, tasks) = (Fence::new(), TaskTracker::new());
        let engine = Arc::new(Guarded::new(Arc::new(torn), fence.clone()));
        let began = Instant::now();
        tasks.spawn(keep(engine, Vault::memory(Memory::new()), killed, tasks.clone(), CancellationToken::new()));
        let fault = fence.raised().wait_for(Option::is_some).await.unwrap().clone();
        assert!(fault.as_ref().is_some_and(Fault::is_damage), "{fault:?}");
        assert_eq!(began.elapsed().as_secs(), EVERY.as_secs(), "the state was read a moment before");
    }
}
